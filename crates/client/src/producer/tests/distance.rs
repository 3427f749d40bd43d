//! Leaders in other racks, and slow acknowledgements.

use super::*;

#[tokio::test(start_paused = true)]
async fn records_without_a_key_stay_in_the_producers_rack_while_it_has_a_leader() {
    for (is_aware, rack, has_key, expected) in [
        ("true", "r1", false, [true, false, true]),
        ("true", "r2", false, [false, true, false]),
        ("true", "r9", false, [true; 3]),
        ("true", "r2", true, [true; 3]),
        ("false", "r2", false, [true; 3]),
    ] {
        let broker = FakeBroker::new(1, 0, usize::MAX);
        broker.0.lock().leaders = [1, 2, 1];
        let builder = client(&broker).producer().batch_size(1).set("partitioner.rack.aware", is_aware).unwrap();
        assert_eq!(builder.clone().build().is_err(), is_aware == "true");
        let producer = builder.set("client.rack", rack).unwrap().build().unwrap();
        for value in (0..200).map(|number| number.to_string()) {
            let record = Record::to(TOPIC).value(&value);
            producer.send(&if has_key { record.key(&value) } else { record }).await.unwrap().await.unwrap();
        }
        assert_eq!([0, 1, 2].map(|partition| !broker.values(partition).is_empty()), expected, "{rack}");
    }
}
