//! A replica of a mirror topic. The tests take the parts of the controller, the copier and the fetcher.

mod consumers;
mod cuts;
mod fillers;
mod promotion;

use std::ops::Range;
use std::time::Duration;

use milena_io::FileExt;
use milena_log::{
    BrokerCondition, CleanTask, Cleaner, CleanerConfig, CleanerHost, FetchedBatches, Finding, VerifyReport,
    verify_partition,
};
use milena_types::{Condition, LeaderEpoch};

use super::tiered::{file, run};
use super::*;
use crate::partition::follower::Fetched;
use crate::partition::{Leadership, push_fillers};

type Setting = (&'static str, &'static str);

/// The first epoch with copied records, and the first without.
pub(super) const FIRST: i32 = 100_000;
const PROMOTION: i32 = 100_005;
pub(super) const COPYING: Setting = ("milena.mirror", "copying mirror=m foreign=4..100000 cluster=c");
const PROMOTING: Setting = ("milena.mirror", "promoting mirror=m foreign=4..100000 promotion=100005 gap=10 cluster=c");
const PROMOTED: Setting = ("milena.mirror", "promoted mirror=m foreign=4..100000 promotion=100005 gap=10 cluster=c");
const FROZEN: Setting = ("milena.mirror", "frozen");
const NOW: i64 = 1 << 40;

/// Broker 1 is the only one of two replicas in the ISR.
fn leading(epoch: i32) -> Leadership {
    Leadership { isr: vec![NODE], ..led_by(1, epoch, &[1, 2]) }
}

fn following(epoch: i32) -> Leadership {
    led_by(2, epoch, &[1, 2])
}

/// Two records with the same key.
fn pair(mut builder: BatchBuilder, timestamp: i64) -> BatchBuilder {
    builder.push(timestamp, Some(b"key"), Some(b"first"), &[]).push(timestamp, Some(b"key"), Some(b"second"), &[]);
    builder
}

impl Node {
    /// Starts with partition 0 only. No background job runs.
    fn boot(disk: &SimDisk, leadership: Leadership, overrides: &[Setting]) -> Self {
        let env = Env::simulated(Arc::new(SimClock::new(NOW)), Arc::new(disk.clone()), 0);
        let directories = vec![("/a".into(), Ok(id(101))), ("/b".into(), Ok(id(102)))];
        let storage = Storage::lock(&env, NODE, directories, Path::new("/a")).unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        storage.scan_log_dirs().unwrap();
        storage.take_clean_markers();
        let image = image(topic("t", 1, &[&[1, 2][..leadership.replicas.len()]]));
        let topic = Arc::new(TopicIdentity { name: "t".into(), id: id(1) });
        let replica =
            AssignedReplica { topic, index: 0, leadership, settings: settings(overrides), directory: id(101) };
        let replicas = Replicas::default();
        let open = || storage.open_all(vec![replica], 1).map(|opened| replicas.add(opened.partitions));
        storage.open_and_mark(&replicas, &image, open).unwrap();
        storage.sync_created();
        Self { disk: disk.clone(), storage, replicas }
    }

    fn mirror(leadership: Leadership) -> Self {
        Self::boot(&SimDisk::new(0), leadership, &[COPYING])
    }

    fn reboot(self, is_clean: bool, leadership: Leadership, overrides: &[Setting]) -> Self {
        let disk = if is_clean { self.stop() } else { self.disk };
        disk.kill_process();
        Self::boot(&disk, leadership, overrides)
    }

    /// Applies metadata as the publisher does.
    fn publish(&self, leadership: &Leadership, overrides: &[Setting]) -> Result<(), LogError> {
        self.partition(0).set_settings(settings(overrides));
        self.partition(0).apply_leadership(leadership)?;
        self.storage.checkpoint_cuts(&self.replicas, [(id(1), 0)]);
        Ok(())
    }

    fn extent(&self) -> Range<i64> {
        self.partition(0).log_start_offset().0..self.partition(0).log_end_offset().0
    }

    fn try_mirror(&self, batch: BatchBuilder) -> Result<(), AppendError> {
        let partition = self.partition(0);
        let epoch = partition.leader_epoch();
        let end = partition.log_end_offset();
        let bytes = batch.base_offset(end.0).leader_epoch(epoch.0).build().unwrap();
        partition.mirror_writer().append(&bytes, epoch, end, None, NOW).map(drop)
    }

    fn mirror_pair(&self, timestamp: i64) {
        self.try_mirror(pair(BatchBuilder::new(), timestamp)).unwrap();
    }

    fn fill_to(&self, offset: i64) {
        let partition = self.partition(0);
        let mut bytes = Vec::new();
        push_fillers(&mut bytes, partition.log_end_offset()..Offset(offset), partition.leader_epoch());
        partition
            .mirror_writer()
            .append(&bytes, partition.leader_epoch(), partition.log_end_offset(), None, NOW)
            .unwrap();
    }

    /// Fetches all of the leader's records.
    fn replicate(&self, leader: &Self) {
        let source = leader.partition(0);
        let partition = self.partition(0);
        let mut from = partition.follower().fetch_position(source.leader_epoch()).unwrap();
        while let Some(found) = source.read(from.offset, 1 << 20, true, Isolation::LogEnd).unwrap() {
            let mut bytes = vec![0; found.slice.len];
            found.slice.file.read_exact_at(&mut bytes, found.slice.position).unwrap();
            let batches = FetchedBatches::verify(&bytes, from.leader_epoch).unwrap();
            assert!(!batches.has_gap(from.offset, false), "a fetcher rejects a gap");
            let fetched =
                Fetched { batches, high_watermark: source.high_watermark(), log_start: source.log_start_offset() };
            from = partition.append_as_follower(&from, &fetched, NOW).unwrap().0;
        }
    }

    fn compact(&self) {
        let partition = self.partition(0);
        partition.log_mut().roll(NOW).unwrap();
        partition.flush(true).unwrap();
        let end = partition.log_end_offset();
        let config =
            CleanerConfig { map_bytes: 1 << 16, load_factor: 0.9, buffer_bytes: 0, decompressed_bytes: 1 << 16 };
        let task = CleanTask { first_dirty: Offset(0), end, now_ms: NOW, delete_retention_ms: 1, max_record_bytes: 99 };
        let cleaned = Cleaner::new(config).clean(partition.log_mutex(), task, &mut Committed(end)).unwrap();
        partition.compaction().set_cleaned_to(Some(cleaned.end));
        Checkpoint::ALL.into_iter().for_each(|which| self.storage.checkpoint(&self.replicas, which).unwrap());
    }

    fn apply_retention(&self) {
        crate::retention::delete_old_segments(&self.partition(0), &self.storage).unwrap();
    }

    /// Neither the startup, the scrubber nor `log verify` finds a loss.
    fn assert_intact(self) {
        let partition = self.partition(0);
        partition.repair().find_damage();
        assert_eq!(partition.log().damage().next(), None);
        assert!(!partition.has_condition(Condition::Lost) && !partition.has_condition(Condition::Incomplete));
        let dir = partition.log().dir().to_owned();
        let disk: Arc<dyn Disk> = Arc::new(self.stop());
        verify_partition(&disk, &dir, BrokerCondition::Stopped, None, &mut NoProblem).unwrap();
    }
}

struct NoProblem;

impl VerifyReport for NoProblem {
    fn found(&mut self, finding: Finding) {
        assert!(!finding.is_problem, "{finding:?}");
    }

    fn progress(&mut self, _: u64) {}
}

struct Committed(Offset);

impl CleanerHost for Committed {
    fn should_continue(&mut self, _: u64) -> bool {
        true
    }

    fn high_watermark(&self) -> Offset {
        self.0
    }

    fn monotonic_time(&self) -> Duration {
        Duration::ZERO
    }

    fn remove_later(&mut self, _: Vec<PathBuf>) {}
}

#[test]
fn a_copy_is_appended_only_at_the_log_end_that_its_leader_has_seen() {
    run(|| {
        let node = Node::mirror(leading(FIRST));
        node.mirror_pair(NOW);
        let append = |base_offset, epoch, end| {
            let bytes = pair(BatchBuilder::new(), NOW).base_offset(base_offset).leader_epoch(epoch).build().unwrap();
            node.partition(0).mirror_writer().append(&bytes, LeaderEpoch(epoch), Offset(end), None, NOW)
        };
        assert!(matches!(append(2, FIRST + 1, 2), Err(AppendError::NotLeader)));
        assert!(matches!(append(2, FIRST, 0), Err(AppendError::NotLeader)));
        for base_offset in [1, 3] {
            assert!(matches!(append(base_offset, FIRST, 2), Err(AppendError::Log(LogError::OutOfOrder { .. }))));
        }
        assert_eq!(append(2, FIRST, 2).unwrap().end_offset, Offset(4));
    });
}

#[test]
fn batches_that_a_producer_could_not_append_are_copied_and_recovered() {
    run(|| {
        let node = Node::mirror(leading(FIRST));
        // A repeat, a gap, a lower epoch, a plain batch within a transaction, and no sequence.
        for (epoch, sequence, is_transactional) in
            [(3, 8, false), (3, 8, false), (3, 40, false), (1, 5, true), (1, 7, false), (-1, -1, false)]
        {
            let builder = BatchBuilder::new().producer(7, epoch, sequence).transactional(is_transactional);
            node.try_mirror(pair(builder, NOW)).unwrap();
        }
        let node = node.reboot(false, leading(FIRST + 1), &[COPYING]).reboot(true, leading(FIRST + 2), &[COPYING]);
        assert_eq!(node.extent(), 0..12);
        assert_eq!(node.partition(0).mirror().open_transactions(), [(7, Offset(6))]);
        node.assert_intact();
    });
}

#[test]
fn the_log_start_follows_the_sources_up_to_the_high_watermark_while_the_leader_copies() {
    run(|| {
        let node = Node::mirror(leading(FIRST));
        node.mirror_pair(NOW);
        node.publish(&led_by(1, FIRST, &[1, 2]), &[COPYING]).unwrap();
        node.mirror_pair(NOW);
        let follow = |offset, epoch| {
            node.partition(0).mirror().follow_source_start(Offset(offset), LeaderEpoch(epoch));
            node.extent().start
        };
        assert_eq!([follow(1, FIRST - 1), follow(1, FIRST), follow(0, FIRST), follow(9, FIRST)], [0, 1, 1, 2]);
        node.publish(&leading(PROMOTION), &[PROMOTED]).unwrap();
        assert_eq!(follow(9, PROMOTION), 2);
    });
}
