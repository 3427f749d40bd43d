//! Random operations against a model, with a crash at every step of every run: a killed process, or a power loss that
//! drops, tears and reorders unsynced writes. Flushed data must survive byte for byte, and the rest as a prefix.
//! Indexes, epochs and producers must match a scan, and the next append must get the next offset.
//!
//! The same runs also inject an I/O error or a full disk at every step. The log must continue or be poisoned, and the
//! same checks must hold after a restart.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::common::{dir, disk, index_entries, read_from, time_entries};
use milena_io::{Disk, FaultKind, Rng, SimDisk, SimRng};
use milena_log::{
    Checkpoint, CheckpointOffsets, DirKind, Log, LogConfig, LogDirectory, LogError, OpenParams, ProducerAppendError,
    Recovery,
};
use milena_records::{Batch, BatchBuilder, Compression, Compressor, Decompressor, add_sequence, batches};
use milena_testkit::rounds;
use milena_types::{BrokerEpoch, LeaderEpoch, Offset};

const INTERVAL: u64 = 200;
/// Crashes or failures per round, after which a test starts no new seed.
const MIN_RUNS: u64 = 3500;

fn config(preallocate: bool) -> LogConfig {
    LogConfig { segment_bytes: 1500, index_interval_bytes: INTERVAL, preallocate, ..LogConfig::default() }
}

#[derive(Debug, Clone)]
enum Operation {
    /// Batches, each with a random number that chooses its producer and sequence.
    Append(Vec<(Vec<u8>, u64)>, i32),
    Roll,
    Flush,
    FlushFinished,
    /// A background flush, alone or as one of many.
    ResumePoint {
        jointly: bool,
    },
    Checkpoint,
    /// A clean shutdown and restart.
    Restart,
    Truncate(u64),
    DeleteRecords(u64),
    RemoveSegments(u64),
    Delete(u128),
}

/// With an odd seed, a resume point follows some of the appends.
fn operations(seed: u64) -> Vec<Operation> {
    let rng = &mut SimRng::new(seed);
    let mut all = Vec::new();
    for operation in basic_operations(rng) {
        let has_point = seed % 2 == 1 && matches!(operation, Operation::Append(..)) && rng.below(2) == 0;
        all.push(operation);
        all.extend(has_point.then(|| Operation::ResumePoint { jointly: rng.below(2) == 0 }));
    }
    all
}

fn basic_operations(rng: &mut SimRng) -> Vec<Operation> {
    let mut clock = 1000;
    let mut epoch = 0;
    let count = 6 + rng.below(14);
    (0..count)
        .map(|number| match rng.below(26) {
            0..=9 => {
                epoch += i32::from(rng.below(6) == 0);
                let batches = (0..1 + rng.below(3)).map(|_| (random_batch(rng, &mut clock), rng.next_u64())).collect();
                Operation::Append(batches, epoch)
            }
            10 => Operation::Roll,
            11..=13 => Operation::Flush,
            14 | 15 => Operation::Checkpoint,
            16 | 17 => Operation::Restart,
            18 => Operation::Truncate(rng.next_u64()),
            19 | 20 => Operation::DeleteRecords(rng.next_u64()),
            21 | 22 => Operation::RemoveSegments(rng.next_u64()),
            23 | 24 => Operation::FlushFinished,
            _ => Operation::Delete(u128::from(number)),
        })
        .collect()
}

fn random_batch(rng: &mut SimRng, clock: &mut i64) -> Vec<u8> {
    let mut builder = BatchBuilder::new().compression(Compression::None, 0);
    for _ in 0..1 + rng.below(3) {
        *clock += rng.below(20) as i64 - 5;
        let mut value = vec![0; rng.below(150) as usize];
        rng.fill(&mut value);
        builder.push(*clock, None, Some(&value), &[]);
    }
    let mut bytes = Vec::new();
    builder.finish(&mut Compressor::new(), &mut bytes).unwrap();
    bytes
}

/// The model of the log's contents.
#[derive(Debug, Clone, Default)]
struct History {
    /// Acknowledged batches with their offsets, including those below the log start offset.
    batches: Vec<Vec<u8>>,
    /// Everything below was flushed.
    durable: i64,
    /// Log start offset.
    start: i64,
    /// Log start offset that was checkpointed.
    durable_start: i64,
}

impl History {
    /// The bytes that a reader gets from `start` on.
    fn bytes_from(&self, start: i64) -> Vec<u8> {
        let after = self.batches.iter().filter(|bytes| Batch::parse(bytes).unwrap().last_offset() >= start);
        after.cloned().collect::<Vec<_>>().concat()
    }

    fn end(&self) -> i64 {
        self.batches.last().map_or(0, |bytes| Batch::parse(bytes).unwrap().next_offset())
    }
}

/// Assigns `bytes` to a random producer, or to none. Returns the batch and the expected result of appending it.
fn choose_producer(log: &[Vec<u8>], bytes: Vec<u8>, random: u64) -> (Vec<u8>, Result<(), ProducerAppendError>) {
    let producer_id = (random >> 8 & 3) as i64;
    let last = log.iter().map(|bytes| Batch::parse(bytes).unwrap()).rfind(|batch| batch.producer_id() == producer_id);
    let follow = last.as_ref().map(|last| (last.producer_epoch(), add_sequence(last.last_sequence(), 1)));
    match (random & 15, last, follow) {
        (0..=3, ..) => (bytes, Ok(())),
        (4, Some(last), _) => {
            let again = ProducerAppendError::Duplicate {
                first_offset: Offset(last.base_offset()),
                timestamp: last.max_timestamp(),
            };
            (last.bytes().to_vec(), Err(again))
        }
        (5, _, Some((epoch, _))) => (crate::common::sent_by(producer_id, epoch + 1, 0, bytes), Ok(())),
        (6, _, Some((epoch, sequence))) => {
            let gap = crate::common::sent_by(producer_id, epoch, add_sequence(sequence, 3), bytes);
            (gap, Err(ProducerAppendError::OutOfOrderSequence))
        }
        (7, _, Some((epoch @ 1.., sequence))) => (
            crate::common::sent_by(producer_id, epoch - 1, sequence, bytes),
            Err(ProducerAppendError::InvalidProducerEpoch),
        ),
        (_, _, Some((epoch, sequence))) => (crate::common::sent_by(producer_id, epoch, sequence, bytes), Ok(())),
        (_, _, None) => {
            let first = i32::MAX - (random >> 16 & 7) as i32;
            (crate::common::sent_by(producer_id, 0, first, bytes), Ok(()))
        }
    }
}

struct World {
    disk: SimDisk,
    /// Close the log by itself, not as one of many.
    alone: bool,
    preallocate: bool,
    directory: LogDirectory,
    log: Log,
    history: History,
    /// Batches of the append in progress.
    attempted: Vec<Vec<u8>>,
    /// Minimum durable offset if the current operation crashes.
    durable_at_least: i64,
    /// Minimum log end offset if the process is killed during the current operation.
    written_at_least: i64,
    /// The log start offset that the current operation sets.
    attempted_start: i64,
    /// The log that was deleted last, while its rename may still be lost.
    unacknowledged: Option<History>,
    /// Files of removed segments.
    deleted: Vec<PathBuf>,
}

fn data() -> &'static Path {
    Path::new("/data")
}

/// Reads the clean-shutdown marker and checkpoints as startup does. The flag is true after a clean shutdown.
fn start(disk: &SimDisk, preallocate: bool) -> Result<(LogDirectory, Log, Recovery, bool), LogError> {
    let directory = LogDirectory::open(Arc::new(disk.clone()), data())?;
    let clean = directory.take_clean_marker()?.is_some();
    for found in directory.partitions()? {
        if found.name.kind == DirKind::Delete {
            disk.remove_dir_all(&found.path).map_err(|source| LogError::Io {
                operation: "removing",
                path: found.path,
                source,
            })?;
        }
    }
    let found = disk.metadata(&dir()).is_ok_and(|found| found.is_some());
    let checkpointed = |which| {
        directory.read_checkpoint(which).map(|offsets| offsets.get("t", 0).filter(|_| found).unwrap_or(Offset(0)))
    };
    let recovery_point = checkpointed(Checkpoint::RecoveryPoint)?;
    let log_start_offset = checkpointed(Checkpoint::LogStart)?;
    let params = OpenParams { clean, recovery_point, log_start_offset, cleaned_to: Offset(0), now_ms: 0 };
    let (log, recovery) = Log::open(Arc::new(disk.clone()), &dir(), Arc::new(config(preallocate)), params)?;
    log.rewrite_from(log.flushed_to())?;
    Ok((directory, log, recovery, clean))
}

impl World {
    fn new(seed: u64) -> Self {
        let (disk, preallocate) = (disk(seed), seed.is_multiple_of(3));
        let (directory, log, ..) = start(&disk, preallocate).unwrap();
        Self {
            disk,
            alone: seed.is_multiple_of(2),
            preallocate,
            directory,
            log,
            history: History::default(),
            attempted: Vec::new(),
            durable_at_least: 0,
            written_at_least: 0,
            attempted_start: 0,
            unacknowledged: None,
            deleted: Vec::new(),
        }
    }

    /// Writes both checkpoints and deletes the files of removed segments.
    fn checkpoint(&mut self) -> Result<(), LogError> {
        let mut offsets = CheckpointOffsets::default();
        offsets.insert("t", 0, self.log.recovery_point());
        self.directory.write_checkpoint(Checkpoint::RecoveryPoint, &offsets)?;
        let mut offsets = CheckpointOffsets::default();
        if self.log.log_start_needs_checkpoint() {
            offsets.insert("t", 0, self.log.log_start_offset());
        }
        self.directory.write_checkpoint(Checkpoint::LogStart, &offsets)?;
        self.history.durable_start = self.history.start;
        for path in self.deleted.drain(..) {
            self.disk.remove_file(&path).map_err(|source| LogError::Io { operation: "removing", path, source })?;
        }
        Ok(())
    }

    fn write_resume_point(&mut self, jointly: bool) -> Result<(), LogError> {
        let Some(point) = self.log.begin_resume_point(1)? else { return Ok(()) };
        if jointly && let Some(flush) = self.log.begin_joint_flush(true)? {
            flush.write_epochs()?;
            self.directory.sync_file_system()?;
            if flush.rename_epochs()? {
                self.directory.sync_file_system()?;
            }
            self.log.flushed_jointly(flush);
        } else {
            self.log.flush()?;
            point.sync_indexes()?;
        }
        self.flushed();
        self.checkpoint()?;
        point.write()
    }

    /// Raises the log start offset and removes `count` segments.
    fn remove(&mut self, offset: i64, count: usize) -> Result<(), LogError> {
        self.log.set_log_start_offset(Offset(offset))?;
        let removal = self.log.begin_removal(count)?;
        removal.sync()?;
        self.finished_flushed();
        let removed = self.log.remove_segments(removal, &mut self.deleted);
        self.history.start = self.log.log_start_offset().0;
        removed
    }

    fn flushed(&mut self) {
        self.flushed_below(self.history.end());
    }

    fn finished_flushed(&mut self) {
        let last = self.log.segment_base_offsets().last().expect("a log has a segment");
        self.flushed_below(self.history.durable.max(last.0));
    }

    fn flushed_below(&mut self, end: i64) {
        self.history.durable = end;
        self.durable_at_least = self.history.durable;
        self.unacknowledged = None;
    }

    fn run(&mut self, operation: &Operation) -> Result<(), LogError> {
        self.durable_at_least = self.history.durable;
        self.written_at_least = self.history.end();
        self.attempted_start = self.history.start;
        match operation {
            Operation::Append(given, epoch) => self.append(given, *epoch)?,
            Operation::Roll => self.log.roll(0)?,
            Operation::Flush => {
                self.log.flush()?;
                self.flushed();
            }
            Operation::FlushFinished => {
                if let Some(flush) = self.log.begin_flush_of_finished()? {
                    flush.sync()?;
                    assert!(self.log.flushed(flush));
                }
                self.finished_flushed();
            }
            Operation::ResumePoint { jointly } => self.write_resume_point(*jointly)?,
            Operation::Checkpoint => self.checkpoint()?,
            Operation::Restart => {
                match self.alone {
                    true => self.log.close()?,
                    false => self.directory.close_logs(&mut [&mut self.log], 1)?,
                }
                self.flushed();
                self.checkpoint()?;
                self.directory.write_clean_marker(Some(BrokerEpoch(1)))?;
                self.disk.kill_process();
                let (directory, log, recovery, clean) = start(&self.disk, self.preallocate)?;
                assert!(clean && recovery == Recovery::default(), "a clean start scans nothing: {recovery:?}");
                (self.directory, self.log) = (directory, log);
                assert_eq!(self.log.log_start_offset(), Offset(self.history.start));
                verify(&self.log, &self.history.batches.concat(), 0);
            }
            Operation::Truncate(random) => {
                let offset = (*random % (self.history.end() as u64 + 1)) as i64;
                let mut kept = self.history.clone();
                kept.batches.retain(|bytes| Batch::parse(bytes).unwrap().last_offset() < offset);
                if kept.end() < kept.start {
                    return Ok(());
                }
                kept.durable = kept.durable.min(kept.end());
                self.durable_at_least = kept.durable;
                self.written_at_least = kept.end();
                self.log.truncate_to(Offset(offset))?;
                self.history = kept;
                self.checkpoint()?;
            }
            Operation::DeleteRecords(random) => {
                let (start, end) = (self.history.start, self.history.end());
                self.attempted_start = start + (*random % (end - start + 1) as u64) as i64;
                self.remove(self.attempted_start, 0)?;
            }
            Operation::RemoveSegments(random) => {
                if random.is_multiple_of(4) {
                    self.log.roll(0)?;
                }
                let bases: Vec<i64> = self.log.segment_base_offsets().map(|base| base.0).collect();
                let count = (*random / 4) as usize % bases.len();
                self.attempted_start = self.history.start.max(bases[count]);
                self.remove(self.history.start, count)?;
            }
            Operation::Delete(unique) => {
                self.unacknowledged = Some(self.history.clone());
                self.log.rename_for_deletion(*unique)?;
                self.history = History::default();
                self.durable_at_least = 0;
                self.written_at_least = 0;
                self.attempted_start = 0;
                self.deleted.clear();
                self.directory.write_checkpoint(Checkpoint::RecoveryPoint, &CheckpointOffsets::default())?;
                self.directory.write_checkpoint(Checkpoint::LogStart, &CheckpointOffsets::default())?;
                let params = OpenParams {
                    clean: false,
                    recovery_point: Offset(0),
                    log_start_offset: Offset(0),
                    cleaned_to: Offset(0),
                    now_ms: 0,
                };
                let opened =
                    Log::open(Arc::new(self.disk.clone()), &dir(), Arc::new(config(self.preallocate)), params)?.0;
                std::mem::replace(&mut self.log, opened).delete()?;
            }
        }
        Ok(())
    }

    fn append(&mut self, given: &[(Vec<u8>, u64)], epoch: i32) -> Result<(), LogError> {
        let mut next = self.history.end();
        let (mut all, mut buffers, mut rejected) = (self.history.batches.clone(), Vec::new(), Vec::new());
        for (at, (bytes, random)) in given.iter().enumerate() {
            let (bytes, outcome) = choose_producer(&all, bytes.clone(), *random);
            if let Err(error) = outcome {
                rejected.push((at, error));
            } else {
                all.push(crate::common::placed(next, epoch, bytes.clone()));
                next = Batch::parse(&all[all.len() - 1]).unwrap().next_offset();
            }
            buffers.push(bytes);
        }
        self.attempted = all.split_off(self.history.batches.len());
        let mut slices: Vec<&mut [u8]> = buffers.iter_mut().map(Vec::as_mut_slice).collect();
        let appended = self.log.append(&mut slices, &[], LeaderEpoch(epoch), 0)?;
        assert_eq!((appended.first_offset, appended.last_offset), (Offset(self.history.end()), Offset(next - 1)));
        assert_eq!(appended.rejected, rejected);
        let left_out = |at: &usize| rejected.iter().any(|(place, _)| place == at);
        let written = buffers.into_iter().enumerate().filter(|(at, _)| !left_out(at)).map(|(_, bytes)| bytes);
        assert_eq!(written.collect::<Vec<_>>(), self.attempted);
        self.history.batches.append(&mut self.attempted);
        Ok(())
    }

    /// After a step of `operation` fails, all acknowledged data must be readable and the log must accept appends unless
    /// poisoned.
    fn continue_after(&mut self, operation: &Operation, error: &LogError, power_loss: bool) {
        let start = self.log.log_start_offset();
        if matches!(operation, Operation::Truncate(_) | Operation::Restart | Operation::Delete(_)) {
            return;
        }
        self.history.start = start.0;
        let lost = self.log.log_end_offset() < start;
        assert!(!lost, "{operation:?}: {error}");
        assert_eq!(read_from(&self.log, start.0, 333), self.history.bytes_from(start.0), "{operation:?}: {error}");
        if self.log.is_poisoned() {
            let rejected =
                self.log.append(&mut [&mut random_batch(&mut SimRng::new(3), &mut 4000)], &[], LeaderEpoch(98), 0);
            assert!(matches!(rejected, Err(LogError::Poisoned { .. })), "{operation:?}: {error}");
            return;
        }
        if power_loss {
            // The rolled-back data could reappear in place of a new append, because neither was flushed.
            return;
        }
        self.attempted.clear();
        let more = vec![(random_batch(&mut SimRng::new(3), &mut 4000), 0)];
        let again = self.append(&more, 98);
        again.unwrap_or_else(|again| panic!("{operation:?} failed with {error}, the next append with {again}"));
        self.written_at_least = self.history.end();
    }

    /// After a crash: restarts, then opens, checks, appends to, closes and rechecks the log.
    fn recover(mut self, power_loss: bool) {
        if power_loss {
            self.disk.restart()
        } else {
            self.disk.kill_process()
        }
        let (directory, log, recovery, clean) = start(&self.disk, self.preallocate).unwrap();
        let written = History {
            batches: [self.history.batches.clone(), self.attempted.clone()].concat(),
            ..self.history.clone()
        };
        let own = survived(&log, &recovery, &written).filter(|_| log.log_end_offset() >= Offset(self.durable_at_least));
        let with_unacknowledged =
            self.unacknowledged.as_ref().and_then(|unacknowledged| survived(&log, &recovery, unacknowledged));
        assert!(
            own.is_some() || with_unacknowledged.is_some(),
            "{} to {} is no history: durable below {}",
            log.log_start_offset(),
            log.log_end_offset(),
            self.durable_at_least
        );
        if with_unacknowledged.is_none() {
            let starts = self.history.durable_start..=self.attempted_start.max(self.history.start);
            assert!(starts.contains(&log.log_start_offset().0), "{} is not in {starts:?}", log.log_start_offset());
            if clean || !power_loss {
                assert!(
                    log.log_end_offset() >= Offset(self.written_at_least),
                    "records end at {}",
                    log.log_end_offset()
                );
            }
        }
        let deleted = [Some(&self.history), self.unacknowledged.as_ref()]
            .into_iter()
            .flatten()
            .map(|history| history.start)
            .max();
        let deleted = self.attempted_start.max(deleted.unwrap_or(0));
        let mut batches = own.or(with_unacknowledged).expect("one of both was checked");
        verify(&log, &batches.concat(), deleted);
        (self.directory, self.log) = (directory, log);
        let next = self.log.log_end_offset();
        let mut rng = SimRng::new(7);
        let mut last = random_batch(&mut rng, &mut 5000);
        assert_eq!(self.log.append(&mut [&mut last], &[], LeaderEpoch(99), 0).unwrap().first_offset, next);
        batches.push(last);
        let all = batches.concat();
        self.log.close().unwrap();
        verify(&self.log, &all, deleted);
        verify_indexes(&self.disk, &self.log, &all);
        self.deleted.clear();
        self.checkpoint().unwrap();
        self.directory.write_clean_marker(Some(BrokerEpoch(1))).unwrap();
        self.disk.restart();
        let (_, log, recovery, clean) = start(&self.disk, self.preallocate).unwrap();
        assert!(clean && recovery == Recovery::default());
        assert_eq!(log.log_start_offset(), self.log.log_start_offset());
        verify(&log, &all, deleted);
    }
}

/// The batches of `history` up to the log end, if they match the log from its start offset on. A log that ended below
/// its start offset restarts there, empty.
fn survived(log: &Log, recovery: &Recovery, history: &History) -> Option<Vec<Vec<u8>>> {
    let (start, end) = (log.log_start_offset(), log.log_end_offset());
    if start == end && recovery.reason.as_ref().is_some_and(|reason| reason.contains("below its start offset")) {
        return Some(Vec::new());
    }
    let mut kept = history.clone();
    kept.batches.retain(|bytes| Batch::parse(bytes).unwrap().next_offset() <= end.0);
    (kept.end() == end.0 && kept.bytes_from(start.0) == read_from(log, start.0, 700)).then_some(kept.batches)
}

/// Checks reads, timestamps and epochs against a scan of `bytes`, which includes batches below the log start offset.
/// Epochs below `deleted` may be missing.
fn verify(log: &Log, bytes: &[u8], deleted: i64) {
    let (start, first) = (log.log_start_offset(), log.segment_base_offsets().next().unwrap());
    let after = batches(bytes).map(Result::unwrap).filter(|batch| batch.last_offset() >= start.0);
    let after: Vec<u8> = after.flat_map(|batch| batch.bytes().to_vec()).collect();
    assert_eq!(read_from(log, start.0, 333), after);
    let (mut positions, mut records, mut epochs) = (Vec::new(), Vec::new(), BTreeSet::new());
    for batch in batches(bytes) {
        let batch = batch.unwrap();
        if batch.last_offset() >= deleted.max(start.0) {
            assert_eq!(
                log.epoch_for_offset(Offset(batch.last_offset())),
                Some(LeaderEpoch(batch.partition_leader_epoch()))
            );
            epochs.insert(batch.partition_leader_epoch());
        }
        if batch.base_offset() < first.0 {
            continue;
        }
        let segment = log.segment_base_offsets().filter(|base| *base <= Offset(batch.base_offset())).max().unwrap();
        positions.push((batch.base_offset()..batch.next_offset(), segment, batch.size()));
        for record in batch.plain_records().unwrap() {
            let record = record.unwrap();
            records.push((record.timestamp(&batch), record.offset(&batch)));
        }
    }
    let end = positions.last().map_or(0, |(offsets, ..)| offsets.end);
    assert_eq!(log.log_end_offset(), Offset(end.max(start.0)));
    let (mut at, mut segment) = (0, 0);
    for (offsets, base, size) in positions {
        if base != Offset(segment) {
            (at, segment) = (0, base.0);
        }
        for offset in offsets.filter(|offset| *offset >= start.0) {
            let slice = log.read(Offset(offset), 1, Offset(end), true).unwrap().unwrap();
            assert_eq!((slice.segment, slice.position, slice.len), (base, at, size), "offset {offset}");
        }
        at += size as u64;
    }
    let mut decompressor = Decompressor::new(1 << 20);
    let mut stamps: Vec<i64> = records.iter().map(|(stamp, _)| *stamp).collect();
    stamps.extend([-1, i64::MAX]);
    for stamp in stamps {
        let expected = records.iter().find(|record| record.0 >= stamp && record.1 >= start.0).copied();
        let found = log.offset_for_timestamp(stamp, &mut decompressor).unwrap();
        assert_eq!(found.map(|found| (found.timestamp, found.offset.0)), expected, "timestamp {stamp}");
    }
    let largest = records.iter().map(|(stamp, _)| *stamp).max();
    let found = log.max_timestamp_offset(&mut decompressor).unwrap();
    assert_eq!(found.map(|found| found.timestamp), largest);
    let known = log.leader_epochs().iter().filter(|entry| entry.start_offset < log.log_end_offset());
    assert!(known.clone().all(|entry| entry.start_offset >= start), "{:?}", log.leader_epochs());
    let known = known.filter(|entry| entry.start_offset >= Offset(deleted));
    assert!(known.count() <= epochs.len(), "{:?} of {epochs:?}", log.leader_epochs());
    assert_eq!(log.producers().collect::<Vec<_>>(), crate::common::producers_of(bytes));
}

/// Checks that the index files of a closed log match its batches.
fn verify_indexes(disk: &SimDisk, log: &Log, bytes: &[u8]) {
    for base in log.segment_base_offsets() {
        let end = log.segment_base_offsets().find(|next| *next > base).unwrap_or(Offset::MAX);
        let (mut at, mut last_entry, mut expected, mut newest) = (0u64, 0u64, Vec::new(), vec![]);
        for batch in batches(bytes) {
            let batch = batch.unwrap();
            if batch.base_offset() < base.0 || batch.base_offset() >= end.0 {
                continue;
            }
            if at - last_entry > INTERVAL {
                expected.push((batch.last_offset(), at));
                last_entry = at;
            }
            if newest.last().is_none_or(|last: &(i64, i64)| batch.max_timestamp() > last.0) {
                newest.push((batch.max_timestamp(), batch.last_offset()));
            }
            at += batch.size() as u64;
        }
        assert_eq!(index_entries(disk, base.0), expected, "segment {base}");
        let times = time_entries(disk, base.0);
        assert!(times.iter().all(|entry| newest.contains(entry)), "segment {base}: {times:?} of {newest:?}");
        assert!(times.is_sorted() && times.last() == newest.last(), "segment {base}: {times:?} of {newest:?}");
    }
}

/// Runs a seed's operations until step `at` fails, continues, then restarts. Returns whether the run reached that step.
fn fail(seed: u64, at: u64, kind: FaultKind) -> bool {
    let operations = operations(seed);
    let mut world = World::new(seed.wrapping_mul(31).wrapping_add(at));
    let (failing, power_loss) = (world.disk.steps() + at, at.is_multiple_of(2));
    world.disk.fail_at(Some((failing, kind)));
    for operation in &operations {
        let done = world.run(operation);
        if let Err(error) = done {
            assert!(world.disk.steps() >= failing, "{operation:?}: {error}");
            world.disk.fail_at(None);
            world.continue_after(operation, &error, power_loss);
            break;
        }
    }
    let was_there = world.disk.steps() >= failing;
    world.disk.fail_at(None);
    world.recover(power_loss);
    was_there
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn acknowledged_records_survive_a_failure_at_any_step_and_a_restart() {
    if let Ok(one) = std::env::var("MILENA_SEED") {
        let fields: Vec<u64> = one.split(':').map(|field| field.parse().expect("seed:step:0 or 1")).collect();
        fail(fields[0], fields[1], if fields[2] == 0 { FaultKind::Io } else { FaultKind::NoSpace });
        return;
    }
    // A truncation during a roll fails, and the roll is retried.
    fail(126, 105, FaultKind::Io);
    let mut seed = 0;
    let mut runs = 0;
    while runs < MIN_RUNS * rounds() {
        for kind in [FaultKind::Io, FaultKind::NoSpace] {
            let mut at = 1;
            let mut caught = std::panic::catch_unwind(|| fail(seed, at, kind));
            while let Ok(true) = caught {
                runs += 1;
                at += 1;
                caught = std::panic::catch_unwind(|| fail(seed, at, kind));
            }
            if let Err(panic) = caught {
                let kind = u8::from(kind == FaultKind::NoSpace);
                eprintln!("MILENA_SEED={seed}:{at}:{kind} repeats this failure");
                std::panic::resume_unwind(panic);
            }
        }
        seed += 1;
    }
    println!("{seed} seeds, {runs} failures");
}

/// Runs a seed's operations until `crash_at`, recovers and checks. Returns the number of steps that the run took.
fn run(seed: u64, crash_at: Option<u64>) -> u64 {
    let operations = operations(seed);
    let mut world = World::new(seed.wrapping_mul(31).wrapping_add(crash_at.unwrap_or(0)));
    let first = world.disk.steps();
    world.disk.crash_at(crash_at.map(|step| first + step));
    for operation in &operations {
        if let Err(error) = world.run(operation) {
            assert!(world.disk.has_crashed(), "{operation:?}: {error}");
            break;
        }
    }
    let steps = world.disk.steps() - first;
    world.recover(seed % 4 != 3);
    steps
}

#[test]
fn a_crash_at_any_step_keeps_flushed_records_and_a_prefix_of_the_rest() {
    if let Ok(one) = std::env::var("MILENA_SEED") {
        let (seed, step) = one.split_once(':').expect("MILENA_SEED is seed:step");
        run(seed.parse().unwrap(), step.parse().ok());
        return;
    }
    let mut seed = 0;
    let mut runs = 0;
    while runs < MIN_RUNS * rounds() {
        let mut step = None;
        let caught = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            let steps = run(seed, None);
            for at in 1..=steps {
                step = Some(at);
                run(seed, step);
                runs += 1;
            }
        }));
        if let Err(panic) = caught {
            let mut name = String::new();
            let _ = write!(name, "MILENA_SEED={seed}:{}", step.map_or("none".to_owned(), |step| step.to_string()));
            eprintln!("{name} repeats this failure");
            std::panic::resume_unwind(panic);
        }
        seed += 1;
    }
    println!("{seed} seeds, {runs} crashes");
}
