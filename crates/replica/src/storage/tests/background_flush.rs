//! The flush at a bounded lag: its cost, its failures, and the start after it.

use super::*;

const FEW: i32 = 3;
const MANY: i32 = MAX_SEPARATE_FSYNCS as i32 + 1;
const LARGE: usize = 1 << 20;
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
        self.storage.flush_in_background(&self.replicas);
        // Twice, because a joint flush can queue separate ones.
        for _ in 0..2 {
            let (done, finished) = std::sync::mpsc::channel();
            self.storage.flusher.run_in_background(id(102), move || done.send(()).unwrap());
            finished.recv().unwrap();
        }
        self.storage.write_resume_points(&self.replicas);
        self.disk.trace().split_off(before)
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
fn a_hung_fsync_is_visible_to_the_watchdog_and_holds_no_lock() {
    let broker = Broker::new(FEW, 0);
    broker.disk.hold_where(StepKind::Sync, "/b/t-0/");
    broker.storage.flush_in_background(&broker.replicas);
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
