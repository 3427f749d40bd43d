//! A partition's future replica: a copy of its log in another log directory, which replaces the log once it has caught
//! up. `mover` drives the copying, and `storage` creates and drops the replica.

use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use milena_io::FileExt;
use milena_log::{FetchedBatches, Log, LogError, Slice, copy_kept_file, kept_bytes, uncopied_kept_file};
use milena_records::any_batches;
use milena_types::{Condition, LeaderEpoch};
use parking_lot::{Mutex, MutexGuard};

use super::Partition;
use crate::checks::Check;
use crate::directory::Directory;
use crate::space::{NoSpace, Reservation, Work};

/// Bytes copied per chunk, unless a batch is larger.
const CHUNK_BYTES: usize = 1 << 20;
/// How many chunks the future replica may lag behind when it is promoted.
const MAX_LAG_CHUNKS: usize = 64;

/// A copy of a partition's log that will replace it.
pub struct FutureReplica {
    /// The destination log directory.
    pub directory: Arc<Directory>,
    log: Mutex<Log>,
    dropped: AtomicBool,
    failing: AtomicBool,
    /// The replica is empty, and waits for space.
    is_postponed: AtomicBool,
    /// How often the source was truncated. Changes only while both logs are locked.
    truncations: AtomicU64,
    /// Held between chunks, so that moves which fit only one at a time do not all stop halfway.
    space: Mutex<Option<Reservation>>,
}

/// The next records to copy.
struct Chunk {
    slice: Slice,
    /// [`FutureReplica::truncations`] when they were located.
    truncations: u64,
    /// When their segment was last written.
    written_ms: Option<i64>,
}

impl FutureReplica {
    /// Wraps an open log that holds all or part of the partition's records.
    pub fn new(directory: Arc<Directory>, log: Log) -> Arc<Self> {
        Arc::new(Self {
            directory,
            log: Mutex::new(log),
            dropped: AtomicBool::new(false),
            failing: AtomicBool::new(false),
            is_postponed: AtomicBool::new(false),
            truncations: AtomicU64::new(0),
            space: Mutex::default(),
        })
    }

    /// Locks the replica's log. When both logs are needed, lock the partition's first.
    pub fn log(&self) -> impl Deref<Target = Log> {
        self.log.lock()
    }

    pub(crate) fn log_mut(&self) -> MutexGuard<'_, Log> {
        self.log.lock()
    }

    /// Whether the move was cancelled or the destination is offline.
    pub fn is_dropped(&self) -> bool {
        self.dropped.load(Ordering::Acquire) || self.directory.is_offline()
    }

    /// Records whether copying fails. Returns true if the state changed.
    pub fn set_failing(&self, failing: bool) -> bool {
        self.failing.swap(failing, Ordering::Relaxed) != failing
    }

    pub(crate) fn release_space(&self) {
        *self.space.lock() = None;
    }

    /// Fsyncs the records copied so far.
    ///
    /// # Errors
    /// The errors of its log, already reported to its directory.
    pub fn flush(&self) -> Result<(), LogError> {
        let begun = self.log_mut().begin_flush();
        let flushed = begun.and_then(|flush| {
            let Some(flush) = flush else { return Ok(()) };
            flush.sync()?;
            self.log_mut().flushed(flush);
            Ok(())
        });
        flushed.inspect_err(|error| self.directory.note_error(error))
    }

    /// Call before the source is truncated, with its log locked: a chunk that is being read is not appended.
    pub(super) fn discard_chunk(&self) {
        let _log = self.log();
        self.truncations.fetch_add(1, Ordering::Relaxed);
    }

    /// The next chunk to copy from `source`; `None` when caught up. If its log ends before the start of `source`, it is
    /// emptied and restarts there.
    fn find(&self, source: &Log) -> Result<Option<Chunk>, LogError> {
        let mut log = self.log_mut();
        if source.awaits_repair() {
            return Err(LogError::Damaged { offset: log.log_end_offset() });
        }
        self.skip_deleted(&mut log, source)?;
        let slice = source.read(log.log_end_offset(), CHUNK_BYTES, source.log_end_offset(), true)?;
        let truncations = self.truncations.load(Ordering::Relaxed);
        Ok(slice.map(|slice| Chunk { written_ms: source.written_ms(slice.segment).ok(), slice, truncations }))
    }
}

/// The state of [`MoveView`].
#[derive(Default)]
pub(super) struct MoveState {
    /// The future replica, while the log is moved to another directory. Lock its log after the partition's.
    future: Mutex<Option<Arc<FutureReplica>>>,
}

/// The move of the partition's log to another log directory.
#[derive(Clone, Copy)]
pub struct MoveView<'a> {
    pub(super) partition: &'a Partition,
    log_move: &'a MoveState,
}

impl Partition {
    /// See [`MoveView`].
    #[inline]
    pub fn log_move(&self) -> MoveView<'_> {
        MoveView { partition: self, log_move: &self.log_move }
    }
}

impl MoveView<'_> {
    /// The future replica, if the partition is being moved to another log directory.
    pub fn future(self) -> Option<Arc<FutureReplica>> {
        self.log_move.future.lock().clone()
    }

    /// Whether a move has begun. Compaction pauses then, because it could remove a tombstone before it is copied.
    pub(crate) fn is_being_copied(self) -> bool {
        self.future().is_some_and(|future| !future.is_postponed.load(Ordering::Acquire))
    }

    /// Whether there is a future replica.
    pub fn is_moving(self) -> bool {
        self.log_move.future.lock().is_some()
    }

    /// Sets the future replica.
    pub fn set_future(self, future: Arc<FutureReplica>) {
        *self.log_move.future.lock() = Some(future);
        self.partition.log.note_use();
    }

    /// Removes the future replica and marks it dropped.
    pub fn take_future(self) -> Option<Arc<FutureReplica>> {
        let future = self.log_move.future.lock().take()?;
        future.dropped.store(true, Ordering::Release);
        future.release_space();
        self.partition.space().end_wait(Work::Move);
        Some(future)
    }

    /// Reserves the space for all that the future replica still lacks.
    pub(crate) fn reserve_remaining(self, future: &FutureReplica) -> Result<(), NoSpace> {
        let partition = self.partition;
        let bytes = if partition.directory().is_offline() { 0 } else { self.uncopied_bytes(future) };
        let held = future.space.lock().take();
        let reserved = match held {
            Some(mut held) => held.resize(bytes).map(|()| held),
            None => partition.space().reserve_in(&future.directory, Work::Move, bytes),
        };

        future.is_postponed.store(reserved.is_err() && future.log().size() == 0, Ordering::Release);
        // The move may have been cancelled meanwhile.
        if future.is_dropped() {
            partition.space().end_wait(Work::Move);
        }
        *future.space.lock() = Some(reserved?);
        Ok(())
    }

    fn uncopied_bytes(self, future: &FutureReplica) -> u64 {
        let source = self.partition.log();
        let end = future.log().log_end_offset().max(source.local_log_start_offset());
        // The copy itself reports an error.
        let next = source.read(end, 1, source.log_end_offset(), true).ok().flatten();
        let records = next.map_or(0, |next| {
            let segments = source.segment_bytes().filter(|(base_offset, _)| *base_offset >= next.segment);
            segments.map(|(_, bytes)| bytes).sum::<u64>().saturating_sub(next.position)
        });

        if !self.partition.has_condition(Condition::Kept) {
            return records;
        }
        let dirs = [source.dir().to_owned(), future.log().dir().to_owned()];
        drop(source);
        let [kept, copied] = dirs.map(|dir| kept_bytes(&**future.directory.files.disk(), &dir).unwrap_or(0));
        records + kept.saturating_sub(copied)
    }

    /// Copies the next chunk to the future replica. Returns the bytes read; 0 when it has caught up.
    ///
    /// # Errors
    /// The errors of both logs, already reported to the failed directory.
    pub fn copy_chunk(self, future: &FutureReplica, now_ms: i64) -> Result<usize, LogError> {
        let partition = self.partition;
        let find = || {
            let log = partition.log();
            partition.check_online()?;
            future.find(&log).inspect_err(|error| partition.note_error(error))
        };
        let Some(Chunk { slice, .. }) = find()? else { return Ok(0) };

        // The copy verifies checksums, which cover neither a batch's offset nor its epoch.
        let from = future.log().log_end_offset().max(slice.segment);
        if partition.repair().has_peers() {
            partition.repair().scrub_segment(from, slice.len as u64, || future.is_dropped());
        }

        // The chunk is located again, because the log may now await a repair, or have had one.
        let Some(chunk) = find()? else { return Ok(0) };
        self.copy(future, &chunk, now_ms)
    }

    /// Copies one of the log's `*.cut` files, which may hold the last copy of some records. Returns its size; 0 if the
    /// future replica has them all.
    pub(crate) fn copy_kept_file(self, future: &FutureReplica) -> Result<usize, LogError> {
        let from = self.partition.log().dir().to_owned();
        let to = future.log().dir().to_owned();
        copy_kept_file(&**future.directory.files.disk(), &from, &to).map(|bytes| bytes as usize)
    }

    /// Does not lock the source, because a promotion holds that lock.
    fn copy(
        self,
        future: &FutureReplica,
        Chunk { slice, truncations, written_ms }: &Chunk,
        now_ms: i64,
    ) -> Result<usize, LogError> {
        let partition = self.partition;
        let mut bytes = vec![0; slice.len];
        let read = slice.file.read_exact_at(&mut bytes, slice.position);

        // After a truncation of the source, the bytes are outdated and an error of the read means nothing. The
        // result is not 0, so the caller goes on with the next chunk.
        let mut log = future.log_mut();
        if future.truncations.load(Ordering::Relaxed) != *truncations {
            return Ok(slice.len);
        }
        if let Err(source) = read {
            let path = partition.directory().path().join(partition.to_string());
            let error = LogError::Io { operation: "reading", path, source };
            partition.note_error(&error);
            return Err(error);
        }

        let copied = match any_batches(&bytes).next() {
            // A chunk has at least one whole batch, unless its length field is damaged.
            Some(Err(error)) => Err(error.into()),
            _ => FetchedBatches::verify(&bytes, LeaderEpoch(i32::MAX)).and_then(|batches| {
                let appended = log.append_fetched(batches.copied(written_ms.unwrap_or(now_ms), now_ms), now_ms);
                appended.inspect_err(|error| future.directory.note_error(error)).map(|()| batches.bytes().len())
            }),
        };
        if matches!(copied, Err(LogError::Malformed(_) | LogError::OutOfOrder { .. })) {
            partition.repair().request_check(Check::Segment(slice.segment));
        }
        copied
    }

    /// Replaces the log with the future replica. Returns the location of the old log, which awaits deletion, or `None`
    /// if the replica lags too far and the mover must continue first. Appends block during the last chunk and two
    /// renames. `suffix` makes the old log's new name unique.
    ///
    /// # Errors
    /// The errors of both logs, already reported to their directories. The log is not replaced then.
    pub fn promote(
        self,
        future: &FutureReplica,
        suffix: u128,
        now_ms: i64,
    ) -> Result<Option<(Arc<Directory>, PathBuf)>, LogError> {
        let partition = self.partition;

        // As much as possible is copied and fsynced before the log is locked, because appends wait for that lock.
        let mut copied_chunks = 0;
        while self.copy_chunk(future, now_ms)? > 0 {
            copied_chunks += 1;
            if copied_chunks > MAX_LAG_CHUNKS {
                return Ok(None);
            }
        }
        future.flush()?;
        // A truncation may have left a `*.cut` file since the replica caught up.
        while self.copy_kept_file(future)? > 0 {}

        let mut log = partition.log.lock();
        partition.check_online()?;
        while let Some(chunk) = future.find(&log)? {
            self.copy(future, &chunk, now_ms)?;
        }

        let mut copy = future.log_mut();
        if uncopied_kept_file(&**log.disk(), log.dir(), copy.dir())?.is_some() {
            return Ok(None);
        }
        if copy.log_end_offset() < log.log_end_offset() {
            // No batch holds the last offsets of the log. The next append closes the gap.
            let (offset, start, end) = (log.log_end_offset(), copy.log_start_offset(), copy.log_end_offset());
            return Err(LogError::OffsetOutOfRange { offset, start, end });
        }

        partition.mirror().record_rejoin_in(&copy).inspect_err(|error| future.directory.note_error(error))?;
        copy.replace_current(&mut log, suffix)?;
        std::mem::swap(&mut *log, &mut *copy);
        partition.publish_log_start(&mut log);
        let left = partition.directory.swap(Arc::clone(&future.directory));
        self.take_future();
        Ok(Some((left, copy.dir().to_owned())))
    }
}

#[cfg(test)]
mod tests {
    use milena_types::Offset;

    use super::*;
    use crate::partition::follower::Truncation;
    use crate::testing::partitions::{EPOCH, led_by, topic};

    /// A partition with two batches, and its empty future replica.
    fn moving() -> (Arc<Partition>, Arc<FutureReplica>) {
        let [source, empty] = [topic(&[&[&[1], &[2]]]), topic(&[&[]])]
            .map(|replicas| Arc::clone(replicas.topics().by_name("t").unwrap().partition(0).unwrap()));
        let empty = Arc::into_inner(empty).unwrap();
        let future = FutureReplica::new(empty.directory.into_inner(), empty.log.into_inner());
        source.log_move().set_future(Arc::clone(&future));
        (source, future)
    }

    #[test]
    fn a_batch_whose_length_reaches_past_the_log_end_fails_the_move() {
        let (source, future) = moving();
        let chunk = future.find(&source.log()).unwrap().unwrap();
        chunk.slice.file.write_at(&[1], 9).unwrap();
        assert!(matches!(source.log_move().copy(&future, &chunk, 0), Err(LogError::Malformed(_))));
        assert!(source.log_move().promote(&future, 0, 0).is_err());
    }

    #[test]
    fn the_last_chunk_is_copied_while_the_source_is_locked() {
        let (source, future) = moving();
        let log = source.log();
        let chunk = future.find(&log).unwrap().unwrap();
        source.log_move().copy(&future, &chunk, 0).unwrap();
        assert_eq!(future.log().log_end_offset(), log.log_end_offset());
    }

    #[test]
    fn a_chunk_that_was_located_before_a_truncation_is_not_copied() {
        let (source, future) = moving();
        source.apply_leadership(&led_by(2, EPOCH + 1, &[2])).unwrap();
        let chunk = future.find(&source.log()).unwrap().unwrap();
        let from = source.follower().fetch_position(source.leader_epoch()).unwrap();
        source.follower().truncate(&from, Truncation::LeaderEnd(Offset(1))).unwrap();
        source.log_move().copy(&future, &chunk, 0).unwrap();
        assert_eq!(future.log().log_end_offset(), Offset(0));
        source.log_move().copy_chunk(&future, 0).unwrap();
        assert_eq!(future.log().log_end_offset(), Offset(1));
    }
}
