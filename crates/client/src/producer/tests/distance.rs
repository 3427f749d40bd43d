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

/// 8 MB to one partition are 500 batches of the default size, which are all queued before the first response.
#[tokio::test(start_paused = true)]
async fn batches_grow_with_the_latency_up_to_what_the_topic_takes() {
    for (delay_ms, is_set, limit, requests) in [
        (2, false, usize::MAX, 495..510),
        (100, true, usize::MAX, 495..510),
        (100, false, usize::MAX, 5..30),
        (100, false, 200_000, 40..130),
    ] {
        let broker = FakeBroker::new(1, 0, limit);
        broker.0.lock().produce_delay = Duration::from_millis(delay_ms);
        let builder = client(&broker).producer();
        let producer = if is_set { builder.batch_size(16_384) } else { builder }.build().unwrap();
        let mut deliveries = Vec::new();
        for number in 0..8000 {
            deliveries
                .push(producer.send(&Record::to(TOPIC).partition(0).value(&format!("{number:01000}"))).await.unwrap());
        }
        _ = producer.flush().await;
        assert!(broker.values(0).into_iter().eq(0..8000));
        for (offset, delivery) in (0..).zip(deliveries) {
            assert_eq!(delivery.await.unwrap().offset, Some(offset));
        }
        let sent = broker.0.lock().received.len();
        assert!(requests.contains(&sent), "{sent} requests with {delay_ms} ms and a limit of {limit}");
    }
}
