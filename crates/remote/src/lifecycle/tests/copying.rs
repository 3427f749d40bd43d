//! Copies, with their limits and failures.

use super::*;

#[test]
fn rolled_segments_are_copied_once_and_counted() {
    simulate(async {
        let node = Node::new(&[]);
        pass(5).await;
        node.assert_remote(&[0, 2, 4]);
        assert_eq!(node.partition.tiering().highest_remote_offset(), Some(Offset(5)));
        let bytes = Some(f64::from(3 * node.segments()[0].size));
        assert_eq!(sample(&node.metrics, "remotecopybytes_total{topic=\"t\"}"), bytes);
        assert_eq!(sample(&node.metrics, "remotelogsizebytes{topic=\"t\"}"), bytes);
        assert_eq!(sample(&node.metrics, "remotecopyrequests_total"), Some(3.0));
    });
}

#[test]
fn nothing_is_copied_before_the_catalog_is_replayed() {
    simulate(async {
        let node = Node::new(&[]);
        node.world.catalog.set_ready(false);
        pass(5).await;
        assert!(node.keys().is_empty() && node.status().failure.is_some());
        node.world.catalog.set_ready(true);
        node.heal().await;
        node.assert_remote(&[0, 2, 4]);
    });
}

#[test]
fn failed_copies_back_off_and_write_at_most_one_record() {
    for (operation, records) in [(None, 0), (Some(Operation::Put), 1)] {
        simulate(async {
            let node = Node::new(&[]);
            node.fail(operation, Faults::outage());
            pass(1).await;
            let first = node.segments();
            pass(300).await;
            assert_eq!(first.len(), records);
            assert_eq!(node.segments(), first);
            assert!((10.0..20.0).contains(&sample(&node.metrics, "remotecopyerrors_total").unwrap()));
            assert!(sample(&node.metrics, "failing_seconds") > Some(298.0));
            assert_eq!(node.partition.tiering().highest_remote_offset(), None);
            node.heal().await;
            node.assert_remote(&[0, 2, 4]);
            assert_eq!(node.status().failure, None);
        });
    }
}

#[test]
fn the_lag_grows_during_a_hung_upload_and_vanishes_with_the_leadership() {
    simulate(async {
        let node = Node::new(&[]);
        node.fail(Some(Operation::Put), Faults::hang());
        pass(2).await;
        fill(&node.partition, 2, 0);
        pass(2).await;
        assert_eq!(sample(&node.metrics, "remotecopylagsegments"), Some(5.0));
        node.elect(2, 1, &[1, 2]);
        pass(1).await;
        assert_eq!(node.metrics.status(&t(0)), None);
        node.heal().await;
        assert_eq!(node.segments().iter().map(|it| it.state).collect::<Vec<_>>(), [SegmentState::CopyStarted]);
    });
}

#[test]
fn a_segment_waits_for_the_copy_lag_unless_its_timestamp_is_in_the_future() {
    simulate(async {
        let node = Node::new(&[("remote.copy.lag.ms", "10000")]);
        fill(&node.partition, 1, i64::MAX);
        fill(&node.partition, 1, 9000);
        pass(9).await;
        node.assert_remote(&[]);
        pass(3).await;
        node.assert_remote(&[0, 2, 4, 6]);
    });
}

#[test]
fn copying_resumes_at_the_log_start_after_a_pause() {
    simulate(async {
        let node = Node::offloaded().await;
        node.configure(&[("remote.log.copy.disable", "true")]);
        fill(&node.partition, 3, 0);
        node.delete_records(9);
        pass(3).await;
        node.assert_remote(&[]);
        assert_eq!(node.status().copy_lag.segments, 0);
        node.configure(&[]);
        pass(3).await;
        node.assert_remote(&[8, 10]);
    });
}

#[test]
fn partitions_take_turns_under_the_quota_and_with_one_slot() {
    for limit in ["remote.log.manager.copy.max.bytes.per.second=8", "remote.log.manager.copier.thread.pool.size=1"] {
        simulate(async {
            let node = Node::new(&[]);
            node.config.store(config(&[limit]));
            node.fail(Some(Operation::Put), Faults::delay(Duration::from_millis(3300)));
            node.replicas.topics().partitions().for_each(|partition| fill(partition, 10, 0));
            pass(68).await;
            let copied = || [0, 1].map(|index| node.metrics.status(&t(index)).unwrap().remote.segments);
            assert_eq!(copied().into_iter().min(), Some(3), "{limit}: {:?}", copied());
            node.config.store(config(&[]));
            node.heal().await;
            assert_eq!(copied(), [13, 10]);
        });
    }
}

#[test]
fn lost_replies_and_errors_leave_no_stray_object() {
    simulate(async {
        let node = Node::new(&[]);
        node.fail(None, Faults { failure_percent: 10, lost_reply_percent: 10, ..Faults::default() });
        for round in 1..=20 {
            fill(&node.partition, 1, 0);
            node.delete_records(2 * round);
            node.elect(1, round as i32 / 3, &[1]);
            pass(2).await;
        }
        node.heal().await;
        node.assert_remote(&[40, 42, 44]);
    });
}

#[test]
fn a_log_that_stays_locked_delays_no_other_partition() {
    simulate(async {
        let node = Node::new(&[]);
        let other = Arc::clone(node.replicas.topics().by_id(id(1)).unwrap().partition(1).unwrap());
        fill(&other, 1, 0);
        let hung = other.log();
        pass(3).await;
        node.assert_remote(&[0, 2, 4]);
        drop(hung);
        pass(3).await;
        assert_eq!(other.tiering().highest_remote_offset(), Some(Offset(1)));
    });
}

#[test]
fn a_segment_that_is_damaged_during_its_upload_does_not_count_as_copied() {
    simulate(async {
        let node = Node::new(&[]);
        node.fail(Some(Operation::Put), Faults::hang());
        pass(2).await;
        node.world.disk.flip_bit(Path::new("/a/t-0/00000000000000000000.log"), 30, 0);
        node.heal().await;
        assert_eq!(node.partition.tiering().highest_remote_offset(), None);
        assert!(!node.keys().iter().any(|key| key.ends_with(".rsm-manifest")));
    });
}
