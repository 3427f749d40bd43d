//! Fetchers against mock leaders. All times are simulated, so they are exact.

#![expect(clippy::disallowed_methods, reason = "the mock leaders have bare logs")]

mod compacted;
mod damage;
mod forks;
mod full_disk;
mod high_watermark;
mod leader;
mod tiered;
mod world;

use std::time::Duration;

use milena_config::broker::DynamicConfig;
use milena_io::{Fault, FaultKind, Rng, SimRng, StepKind};
use milena_log::{Checkpoint, ProducerAppendError, VerificationStart};
use milena_protocol::{ErrorCode, MetadataRecord};
use milena_records::BatchBuilder;
use milena_types::{LeaderEpoch, Offset};
use tokio::time::sleep;

use crate::storage::MoveRequest;
use crate::testing::image::{broker, topic_config};
use crate::testing::partitions::append;
use leader::batch;
use world::{BROKER_EPOCH, World, config, metadata_version, run, topic, until};

const SECOND: Duration = Duration::from_secs(1);
/// Well below `replica.fetch.wait.max.ms` and `replica.fetch.backoff.ms`.
const PROMPTLY: Duration = Duration::from_millis(100);

impl World {
    /// Creates partitions that broker 2 leads, each with these batches, and waits until they are copied.
    async fn follow(&mut self, partitions: i32, batches: &[usize]) {
        (0..partitions).for_each(|index| self.leaders.partition(2, index).append(batches));
        self.apply(&topic(&vec![&[2, 1, 3][..]; partitions as usize]));
        for index in 0..partitions {
            self.caught_up(2, index).await;
        }
    }

    /// Makes broker 2 the leader of partition 0 in the next epoch, without its records from `end` on.
    fn elect_with(&mut self, end: i64, batches: &[usize]) {
        let epoch = self.partition(0).leader_epoch().0 + 1;
        self.leaders.partition(2, 0).elect(epoch, end);
        self.leaders.partition(2, 0).append(batches);
        self.elect(0, 2);
    }

    /// The highest offset that broker 2 was asked for.
    fn acknowledged(&self) -> Option<i64> {
        self.leaders.broker(2).requests.iter().flat_map(|request| &request.partitions).map(|(_, offset)| *offset).max()
    }
}

#[test]
fn a_follower_copies_the_batches_and_adopts_the_leaders_offsets() {
    run(0, &["replica.fetch.max.bytes=1000"], async |world| {
        world.leaders.partition(2, 0).high_watermark = Some(4);
        world.follow(1, &[4, 3, 20, 1, 2]).await;
        assert_eq!(world.offsets(0), (0, 4, 30));
        world.leaders.partition(2, 0).high_watermark = Some(27);
        world.leaders.partition(2, 0).log.set_log_start_offset(Offset(5)).unwrap();
        until("the offsets are adopted", || world.offsets(0) == (5, 27, 30)).await;
        world.leaders.partition(2, 0).high_watermark = Some(7);
        sleep(SECOND).await;
        assert_eq!(world.offsets(0), (5, 27, 30), "only a truncation lowers the high watermark");
    });
}

#[test]
fn the_request_version_follows_the_metadata_version() {
    run(0, &[], async |world| {
        world.follow(1, &[1]).await;
        for (level, version, epoch) in
            [(7, 13, -1), (9, 14, -1), (10, 15, BROKER_EPOCH), (21, 17, BROKER_EPOCH), (33, 18, BROKER_EPOCH)]
        {
            world.apply(&[metadata_version(level)]);
            sleep(SECOND).await;
            let last = world.leaders.broker(2).requests.pop().unwrap();
            assert_eq!((last.version, last.replica), (version, (1, epoch)));
        }
    });
}

#[test]
fn a_request_names_only_the_partitions_that_have_moved() {
    run(0, &[], async |world| {
        world.follow(20, &[1]).await;
        sleep(SECOND).await;
        world.leaders.broker(2).requests.clear();
        world.leaders.partition(2, 7).append(&[2]);
        sleep(2 * SECOND).await;
        let requests = std::mem::take(&mut world.leaders.broker(2).requests);
        assert_eq!(requests.iter().flat_map(|request| request.partitions.clone()).collect::<Vec<_>>(), [(7, 3)]);
        assert!((3..=5).contains(&requests.len()) && requests.iter().all(|request| request.session_epoch > 0));

        world.leaders.broker(2).session.as_mut().unwrap().0 += 1;
        sleep(SECOND).await;
        world.leaders.partition(2, 8).append(&[1]);
        assert!(world.caught_up(2, 8).await < PROMPTLY, "an evicted session is replaced");
    });
}

#[test]
fn without_a_session_the_partitions_take_turns_and_idle_requests_wait() {
    run(0, &["replica.fetch.max.bytes=1", "replica.fetch.response.max.bytes=1"], async |world| {
        world.leaders.broker(2).refuses_sessions = true;
        (0..3).for_each(|index| world.leaders.partition(2, index).append(&[1; 20]));
        world.apply(&topic(&[&[2, 1][..]; 3]));
        world.caught_up(2, 0).await;
        assert!([1, 2].iter().all(|index| world.offsets(*index).2 >= 18));
        sleep(SECOND).await;
        world.leaders.broker(2).requests.clear();
        sleep(SECOND).await;
        assert!(world.leaders.broker(2).requests.len() <= 3);
    });
}

#[test]
fn a_diverging_log_is_truncated_and_checkpointed_before_the_next_append() {
    run(0, &[], async |world| {
        world.follow(1, &[2, 2, 2]).await;
        let partition = world.partition(0);
        partition.log_mut().roll(0).unwrap();
        partition.flush(true).unwrap();
        partition.compaction().set_cleaned_to(Some(Offset(6)));
        Checkpoint::ALL.into_iter().for_each(|which| world.storage.checkpoint(&world.replicas, which).unwrap());
        assert_eq!(Checkpoint::ALL.map(|which| world.checkpointed(which)), [Some(6), None, Some(6), Some(6)]);
        world.leaders.partition(2, 0).high_watermark = Some(3);
        world.elect_with(2, &[1, 9]);
        world.caught_up(2, 0).await;
        assert_eq!(world.offsets(0), (0, 3, 12));
        let [recovery_point, _, high_watermark, cleaner] =
            Checkpoint::ALL.map(|which| world.checkpointed(which).unwrap_or(0));
        assert!(
            recovery_point <= 2 && (high_watermark, cleaner) == (2, 0),
            "{recovery_point} {high_watermark} {cleaner}"
        );
    });
}

#[test]
fn truncating_records_that_no_checkpoint_covers_writes_none() {
    run(0, &[], async |world| {
        world.leaders.partition(2, 0).high_watermark = Some(2);
        world.follow(1, &[2, 2]).await;
        world.elect_with(2, &[3]);
        world.caught_up(2, 0).await;
        assert!(!world.disk.trace().iter().any(|step| step.contains("offset-checkpoint")));
    });
}

#[test]
fn a_former_leader_drops_its_own_epoch() {
    for own_records in [&[][..], &[1]] {
        run(0, &[], async |world| {
            world.follow(1, &[2]).await;
            world.elect(0, 1);
            own_records.iter().for_each(|timestamp| _ = append(&world.partition(0), &[*timestamp]));
            world.leaders.partition(2, 0).append(&[2]);
            world.elect_with(4, &[1]);
            world.caught_up(2, 0).await;
            assert_eq!(world.partition(0).log().leader_epochs(), world.leaders.partition(2, 0).log.leader_epochs());
        });
    }
}

#[test]
fn a_follower_outside_of_the_leaders_log_restarts_in_it() {
    run(0, &[], async |world| {
        world.leaders.partition(2, 0).append(&[5, 5]);
        world.leaders.partition(2, 0).log.set_log_start_offset(Offset(7)).unwrap();
        world.follow(1, &[5]).await;
        assert_eq!(world.offsets(0), (7, 15, 15), "the log starts inside a batch");

        world.leaders.partition(2, 0).log.set_log_start_offset(Offset(15)).unwrap();
        until("the log is empty", || world.offsets(0) == (15, 15, 15)).await;
        world.storage.checkpoint(&world.replicas, Checkpoint::LogStart).unwrap();
        world.leaders.broker(2).partitions.clear();
        world.elect_with(0, &[3]);
        until("the log ends with the leader's", || world.offsets(0) == (3, 3, 3)).await;
        assert_eq!(world.checkpointed(Checkpoint::LogStart), None);
    });
}

#[test]
fn a_log_without_epochs_is_truncated_to_its_high_watermark() {
    run(0, &[], async |world| {
        let without_epoch = |offset, records| batch(BatchBuilder::new().leader_epoch(-1).base_offset(offset), records);
        world.leaders.partition(2, 0).log.append_copy(&[without_epoch(0, 2), without_epoch(2, 2)].concat(), 0).unwrap();
        world.leaders.partition(2, 0).high_watermark = Some(2);
        world.follow(1, &[]).await;
        world.elect_with(2, &[1, 1, 1]);
        world.caught_up(2, 0).await;
    });
}

#[test]
fn the_gaps_of_a_compacted_log_are_copied() {
    run(0, &["log.cleanup.policy=compact", "replica.fetch.max.bytes=1"], async |world| {
        let batches = [3, 10, 1 << 32].map(|offset| batch(BatchBuilder::new().leader_epoch(0).base_offset(offset), 2));
        world.leaders.partition(2, 0).log.append_copy(&batches.concat(), 0).unwrap();
        world.follow(1, &[]).await;
        assert_eq!(world.offsets(0), (0, (1 << 32) + 2, (1 << 32) + 2));
    });
}

#[test]
fn a_future_replica_is_truncated_with_the_log() {
    run(0, &[], async |world| {
        world.follow(1, &[2, 2, 2]).await;
        let (partition, mover) = (world.partition(0), world.storage.mover().clone());
        let request = MoveRequest { topic: "t".into(), index: 0, directory: "/b".into() };
        assert_eq!(world.storage.alter_directories(&world.replicas, &[request]), [ErrorCode::NONE]);
        until("the copy has caught up", || mover.has_caught_up()).await;
        world.elect_with(2, &[1, 7]);
        world.caught_up(2, 0).await;
        world.storage.finish_moves(&world.replicas, mover.take_caught_up());
        assert_eq!(partition.directory().index(), 1);
        world.leaders.partition(2, 0).append(&[1]);
        world.caught_up(2, 0).await;
    });
}

#[test]
fn a_corrupt_batch_is_never_appended_and_delays_only_its_partition() {
    run(0, &[], async |world| {
        world.follow(2, &[1]).await;
        world.leaders.partition(2, 0).corrupts = true;
        world.leaders.partition(2, 0).append(&[1]);
        for _ in 0..20 {
            world.leaders.partition(2, 1).append(&[1]);
            assert!(world.caught_up(2, 1).await < PROMPTLY);
            sleep(PROMPTLY).await;
        }
        assert_eq!(world.offsets(0), (0, 1, 1));
        let attempts = world.leaders.broker(2).requests.iter().filter(|it| it.partitions.contains(&(0, 1))).count();
        assert!(attempts <= 4, "{attempts}");
        world.leaders.partition(2, 0).corrupts = false;
        world.caught_up(2, 0).await;
    });
}

#[test]
fn a_silent_leader_delays_no_other_and_its_late_response_is_ignored() {
    run(0, &[], async |world| {
        world.follow(3, &[1]).await;
        sleep(SECOND).await;
        world.leaders.broker(2).is_silent = true;
        (0..3).for_each(|index| world.leaders.partition(2, index).append(&[5]));
        sleep(PROMPTLY).await;
        world.elect(0, 1);
        world.leaders.partition(3, 1).append(&[1]);
        world.leaders.partition(3, 1).elect(1, 1);
        world.elect(1, 3);
        sleep(PROMPTLY).await;
        world.leaders.broker(2).is_silent = false;
        world.caught_up(2, 2).await;
        assert_eq!([0, 1].map(|index| world.offsets(index).2), [1, 1]);
        world.leaders.broker(2).is_silent = true;
        world.leaders.partition(3, 1).append(&[2]);
        assert!(world.caught_up(3, 1).await < PROMPTLY);
    });
}

#[test]
fn a_new_partition_waits_neither_for_the_pending_request_nor_for_a_full_backoff() {
    run(0, &[], async |world| {
        world.follow(1, &[1]).await;
        sleep(PROMPTLY).await;
        world.apply(&topic(&[&[2, 1], &[2, 1]])[2..]);
        sleep(Duration::from_millis(30)).await;
        world.leaders.partition(2, 1).append(&[1]);
        assert!(world.caught_up(2, 1).await < PROMPTLY);
    });
}

#[test]
fn fetchers_follow_the_leaders_address_and_the_configured_number() {
    run(0, &[], async |world| {
        world.follow(4, &[1]).await;
        let MetadataRecord::RegisterBroker(mut moved) = broker(2, false) else { unreachable!() };
        moved.end_points[0].port = 1;
        world.apply(&[moved.into()]);
        world.leaders.partition(2, 0).append(&[1]);
        world.caught_up(2, 0).await;
        assert_eq!(world.leaders.broker(2).ports, [9092, 1]);

        let fetchers = |world: &World| world.fetchers.running.lock().as_ref().unwrap().fetchers.len();
        world.config.store(config(&["num.replica.fetchers=3"]));
        world.apply(&[]);
        assert_eq!(fetchers(world), 3);
        (0..4).for_each(|index| world.elect(index, 1));
        assert_eq!(fetchers(world), 0);
    });
}

#[test]
fn only_a_replica_that_is_behind_is_throttled() {
    run(0, &["replica.fetch.max.bytes=5000"], async |world| {
        world.follow(2, &[1]).await;
        let broker = [("follower.replication.throttled.rate".into(), "10000".into())].into();
        world.config.store(world.config.load().with_dynamic(DynamicConfig { broker, ..Default::default() }).0.into());
        world.apply(&[topic_config("t", "follower.replication.throttled.replicas", "*")]);
        world.leaders.partition(2, 0).append(&[10; 200]);
        for _ in 0..20 {
            world.leaders.partition(2, 1).append(&[1]);
            assert!(world.caught_up(2, 1).await < PROMPTLY);
        }
        let seconds = world.caught_up(2, 0).await.as_secs();
        assert!((10..40).contains(&seconds), "230 kB took {seconds} s");
    });
}

#[test]
fn a_durable_topic_delays_the_next_fetch_until_the_sync() {
    run(0, &[], async |world| {
        world.follow(1, &[]).await;
        world.apply(&[topic_config("t", "flush.messages", "1")]);
        world.leaders.partition(2, 0).append(&[2]);
        until("the records are acknowledged", || world.acknowledged() == Some(2)).await;
        assert_eq!(world.partition(0).log().durable_to(), Offset(2));
        for file in [".milena-journal", ".log"] {
            world.disk.fail(Fault {
                kind: FaultKind::NoSpace,
                on: StepKind::Sync,
                path_contains: file.into(),
                times: 9,
            });
        }
        world.leaders.partition(2, 0).append(&[2]);
        sleep(5 * SECOND).await;
        assert_eq!((world.offsets(0).2, world.acknowledged()), (4, Some(2)));
        assert!(world.partition(0).directory().is_offline(), "the controller must not elect it");
    });
}

#[test]
fn a_promoted_follower_knows_the_producers_and_their_open_transactions() {
    run(0, &[], async |world| {
        let idempotent = |sequence| batch(BatchBuilder::new().producer(7, 0, sequence), 2);
        let mut leader = world.leaders.partition(2, 0);
        let mut transactional = batch(BatchBuilder::new().producer(8, 0, 0).transactional(true), 1);
        let start = VerificationStart { producer_id: 8, epoch: 0, base_sequence: 0, epoch_bumps: false, now_ms: 0 };
        let guard = leader.log.begin_verification(&start).unwrap();
        let batches: &mut [&mut [u8]] = &mut [&mut idempotent(0), &mut transactional, &mut idempotent(2)];
        assert_eq!(leader.log.append(batches, &[None, guard], LeaderEpoch(0), 0).unwrap().rejected, []);
        drop(leader);
        world.follow(1, &[]).await;
        world.elect_with(3, &[1]);
        world.caught_up(2, 0).await;
        world.elect(0, 1);
        let partition = world.partition(0);
        assert_eq!(partition.last_stable_offset(), Offset(2));
        let (appended, _) = partition.append_as_leader(&mut [&mut idempotent(0), &mut idempotent(2)], &[], 0).unwrap();
        assert!(matches!(appended.rejected[..], [(0, ProducerAppendError::Duplicate { .. })]), "{appended:?}");
        assert_eq!(appended.first_offset, Offset(4), "the truncated batch is no duplicate");
    });
}

#[test]
fn the_log_converges_after_random_elections_and_faults() {
    for seed in 0..20 * milena_testkit::rounds() {
        run(seed, &["replica.fetch.max.bytes=600", "log.segment.bytes=1048576"], async |world| {
            let mut rng = SimRng::new(seed);
            let mut below = |limit: i64| (rng.next_u64() % limit as u64) as i64;
            world.follow(1, &[1]).await;
            for _ in 0..60 {
                let mut leader = world.leaders.broker(2);
                let (start, end) =
                    (leader.partitions[&0].log.log_start_offset().0, leader.partitions[&0].log.log_end_offset().0);
                leader.is_down = below(6) == 0;
                leader.session.take_if(|_| below(10) == 0);
                drop(leader);
                match below(8) {
                    0 | 1 => world.elect_with(start + below(end - start + 1), &[]),
                    2 => world
                        .leaders
                        .partition(2, 0)
                        .log
                        .set_log_start_offset(Offset(start + below(end - start + 1) / 2))
                        .unwrap(),
                    3 => world.partition(0).log_mut().roll(0).unwrap(),
                    _ => world.leaders.partition(2, 0).append(&[1 + below(4) as usize, 1]),
                }
                sleep(Duration::from_millis(below(20) as u64)).await;
                let (start, high_watermark, end) = world.offsets(0);
                assert!(start <= high_watermark && high_watermark <= end, "seed {seed}");
            }
            world.leaders.broker(2).is_down = false;
            world.caught_up(2, 0).await;
        });
    }
}
