//! Only the events of small transactions are cheap.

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
