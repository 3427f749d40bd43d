mod lending;
mod transactions;

use std::time::Duration;

use milena_coordinator::DeletedTopic;
use milena_coordinator::group::{Groups, Join, Reply, Request};
use milena_io::{Fault, FaultKind, SimClock, SimDisk, StepKind};
use milena_peers::metadata_cache::MetadataCache;
use milena_protocol::Uuid;
use milena_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use milena_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use milena_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use milena_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use milena_protocol::messages::{JoinGroupRequest, JoinGroupResponse, OffsetCommitRequest, SyncGroupRequest};
use milena_replica::testing::image::{id, image, topic};
use milena_replica::testing::partitions::{EPOCH, led_by, settings, topic_on};
use milena_runtime::Env;
use milena_types::Offset;

use super::{Arc, CoordinatorEngine, CoordinatorResponse, ErrorCode, Perform, Shard, Shared, State};
use crate::coordinators::load::load;

/// An engine on a simulated disk and clock, in a cluster whose topic `t` has the id 1.
struct World<E: CoordinatorEngine> {
    disk: Arc<SimDisk>,
    clock: Arc<SimClock>,
    shard: Arc<Shard<E>>,
}

impl<E: CoordinatorEngine> World<E> {
    fn with(overrides: &[&str], perform: Perform<E>) -> Self {
        milena_testkit::wait::arm_watchdog();

        let metadata = MetadataCache::for_test(image(topic("t", 1, &[&[1]])), overrides);
        let (disk, clock) = (Arc::new(SimDisk::new(0)), Arc::new(SimClock::new(0)));
        let partition = topic_on(&disk, &[&[]]).topics().by_name("t").unwrap().partition(0).cloned().unwrap();
        let shared = Shared::new(metadata, Arc::default(), Env::threaded(clock.clone(), disk.clone()));
        let shard = Shard::new(partition, shared, perform);
        load(&shard);
        Self { disk, clock, shard }
    }

    /// Replaces the shard with a new one that has not loaded the partition yet.
    fn unload(&mut self) {
        let old = &self.shard;
        self.shard = Shard::new(Arc::clone(&old.partition), Arc::clone(&old.shared), Arc::clone(&old.perform));
    }

    /// Nothing is committed until syncs are released.
    fn stall(&self) {
        self.shard.partition.set_settings(settings(&[("flush.messages", "1")]));
        self.disk.hold(StepKind::Sync);
    }

    /// Advances the clock, fires due timers and returns the next deadline.
    fn advance(&self, ms: u64) -> Option<i64> {
        self.clock.advance(Duration::from_millis(ms));
        // Every engine has a periodic timer, so no deadline means that the pool fires a timer.
        loop {
            self.await_pool();
            if let Some(next) = self.shard.fire() {
                return Some(next);
            }
        }
    }

    /// Waits until no event is queued and the engine is back.
    fn await_pool(&self) {
        let mut state = self.shard.state.lock();
        while let State::Running(running) = &mut *state
            && running.idle().is_none()
        {
            self.shard.returned.wait(&mut state);
        }
    }

    /// Sends a request, and waits until the engine has handled it.
    fn request(&self, request: E::Request<'_>) -> CoordinatorResponse<E::Reply> {
        let response = self.shard.request(request);
        self.await_pool();
        response
    }
}

impl World<Groups> {
    fn new(overrides: &[&str]) -> Self {
        Self::with(overrides, Arc::new(|_, _| {}))
    }

    fn join(&self, group: &str) -> CoordinatorResponse<Reply> {
        let request = JoinGroupRequest {
            group_id: group.into(),
            session_timeout_ms: 10_000,
            rebalance_timeout_ms: 3_000,
            protocol_type: "p".into(),
            protocols: vec![JoinGroupRequestProtocol { name: "n".into(), ..Default::default() }],
            ..Default::default()
        };
        let join =
            Join { request, client_id: "c", client_host: "/", requires_member_id: false, skips_assignment: false };
        self.request(Request::Join(join))
    }

    /// Sends the leader's SyncGroup, which assigns `a` to every member.
    fn sync(&self, joined: &JoinGroupResponse<'_>) -> CoordinatorResponse<Reply> {
        let assignments = joined.members.iter().map(|member| SyncGroupRequestAssignment {
            member_id: member.member_id.clone(),
            assignment: b"a"[..].into(),
        });
        self.request(Request::Sync(SyncGroupRequest {
            group_id: "g".into(),
            generation_id: joined.generation_id,
            member_id: joined.member_id.clone(),
            assignments: assignments.collect(),
            ..Default::default()
        }))
    }

    fn commit(&self, topic_id: Uuid, committed_offset: i64) -> CoordinatorResponse<Reply> {
        let partitions = vec![OffsetCommitRequestPartition { committed_offset, ..Default::default() }];
        let topics = vec![OffsetCommitRequestTopic { name: "t".into(), topic_id, partitions }];
        let request = OffsetCommitRequest { group_id: "g".into(), topics, ..Default::default() };
        self.request(Request::Commit { request, version: 9 })
    }

    fn fetch(&self) -> CoordinatorResponse<Reply> {
        let group = OffsetFetchRequestGroup { group_id: "g".into(), topics: None, ..Default::default() };
        self.request(Request::Fetch { group, require_stable: false, max_bytes: usize::MAX })
    }

    fn offset(&self) -> Result<Option<i64>, ErrorCode> {
        let Reply::Fetch(fetched) = get(self.fetch())? else { panic!("another answer") };
        Ok(fetched.topics.first().map(|(_, partitions)| partitions[0].offset))
    }
}

impl<E: CoordinatorEngine> Drop for World<E> {
    fn drop(&mut self) {
        self.disk.release(StepKind::Sync);
    }
}

fn waits<R>(response: &CoordinatorResponse<R>) -> bool {
    matches!(response, CoordinatorResponse::Later(response) if response.is_empty())
}

fn get<R>(response: CoordinatorResponse<R>) -> Result<R, ErrorCode> {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(response.get())
}

#[test]
fn a_scrape_does_not_wait_for_a_shard_whose_write_hangs() {
    let world = World::new(&[]);
    let _held = world.shard.state.lock();
    let deadline = tokio::time::Instant::now().into_std();
    assert_eq!(world.shard.inspect(deadline, &mut |_| panic!("the engine is locked")), "active");
}

#[test]
fn a_request_during_the_load_gets_load_in_progress() {
    let mut world = World::new(&[]);
    world.commit(id(1), 5);
    world.unload();
    assert_eq!(world.offset(), Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));
    assert_eq!(get(world.commit(id(1), 6)), Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));
    load(&world.shard);
    assert_eq!(world.offset(), Ok(Some(5)));
}

#[test]
fn a_load_that_finds_no_descriptor_is_retried() {
    let mut world = World::new(&[]);
    world.commit(id(1), 5);
    world.unload();
    world.disk.fail(Fault { kind: FaultKind::OutOfFiles, on: StepKind::Read, path_contains: ".log".into(), times: 2 });
    for _ in 0..2 {
        load(&world.shard);
        assert_eq!(
            (world.offset(), world.shard.take_due_retry()),
            (Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS), false)
        );
        assert!(world.advance(100).is_some() && world.shard.take_due_retry());
    }
    load(&world.shard);
    assert_eq!(world.offset(), Ok(Some(5)));
}

#[test]
fn a_topic_that_is_deleted_during_the_load_loses_its_offsets() {
    let mut world = World::new(&[]);
    world.commit(Uuid::ZERO, 5);
    world.unload();
    world.shard.topics_deleted(&[DeletedTopic { name: "t".into(), id: id(1) }]);
    load(&world.shard);
    assert_eq!((world.offset(), world.shard.partition.high_watermark()), (Ok(None), Offset(2)));
}

#[test]
fn a_topic_recreated_before_the_load_has_no_offsets() {
    let mut world = World::new(&[]);
    world.commit(id(1), 5);
    world.unload();
    world.shard.shared.metadata.publish(image(topic("t", 2, &[&[1]])), 0);
    load(&world.shard);
    assert_eq!((world.offset(), world.shard.partition.high_watermark()), (Ok(None), Offset(2)));
}

#[test]
fn pending_requests_get_not_coordinator_when_the_engine_stops() {
    let world = World::new(&[]);
    world.stall();
    let waiting = world.commit(id(1), 5);
    world.shard.end();
    assert_eq!((get(waiting), world.offset()), (Err(ErrorCode::NOT_COORDINATOR), Err(ErrorCode::NOT_COORDINATOR)));
}

#[test]
fn each_request_waits_for_a_stalled_fsync_until_its_own_commit_timeout() {
    let world = World::new(&["offsets.commit.timeout.ms=700"]);
    world.stall();
    let (early, read) = (world.commit(id(1), 5), world.fetch());
    assert_eq!(world.advance(699), Some(700));
    let late = world.commit(id(1), 6);
    assert_eq!(world.advance(1), Some(1399));
    world.disk.release(StepKind::Sync);
    assert_eq!([early, read].map(get), [Err(ErrorCode::COORDINATOR_NOT_AVAILABLE), Err(ErrorCode::NOT_COORDINATOR)]);
    assert_eq!((get(late).err(), world.offset()), (None, Ok(Some(6))));
    assert_eq!(world.advance(0), Some(600_000), "only the expiry is left");
}

#[test]
fn a_follower_that_waits_already_times_out_with_its_leader_and_the_assignment_counts_later() {
    let world = World::new(&["offsets.commit.timeout.ms=700", "group.initial.rebalance.delay.ms=3000"]);
    let joins = [world.join("g"), world.join("g")];
    world.advance(3_000);
    let [Ok(Reply::Join(leader)), Ok(Reply::Join(follower))] = joins.map(get) else { panic!("other answers") };
    let (follows, stranger) = (world.sync(&follower), world.join("other"));
    world.advance(1_000);
    world.stall();
    let leads = world.sync(&leader);
    world.advance(699);
    assert_eq!([&leads, &follows, &stranger].map(waits), [true; 3]);
    world.advance(1);
    assert_eq!([&leads, &follows, &stranger].map(waits), [false, false, true]);
    assert_eq!([leads, follows].map(|response| get(response).err()), [Some(ErrorCode::COORDINATOR_NOT_AVAILABLE); 2]);
    world.disk.release(StepKind::Sync);
    let Ok(Reply::Sync(synced)) = get(world.sync(&follower)) else { panic!("another answer") };
    assert_eq!((synced.error_code, &synced.assignment[..]), (0, &b"a"[..]));
}

#[test]
fn offsets_expire_after_offsets_retention_minutes() {
    let world = World::new(&["offsets.retention.minutes=2", "offsets.retention.check.interval.ms=1"]);
    world.commit(id(1), 5);
    world.advance(119_999);
    assert_eq!(world.offset(), Ok(Some(5)));
    world.advance(1);
    assert_eq!(world.offset(), Ok(None));
}

#[test]
fn a_batch_has_the_codec_and_the_timestamp_type_of_its_topic() {
    let world = World::new(&[]);
    let partition = &world.shard.partition;
    partition.set_settings(settings(&[("compression.type", "zstd"), ("message.timestamp.type", "LogAppendTime")]));
    world.commit(id(1), 5);

    let slice = partition.read_written(Offset::ZERO, 1 << 20, Offset(1)).unwrap().unwrap();
    let bytes = milena_io::FileExt::read_all(&*slice.file, 1 << 20).unwrap();
    let batch = milena_records::Batch::parse(&bytes[..slice.len]).unwrap();
    assert_eq!(batch.compression(), Some(milena_records::Compression::Zstd));
    assert_eq!(batch.timestamp_type(), milena_records::TimestampType::LogAppendTime);
    assert!(batch.verify_crc().is_ok());
}

#[test]
fn offsets_stay_for_100_days_unless_their_retention_is_set() {
    let world = World::new(&["offsets.retention.check.interval.ms=1"]);
    world.commit(id(1), 5);
    world.advance(100 * 86_400_000 - 1);
    assert_eq!(world.offset(), Ok(Some(5)));
    world.advance(1);
    assert_eq!(world.offset(), Ok(None));
}

#[test]
fn a_shard_ends_with_its_leader_epoch_and_the_next_one_waits_for_the_high_watermark() {
    let mut world = World::new(&[]);
    let partition = Arc::clone(&world.shard.partition);
    partition.apply_leadership(&led_by(1, EPOCH, &[1, 2])).unwrap();
    let commit = world.commit(id(1), 7);
    assert!(matches!(commit, CoordinatorResponse::Later(_)), "broker 2 lacks the record");

    partition.apply_leadership(&led_by(1, EPOCH + 1, &[1, 2])).unwrap();
    assert_eq!(get(commit).err(), Some(ErrorCode::NOT_COORDINATOR));
    assert_eq!(get(world.commit(id(1), 8)).err(), Some(ErrorCode::NOT_COORDINATOR));

    world.unload();
    load(&world.shard);
    assert_eq!(world.offset(), Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));
    partition.apply_leadership(&led_by(1, EPOCH + 1, &[1])).unwrap();
    assert_eq!(world.offset(), Ok(Some(7)));
}
