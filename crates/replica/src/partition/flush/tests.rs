use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, AtomicUsize};
use std::time::Duration;

use milena_io::{Disk, Fault, FaultKind, FileExt, Rng, SimClock, SimDisk, SimRng, StepKind};
use milena_log::{OpenParams, TxnMarker, journal_files, replay};
use milena_protocol::{ErrorCode, Uuid};
use milena_records::{Batch, BatchBuilder, EndTransaction, batches};
use milena_runtime::{Env, Fatal};
use milena_types::{LeaderEpoch, Offset};

use super::*;
use crate::directory::Directory;
use crate::partition::{AppendBatch, CommitTicket, Flusher, TopicIdentity};
use crate::settings::PartitionSettings;
use crate::testing::partitions::{NODE, directory, led_by, settings};

const PARAMS: OpenParams = OpenParams {
    clean: false,
    recovery_point: Offset(0),
    log_start_offset: Offset(0),
    cleaned_to: Offset(0),
    now_ms: 0,
};

/// Partitions of one topic on a disk of their own.
struct World {
    disk: SimDisk,
    clock: Arc<SimClock>,
    directory: Arc<Directory>,
    flusher: Arc<Flusher>,
    env: Env,
}

impl World {
    fn new(seed: u64) -> Self {
        milena_testkit::wait::arm_watchdog();

        let disk = SimDisk::new(seed);
        let clock = Arc::new(SimClock::new(0));
        let env = Env::threaded(clock.clone(), Arc::new(disk.clone()));
        Self { directory: directory(&Arc::new(disk.clone())), disk, clock, flusher: Arc::new(Flusher::new(&env)), env }
    }

    fn partition(&self, index: i32, overrides: &[(&'static str, &'static str)]) -> Arc<Partition> {
        let settings = settings(overrides);
        let disk = Arc::new(self.disk.clone());
        let directory = Arc::clone(&self.directory);
        let (log, _) = Log::open(disk, &dir(index), Arc::clone(&settings.log), PARAMS).unwrap();
        let topic = Arc::new(TopicIdentity { name: "t".into(), id: Uuid::ZERO });
        let partition = Partition::new(topic, index, directory, (log, Offset(0)), NODE, settings, &self.flusher);
        partition.apply_leadership(&led_by(1, 0, &[1])).unwrap();
        Arc::new(partition)
    }

    /// Durable partitions with one record each, whose next appends go to the journal.
    fn journaling<const COUNT: usize>(&self) -> [Arc<Partition>; COUNT] {
        let partitions = std::array::from_fn(|index| self.partition(index as i32, &[("flush.messages", "1")]));
        for partition in &partitions {
            assert_eq!(outcome(partition, append(partition)), Ok(()));
        }
        let journal = self.flusher.journal(&self.directory).unwrap();
        milena_testkit::wait::wait_until("the journal's files", || journal.bytes() == (2 << 20, 0));
        partitions
    }

    /// Waits until `syncs` fsyncs are blocked.
    fn until_held(&self, syncs: usize) {
        milena_testkit::wait::wait_until("the fsyncs", || self.disk.held(StepKind::Sync) >= syncs);
    }

    /// The number of groups and headers that the journal's files have got.
    fn journal_writes(&self) -> usize {
        self.disk.trace().iter().filter(|step| step.contains("Sync ") && step.contains(".milena-journal-")).count()
    }

    /// The number of fsyncs of files whose names end with `suffix`.
    fn syncs(&self, suffix: &str) -> usize {
        self.disk.trace().iter().filter(|step| step.contains("Sync ") && step.ends_with(suffix)).count()
    }
}

fn dir(index: i32) -> PathBuf {
    format!("/t-{index}").into()
}

fn batch(timestamp: i64, len: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    builder.push(timestamp, None, Some(&vec![timestamp as u8; len]), &[]);
    builder.build().unwrap()
}

/// Appends one record and returns the new log end offset.
fn append(partition: &Arc<Partition>) -> i64 {
    (partition.append_as_leader(&mut [&mut batch(1, 10)], &[], 0).unwrap().0.last_offset + 1).0
}

fn ticket(end: i64) -> CommitTicket {
    CommitTicket { leader_epoch: LeaderEpoch(0), end_offset: Offset(end) }
}

/// Waits for the commit status of the records below `end`.
fn outcome(partition: &Partition, end: i64) -> Result<(), ErrorCode> {
    loop {
        match partition.commit_status(ticket(end)) {
            Some(outcome) => return outcome,
            None => std::thread::yield_now(),
        }
    }
}

#[test]
fn a_flush_is_urgent_if_a_setting_demands_it_or_the_roll_queue_lags() {
    let world = World::new(0);
    assert!(world.partition(0, &[("flush.messages", "5")]).is_flush_urgent());
    assert!(world.partition(1, &[("flush.ms", "5")]).is_flush_urgent());
    let partition = world.partition(2, &[]);
    let is_urgent_after = |seconds| {
        partition.flushes().note_queue_time(Duration::from_secs(seconds));
        partition.is_flush_urgent()
    };
    assert_eq!([0, 6, 1].map(is_urgent_after), [false, true, false]);
}

#[test]
fn appends_during_a_round_share_one_more() {
    let world = World::new(0);
    let partitions = world.journaling::<3>();
    let before = (world.journal_writes(), world.syncs(".log"));
    world.disk.hold(StepKind::Sync);
    let first = append(&partitions[0]);
    world.until_held(1);
    let ends = partitions.each_ref().map(|partition| (0..5).map(|_| append(partition)).max().unwrap());
    assert_eq!((partitions[0].commit_status(ticket(first)), partitions[0].write_status(ticket(first))), (None, None));
    assert_eq!(partitions[0].high_watermark(), Offset(1), "consumers wait too");

    world.disk.release(StepKind::Sync);
    for (partition, end) in partitions.iter().zip(ends) {
        assert_eq!(outcome(partition, end), Ok(()));
    }
    assert_eq!((world.journal_writes(), world.syncs(".log")), (before.0 + 2, before.1));
}

#[test]
fn the_appends_of_one_request_share_a_round() {
    let world = World::new(0);
    let partitions = world.journaling::<8>();
    let before = world.journal_writes();
    let appends = AppendBatch::begin();
    let ends = partitions.each_ref().map(append);
    drop(appends);

    for (partition, end) in partitions.iter().zip(ends) {
        assert_eq!(outcome(partition, end), Ok(()));
    }
    assert_eq!(world.journal_writes(), before + 1);
}

#[test]
fn a_fetcher_runs_its_round_itself_and_leaves_the_later_ones_to_the_syncer() {
    let world = World::new(0);
    let [partition] = world.journaling();
    world.disk.hold_where(StepKind::Sync, ".milena-journal-");

    std::thread::scope(|scope| {
        let fetcher = scope.spawn(|| {
            let appends = AppendBatch::begin_fetched(NODE);
            let end = append(&partition);
            appends.sync_here();
            partition.commit_status(ticket(end))
        });
        world.until_held(1);
        let later = append(&partition);
        world.disk.release(StepKind::Sync);

        assert_eq!(fetcher.join().unwrap(), Some(Ok(())));
        assert_eq!(outcome(&partition, later), Ok(()));
    });
}

#[test]
fn a_large_append_is_synced_in_place_without_its_epochs() {
    let world = World::new(0);
    let [partition] = world.journaling();
    let before = world.disk.trace().len();
    partition.append_as_leader(&mut [&mut batch(1, 200_000)], &[], 0).unwrap();
    assert_eq!(outcome(&partition, 2), Ok(()));

    let syncs = Vec::from_iter(world.disk.trace().split_off(before).into_iter().filter(|step| step.contains("Sync")));
    assert!(matches!(&syncs[..], [only] if only.ends_with("0.log")), "{syncs:?}");
    assert_eq!(partition.log().recovery_point(), Offset(0));
}

#[test]
fn the_first_appends_of_many_partitions_share_a_sync_of_the_file_system() {
    let world = World::new(0);
    let partitions = Vec::from_iter((0..50).map(|index| world.partition(index, &[("flush.messages", "1")])));
    let appends = AppendBatch::begin();
    let ends = Vec::from_iter(partitions.iter().map(append));
    drop(appends);

    for (partition, end) in partitions.iter().zip(ends) {
        assert_eq!(outcome(partition, end), Ok(()));
    }
    let joint_syncs = world.disk.trace().iter().filter(|step| step.contains("SyncFileSystem")).count();
    assert_eq!((joint_syncs, world.syncs(".log")), (1, 0));
}

#[test]
fn many_new_logs_are_tagged_together_so_that_their_first_appends_need_no_fsync() {
    let world = World::new(0);
    let partitions = Vec::from_iter((0..50).map(|index| world.partition(index, &[("flush.messages", "1")])));
    world.flusher.tag_in_background(&partitions);
    milena_testkit::wait::wait_until("the tags", || partitions.iter().all(|it| it.log().can_journal()));

    let journal = Arc::clone(&world.flusher.syncer(&world.directory).journal);
    milena_testkit::wait::wait_until("the journal's files", || {
        journal.tick().is_empty() && journal.bytes().0 > 1 << 20
    });
    for partition in &partitions {
        assert_eq!(outcome(partition, append(partition)), Ok(()));
    }
    let joint_syncs = world.disk.trace().iter().filter(|step| step.contains("SyncFileSystem")).count();
    assert_eq!((joint_syncs, world.syncs(".log")), (1, 0));
}

#[test]
fn any_bound_of_records_or_time_syncs_every_append() {
    const NEVER: &str = "9223372036854775807";
    for (messages, ms, waits) in
        [("1", NEVER, true), ("1000", NEVER, true), (NEVER, "60000", true), (NEVER, NEVER, false)]
    {
        let world = World::new(0);
        let partition = world.partition(0, &[("flush.messages", messages), ("flush.ms", ms)]);
        world.disk.hold(StepKind::Sync);
        let end = append(&partition);
        assert_eq!(partition.commit_status(ticket(end)).is_none(), waits, "{messages} records, {ms} ms");
        world.disk.release(StepKind::Sync);
    }
}

#[test]
fn a_marker_is_synced_in_a_topic_that_has_opted_out_unless_the_transactions_have_too() {
    for syncs_markers in [true, false] {
        let world = World::new(0);
        let partition = world.partition(0, &[]);
        partition.set_settings(Arc::new(PartitionSettings { syncs_markers, ..(*settings(&[])).clone() }));
        world.disk.hold(StepKind::Sync);
        let end = EndTransaction { committed: true, coordinator_epoch: 0 };
        let marker =
            TxnMarker { producer_id: 7, producer_epoch: 0, end, transaction_version: 1, log_append_time: false };
        let ticket = partition.append_marker(&marker, None, 0).unwrap().unwrap();
        assert_eq!(partition.commit_status(ticket).is_none(), syncs_markers);
        world.disk.release(StepKind::Sync);
        assert_eq!(outcome(&partition, 1), Ok(()));
    }
}

#[test]
fn a_file_of_the_journal_is_freed_by_a_flush_and_removed_before_its_records_are_two_minutes_old() {
    let world = World::new(0);
    let [partition] = world.journaling();
    let journal = world.flusher.journal(&world.directory).unwrap();
    let record = batch(77, 500);
    partition.append_as_leader(&mut [&mut record.clone()], &[], 0).unwrap();
    assert_eq!(outcome(&partition, 2), Ok(()));
    let has_record = || {
        let files = journal_files(&world.disk, "/".as_ref()).unwrap();
        let mut contents = files.iter().filter_map(|(_, path)| world.disk.read(path, u64::MAX).ok());
        contents.any(|bytes| bytes.windows(500).any(|window| window == [77; 500]))
    };

    let due = [19, 1].map(|seconds| {
        world.clock.advance(Duration::from_secs(seconds));
        journal.tick().len()
    });
    assert_eq!(due, [0, 1]);
    partition.flush(true).unwrap();
    milena_testkit::wait::wait_until("a free file", || journal.tick().is_empty() && journal.bytes().1 == 0);
    assert!(has_record());

    world.clock.advance(Duration::from_secs(55));
    milena_testkit::wait::wait_until("its removal", || journal.tick().is_empty() && !has_record());
}

#[test]
fn a_failed_write_of_the_journal_fails_the_directory_unless_it_has_only_found_no_space_or_descriptor() {
    let failed = Err(ErrorCode::KAFKA_STORAGE_ERROR);
    for (kind, expected) in [(FaultKind::Io, failed), (FaultKind::NoSpace, Ok(())), (FaultKind::OutOfFiles, Ok(()))] {
        let world = World::new(0);
        let [partition] = world.journaling();
        world.disk.fail(Fault { kind, on: StepKind::Write, path_contains: ".milena-journal-".into(), times: 1 });
        assert_eq!(outcome(&partition, append(&partition)), expected);
        assert_eq!(world.directory.is_offline(), expected.is_err());
    }
}

#[test]
fn partitions_wait_for_their_own_fsyncs_only() {
    let world = World::new(0);
    world.flusher.set_threads(2);
    let slow = world.partition(0, &[("flush.messages", "1")]);
    let plain = world.partition(1, &[]);
    world.disk.hold(StepKind::Sync);
    let held = append(&slow);
    world.until_held(1);
    let free = append(&plain);
    assert_eq!((slow.commit_status(ticket(held)), plain.commit_status(ticket(free))), (None, Some(Ok(()))));
    world.disk.release(StepKind::Sync);
    assert_eq!(outcome(&slow, held), Ok(()));
}

#[test]
fn a_failed_fsync_acknowledges_nothing_and_ends_all_writes() {
    let world = World::new(0);
    let partition = world.partition(0, &[("flush.messages", "1")]);
    let acknowledged = append(&partition);
    assert_eq!(outcome(&partition, acknowledged), Ok(()));
    let fault = Fault { kind: FaultKind::Io, on: StepKind::Sync, path_contains: ".log".into(), times: 1 };
    world.disk.fail(fault);
    // After a roll, the log is synced in place.
    partition.log_mut().roll(0).unwrap();
    let lost = append(&partition);
    assert_eq!(outcome(&partition, lost), Err(ErrorCode::KAFKA_STORAGE_ERROR));
    assert!(partition.append_as_leader(&mut [&mut batch(1, 10)], &[], 0).is_err());
    assert_eq!((partition.high_watermark(), partition.commit_status(ticket(acknowledged))), (Offset(1), Some(Ok(()))));
    assert_eq!(partition.commit_status(ticket(lost)), Some(Err(ErrorCode::KAFKA_STORAGE_ERROR)), "it stays so");
}

#[test]
fn new_settings_hold_from_the_next_append_on() {
    let world = World::new(0);
    let partition = world.partition(0, &[]);
    append(&partition);
    partition.set_settings(settings(&[("flush.messages", "2")]));
    world.disk.hold(StepKind::Sync);
    let end = append(&partition);
    assert_eq!(partition.commit_status(ticket(end)), None, "two records are not durable");
    world.disk.release(StepKind::Sync);
    assert_eq!(outcome(&partition, end), Ok(()));
    partition.set_settings(settings(&[]));
    world.disk.hold(StepKind::Sync);
    let end = append(&partition);
    assert_eq!(partition.commit_status(ticket(end)), Some(Ok(())));
    world.disk.release(StepKind::Sync);
}

#[test]
fn a_roll_is_flushed_without_anyone_waiting() {
    let world = World::new(0);
    let partition = world.partition(0, &[("segment.bytes", "1048576")]);
    world.disk.hold(StepKind::Sync);
    for _ in 0..2 {
        let mut large = batch(1, 700_000);
        let end = partition.append_as_leader(&mut [&mut large], &[], 0).unwrap().0.last_offset + 1;
        assert_eq!(partition.commit_status(ticket(end.0)), Some(Ok(())));
    }
    world.until_held(1);
    assert_eq!(partition.log().recovery_point(), Offset(0));
    world.disk.release(StepKind::Sync);
    world.flusher.stop();
    assert_eq!(partition.log().recovery_point(), Offset(1));
    assert_eq!([world.syncs("0.log"), world.syncs("1.log")], [1, 0], "the disk is not at work where appends go");
}

#[test]
fn rolls_are_flushed_one_by_one_and_do_not_delay_awaited_flushes() {
    let world = World::new(0);
    world.flusher.set_threads(2);
    let rolling = [0, 1].map(|index| world.partition(index, &[("segment.bytes", "1048576")]));
    let durable = world.partition(2, &[("flush.messages", "1")]);
    world.disk.hold_where(StepKind::Sync, "t-0");
    for partition in rolling.iter().flat_map(|partition| [partition; 2]) {
        partition.append_as_leader(&mut [&mut batch(1, 700_000)], &[], 0).unwrap();
    }
    milena_testkit::wait::wait_until("the first flush", || !rolling[0].log().needs_flush());
    assert_eq!(outcome(&durable, append(&durable)), Ok(()));
    assert!(rolling[1].log().needs_flush());

    world.disk.release(StepKind::Sync);
    world.flusher.stop();
    assert_eq!(rolling.map(|partition| partition.log().flushed_to()), [1, 1].map(Offset));
}

#[test]
fn deleting_a_partition_during_a_flush_fails_its_writers_and_not_its_directory() {
    let world = World::new(0);
    let partition = world.partition(0, &[("flush.messages", "1")]);
    world.disk.hold(StepKind::Sync);
    let end = append(&partition);
    world.until_held(1);
    partition.retire();
    partition.log_mut().rename_for_deletion(7).unwrap();
    assert_eq!(partition.commit_status(ticket(end)), Some(Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)));
    world.disk.release(StepKind::Sync);
    world.flusher.stop();
    assert!(!partition.flushes.failed.load(Ordering::Relaxed));
}

#[test]
fn a_stop_does_the_flushes_that_are_queued() {
    let world = World::new(0);
    let partitions: Vec<_> = (0..5).map(|index| world.partition(index, &[("flush.messages", "1")])).collect();
    world.disk.hold(StepKind::Sync);
    let ends: Vec<i64> = partitions.iter().map(append).collect();
    world.until_held(1);
    std::thread::scope(|scope| {
        let stopped = scope.spawn(|| world.flusher.stop());
        world.disk.release(StepKind::Sync);
        stopped.join().unwrap();
    });
    assert!(partitions.iter().zip(ends).all(|(partition, end)| partition.commit_status(ticket(end)) == Some(Ok(()))));
}

/// Appends to two partitions from four threads until a power loss, then checks that the acknowledged records survived.
fn lose_power(seed: u64) {
    const PARTITIONS: usize = 2;
    let mut rng = SimRng::new(seed);
    let world = World::new(seed);
    world.flusher.set_threads(2);
    let overrides = [("flush.messages", "1"), ("segment.bytes", "1048576")];
    let partitions: Vec<_> = (0..PARTITIONS as i32).map(|index| world.partition(index, &overrides)).collect();
    world.disk.crash_at(Some(world.disk.steps() + 1 + rng.below(200)));
    let (acknowledged, points) = (parking_lot::Mutex::new(Vec::new()), [const { AtomicI64::new(0) }; PARTITIONS]);
    let number = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for thread in 0..4 {
            let (partitions, acknowledged, points, number) = (&partitions, &acknowledged, &points, &number);
            scope.spawn(move || {
                loop {
                    let number = number.fetch_add(1, Ordering::Relaxed);
                    let at = (thread + number) % PARTITIONS;
                    let mut bytes = batch(number as i64, if number % 16 == 0 { 500_000 } else { 3000 });
                    let Ok((appended, _)) = partitions[at].append_as_leader(&mut [&mut bytes], &[], 0) else { return };
                    if outcome(&partitions[at], (appended.last_offset + 1).0).is_err() {
                        return;
                    }
                    acknowledged.lock().push((at, bytes));
                    points[at].fetch_max(partitions[at].log().recovery_point().0, Ordering::Relaxed);
                }
            });
        }
    });
    world.flusher.stop();
    world.disk.restart();
    replay(&world.directory.files, u64::MAX).unwrap();
    let acknowledged = acknowledged.into_inner();
    for (at, point) in points.into_iter().enumerate() {
        let params = OpenParams { recovery_point: Offset(point.into_inner()), ..PARAMS };
        let config = Arc::clone(&settings(&overrides).log);
        let (log, _) = Log::open(Arc::new(world.disk.clone()), &dir(at as i32), config, params).unwrap();
        assert!(log.log_end_offset() >= params.recovery_point, "seed {seed}: partition {at}");
        for (_, bytes) in acknowledged.iter().filter(|(partition, _)| *partition == at) {
            let offset = Batch::parse(bytes).unwrap().base_offset();
            let slice = log.read(Offset(offset), 1, Offset::MAX, true).ok().flatten();
            let slice = slice.unwrap_or_else(|| panic!("seed {seed}: offset {offset} of partition {at} is gone"));
            let mut found = vec![0; slice.len];
            slice.file.read_exact_at(&mut found, slice.position).unwrap();
            assert_eq!(batches(&found).next().unwrap().unwrap().bytes(), bytes, "seed {seed}: offset {offset}");
        }
    }
}

#[test]
fn acknowledged_records_survive_every_power_loss() {
    for seed in 0..60 * milena_testkit::rounds() {
        lose_power(seed);
    }
}

#[test]
fn a_new_partitions_topic_id_is_durable_with_its_first_record() {
    for seed in 0..40 * milena_testkit::rounds() {
        let world = World::new(seed);
        let partition = world.partition(0, &[("flush.messages", "1")]);
        let id = Uuid::random(|bytes| SimRng::new(seed).fill(bytes)).to_string();
        milena_log::write_topic_id_unsynced(&world.disk, &dir(0), &id).unwrap();
        assert_eq!(outcome(&partition, append(&partition)), Ok(()));
        world.flusher.stop();
        world.disk.restart();
        assert!(world.disk.metadata(&dir(0)).unwrap().is_some());
        assert_eq!(milena_log::read_topic_id(&world.disk, &dir(0)).unwrap(), Some(id));
    }
}

#[test]
fn a_panic_in_a_flush_ends_the_node() {
    struct Panics;
    impl crate::partition::CommitListener for Panics {
        fn committed(&self) -> bool {
            panic!("as the test wants it")
        }
    }
    let world = World::new(0);
    let partition = world.partition(0, &[("flush.messages", "1")]);
    partition.add_listener(Arc::new(Panics));
    append(&partition);
    world.flusher.stop();
    let fatal = world.env.fatal().check().err();
    assert_eq!(fatal, Some(Fatal::Panic { thread: "flusher".into() }));
}

#[test]
fn a_flush_that_finds_no_descriptor_is_retried() {
    for (on, path) in [(StepKind::Sync, "partition.metadata"), (StepKind::SyncDir, "t-0"), (StepKind::Sync, ".log")] {
        let world = World::new(0);
        let partition = world.partition(0, &[("flush.messages", "1")]);
        milena_log::write_topic_id_unsynced(&world.disk, &dir(0), "VUK78uoJyllVz-GqkcCBCA").unwrap();
        world.disk.fail(Fault { kind: FaultKind::OutOfFiles, on, path_contains: path.into(), times: 3 });
        let end = append(&partition);
        let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
        while partition.commit_status(ticket(end)).is_none() {
            assert!(tokio::time::Instant::now() < deadline, "{on:?}: the flush is not retried");
            world.flusher.retry();
            std::thread::yield_now();
        }
        let tries =
            world.disk.trace().into_iter().filter(|step| step.contains(&format!("{on:?} ")) && step.contains(path));
        assert!(tries.count() > 3, "{on:?}");
        assert_eq!(
            (partition.commit_status(ticket(end)), partition.log().durable_to()),
            (Some(Ok(())), Offset(end)),
            "{on:?}"
        );
        assert_eq!(outcome(&partition, append(&partition)), Ok(()));
    }
}
