//! Only the events of small transactions are cheap, and scans take a page per event.

use super::*;

#[test]
fn the_steps_of_a_transaction_are_cheap_up_to_256_partitions() {
    for (count, is_cheap) in [(256, true), (257, false)] {
        let harness = &mut harness(2);
        let producer = new_producer(harness);
        let partitions: Vec<_> = (0..count).map(|index| ("t".into(), index)).collect();
        let add = |partitions| Request::Add { id: "x", producer, partitions, client_version: 2 };
        assert_eq!(harness.is_cheap(&add(&partitions)), is_cheap);
        harness.call(add(&partitions));

        let init = Request::Init(Init { id: "x", timeout_ms: TIMEOUT_MS, expected: None, fresh_id: None });
        for request in [add(&partitions[..1]), end_of(producer, true, 2), init, Request::Describe("x")] {
            assert_eq!(harness.is_cheap(&request), is_cheap);
        }
        assert!(harness.is_cheap(&Request::Verify { id: "x", producer, partitions: &partitions[..1] }));

        harness.log.commits = false;
        harness.send(end_of(producer, true, 2));
        assert_eq!(harness.is_cheap_to_commit(), is_cheap);
    }
}

/// 1,100 transactional ids, each with an open transaction.
fn many_transactions() -> Partition {
    let mut harness = harness(2);
    for number in 0..1_100 {
        let id = &number.to_string();
        harness.call(Request::Init(Init { id, timeout_ms: TIMEOUT_MS, expected: None, fresh_id: Some(number) }));
        harness.call(Request::Add { id, producer: at(number, 0), partitions: &[("t".into(), 0)], client_version: 2 });
    }
    harness
}

#[test]
fn listings_timeouts_and_expiry_take_pages() {
    let harness = &mut many_transactions();
    let filter = Arc::new(ListFilter { states: [].into(), producer_ids: [].into(), longer_than_ms: -1 });
    let mut list = |from| match harness.call(Request::List { filter: Arc::clone(&filter), from }) {
        Reply::Listed(page) => (page.entries.len(), page.next),
        other => panic!("{other:?}"),
    };
    let (first, next) = list("".into());
    assert_eq!((first, list(next.unwrap())), (1_000, (100, None)));

    let states = |harness: &Partition| harness.runtime.engine().states().collect::<Vec<_>>();
    harness.log.now.ticks_ms += TIMEOUTS_INTERVAL_MS;
    harness.log.now.wall_ms += TIMEOUTS_INTERVAL_MS;
    harness.fire();
    harness.drive();
    assert_eq!(states(harness), [("Ongoing", 100), ("PrepareAbort", 1_000)]);
    harness.advance(0);
    assert_eq!(states(harness), [("PrepareAbort", 1_100)]);

    for effect in std::mem::take(&mut harness.effects) {
        let Effect::WriteMarkers(ended) = effect else { panic!("{effect:?}") };
        write(harness, &ended);
    }
    harness.advance(1_100_000);
    assert_eq!((states(harness), harness.log.largest_batch()), (vec![], 1_000));
}
