//! Reads of crafted segments from the simulated store, with paused time.

mod caching;
mod records;
mod timestamps;
mod transactions;

use std::ops::Range;

use bytes::Bytes;
use milena_config::{BrokerConfig, Settings};
use milena_io::{FileExt, SimClock, SimDisk};
use milena_log::EpochEntry;
use milena_objects::{Faults, MemoryStore, Operation};
use milena_protocol::{ErrorCode, Uuid};
use milena_records::{AnyBatch, BatchBuilder, any_batches};
use milena_replica::fetcher::RemoteTier;
use milena_replica::partition::{FetchedSlice, Isolation};
use milena_replica::testing::partitions::{EPOCH, NODE, append, partition_of, tiered_settings};
use milena_types::{LeaderEpoch, Offset};
use tokio::time::timeout;

use super::*;
use crate::layout::{Layout, SegmentData};
use crate::segment::SegmentState;

const MIB: usize = 1 << 20;

struct World {
    reader: Arc<Reader>,
    objects: MemoryStore,
    store: SegmentStore,
    clock: Arc<SimClock>,
}

fn run(test: impl AsyncFnOnce(&World)) {
    run_with(Layout::LocalTieredStorage, &[], test);
}

fn run_with(layout: Layout, overrides: &[&str], test: impl AsyncFnOnce(&World)) {
    milena_testkit::wait::arm_watchdog();

    let mut settings = Settings::new();
    for text in overrides {
        settings.override_flag(text).unwrap();
    }
    let config = Arc::new(Arc::new(BrokerConfig::load(&settings).unwrap()).into());
    let clock = Arc::new(SimClock::new(0));
    let env = Env::simulated(clock.clone(), Arc::new(SimDisk::new(0)), 0);
    let objects = MemoryStore::default();
    let store = SegmentStore::new(&env, Arc::new(objects.clone()), layout);
    let reader = Reader::new(&env, config, Catalog::in_memory(), store.clone(), Arc::default());
    let world = World { reader, objects, store, clock };
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build_local(Default::default());
    let test: futures_util::future::LocalBoxFuture<'_, ()> = Box::pin(test(&world));
    runtime.unwrap().block_on(world.reader.run(test));
}

/// A batch of one record.
fn batch(offset: i64, timestamp: i64, value_bytes: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new().base_offset(offset).leader_epoch(EPOCH);
    builder.push(timestamp, None, Some(&vec![offset as u8; value_bytes]), &[]);
    builder.build().unwrap()
}

fn batches(offsets: impl IntoIterator<Item = i64>, value_bytes: usize) -> Vec<Vec<u8>> {
    offsets.into_iter().map(|offset| batch(offset, offset, value_bytes)).collect()
}

/// The base offsets of the whole batches.
fn offsets_in(found: &FetchedSlice) -> Vec<i64> {
    let bytes = found.slice.file.read_all(u64::MAX).unwrap();
    let batches = any_batches(&bytes[..found.slice.len]).flatten();
    batches.inspect(|batch| batch.verify_crc().unwrap()).map(|batch| batch.base_offset()).collect()
}

/// Leaves all records so far to the remote tier.
fn delete_locally(partition: &Partition) {
    let deleted = partition.change_log(|log| {
        log.roll(0)?;
        log.set_highest_remote_offset(Some(log.log_end_offset() - 1));
        let removal = log.begin_removal(1)?;
        removal.sync()?;
        log.remove_segments(removal, &mut Vec::new())
    });
    deleted.unwrap();
    assert_eq!(partition.local_log_start_offset(), partition.log_end_offset());
}

impl World {
    /// A partition whose empty local log starts at `local_start`.
    fn partition(&self, index: i32, local_start: usize) -> Arc<Partition> {
        let partition = partition_of("t", 1, index);
        partition.set_settings(tiered_settings(&[]));
        append(&partition, &vec![0; local_start]);
        delete_locally(&partition);
        partition
    }

    async fn upload(&self, partition: &Partition, offsets: Range<i64>, batches: &[Vec<u8>]) {
        self.upload_with(partition, offsets, batches, &|_, _| {}).await;
    }

    async fn upload_with(
        &self,
        partition: &Partition,
        offsets: Range<i64>,
        batches: &[Vec<u8>],
        change: &dyn Fn(&mut RemoteSegment, &mut SegmentData),
    ) {
        let mut offset_index = Vec::new();
        let mut time_index = Vec::new();
        let mut size = 0_u32;
        let mut max_timestamp_ms = -1;
        for batch in batches.iter().map(|bytes| AnyBatch::first(bytes).unwrap()) {
            let relative = ((batch.last_offset() - offsets.start) as u32).to_be_bytes();
            offset_index.extend([relative, size.to_be_bytes()].concat());
            if batch.max_timestamp() > max_timestamp_ms {
                max_timestamp_ms = batch.max_timestamp();
                time_index.extend(max_timestamp_ms.to_be_bytes().into_iter().chain(relative));
            }
            size += batch.size() as u32;
        }
        let mut segment = RemoteSegment {
            partition: spans::id_of(partition),
            id: Uuid::from_bytes(u128::from(self.objects.requests(Operation::Put)).to_be_bytes()),
            start_offset: Offset(offsets.start),
            last_offset: Offset(offsets.end - 1),
            max_timestamp_ms,
            size,
            epochs: vec![EpochEntry { epoch: LeaderEpoch(EPOCH), start_offset: Offset(offsets.start) }],
            txn_index_empty: true,
            custom_metadata: None,
            state: SegmentState::CopyFinished,
            broker: NODE,
            event_timestamp_ms: 0,
        };
        let mut data = SegmentData {
            check: None,
            log: milena_replica::buffer::Buffer(vec![batches.concat().into()]).into_file(&Arc::default()),
            offset_index: offset_index.into(),
            time_index: time_index.into(),
            // Version 1, the checksum, and no producers.
            producer_snapshot: [&[0, 1][..], &milena_records::crc32c(&[0; 4]).to_be_bytes(), &[0; 4]].concat().into(),
            leader_epochs: format!("0\n1\n{EPOCH} 0\n").into(),
            txn_index: None,
        };
        change(&mut segment, &mut data);
        self.store.upload(&segment, data).await.unwrap();
        self.reader.catalog.insert(segment);
    }

    /// The first object whose key ends with `suffix`.
    fn object(&self, suffix: &str) -> (String, Bytes) {
        let key = self.objects.keys().into_iter().filter(|key| key.ends_with(suffix)).min().unwrap();
        (key.clone(), self.objects.object(&key).unwrap())
    }

    fn gets(&self) -> u64 {
        self.objects.requests(Operation::Get)
    }

    /// One request, which may time out.
    async fn fetch(
        &self,
        partition: &Arc<Partition>,
        offset: i64,
        max_bytes: usize,
        isolation: Isolation,
    ) -> Result<Option<FetchedSlice>, ErrorCode> {
        let mut reads = RemoteReads::new(&self.reader, max_bytes, 1);
        loop {
            reads.begin_pass();
            if let Some(found) = reads.read(partition, Offset(offset), max_bytes, max_bytes, true, isolation)? {
                reads.collect(partition, found.slice.len);
                return Ok(Some(found));
            }
            let Some(until) = reads.wait_until(ResponseContent::Nothing).filter(|until| Instant::now() < *until) else {
                return Ok(None);
            };
            _ = tokio::time::timeout_at(until, reads.progress()).await;
        }
    }

    async fn offsets(&self, partition: &Arc<Partition>, offset: i64) -> Result<Vec<i64>, ErrorCode> {
        Ok(self.fetch(partition, offset, MIB, Isolation::Uncommitted).await?.iter().flat_map(offsets_in).collect())
    }

    /// Reads all remote records, which have no gaps.
    async fn consume(&self, partition: &Arc<Partition>) {
        let mut next = 0;
        while partition.is_remote(Offset(next)) {
            for offset in self.offsets(partition, next).await.unwrap() {
                assert_eq!(offset, next);
                next += 1;
            }
        }
    }

    async fn empty_cache(&self) {
        tokio::time::advance(Duration::from_secs(3600)).await;
        sleep(EXPIRY_INTERVAL).await;
        assert_eq!(self.reader.cache.bytes(), 0);
    }
}
