//! Lost logs, epochs, metadata and objects.

use milena_io::Disk;

use super::*;
use crate::backup::{Backup, Backups, TopicBackup};
use crate::lineage::tests::epochs;

impl Node {
    async fn lose_disk(self) -> World {
        World { disk: SimDisk::new(1), ..self.stop().await }
    }

    /// Removes a segment from the catalog, and returns the keys of its objects.
    async fn forget(&self, index: usize) -> Vec<String> {
        let states = [SegmentState::DeleteStarted, SegmentState::DeleteFinished];
        let records = states.map(|state| RemoteSegment { state, ..self.segments().remove(index) });
        self.world.catalog.write(&records).await.unwrap();
        self.keys()[3 * index..][..3].to_vec()
    }
}

#[test]
fn a_leader_that_lost_its_disk_continues_after_the_remote_segments() {
    for has_metadata in [true, false] {
        simulate(async {
            let mut world = Node::offloaded().await.lose_disk().await;
            if !has_metadata {
                world.catalog = Catalog::in_memory();
            }
            let node = world.start(1, &[]);
            node.fail(None, Faults::outage());
            pass(60).await;
            assert!(node.status().is_gated && !node.partition.is_leader());
            node.fail(None, Faults::default());
            pass(2).await;
            assert_eq!(node.offsets(), [0, 6, 6]);
            fill(&node.partition, 1, 0);
            pass(2 * SWEEP_AGE).await;
            node.assert_remote(&[0, 2, 4, 6]);
        });
    }
}

#[test]
fn a_lost_disk_neither_brings_back_nor_reuses_deleted_offsets() {
    for before in [8, 10] {
        simulate(async {
            let node = Node::offloaded().await;
            // Without the controller, the segments below the log start stay.
            *node.committed.lock() = (before == 10).then(|| metadata(Some(0)));
            fill(&node.partition, 2, 0);
            node.delete_records(8);
            pass(3).await;
            node.delete_records(before);
            pass(3).await;
            let node = node.lose_disk().await.start(1, &[]);
            pass(3).await;
            assert_eq!(node.offsets(), [before, 10, 10]);
        });
    }
}

#[test]
fn a_lost_disk_brings_back_no_records_that_a_backup_shows_to_be_deleted() {
    for (topic_id, start, expected) in [(id(1), 5, [5, 6, 6]), (id(1), 7, [7, 7, 7]), (id(2), 5, [0, 6, 6])] {
        simulate(async {
            let world = Node::offloaded().await.lose_disk().await;
            let topic = TopicBackup { id: topic_id, log_start_offsets: vec![start, 0], ..TopicBackup::default() };
            let backup = Backup { incarnation: id(9), topics: [("t".to_owned(), topic)].into(), ..Backup::default() };
            Backups::new(Arc::new(world.objects.clone()), "").write(&backup, NODE, &[]).await.unwrap();

            let node = world.start(1, &[]);
            pass(3).await;
            assert_eq!(node.offsets(), expected);
        });
    }
}

#[test]
fn a_passing_error_of_the_newest_backup_brings_back_no_deleted_records() {
    simulate(async {
        let world = Node::offloaded().await.lose_disk().await;
        let backups = Backups::new(Arc::new(world.objects.clone()), "");
        for start in [0, 5] {
            let topic = TopicBackup { id: id(1), log_start_offsets: vec![start, 0], ..TopicBackup::default() };
            let backup = Backup { incarnation: id(9), topics: [("t".to_owned(), topic)].into(), ..Backup::default() };
            backups.write(&backup, NODE, &backups.list(id(9)).await.unwrap()).await.unwrap();
        }
        let newest = world.objects.keys().into_iter().rfind(|key| key.contains("/backups/")).unwrap();
        world.objects.set_faults(Faults { key_contains: newest, ..Faults::outage() });

        let node = world.start(1, &[]);
        pass(3).await;
        node.world.objects.set_faults(Faults::default());
        pass(3).await;
        assert_eq!(node.offsets(), [5, 6, 6]);
    });
}

#[test]
fn a_log_that_agrees_with_the_catalog_leads_without_the_store() {
    simulate(async {
        let node = Node::offloaded().await;
        node.fail(None, Faults::hang());
        node.partition.bare_log().set_needs_remote_check(true).unwrap();
        node.elect(1, 1, &[1]);
        assert!(!node.partition.is_leader());
        pass(4).await;
        assert!(node.partition.is_leader());
    });
}

#[test]
fn an_empty_log_leads_without_the_store_unless_the_catalog_may_be_lost_or_new_too() {
    for (has_disk, catalog_replicas, epoch, leads) in [
        (true, &[1][..], 1, true),
        (true, &[1], 10_001, true),
        (false, &[1, 2], 1, true),
        (false, &[1], 1, false),
        (false, &[1, 2], 10_000, false),
    ] {
        simulate(async {
            let node = Node::offloaded().await;
            let empty = |node: &Node| Arc::clone(node.replicas.topics().by_id(id(1)).unwrap().partition(1).unwrap());
            let node = if has_disk { node.stop().await } else { node.lose_disk().await }.start(epoch, &[]);
            empty(&node).bare_log().set_needs_remote_check(true).unwrap();
            empty(&node).apply_leadership(&led_by(1, epoch + 1, &[1])).unwrap();
            node.publish(image(topic(crate::catalog::TOPIC, 9, &[catalog_replicas])));
            node.fail(None, Faults::hang());
            assert!(!empty(&node).is_leader());
            pass(4).await;
            assert_eq!(empty(&node).is_leader(), leads, "{has_disk} {catalog_replicas:?} {epoch}");
        });
    }
}

#[test]
fn an_empty_log_waits_for_a_slow_store_that_lists_segments() {
    simulate(async {
        let node = World { catalog: Catalog::in_memory(), ..Node::offloaded().await.lose_disk().await }.start(1, &[]);
        node.publish(image(topic(crate::catalog::TOPIC, 9, &[&[1, 2]])));
        node.fail(Some(Operation::Get), Faults::delay(Duration::from_secs(5)));
        pass(60).await;
        assert_eq!(node.offsets(), [0, 6, 6]);
    });
}

#[test]
fn a_restored_partition_starts_where_its_claim_says() {
    for (start, expected) in [(3, [3, 6, 6]), (9, [9, 9, 9])] {
        simulate(async {
            let world = World { catalog: Catalog::in_memory(), ..Node::offloaded().await.lose_disk().await };
            let claim = Claim { number: 1, owner: id(9), offsets: vec![start..9, 0..0], ..Claim::default() };
            world.ownership().add(id(1), &claim).await.unwrap();
            let node = world.start(1000, &[("retention.ms", "1")]);
            pass(5).await;
            assert_eq!(node.offsets(), expected);
            node.assert_remote(&[0, 2, 4]);
        });
    }
}

#[test]
fn lost_leader_epochs_come_from_the_store_on_leaders_and_followers() {
    for leader in [1, 2] {
        simulate(async {
            let world = Node::offloaded().await.stop().await;
            world.disk.remove_file(Path::new("/a/t-0/leader-epoch-checkpoint")).unwrap();
            let node = World { catalog: Catalog::in_memory(), ..world }.start(1, &[]);
            node.elect(leader, 2, &[leader]);
            assert!(!node.partition.tiering().tiered_log().has_all_epochs);
            pass(3).await;
            assert_eq!(node.partition.tiering().tiered_log().epochs[..1], epochs(&[(0, 0)]));
            assert_eq!(node.offsets(), [0, 4, 6]);
        });
    }
}

#[test]
fn segments_whose_metadata_is_lost_are_registered_again() {
    simulate(async {
        let node = Node::offloaded().await;
        let unfinished = RemoteSegment { state: SegmentState::CopyStarted, ..node.segments().remove(0) };
        node.fail(None, Faults::outage());
        node.world.catalog.lose_records();
        node.world.catalog.insert(unfinished);
        pass(10).await;
        assert_eq!(node.partition.tiering().highest_remote_offset(), Some(Offset(3)));
        node.fail(Some(Operation::Put), Faults::outage());
        pass(2 * SWEEP_AGE).await;
        assert_eq!(node.offsets(), [0, 4, 6]);
        node.assert_remote(&[0, 2, 4]);
    });
}

#[test]
fn the_sweep_registers_the_only_copy_and_deletes_a_duplicate() {
    for is_paused in ["true", "false"] {
        simulate(async {
            let node = Node::offloaded().await;
            node.configure(&[("remote.log.copy.disable", is_paused)]);
            let keys = node.forget(2).await;
            pass(2 * SWEEP_AGE).await;
            node.assert_remote(&[0, 2, 4]);
            assert_eq!(node.keys().ends_with(&keys).to_string(), is_paused);
        });
    }
}

#[test]
fn a_new_leader_skips_the_offsets_that_an_earlier_one_has_deleted() {
    simulate(async {
        let node = Node::offloaded().await;
        node.forget(0).await.iter().for_each(|key| _ = node.world.objects.remove(key));
        node.elect(1, 1, &[1]);
        pass(1).await;
        assert_eq!(node.offsets(), [2, 4, 6]);
    });
}

#[test]
fn a_gap_is_reported_and_hides_nothing() {
    simulate(async {
        let node = Node::offloaded().await;
        node.world.objects.remove(&node.forget(1).await[2]);
        pass(2 * SWEEP_AGE).await;
        assert_eq!(node.offsets(), [0, 4, 6]);
        assert_eq!(node.keys().len(), 8);
        assert!(node.status().failure.unwrap().message.starts_with("offsets 2 to 3 are in neither tier"));
    });
}

impl World {
    /// Replaces the store with an empty one, as a wrong prefix does, and returns the right one.
    fn use_wrong_store(&mut self) -> MemoryStore {
        std::mem::replace(&mut self.objects, MemoryStore::new(1, self.clock.clone()))
    }
}

#[test]
fn a_wrong_store_raises_no_log_start_and_gets_no_copy() {
    let lose_metadata: fn(&mut World) = |world| world.catalog = Catalog::in_memory();
    let lose_epochs_too = |world: &mut World| {
        world.catalog.lose_records();
        world.disk.remove_file(Path::new("/a/t-0/leader-epoch-checkpoint")).unwrap();
    };
    for lose in [lose_metadata, lose_epochs_too, |_| {}] {
        simulate(async {
            let mut world = Node::offloaded().await.stop().await;
            let objects = world.use_wrong_store();
            lose(&mut world);
            let node = world.start(1, &[]);
            fill(&node.partition, 1, 0);
            pass(2 * SWEEP_AGE).await;
            assert_eq!(node.offsets(), [0, 4, 8]);
            assert!(node.keys().is_empty());
            assert!(node.status().failure.unwrap().message.contains("check the bucket"));
            let node = World { objects, ..node.stop().await }.start(2, &[]);
            pass(2 * SWEEP_AGE).await;
            assert_eq!(node.offsets(), [0, 4, 8]);
            assert_eq!(node.segments()[0].start_offset, Offset::ZERO);
            assert_eq!(node.partition.tiering().highest_remote_offset(), Some(Offset(7)));
        });
    }
}

#[test]
fn a_wrong_store_does_not_finish_a_deletion() {
    for delete in [Node::delete_topic, |node: &Node| node.delete_records(2)] {
        simulate(async {
            let mut world = Node::offloaded().await.stop().await;
            world.use_wrong_store();
            let node = world.start(1, &[]);
            let segments = node.segments();
            delete(&node);
            pass(60).await;
            assert_eq!(node.segments(), segments);
        });
    }
}

#[test]
fn an_emptied_store_is_used_again_once_its_records_are_deleted() {
    simulate(async {
        let mut world = Node::offloaded().await.stop().await;
        world.use_wrong_store();
        let node = world.start(1, &[]);
        fill(&node.partition, 1, 0);
        pass(3).await;
        assert!(node.status().failure.unwrap().message.ends_with("delete the records before 6"));
        node.delete_records(6);
        pass(60).await;
        node.assert_remote(&[6]);
    });
}

#[test]
fn a_store_is_rightly_empty_after_an_earlier_leader_has_deleted_all_segments() {
    simulate(async {
        let node = Node::offloaded().await;
        for _ in 0..3 {
            node.forget(0).await.iter().for_each(|key| _ = node.world.objects.remove(key));
        }
        node.elect(1, 1, &[1]);
        pass(3).await;
        assert_eq!(node.offsets(), [4, 4, 6]);
    });
}

#[test]
fn a_search_keeps_what_it_has_read_while_the_store_rejects_requests() {
    simulate(async {
        let node = Node::new(&[]);
        fill(&node.partition, 47, 0);
        pass(3).await;
        let node = World { catalog: Catalog::in_memory(), ..node.lose_disk().await }.start(1, &[]);
        node.fail(Some(Operation::Get), Faults { failure_percent: 30, ..Faults::default() });
        pass(60).await;
        assert_eq!(node.offsets(), [0, 100, 100]);
    });
}

#[test]
fn a_leader_goes_without_its_first_or_last_segment_only_if_a_restore_has_and_deletes_none() {
    for (index, is_claimed, offsets, registered) in [
        (0, false, None, 3),
        (1, false, Some([0, 6, 6]), 3),
        (2, false, None, 3),
        (0, true, Some([2, 6, 6]), 2),
        (1, true, Some([0, 6, 6]), 3),
        (2, true, Some([0, 4, 4]), 2),
    ] {
        simulate(async {
            let node = Node::offloaded().await;
            let keys = node.keys();
            let key = &keys[3 * index + 2];
            let unreadable = is_claimed.then(|| node.segments()[index].id).into_iter().collect();
            let world = World { catalog: Catalog::in_memory(), ..node.lose_disk().await };
            let claim = Claim { number: 1, owner: id(9), is_complete: true, unreadable, ..Claim::default() };
            world.ownership().add(id(1), &claim).await.unwrap();
            let manifest = world.objects.object(key).unwrap();
            world.objects.truncate(key, 9);
            let node = world.start(10_000, &[]);
            pass(2 * SWEEP_AGE).await;
            assert_eq!(node.partition.is_leader().then(|| node.offsets()), offsets, "{index} {is_claimed}");
            node.world.objects.insert(key, manifest);
            pass(2 * SWEEP_AGE).await;
            assert_eq!(node.segments().len(), registered, "{index} {is_claimed}");
            assert_eq!(node.keys(), keys);
        });
    }
}
