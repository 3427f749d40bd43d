//! One wrong value in a file that has no checksum, for each role, kind of log and way to stop.

use std::path::Path;
use std::sync::Arc;

use milena_io::{Disk, SimClock, SimDisk};
use milena_log::{Checkpoint, read_file, replace_file};
use milena_runtime::Env;
use milena_types::{BrokerEpoch, Offset};

use crate::partition::Deletion;
use crate::partition::{Isolation, Partition, TopicIdentity};
use crate::replicas::Replicas;
use crate::retention;
use crate::storage::{AssignedReplica, Storage};
use crate::testing::image::id;
use crate::testing::partitions::{NODE, append, follower_fetch, led_by, settings, tiered_settings};

const LOG_START: &str = "log-start-offset-checkpoint";
const HIGH_WATERMARK: &str = "replication-offset-checkpoint";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Role {
    Leader,
    Follower,
    Sole,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Kind {
    Plain,
    Compacted,
    Tiered,
}

#[derive(Debug, Clone, Copy)]
struct Case {
    role: Role,
    kind: Kind,
    is_clean: bool,
}

struct Broker {
    disk: SimDisk,
    storage: Storage,
    replicas: Replicas,
    partitions: Vec<Arc<Partition>>,
}

fn for_each_case(test: impl Fn(Case)) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    for role in [Role::Leader, Role::Follower, Role::Sole] {
        for kind in [Kind::Plain, Kind::Compacted, Kind::Tiered] {
            for is_clean in [true, false] {
                // The simulated pools queue their jobs here, and never run them.
                tokio::task::LocalSet::new().block_on(&runtime, async { test(Case { role, kind, is_clean }) });
            }
        }
    }
}

impl Case {
    /// Creates `t-0` and `t-1` in epoch 0, and otherwise opens them.
    fn start(self, disk: &SimDisk, epoch: i32) -> Broker {
        let env = Env::simulated(Arc::new(SimClock::new(0)), Arc::new(disk.clone()), 0);
        let storage = Storage::lock(&env, NODE, vec![("/a".into(), Ok(id(101)))], Path::new("/a")).unwrap();
        storage.scan_log_dirs().unwrap();
        storage.take_clean_markers();
        let topic = Arc::new(TopicIdentity { name: "t".into(), id: id(1) });
        let settings = match self.kind {
            Kind::Plain => settings(&[]),
            Kind::Compacted => settings(&[("cleanup.policy", "compact,delete")]),
            Kind::Tiered => tiered_settings(&[]),
        };
        let leader = if self.role == Role::Follower && epoch > 0 { 2 } else { 1 };
        let replica = |index| AssignedReplica {
            topic: Arc::clone(&topic),
            index,
            leadership: led_by(leader, epoch, if self.role == Role::Sole { &[1] } else { &[1, 2] }),
            settings: Arc::clone(&settings),
            directory: id(101),
        };
        let assigned = || vec![replica(0), replica(1)];
        storage.find_incomplete(assigned(), 1).unwrap();
        let partitions = match epoch {
            0 => assigned().iter().map(|replica| Arc::new(storage.create(replica).unwrap())).collect(),
            _ => storage.open_all(assigned(), 1).unwrap().partitions,
        };
        let replicas = Replicas::default();
        replicas.add(partitions.clone());
        Broker { disk: disk.clone(), storage, replicas, partitions }
    }

    /// Both logs have four segments of two records, and a follower lacks the last. `t-0` starts at 3.
    fn stopped(self, flushes_epochs: bool) -> SimDisk {
        let broker = self.start(&SimDisk::new(0), 0);
        for partition in &broker.partitions {
            for _ in 0..4 {
                partition.log_mut().roll(0).unwrap();
                append(partition, &[0]);
                append(partition, &[0]);
            }
            if self.role != Role::Sole {
                follower_fetch(partition, 2, 6, 0);
            }
            partition.compaction().set_cleaned_to(Some(Offset(4)));
            partition.log_mut().flush().unwrap();
        }
        broker.partitions[0].advance_start(Offset(3), Deletion::Expired).unwrap();
        if flushes_epochs {
            broker.partitions[0].log_mut().flush().unwrap();
        }
        Checkpoint::ALL.into_iter().for_each(|which| broker.storage.checkpoint(&broker.replicas, which).unwrap());
        self.stop(broker)
    }

    fn stop(self, broker: Broker) -> SimDisk {
        if self.is_clean {
            broker.storage.close(&broker.replicas, BrokerEpoch(5)).unwrap();
        }
        broker.disk.kill_process();
        broker.disk
    }

    /// Starts, applies retention, and checks that exactly the deleted records are gone.
    fn assert_unharmed(self, disk: &SimDisk, what: &str) {
        let what = format!("{self:?}, {what}");
        let broker = self.start(disk, 1);
        assert_eq!(broker.storage.previous_broker_epoch().is_some(), self.is_clean, "{what}");
        for (partition, start) in broker.partitions.iter().zip([3, 0]) {
            assert!(
                !Checkpoint::ALL.into_iter().any(|which| partition.checkpoints().is_stale(which)),
                "{what}: it counts as short"
            );
            retention::delete_old_segments(partition, &broker.storage).unwrap();
            assert_eq!(partition.log_start_offset()..partition.log_end_offset(), Offset(start)..Offset(8), "{what}");
            assert_eq!(partition.log().segment_base_offsets().next(), Some(Offset(start / 2 * 2)), "{what}");
            assert_eq!(partition.log().leader_epochs()[0].start_offset, Offset(start), "{what}");
            assert!(partition.high_watermark() <= Offset(6) || self.role == Role::Sole, "{what}");
            assert!(partition.compaction().cleaned_to() <= Some(Offset(8)), "{what}");
            for offset in start..8 {
                assert!(partition.read(Offset(offset), 1, true, Isolation::LogEnd).unwrap().is_some(), "{what}");
            }
        }
        assert!(broker.storage.conditions().list().is_empty(), "{what}");
    }
}

/// Overwrites one byte of a file.
fn set_byte(disk: &SimDisk, name: &str, at: usize, byte: u8) {
    let path = Path::new("/a").join(name);
    let mut bytes = read_file(disk, &path).unwrap().unwrap();
    bytes[at] = byte;
    replace_file(disk, &path, &bytes).unwrap();
}

/// The position of the offset of `t-0` in a checkpoint.
const OFFSET: usize = "0\n2\nt 0 ".len();

/// Leaves the files as Kafka and earlier releases do.
fn remove_copies(disk: &SimDisk) {
    for entry in disk.list(Path::new("/a")).unwrap().iter().filter(|entry| entry.name.ends_with(".copy")) {
        disk.remove_file(&Path::new("/a").join(&entry.name)).unwrap();
    }
}

fn check_wrong_values(which: Checkpoint) {
    let wrong_values = [
        ("too high", "", OFFSET, b'7'),
        ("above the log end", "", OFFSET, b'9'),
        ("too low", "", OFFSET, b'1'),
        ("another partition", "", 6, b'1'),
        ("another topic", "", 4, b'u'),
        ("the count", "", 2, b'3'),
        ("the version", "", 0, b'1'),
        ("too high in the copy", ".copy", OFFSET, b'9'),
        ("too low in the copy", ".copy", OFFSET, b'1'),
        ("the count of the copy", ".copy", 2, b'3'),
    ];
    for_each_case(|case| {
        for (what, suffix, at, byte) in wrong_values {
            let disk = case.stopped(true);
            set_byte(&disk, &format!("{}{suffix}", which.file_name()), at, byte);
            case.assert_unharmed(&disk, what);
        }
    });
}

#[test]
fn a_wrong_log_start_offset_is_corrected() {
    check_wrong_values(Checkpoint::LogStart);
}

#[test]
fn a_wrong_high_watermark_commits_nothing_and_is_no_loss() {
    check_wrong_values(Checkpoint::HighWatermark);
}

#[test]
fn a_wrong_recovery_point_is_no_loss() {
    check_wrong_values(Checkpoint::RecoveryPoint);
}

#[test]
fn a_wrong_cleaner_offset_stays_within_the_durable_records() {
    check_wrong_values(Checkpoint::Cleaner);
}

#[test]
fn a_log_start_offset_holds_before_its_epochs_are_flushed() {
    for_each_case(|case| {
        for digit in *b"37" {
            let disk = case.stopped(false);
            set_byte(&disk, LOG_START, OFFSET, digit);
            case.assert_unharmed(&disk, "unflushed epochs");
        }
    });
}

#[test]
fn without_a_copy_the_epochs_confirm_a_log_start_offset() {
    for_each_case(|case| {
        for (digit, kept) in [(b'3', 0), (b'7', 3), (b'9', 4)] {
            let disk = case.stopped(true);
            remove_copies(&disk);
            set_byte(&disk, LOG_START, OFFSET, digit);
            if kept == 0 || case.is_clean {
                case.assert_unharmed(&disk, "no copy");
                continue;
            }
            let broker = case.start(&disk, 1);
            assert_eq!(broker.partitions[0].log_start_offset(), Offset((digit - b'0').into()));
            let names = disk.list(Path::new("/a/t-0")).unwrap();
            assert_eq!(names.iter().filter(|entry| entry.name.ends_with(".cut")).count(), kept, "{case:?}");
            assert!(broker.partitions[0].has_condition(milena_types::Condition::Kept));
        }
    });
}

#[test]
fn records_that_an_earlier_release_deleted_before_a_crash_stay_deleted() {
    for_each_case(|case| {
        let disk = case.stopped(false);
        remove_copies(&disk);
        assert_eq!(case.start(&disk, 1).partitions[0].log_start_offset(), Offset(3), "{case:?}");
    });
}

#[test]
fn without_a_copy_a_high_watermark_above_a_closed_log_is_no_loss() {
    for_each_case(|case| {
        let disk = Case { is_clean: true, ..case }.stopped(true);
        remove_copies(&disk);
        set_byte(&disk, HIGH_WATERMARK, OFFSET, b'9');
        case.start(&disk, 1)
            .partitions
            .iter()
            .for_each(|it| assert!(!it.checkpoints().is_stale(Checkpoint::HighWatermark)));
    });
}

#[test]
fn copies_from_before_another_brokers_appends_lower_nothing() {
    for_each_case(|case| {
        let disk = case.stopped(true);
        for which in Checkpoint::ALL {
            set_byte(&disk, &format!("{}.copy", which.file_name()), OFFSET, b'1');
        }
        let broker = case.start(&disk, 1);
        let partition = &broker.partitions[0];
        assert_eq!(partition.log_start_offset(), Offset(3), "{case:?}");
        assert!(partition.high_watermark() >= Offset(6) && partition.log().flushed_to() >= Offset(7), "{case:?}");
    });
}

#[test]
fn a_recovery_point_at_an_earlier_snapshot_does_not_end_the_log() {
    for_each_case(|case| {
        let disk = case.stopped(true);
        let snapshot = |offset: i64| Path::new("/a/t-0").join(format!("{offset:020}.snapshot"));
        replace_file(&disk, &snapshot(7), &read_file(&disk, &snapshot(6)).unwrap().unwrap()).unwrap();
        set_byte(&disk, Checkpoint::RecoveryPoint.file_name(), OFFSET, b'7');
        case.assert_unharmed(&disk, "the snapshot of an earlier shutdown");
    });
}

#[test]
fn a_damaged_topic_id_is_rewritten() {
    for_each_case(|case| {
        for (what, at, byte) in [("the id", 30, b'x'), ("no text", 30, 0xff), ("the version", 9, b'1')] {
            let disk = case.stopped(true);
            set_byte(&disk, "t-0/partition.metadata", at, byte);
            case.assert_unharmed(&disk, what);
            assert_eq!(milena_log::read_topic_id(&disk, Path::new("/a/t-0")).unwrap(), Some(id(1).to_string()));
        }
    });
}

#[test]
fn a_wrong_producer_snapshot_or_shutdown_marker_loses_nothing() {
    for_each_case(|case| {
        let disk = case.stopped(true);
        set_byte(&disk, &format!("t-0/{:020}.snapshot", if case.is_clean { 8 } else { 6 }), 9, 1);
        if case.is_clean {
            set_byte(&disk, ".kafka_cleanshutdown", r#"{"version":0,"brokerEpoch":"#.len(), b'7');
        }
        case.assert_unharmed(&disk, "snapshot and marker");
    });
}
