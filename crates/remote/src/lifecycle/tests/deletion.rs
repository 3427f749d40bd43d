//! Retention, DeleteRecords, disabling, topic deletion and the sweep.

use milena_io::{Fault, FaultKind, StepKind};
use milena_metadata::{Loader, Provenance};
use milena_protocol::messages::NoOpRecord;
use milena_replica::testing::partitions::follower_fetch;
use milena_types::Condition;

use super::*;

#[test]
fn a_segment_is_deleted_only_after_the_log_start_is_durable() {
    simulate(async {
        let node = Node::offloaded().await;
        let path_contains = "log-start-offset".into();
        node.world.disk.fail(Fault { kind: FaultKind::NoSpace, on: StepKind::Write, path_contains, times: u64::MAX });
        node.delete_records(3);
        pass(3).await;
        node.assert_remote(&[0, 2, 4]);
        node.world.disk.clear_faults();
        node.heal().await;
        node.assert_remote(&[2, 4]);
    });
}

#[test]
fn a_segment_is_deleted_only_after_the_isr_has_the_log_start() {
    simulate(async {
        let node = Node::offloaded().await;
        node.elect(1, 1, &[1, 2]);
        follower_fetch(&node.partition, 2, 6, 0);
        node.delete_records(4);
        pass(15).await;
        node.assert_remote(&[0, 2, 4]);
        follower_fetch(&node.partition, 2, 6, 4);
        pass(3).await;
        node.assert_remote(&[4]);
    });
}

#[test]
fn a_deposed_or_isolated_leader_deletes_nothing() {
    for committed in [Some(metadata(Some(1))), None] {
        simulate(async {
            let node = Node::offloaded().await;
            *node.committed.lock() = committed;
            node.configure(&[("retention.ms", "1")]);
            pass(10).await;
            assert_eq!(node.status().delete_lag.segments, 3);
            node.assert_remote(&[0, 2, 4]);
        });
    }
}

#[test]
fn retention_raises_the_log_start_while_the_store_is_down() {
    for faults in [Faults::outage(), Faults::hang()] {
        simulate(async {
            let node = Node::offloaded().await;
            node.fail(None, faults);
            fill(&node.partition, 1, 0);
            pass(2).await;
            node.configure(&[("retention.bytes", "1")]);
            pass(3).await;
            assert_eq!(node.offsets(), [6, 6, 8]);
            node.heal().await;
            node.assert_remote(&[6]);
        });
    }
}

#[test]
fn the_leader_reports_a_future_timestamp_while_it_keeps_a_segment_past_retention() {
    let remedies: [fn(&Node); 4] = [
        |node| node.delete_records(8),
        |node| node.configure(&[("retention.ms", "-1")]),
        |node| node.configure(&[("retention.ms", "20000"), ("retention.bytes", "1")]),
        |node| node.elect(2, 1, &[1, 2]),
    ];
    for remedy in remedies {
        simulate(async {
            let node = Node::new(&[("retention.ms", "20000")]);
            let is_reported = || node.partition.has_condition(Condition::RemoteFutureTimestamp);
            fill(&node.partition, 1, i64::MAX / 2);
            fill(&node.partition, 1, 0);
            node.delete_records(6);
            pass(10).await;
            assert!(!is_reported());

            pass(20).await;
            node.assert_remote(&[6, 8]);
            assert!(is_reported());

            remedy(&node);
            pass(3).await;
            assert!(!is_reported());
        });
    }
}

#[test]
fn a_failed_deletion_is_retried_and_does_not_keep_other_segments() {
    simulate(async {
        let node = Node::offloaded().await;
        node.fail(Some(Operation::Delete), Faults { key_contains: node.keys().remove(0), ..Faults::outage() });
        node.configure(&[("retention.ms", "1")]);
        pass(3).await;
        assert_eq!(node.segments().iter().map(|it| it.state).collect::<Vec<_>>(), [SegmentState::DeleteStarted]);
        node.heal().await;
        node.assert_remote(&[]);
        assert_eq!(node.partition.tiering().highest_remote_offset(), Some(Offset(5)));
    });
}

#[test]
fn tiering_can_be_disabled_and_enabled_again() {
    for faults in [Faults::default(), Faults::hang()] {
        simulate(async {
            let node = Node::offloaded().await;
            node.fail(Some(Operation::Delete), faults);
            node.partition.set_settings(settings(&[("remote.log.delete.on.disable", "true")]));
            pass(3).await;
            assert!(node.segments().iter().all(|it| it.state == SegmentState::DeleteStarted));
            assert_eq!(node.offsets(), [4, 4, 6]);
            node.configure(&[]);
            pass(3).await;
            node.heal().await;
            node.assert_remote(&[4]);
        });
    }
}

#[test]
fn a_tiered_topic_that_inherits_compaction_keeps_its_segments() {
    simulate(async {
        let node = Node::offloaded().await;
        node.configure(&[("cleanup.policy", "compact")]);
        pass(60).await;
        node.assert_remote(&[0, 2, 4]);
    });
}

#[test]
fn any_broker_finishes_the_deletion_of_a_topic() {
    simulate(async {
        let node = Node::offloaded().await;
        node.elect(-1, 1, &[1]);
        pass(2).await;
        node.world.objects.insert(&orphan_key(&node, 0, 7), "orphan");
        node.fail(None, Faults::outage());
        node.delete_topic();
        pass(60).await;
        node.heal().await;
        node.assert_remote(&[]);
    });
}

#[test]
fn an_upload_that_outlasts_its_segment_or_topic_leaves_nothing() {
    for delete in [Node::delete_topic, |node: &Node| node.delete_records(6)] {
        simulate(async {
            let node = Node::new(&[]);
            node.fail(Some(Operation::Put), Faults::hang());
            pass(2).await;
            delete(&node);
            pass(20).await;
            node.heal().await;
            node.assert_remote(&[]);
        });
    }
}

#[test]
fn stale_metadata_does_not_make_a_topic_look_deleted() {
    for committed in [Some(metadata(Some(0))), None] {
        simulate(async {
            let node = Node::offloaded().await;
            node.delete_topic();
            *node.committed.lock() = committed;
            pass(60).await;
            node.assert_remote(&[0, 2, 4]);
        });
    }
}

#[test]
fn a_topic_that_another_cluster_owns_or_that_is_being_restored_is_left_alone() {
    for (owner, is_complete) in [(id(8), true), (id(9), false)] {
        simulate(async {
            let node = Node::offloaded().await;
            let claim = Claim { number: 1, owner, is_complete, ..Claim::default() };
            node.world.ownership().add(id(1), &claim).await.unwrap();
            node.world.objects.insert(&orphan_key(&node, 0, 7), "orphan");
            let keys = node.keys();
            fill(&node.partition, 1, 0);
            node.delete_records(4);
            pass(2 * SWEEP_AGE).await;
            assert!(node.status().failure.unwrap().message.contains("restored"));
            node.delete_topic();
            pass(60).await;
            assert_eq!(node.keys(), keys);
        });
    }
}

fn rebuilt(image: Image) -> Image {
    let offset = image.provenance().end_offset();
    let last_contained_epoch = driver::REBUILT_EPOCH;
    let provenance = Provenance { last_contained_offset: Some(offset), last_contained_epoch, ..image.provenance() };
    Loader::new(image).load(offset, [&NoOpRecord {}.into()], provenance).unwrap().remove(0).image
}

#[test]
fn a_rebuilt_quorum_keeps_the_segments_of_a_topic_that_it_has_lost() {
    for (image, kept) in [(rebuilt(metadata(None)), &[0, 2, 4][..]), (metadata(None), &[])] {
        simulate(async {
            let node = Node::offloaded().await.stop().await.start(1, &[]);
            node.delete_topic();
            node.publish(image);
            pass(60).await;
            node.assert_remote(kept);
        });
    }
}

#[test]
fn a_rebuilt_quorum_keeps_the_segments_of_an_untiered_topic_until_its_deletion() {
    simulate(async {
        let node = Node::offloaded().await;
        node.partition.set_settings(settings(&[]));
        node.publish(rebuilt(metadata(Some(0))));
        pass(60).await;
        node.assert_remote(&[0, 2, 4]);
        node.delete_topic();
        node.publish(rebuilt(metadata(None)));
        pass(60).await;
        node.assert_remote(&[]);
    });
}

/// A key of the first segment, with another segment id.
fn orphan_key(node: &Node, index: usize, last: u8) -> String {
    let own = node.segments()[0].id.to_string();
    node.keys().iter().filter(|key| key.contains(&own)).nth(index).unwrap().replace(&own, &id(last).to_string())
}

#[test]
fn the_sweep_removes_only_old_orphans_and_uploads_of_its_own_partitions() {
    simulate(async {
        let node = Node::offloaded().await;
        let objects = &node.world.objects;
        let incomplete = orphan_key(&node, 1, 7);
        let other_cluster = incomplete.replace(&id(1).to_string(), &id(2).to_string());
        for foreign in [&other_cluster, &format!("{incomplete}.bak"), "notes.txt"] {
            objects.insert(foreign, "foreign");
        }
        let kept = objects.keys();
        objects.insert(&incomplete, "orphan");
        (0..3).for_each(|index| objects.insert(&orphan_key(&node, index, 8), "invalid"));
        objects.begin_upload(&incomplete);
        objects.begin_upload(&other_cluster);
        pass(SWEEP_AGE - 1).await;
        assert_eq!(objects.keys().len(), kept.len() + 4);
        assert_eq!(objects.unfinished_uploads().len(), 2);
        pass(SWEEP_AGE / 2).await;
        assert_eq!(objects.keys(), kept);
        assert_eq!(objects.unfinished_uploads(), [other_cluster]);
    });
}
