//! Reads of records that are not recent, and whose files are damaged.

use std::path::PathBuf;
use std::sync::Arc;

use milena_io::{Disk, FileExt, OpenMode, SimDisk};
use milena_log::DamageKind;
use milena_records::{BatchBuilder, batches};

use super::*;
use crate::testing::partitions::{EPOCH, follower_fetch, led_by, settings, tiered_settings, topic_on};

const BATCHES_PER_SEGMENT: usize = 5;
/// Two rolled segments and the active one.
const BATCHES: usize = 3 * BATCHES_PER_SEGMENT;
/// A power of two, so that a flipped length can lead to another header.
const BATCH_BYTES: usize = 128;
/// A byte and a bit in the base offset, the length, the leader epoch, the magic, the checksum, the last offset delta and
/// the record.
const FLIPS: [(usize, u8); 14] = [
    (0, 7),
    (5, 0),
    (7, 2),
    (7, 4),
    (8, 0),
    (10, 0),
    (11, 2),
    (11, 7),
    (15, 4),
    (16, 0),
    (16, 1),
    (18, 0),
    (25, 0),
    (100, 0),
];

/// A partition without recent records. Each batch has one record.
struct World {
    disk: Arc<SimDisk>,
    partition: Arc<Partition>,
    /// The distance between the offsets of two batches.
    stride: i64,
}

impl World {
    fn new(replicas: &[i32], stride: i64, index_interval: &'static str) -> Self {
        let disk = Arc::new(SimDisk::new(0));
        let open = || {
            let partition = Arc::clone(topic_on(&disk, &[&[]]).topics().partitions().next().unwrap());
            let policy = if stride == 1 { "delete" } else { "compact" };
            partition.set_settings(settings(&[("cleanup.policy", policy), ("index.interval.bytes", index_interval)]));
            partition
        };

        let first = open();
        let mut log = first.bare_log();
        for number in 0..BATCHES {
            if number > 0 && number.is_multiple_of(BATCHES_PER_SEGMENT) {
                log.roll(0).unwrap();
            }
            log.append_copy(&batch(number as i64 * stride), 0).unwrap();
        }
        log.close().unwrap();
        drop(log);

        let partition = open();
        partition.apply_leadership(&led_by(1, EPOCH + 1, replicas)).unwrap();
        for &follower in &replicas[1..] {
            follower_fetch(&partition, follower, partition.log_end_offset().0, 0);
        }
        Self { disk, partition, stride }
    }

    fn offset(&self, number: usize) -> Offset {
        Offset(number as i64 * self.stride)
    }

    /// A file of the segment that has a batch.
    fn path(&self, number: usize, suffix: &str) -> PathBuf {
        let base_offset = self.partition.log().segment_base_offsets().nth(number / BATCHES_PER_SEGMENT).unwrap();
        PathBuf::from(format!("/t-0/{:020}.{suffix}", base_offset.0))
    }

    fn flip(&self, number: usize, (byte, bit): (usize, u8)) {
        let position = number % BATCHES_PER_SEGMENT * BATCH_BYTES + byte;
        self.disk.flip_bit(&self.path(number, "log"), position as u64, bit);
    }

    /// Reads on from a batch as a consumer does, and checks every byte. Returns the first batch that it has not got, and
    /// the error there.
    fn consume(&self, mut number: usize, max_bytes: usize, end: usize) -> (usize, Option<LogError>) {
        let mut offset = self.offset(number);
        while number < end {
            let offsets = offset..self.offset(end).min(self.partition.high_watermark());
            let slice = match self.partition.read_range(offsets, max_bytes, true, Isolation::Uncommitted) {
                Ok(found) => found.expect("records or an error").slice,
                Err(error) => return (number, Some(error)),
            };

            let mut bytes = vec![0; slice.len];
            slice.file.read_exact_at(&mut bytes, slice.position).unwrap();
            let intact = Vec::from_iter((number..end).flat_map(|number| batch(self.offset(number).0)));
            assert!(intact.starts_with(&bytes), "a read from batch {number} has other bytes");

            number += batches(&bytes).map_while(Result::ok).count();
            offset = self.offset(number - 1) + 1;
        }
        (number, None)
    }

    fn damage(&self) -> Vec<DamageKind> {
        self.partition.log().damage().map(|damage| damage.kind).collect()
    }

    fn is_reported(&self) -> bool {
        self.partition.directory().health.checks.take().contains_key(&self.partition.id())
    }

    fn bytes_read_by(&self, read: impl FnOnce()) -> u64 {
        let before = self.disk.bytes_read();
        read();
        self.disk.bytes_read() - before
    }
}

fn batch(offset: i64) -> Vec<u8> {
    let mut builder = BatchBuilder::new().base_offset(offset).leader_epoch(EPOCH);
    builder.push(1, None, Some(&[offset as u8; BATCH_BYTES - 69]), &[]);
    let batch = builder.build().unwrap();
    assert_eq!(batch.len(), BATCH_BYTES);
    batch
}

#[test]
fn a_reader_gets_the_batches_before_a_damaged_one_and_then_an_error() {
    // The first, a middle and the last batch of a rolled segment and of the active one.
    let places = [0, 5, 7, 9, 10, 12, 14];
    let readers = [(&[1, 2][..], "0", 1 << 20), (&[1, 2], "4096", 1), (&[1], "200", BATCH_BYTES * 3 / 2)];
    for (damaged, flip) in places.into_iter().flat_map(|place| FLIPS.map(|flip| (place, flip))) {
        for (replicas, index_interval, max_bytes) in readers {
            let case = format!("batch {damaged}, {flip:?}, {replicas:?}, index interval {index_interval}");
            println!("{case}");
            let world = World::new(replicas, 1, index_interval);
            world.flip(damaged, flip);

            let (reached, error) = world.consume(0, max_bytes, BATCHES);
            let (kind, is_retriable) = match (flip.0, replicas.len()) {
                (15, _) => (DamageKind::Disputed, true),
                (_, 1) => (DamageKind::Lost, false),
                _ => (DamageKind::Missing, true),
            };
            assert_eq!((reached, world.damage()), (damaged, vec![kind]), "{case}");
            assert_eq!(matches!(error, Some(LogError::Damaged { .. })), is_retriable, "{case}: {error:?}");
            assert_eq!(matches!(error, Some(LogError::Corrupt { .. })), !is_retriable, "{case}: {error:?}");
            assert!(world.is_reported(), "{case}");
        }
    }
}

#[test]
fn a_reader_that_begins_in_or_after_unknown_damage_skips_no_batch() {
    for (damaged, flip) in [5, 7, 9].into_iter().flat_map(|place| FLIPS.map(|flip| (place, flip))) {
        for index_interval in ["0", "4096"] {
            println!("batch {damaged}, {flip:?}, index interval {index_interval}");
            for (first, reached) in [(damaged, damaged), (damaged + 1, BATCHES)] {
                let world = World::new(&[1], 1, index_interval);
                world.flip(damaged, flip);
                assert_eq!(world.consume(first, 1, BATCHES).0, reached);
            }
        }
    }
}

#[test]
fn damage_near_the_end_of_a_read_hides_no_earlier_batch() {
    for (damaged, flip) in [12, 13].into_iter().flat_map(|place| FLIPS.map(|flip| (place, flip))) {
        println!("batch {damaged}, {flip:?}");
        let world = World::new(&[1, 2], 1, "4096");
        world.flip(damaged, flip);
        assert_eq!(world.consume(10, 1 << 20, 13).0, damaged);
    }
}

#[test]
fn a_base_offset_that_leaves_its_gap_in_a_compacted_log_is_not_served() {
    assert_eq!(World::new(&[1, 2], 3, "4096").consume(0, 1, BATCHES).0, BATCHES);

    for damaged in [0, 5, 7, 9, 10, 14] {
        for flip in [(5, 0), (7, 4), (7, 5)] {
            println!("batch {damaged}, {flip:?}");
            let world = World::new(&[1, 2], 3, "4096");
            world.flip(damaged, flip);

            // Of two batches whose offsets descend, either may be the damaged one.
            let (reached, error) = world.consume(0, 1 << 20, BATCHES);
            assert!((reached..=reached + 1).contains(&damaged), "{reached}");
            assert!(matches!(error, Some(LogError::Damaged { .. })), "{error:?}");
        }
    }
}

#[test]
fn zeros_after_the_last_batch_of_a_segment_are_not_served() {
    for zeros in [1, 4096] {
        let world = World::new(&[1], 1, "4096");
        for number in [0, BATCHES - 1] {
            let file = world.disk.open(&world.path(number, "log"), OpenMode::Write).unwrap();
            file.truncate(file.len().unwrap() + zeros).unwrap();
        }
        let partition = Arc::clone(topic_on(&world.disk, &[&[]]).topics().partitions().next().unwrap());
        let world = World { partition, ..world };

        assert_eq!(world.consume(0, 1 << 20, BATCHES).0, BATCHES);
        assert!(world.damage().contains(&DamageKind::Files) && world.is_reported());
    }
}

#[test]
fn a_wrong_index_entry_changes_no_read() {
    for (byte, bit) in (8..16).flat_map(|byte| [(byte, 0), (byte, 7)]) {
        for first in 5..10 {
            let world = World::new(&[1, 2], 1, "0");
            world.disk.flip_bit(&world.path(5, "index"), byte, bit);
            assert_eq!(world.consume(first, 1, BATCHES).0, BATCHES, "byte {byte}, bit {bit}");
        }
    }
}

#[test]
fn followers_repairs_and_coordinators_get_no_damage_either() {
    let bytes_for = |read: &dyn Fn(&Partition) -> Slice| {
        let world = World::new(&[1, 2], 1, "4096");
        world.flip(2, (5, 0));
        read(&world.partition).len
    };
    for isolation in [Isolation::LogEnd, Isolation::Repair, Isolation::Committed] {
        assert_eq!(bytes_for(&|it| it.read(Offset(0), 1 << 20, true, isolation).unwrap().unwrap().slice), 256);
    }
    assert_eq!(bytes_for(&|it| it.read_written(Offset(0), 1 << 20, Offset::MAX).unwrap().unwrap()), 256);
}

#[test]
fn the_reader_of_a_sole_replica_retries_while_tiered_storage_may_have_the_batch() {
    let world = World::new(&[1], 1, "4096");
    world.partition.set_settings(tiered_settings(&[]));
    world.flip(0, (100, 0));
    let read = world.partition.read(Offset(0), 1, true, Isolation::LogEnd);
    assert!(matches!(read, Err(LogError::Damaged { .. })));
}

#[test]
fn batches_are_verified_once_until_the_second_aging() {
    let world = World::new(&[1], 1, "4096");
    let consume = || assert_eq!(world.consume(0, 1 << 20, BATCHES).0, BATCHES);
    consume();
    let unchecked = world.bytes_read_by(consume);

    // Only an active partition is aged.
    world.partition.age_recent();
    assert!(!world.partition.rest(0, false));
    assert_eq!(world.bytes_read_by(consume), unchecked);

    world.partition.age_recent();
    assert!(world.partition.rest(0, false));
    assert!(world.bytes_read_by(consume) >= unchecked + (BATCHES * BATCH_BYTES) as u64);
}

#[test]
fn a_sequential_reader_has_small_batches_verified_once_and_in_large_reads() {
    const FETCH_BYTES: usize = 1 << 20;
    const FETCH_BATCHES: usize = FETCH_BYTES / BATCH_BYTES;

    let world = World::new(&[1], 1, "4096");
    let mut appended = vec![batch(0); 4 * FETCH_BATCHES];
    let mut appended = Vec::from_iter(appended.iter_mut().map(Vec::as_mut_slice));
    world.partition.append_as_leader(&mut appended, &[], 0).unwrap();
    world.partition.age_recent();
    world.partition.age_recent();

    for fetch in 0..4 {
        let offset = world.offset(BATCHES + fetch * FETCH_BATCHES);
        let reads_before = world.disk.reads();
        let read = || world.partition.read(offset, FETCH_BYTES, true, Isolation::Uncommitted).unwrap().unwrap();
        let bytes = world.bytes_read_by(|| assert_eq!(read().slice.len, FETCH_BYTES)) as usize;

        let reads = world.disk.reads() - reads_before;
        assert!((FETCH_BYTES..FETCH_BYTES * 9 / 8).contains(&bytes) && reads < 32, "{bytes} bytes in {reads} reads");
    }
}

#[test]
fn a_recent_batch_is_not_read_and_is_withheld_once_it_is_known_to_be_lost() {
    let world = World::new(&[1], 1, "4096");
    world.partition.append_as_leader(&mut [&mut batch(0)], &[], 0).unwrap();
    let read = || world.partition.read(world.offset(BATCHES), 1, true, Isolation::Uncommitted);
    assert_eq!(world.bytes_read_by(|| assert!(read().unwrap().is_some())), 0);

    world.disk.flip_bit(&world.path(BATCHES - 1, "log"), (BATCHES_PER_SEGMENT * BATCH_BYTES + 100) as u64, 0);
    world.partition.repair().find_damage();
    assert!(matches!(read(), Err(LogError::Corrupt { .. })));
}
