//! A tiered partition on its only replica. The tests take the part of the remote tier.

mod export;
mod loss;
mod mirror;
mod retention;

use milena_log::{RemoteState, SegmentExport, TxnMarker};
use milena_records::EndTransaction;

use super::*;
use crate::partition::{RemoteCheck, TieringError};
use crate::testing::partitions::{append, tiered_settings};

type Overrides<'a> = &'a [(&'static str, &'static str)];

struct Tiered {
    disk: SimDisk,
    clock: Arc<SimClock>,
    storage: Storage,
    replicas: Replicas,
    partition: Arc<Partition>,
}

pub(super) fn file(base_offset: i64, suffix: &str) -> PathBuf {
    format!("/a/t-0/{base_offset:020}.{suffix}").into()
}

impl Tiered {
    /// Creates the partition in epoch 0, and otherwise opens it as startup does. No background job runs.
    fn start(disk: &SimDisk, epoch: i32, overrides: Overrides<'_>) -> Self {
        let clock = Arc::new(SimClock::new(0));
        let env = Env::simulated(clock.clone(), Arc::new(disk.clone()), 0);
        let directories = vec![("/a".into(), Ok(id(101))), ("/b".into(), Ok(id(102)))];
        let storage = Storage::lock(&env, NODE, directories, Path::new("/a")).unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        storage.scan_log_dirs().unwrap();
        storage.take_clean_markers();
        let topic = Arc::new(TopicIdentity { name: "t".into(), id: id(1) });
        let settings = tiered_settings(&[&[("index.interval.bytes", "1")], overrides].concat());
        let replica =
            AssignedReplica { topic, index: 0, leadership: led_by(1, epoch, &[1]), settings, directory: id(101) };
        let partition = match epoch {
            0 => Arc::new(storage.create(&replica).unwrap()),
            _ => storage.open_all(vec![replica], 1).unwrap().partitions.remove(0),
        };
        let replicas = Replicas::default();
        replicas.add(vec![Arc::clone(&partition)]);
        Self { disk: disk.clone(), clock, storage, replicas, partition }
    }

    /// Four segments of two batches, each in an epoch of its own. A transaction begins at 1 and is aborted at 5.
    fn filled(seed: u64, overrides: Overrides<'_>) -> Self {
        let node = Self::start(&SimDisk::new(seed), 0, overrides);
        for epoch in 0..4 {
            node.partition.log_mut().roll(0).unwrap();
            node.partition.apply_leadership(&led_by(1, epoch, &[1])).unwrap();
            append(&node.partition, &[10 + i64::from(epoch)]);
            match epoch {
                0 => node.begin_transaction(7),
                2 => node.abort(7),
                _ => _ = append(&node.partition, &[1]),
            }
        }
        node
    }

    /// As `filled`, with the first two segments only in the remote tier. Also returns the check that adopts those.
    fn offloaded(seed: u64) -> (Self, RemoteCheck) {
        let node = Self::filled(seed, &[("local.retention.bytes", "1")]);
        let check = node.adoption(2);
        node.retain(Some(3));
        (node, check)
    }

    fn begin_transaction(&self, producer_id: i64) {
        let mut builder = BatchBuilder::new().producer(producer_id, 0, 0).transactional(true);
        builder.push(0, None, Some(b"value"), &[]);
        self.partition.append_as_leader(&mut [&mut builder.build().unwrap()], &[], 0).unwrap();
    }

    fn abort(&self, producer_id: i64) {
        let end = EndTransaction { committed: false, coordinator_epoch: 0 };
        let marker = TxnMarker { producer_id, producer_epoch: 1, end, transaction_version: 2, log_append_time: false };
        self.partition.append_marker(&marker, None, 0).unwrap().unwrap();
    }

    fn export(&self, base_offset: i64) -> Result<SegmentExport, TieringError> {
        self.partition.tiering().export_segment(&self.partition.tiering().tiered_log(), Offset(base_offset))
    }

    fn adoption(&self, base_offset: i64) -> RemoteCheck {
        let export = self.export(base_offset).unwrap();
        let state = RemoteState::parse(export.end_offset, &export.epoch_checkpoint, &export.producer_snapshot).unwrap();
        RemoteCheck::Adopt { log_start: Offset(0), state }
    }

    fn finish_check(&self, check: &RemoteCheck) -> Result<(), TieringError> {
        self.storage.finish_remote_check(
            &self.replicas,
            &self.partition,
            &self.partition.tiering().tiered_log(),
            check.clone(),
        )
    }

    fn raise_log_start(&self, offset: i64) -> Result<(), TieringError> {
        self.storage.raise_log_start(
            &self.replicas,
            &self.partition,
            &self.partition.tiering().tiered_log(),
            Offset(offset),
        )
    }

    /// Runs retention with this highest remote offset, and returns the [`offsets`](Self::offsets).
    fn retain(&self, highest: Option<i64>) -> [i64; 3] {
        self.partition.tiering().set_highest_remote_offset(&self.partition.tiering().tiered_log(), highest.map(Offset));
        crate::retention::tiered::delete_old_segments(&[&self.partition], &self.storage, &self.replicas);
        self.offsets()
    }

    /// The log start offset, the local one and the log end offset.
    fn offsets(&self) -> [i64; 3] {
        [
            self.partition.log_start_offset().0,
            self.partition.local_log_start_offset().0,
            self.partition.log_end_offset().0,
        ]
    }

    fn epochs(&self) -> Vec<(i32, i64)> {
        self.partition.tiering().tiered_log().epochs.iter().map(|entry| (entry.epoch.0, entry.start_offset.0)).collect()
    }

    /// The first offset and the marker of each aborted transaction.
    fn aborted(&self) -> Vec<(i64, i64)> {
        let (_, aborted) = self.partition.tiering().aborted_between(Offset(0), Offset::MAX).unwrap();
        aborted.iter().map(|aborted| (aborted.first_offset.0, aborted.last_offset.0)).collect()
    }

    fn stop(self) -> SimDisk {
        self.storage.close(&self.replicas, BrokerEpoch(5)).unwrap();
        self.disk
    }

    fn lose_power(self, epoch: i32) -> Self {
        self.disk.restart();
        self.disk.crash_at(None);
        Self::start(&self.disk, epoch, &[])
    }
}

/// Runs a test where the simulated pools can queue their jobs.
pub(super) fn run(test: impl FnOnce()) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, async { test() });
}
