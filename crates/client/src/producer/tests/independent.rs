//! A producer whose records are independent: an invalid one fails alone.

use super::*;

/// The value that the broker rejects.
const INVALID: &str = "invalid";

pub(super) fn invalid_records(batch: &Batch<'_>) -> Vec<BatchIndexAndErrorMessage<'static>> {
    let mut decompressor = Decompressor::new(1 << 20);
    let records = (0..).zip(batch.records(&mut decompressor).unwrap().map(Result::unwrap));
    let invalid = records.filter(|(_, record)| record.value == Some(INVALID.as_bytes()));
    invalid.map(|(batch_index, _)| BatchIndexAndErrorMessage { batch_index, ..Default::default() }).collect()
}

#[tokio::test(start_paused = true)]
async fn the_valid_records_of_a_rejected_batch_are_written_once_and_in_order() {
    for seed in 0..60 * milena_testkit::rounds() {
        let fault_percent = if seed % 2 == 0 { 0 } else { 20 };
        let broker = FakeBroker::new(seed, fault_percent, if seed % 3 == 0 { 120 } else { usize::MAX });
        let producer = client(&broker).producer().batch_size(200).independent_records().build().unwrap();
        let mut random = Rng::with_seed(seed);
        let mut sent = Vec::new();
        for number in 0..300 {
            let number = Some(number).filter(|_| random.u32(..10) > 0);
            let value = number.map_or(INVALID.to_owned(), |number: u32| number.to_string());
            sent.push((number, producer.send(&Record::to(TOPIC).partition(0).value(&value)).await.unwrap()));
            if random.u32(..20) == 0 {
                tokio::time::sleep(Duration::from_millis(random.u64(..10))).await;
            }
        }
        producer.flush().await;

        let values = broker.values(0);
        assert!(values.is_sorted_by(|one, next| one < next), "seed {seed}: {values:?}");
        for (number, delivery) in sent {
            match delivery.await {
                Ok(written) => assert_eq!(Some(values[written.offset.unwrap() as usize]), number, "seed {seed}"),
                // Its batch was in doubt before it was rejected.
                Err(error) if error.is_retriable() => assert!(fault_percent > 0, "seed {seed}: {error}"),
                Err(error) => {
                    assert_eq!((number, error.code()), (None, Some(ErrorCode::INVALID_RECORD)), "seed {seed}")
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_successor_writes_each_record_once_with_the_same_id() {
    let broker = FakeBroker::new(1, 20, usize::MAX);
    let last = Arc::new(Mutex::new(None));
    for number in 0..50 {
        let slot = Arc::clone(&last);
        let builder = client(&broker).producer().succeed(last.lock().take(), move |id| *slot.lock() = Some(id));
        let producer = builder.build().unwrap();
        producer.send(&Record::to(TOPIC).partition(0).value(&number.to_string())).await.unwrap().await.unwrap();
        producer.close(Duration::from_secs(1)).await;
    }

    // The fake broker has only one id, so with new producers it would have taken all records for the first.
    assert_eq!(broker.values(0), Vec::from_iter(0..50));
}
