//! The flush at a bounded lag: its cost, its failures, and the start after it.

use std::time::Duration;

use super::*;

const FEW: i32 = 3;
const MANY: i32 = MAX_SEPARATE_FSYNCS as i32 + 1;
const LARGE: usize = 1 << 20;
const LAG: Duration = Duration::from_secs(30);
const POINT: &str = "/b/t-0/resume-point-checkpoint";

/// Partitions of `t` in `/b`. Each has an unflushed record, and the first also a large one before it.
struct Broker {
    disk: SimDisk,
    storage: Arc<Storage>,
    replicas: Replicas,
    count: i32,
}

impl Broker {
    fn new(count: i32, seed: u64) -> Self {
        let disk = SimDisk::new(seed);
        let node = Node { storage: lock(&disk, &[]).unwrap(), disk, replicas: Replicas::default() };
        for other in [0, 2] {
            node.storage.directories()[other].partitions.store(1000, Ordering::Relaxed);
        }
        node.replicas.add((0..count).map(|index| Arc::new(node.create("t", index).unwrap())).collect());
        node.disk.sync_file_system(Path::new("/")).unwrap();
        let mut builder = BatchBuilder::new();
        builder.push(0, None, Some(&vec![1; LARGE]), &[]);
        // Directly, so that no preparation adds steps on another thread.
        let partition = node.partition(0);
        partition.log_mut().append(&mut [&mut builder.build().unwrap()], &[], partition.leader_epoch(), 0).unwrap();
        partition.log_mut().request_preparation();
        (0..count).for_each(|index| node.append(index).unwrap());
        Self { disk: node.disk, storage: Arc::new(node.storage), replicas: node.replicas, count }
    }

    /// Runs a whole background flush, and returns its steps.
    fn flush(&self) -> Vec<String> {
        let before = self.disk.trace().len();
        self.storage.flush_in_background(&self.replicas, LAG);
        self.await_background();
        self.storage.write_resume_points(&self.replicas);
        self.disk.trace().split_off(before)
    }

    fn await_background(&self) {
        // Twice, because a joint flush can queue separate ones.
        for _ in 0..2 {
            let (done, finished) = std::sync::mpsc::channel();
            self.storage.flusher.run_in_background(id(102), move || done.send(()).unwrap());
            finished.recv().unwrap();
        }
    }

    /// Flushes all logs, and lets them become idle.
    fn rest(&self) {
        self.storage.flushes_in_background.store(true, Ordering::Relaxed);
        self.flush();
        for partition in self.replicas.topics().partitions() {
            (0..2).for_each(|_| partition.age_recent());
            assert!(partition.rest(0, true));
            self.storage.note_idle(partition);
        }
    }

    /// Closes the idle logs early, and returns the steps.
    fn close_idle_logs(&self) -> Vec<String> {
        let before = self.disk.trace().len();
        self.storage.close_idle_logs();
        self.await_background();
        self.disk.trace().split_off(before)
    }

    /// Shuts down, and returns the steps.
    fn stop(&self) -> Vec<String> {
        let before = self.disk.trace().len();
        self.storage.close(&self.replicas, BrokerEpoch(5)).unwrap();
        self.disk.trace().split_off(before)
    }

    fn append(&self, index: i32) {
        crate::testing::partitions::append(
            self.replicas.topics().by_name("t").unwrap().partition(index).unwrap(),
            &[0],
        );
    }

    /// The names and the durable contents of Kafka's files for a partition, and its line in each checkpoint.
    fn durable_files(&self, index: i32) -> Vec<(String, Option<Vec<u8>>)> {
        let dir = PathBuf::from(format!("/b/t-{index}"));
        let names = self.disk.list_durable(&dir).into_iter().filter(|name| !POINT.ends_with(name));
        let lines = Checkpoint::ALL.map(|which| {
            let offsets = self.storage.directories()[1].files.read_checkpoint(which).unwrap();
            (format!("{which:?} {:?}", offsets.get("t", index)), None)
        });
        names.map(|name| (name.clone(), self.disk.read_durable(&dir.join(name)))).chain(lines).collect()
    }

    /// Starts again after a crash. Returns the number of records, and whether the large one was read.
    fn start(&self) -> (i64, bool) {
        let before = self.disk.bytes_read();
        let assigned = Vec::from_iter((0..self.count).map(|index| (index, id(102))));
        let (open, _) = open(&lock(&self.disk, &[]).unwrap(), &assigned);
        (open.iter().map(|(.., end)| end).sum(), self.disk.bytes_read() - before > LARGE as u64 / 16)
    }

    fn assert_durable(&self) {
        for index in 0..self.count {
            let path = PathBuf::from(format!("/b/t-{index}/{:020}.log", 0));
            assert!(self.disk.read_durable(&path).is_some_and(|bytes| bytes.ends_with(b"value\0")), "{index}");
        }
    }

    fn fail_once(&self, kind: FaultKind, on: StepKind, path_contains: &str) {
        self.disk.fail(Fault { kind, on, path_contains: path_contains.to_owned(), times: 1 });
    }
}

fn count(steps: &[String], part: &str) -> usize {
    steps.iter().filter(|step| step.contains(part)).count()
}

#[test]
fn flushed_records_are_durable_and_not_read_again_and_idle_logs_cost_nothing() {
    for partitions in [FEW, MANY] {
        let broker = Broker::new(partitions, 0);
        broker.flush();
        broker.assert_durable();
        assert_eq!(broker.flush(), [""; 0]);
        broker.disk.kill_process();
        assert_eq!(broker.start(), (i64::from(partitions) + 1, false));
    }
}

#[test]
fn only_many_logs_sync_the_file_system_and_the_small_ones_take_no_step() {
    assert_eq!(count(&Broker::new(FEW, 0).flush(), "SyncFileSystem"), 0);
    let steps = Broker::new(MANY, 0).flush();
    assert_eq!(count(&steps, "SyncFileSystem"), 2);
    assert_eq!(count(&steps, "/b/t-"), count(&steps, "/b/t-0/"));
}

#[test]
fn each_log_is_fsynced_where_syncfs_is_missing_or_fails_for_lack_of_space() {
    for is_missing in [true, false] {
        let broker = Broker::new(MANY, 0);
        match is_missing {
            true => broker.disk.ignore_syncfs(),
            false => broker.fail_once(FaultKind::NoSpace, StepKind::SyncFileSystem, ""),
        }
        broker.flush();
        broker.assert_durable();
    }
}

#[test]
fn a_failed_sync_takes_the_directory_offline_and_writes_no_point() {
    for (partitions, step) in [(FEW, StepKind::Sync), (MANY, StepKind::SyncFileSystem)] {
        let broker = Broker::new(partitions, 0);
        broker.fail_once(FaultKind::Io, step, "/b");
        assert_eq!(count(&broker.flush(), POINT), 0);
        assert!(broker.storage.directories()[1].is_offline());
    }
}

#[test]
fn a_point_that_finds_no_space_is_written_by_the_next_flush() {
    let broker = Broker::new(FEW, 0);
    broker.fail_once(FaultKind::NoSpace, StepKind::Write, POINT);
    broker.flush();
    broker.flush();
    broker.disk.kill_process();
    assert_eq!(broker.start(), (4, false));
}

#[test]
fn a_journaled_log_is_left_to_the_journal_unless_the_lag_is_shorter() {
    let broker = Broker::new(1, 0);
    let partition = Arc::clone(broker.replicas.topics().partitions().next().unwrap());
    let mut log = partition.log_mut();
    log.set_config(Arc::clone(&settings(&[("flush.messages", "1")]).log));
    log.create_tag(|| 1).unwrap();
    log.flush().unwrap();

    let mut builder = BatchBuilder::new();
    builder.push(0, None, None, &[]);
    log.append(&mut [&mut builder.build().unwrap()], &[], partition.leader_epoch(), 0).unwrap();
    let entry = log.begin_entry().unwrap();
    log.journaled(&entry);
    drop(log);

    let is_flushed = [30, 10].map(|seconds| {
        broker.storage.flush_in_background(&broker.replicas, Duration::from_secs(seconds));
        broker.await_background();
        !partition.log().has_unsynced_records()
    });
    assert_eq!(is_flushed, [false, true]);
}

#[test]
fn a_hung_fsync_is_visible_to_the_watchdog_and_holds_no_lock() {
    let broker = Broker::new(FEW, 0);
    broker.disk.hold_where(StepKind::Sync, "/b/t-0/");
    broker.storage.flush_in_background(&broker.replicas, LAG);
    milena_testkit::wait::wait_until("the fsync", || broker.disk.held(StepKind::Sync) > 0);
    assert!(broker.storage.directories()[1].calls.oldest().is_some());
    assert!(broker.replicas.topics().partitions().all(|partition| !partition.log_mutex().is_locked()));
    broker.storage.write_resume_points(&broker.replicas);
    assert_eq!(count(&broker.disk.trace(), POINT), 0);
    broker.disk.release(StepKind::Sync);
}

#[test]
fn a_shutdown_leaves_a_point_for_a_crash_after_the_next_start_unless_the_flushes_are_off() {
    for is_on in [true, false] {
        let broker = Broker::new(FEW, 0);
        broker.storage.flushes_in_background.store(is_on, Ordering::Relaxed);
        broker.storage.close(&broker.replicas, BrokerEpoch(5)).unwrap();
        broker.start();
        broker.disk.kill_process();
        assert_eq!(broker.start(), (4, !is_on));
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn after_a_power_loss_at_any_step_the_checkpoint_covers_only_durable_records_and_epochs() {
    for partitions in [FEW, MANY] {
        for step in 1..=Broker::new(partitions, 0).flush().len() as u64 {
            let broker = Broker::new(partitions, step);
            broker.disk.crash_at(Some(broker.disk.steps() + step));
            let has_point = count(&broker.flush(), POINT) > 0;
            broker.disk.restart();
            let checkpoint = broker.storage.directories()[1].files.read_checkpoint(Checkpoint::RecoveryPoint).unwrap();
            if checkpoint.get("t", 0) > Some(Offset::ZERO) {
                let epochs = broker.disk.read_durable(Path::new("/b/t-0/leader-epoch-checkpoint"));
                assert_eq!(epochs.unwrap(), b"0\n1\n0 0\n");
                assert_eq!(broker.start().0, i64::from(partitions) + 1, "step {step}");
            } else {
                assert!(!has_point, "step {step}");
            }
        }
    }
}

#[test]
fn a_shutdown_has_no_work_for_logs_that_were_closed_early_and_leaves_the_same_files() {
    let [early, late] = [(); 2].map(|()| Broker::new(MANY, 0));
    early.rest();
    early.close_idle_logs();
    assert_eq!(early.replicas.active().iter().count(), 0);
    assert_eq!(count(&early.stop(), "/b/t-"), 0);

    assert!(count(&late.stop(), "/b/t-") > MANY as usize);
    for index in [0, 1] {
        assert_eq!(early.durable_files(index), late.durable_files(index));
    }
}

#[test]
fn a_few_idle_logs_are_left_to_the_shutdown_and_so_are_those_that_were_just_closed_early() {
    let broker = Broker::new(FEW, 0);
    broker.rest();
    assert_eq!(broker.close_idle_logs(), [""; 0]);

    let broker = Broker::new(MANY, 0);
    broker.rest();
    assert_ne!(broker.close_idle_logs(), [""; 0]);
    (0..MANY).for_each(|index| broker.append(index));
    broker.rest();
    assert_eq!(broker.close_idle_logs(), [""; 0]);
}

#[test]
fn a_log_that_was_closed_early_before_its_first_record_is_closed_early_again() {
    let broker = Broker::new(MANY, 0);
    let topic = Arc::new(TopicIdentity { name: "new".into(), id: id(3) });
    let empty = Vec::from_iter((0..MANY).map(|index| {
        let topic = Arc::clone(&topic);
        let leadership = led_by(1, 0, &[1]);
        let replica = AssignedReplica { topic, index, leadership, settings: settings(&[]), directory: id(102) };
        Arc::new(broker.storage.create(&replica).unwrap())
    }));
    broker.replicas.add(empty.clone());
    broker.rest();
    broker.close_idle_logs();

    empty.iter().for_each(|partition| _ = crate::testing::partitions::append(partition, &[0]));
    broker.rest();
    broker.close_idle_logs();
    assert_eq!(count(&broker.stop(), "/b/new-"), 0);
}

#[test]
fn an_early_close_does_not_rewrite_the_snapshot_of_a_roll() {
    let broker = Broker::new(MANY, 0);
    let partition = Arc::clone(broker.replicas.topics().by_name("t").unwrap().partition(1).unwrap());
    partition.log_mut().roll(0).unwrap();
    partition.flush(true).unwrap();
    broker.rest();

    let steps = broker.close_idle_logs();
    let snapshot = |index| format!("/b/t-{index}/{:020}.snapshot", 1);
    assert_ne!(count(&steps, &snapshot(2)), 0);
    assert_eq!(count(&steps, &snapshot(1)), 0);
}

#[test]
fn a_record_during_or_after_an_early_close_is_closed_by_the_shutdown() {
    let [early, late] = [(); 2].map(|()| Broker::new(MANY, 0));
    early.rest();
    early.disk.hold(StepKind::SyncFileSystem);
    early.storage.close_idle_logs();
    milena_testkit::wait::wait_until("the sync", || early.disk.held(StepKind::SyncFileSystem) > 0);
    early.append(1);
    early.disk.release(StepKind::SyncFileSystem);
    early.await_background();
    early.append(2);
    early.stop();

    [1, 2].into_iter().for_each(|index| late.append(index));
    late.stop();
    for index in [1, 2] {
        assert_eq!(early.durable_files(index), late.durable_files(index));
    }
}

#[test]
fn a_leader_epoch_that_had_no_record_at_an_early_close_is_checkpointed_with_its_first() {
    let broker = Broker::new(MANY, 0);
    let partition = Arc::clone(broker.replicas.topics().by_name("t").unwrap().partition(1).unwrap());
    partition.flush(true).unwrap();
    partition.apply_leadership(&led_by(1, 1, &[1])).unwrap();
    broker.rest();
    broker.close_idle_logs();

    broker.append(1);
    partition.flush(true).unwrap();
    let epochs = broker.disk.read_durable(Path::new("/b/t-1/leader-epoch-checkpoint"));
    assert_eq!(epochs.unwrap(), b"0\n2\n0 0\n1 1\n");
}

#[test]
fn a_power_loss_during_or_after_an_early_close_loses_no_record_and_no_resume_point() {
    let steps = |crash_at: Option<u64>| {
        let broker = Broker::new(MANY, crash_at.unwrap_or(0));
        broker.rest();
        broker.disk.sync_file_system(Path::new("/")).unwrap();
        broker.disk.set_now_ms(60_000);
        broker.disk.crash_at(crash_at.map(|step| broker.disk.steps() + step));
        let steps = broker.close_idle_logs().len() as u64;

        broker.disk.restart();
        assert_eq!(broker.start(), (i64::from(MANY) + 1, false), "step {crash_at:?}");
        steps
    };
    // The logs have the same steps, so a few of each stage are enough.
    let all = steps(None);
    (1..=4).chain((5..all).step_by(61)).chain([all]).for_each(|step| _ = steps(Some(step)));
}
