//! Followers of a leader that has its oldest records only in tiered storage.

use std::sync::Arc;

use milena_log::{ProducerReplay, RemoteState};
use milena_metadata::Image;
use milena_records::{BatchBuilder, batches};
use milena_types::Condition;
use parking_lot::Mutex;

use super::*;
use crate::fetcher::{RemoteStateFuture, RemoteTier};
use crate::partition::Partition;

const TIERING: &str = "remote.log.storage.system.enable=true";
const LAST_TIERED: &str = "follower.fetch.last.tiered.offset.enable=true";
const NO_PRODUCERS: [u8; 10] = [0, 1, 0x48, 0x67, 0x4b, 0xc7, 0, 0, 0, 0];

/// Segments of ten offsets. Epoch 2 starts at 20.
#[derive(Default)]
struct Store {
    delay: Duration,
    failures: usize,
    /// The epoch and the offset of each lookup.
    lookups: Mutex<Vec<(i32, i64)>>,
}

impl RemoteTier for Store {
    fn state_after(&self, _: &Partition, epoch: LeaderEpoch, Offset(offset): Offset) -> RemoteStateFuture {
        self.lookups.lock().push((epoch.0, offset));
        let snapshot = if self.lookups.lock().len() > self.failures { &NO_PRODUCERS[..] } else { &[] };
        let delay = self.delay;
        Box::pin(async move {
            sleep(delay).await;
            Ok(RemoteState::parse(Offset(offset / 10 * 10 + 10), b"0\n2\n0 0\n2 20\n", snapshot)?)
        })
    }

    fn state_within(&self, partition: &Partition, epoch: LeaderEpoch, offset: Offset) -> RemoteStateFuture {
        let mut open = BatchBuilder::new().base_offset(offset.0).producer(7, 0, 0).transactional(true);
        open.push(0, None, None, &[]);
        let mut replay = ProducerReplay::default();
        replay.apply(&batches(&open.build().unwrap()).next().unwrap().unwrap());
        let after = self.state_after(partition, epoch, offset);
        Box::pin(async move { Ok(after.await?.rewound(offset + 1, &replay)) })
    }
}

impl World {
    /// Follows partition 0, which has 40 records, and the empty partition 1.
    fn follow_tiered(&mut self, store: Store, log_start: i64, local_start: i64) -> Arc<Store> {
        let mut leader = self.leaders.partition(2, 0);
        leader.append(&[5; 4]);
        leader.elect(2, 20);
        leader.append(&[5; 4]);
        leader.log.set_log_start_offset(Offset(log_start)).unwrap();
        leader.local_start = Offset(local_start);
        drop(leader);
        self.leaders.partition(2, 1).append(&[]);
        let store = Arc::new(store);
        self.fetchers.set_remote_tier(Arc::<Store>::clone(&store));
        self.apply(&[topic(&[&[2, 1], &[2, 1]]), vec![topic_config("t", "remote.storage.enable", "true")]].concat());
        (0..2).for_each(|_| self.elect(0, 2));
        store
    }
}

#[test]
fn a_new_replica_starts_after_the_remote_segment_before_the_leaders_local_start() {
    for (local_start, lookup, restart) in [(10, (0, 9), 10), (20, (0, 19), 20), (25, (2, 24), 30)] {
        run(0, &[TIERING], async |world| {
            let store = world.follow_tiered(Store::default(), 5, local_start);
            world.caught_up(2, 0).await;
            assert_eq!(*store.lookups.lock(), [lookup]);
            assert_eq!(world.offsets(0), (5, 40, 40));
            let partition = world.partition(0);
            assert_eq!(partition.local_log_start_offset(), Offset(restart));
            assert_eq!(partition.log().leader_epochs(), world.leaders.partition(2, 0).log.leader_epochs());
            world.elect(0, 1);
            assert!(partition.is_leader(), "a replica that has caught up needs no remote check");
        });
    }
}

#[test]
fn a_new_replica_can_skip_all_copied_records() {
    let cases = [(0, 10, Some(30), 30), (5, 5, Some(30), 30), (0, 10, None, 10), (5, 5, None, 5)];
    for (log_start, local_start, pending_upload, restart) in cases {
        run(0, &[TIERING, LAST_TIERED], async |world| {
            world.leaders.partition(2, 0).pending_upload = pending_upload.map(Offset);
            world.follow_tiered(Store::default(), log_start, local_start);
            world.caught_up(2, 0).await;
            assert_eq!(world.offsets(0), (log_start, 40, 40));
            assert_eq!(world.partition(0).local_log_start_offset(), Offset(restart));
        });
    }
}

#[test]
fn a_slow_and_failing_store_delays_no_other_partition() {
    run(0, &[TIERING], async |world| {
        let store = world.follow_tiered(Store { delay: 3 * SECOND, failures: 1, ..Store::default() }, 0, 20);
        until("the download starts", || !store.lookups.lock().is_empty()).await;
        world.leaders.partition(2, 1).append(&[1]);
        assert!(world.caught_up(2, 1).await < PROMPTLY);
        world.caught_up(2, 0).await;
        assert_eq!(store.lookups.lock().len(), 2);
    });
}

#[test]
fn a_download_for_an_earlier_leader_is_not_applied() {
    run(0, &[TIERING], async |world| {
        let store = world.follow_tiered(Store { delay: SECOND, ..Store::default() }, 0, 20);
        until("the download starts", || !store.lookups.lock().is_empty()).await;
        world.elect(0, 3);
        sleep(2 * SECOND).await;
        assert_eq!(world.offsets(0), (0, 0, 0));
    });
}

#[test]
fn a_log_that_diverges_in_its_remote_range_starts_again_like_a_new_one() {
    // In the second case, the only remote segment reaches past the divergence.
    for (leaders_local_start, restart) in [(10, 10), (15, 15)] {
        run(0, &[TIERING], async |world| {
            world.follow_tiered(Store::default(), 0, 30);
            world.caught_up(2, 0).await;
            world.leaders.partition(2, 0).local_start = Offset(leaders_local_start);
            world.elect_with(15, &[1]);
            world.caught_up(2, 0).await;
            let partition = world.partition(0);
            assert_eq!(partition.local_log_start_offset(), Offset(restart));
            assert_eq!(partition.log().leader_epochs(), world.leaders.partition(2, 0).log.leader_epochs());
            assert!(partition.tiering().highest_remote_offset() < Some(Offset(15)));
        });
    }
}

#[test]
fn a_new_replica_whose_remote_segment_passes_the_divergence_knows_the_open_transactions() {
    run(0, &[TIERING], async |world| {
        world.follow_tiered(Store::default(), 0, 15);
        world.elect_with(15, &[1]);
        world.caught_up(2, 0).await;
        assert_eq!(world.partition(0).log().first_unstable_offset(), Some(Offset(14)));
    });
}

#[test]
fn damage_that_no_replica_restores_ends_once_its_segment_is_copied() {
    for is_copied_first in [true, false] {
        run(0, &[TIERING], async |world| {
            world.follow_tiered(Store::default(), 0, 20);
            world.caught_up(2, 0).await;
            let partition = world.partition(0);
            assert!(!partition.repair().find_damage());
            let _task =
                crate::repair::start(&world.storage, &world.replicas, &world.config, Box::new(Image::default)).unwrap();
            world.disk.flip_bit("/a/t-0/00000000000000000020.log".as_ref(), 100, 0);
            assert!(partition.repair().find_damage());
            until("the repair gives up", || is_copied_first || partition.has_condition(Condition::Lost)).await;
            partition.tiering().set_highest_remote_offset(&partition.tiering().tiered_log(), Some(Offset(39)));
            until("the segment is dropped", || partition.has_condition(Condition::Repaired)).await;
            assert!(!partition.has_condition(Condition::Damaged) && !partition.has_condition(Condition::Lost));
            assert!(partition.is_remote(Offset(0)) && partition.is_remote(Offset(39)));
        });
    }
}

#[test]
fn an_epoch_that_begins_later_because_of_compaction_is_no_divergence_from_a_remote_segment() {
    run(0, &["log.cleanup.policy=compact"], async |world| {
        let bytes = batch(BatchBuilder::new().base_offset(5).leader_epoch(0), 1);
        world.leaders.partition(2, 0).log.append_copy(&bytes, 0).unwrap();
        world.follow(1, &[]).await;
        assert_eq!(world.partition(0).log().epoch_for_offset(Offset(0)), None);

        let state = RemoteState::parse(Offset(10), b"0\n1\n0 0\n", &NO_PRODUCERS).unwrap();
        assert_eq!(world.partition(0).log().diverges_from(&state), None);
        let other = RemoteState::parse(Offset(10), b"0\n2\n0 0\n1 3\n", &NO_PRODUCERS).unwrap();
        assert_eq!(world.partition(0).log().diverges_from(&other), Some(Offset(0)));
    });
}
