//! The Raft log of the only voter: appends collect in memory, a flush writes them, and the Raft engine commits them.
//!
//! Each batch is fsynced before the next one is written, so only the last batch can be torn (see `integrity`). Appends
//! therefore share an fsync by sharing a batch.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use milena_io::Disk;
use milena_log::{Log, LogError, read_file, replace_file};
use milena_raft::{Effect, ElectionState, Event, Quorum, VoterSet};
use milena_types::{BrokerId, LeaderEpoch, Offset};

use crate::batches::{BatchPosition, ControlRecord, MAX_BATCH_BYTES, MAX_BATCH_RECORDS, control_batch, data_batch};
use crate::error::QuorumError;

const QUORUM_STATE: &str = "quorum-state";
/// How often a write is retried while file descriptors are exhausted: for one minute in all.
const MAX_OUT_OF_FILES_RETRIES: usize = 600;
const OUT_OF_FILES_BACKOFF: Duration = Duration::from_millis(100);

/// A batch that is appended but not written yet.
enum UnflushedBatch {
    Control(Vec<ControlRecord>),
    Data {
        values: Vec<Vec<u8>>,
        bytes: usize,
        /// The previous batch holds the start of the append that this one continues.
        continues_append: bool,
    },
}

pub(crate) struct RaftLog {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    log: Log,
    quorum: Quorum,
    unflushed: Vec<UnflushedBatch>,
    /// Offset after the last appended record, flushed or not.
    end_offset: Offset,
    /// Flushed batches that were not taken yet, each with its end offset.
    flushed: VecDeque<(Offset, Vec<u8>)>,
    /// Set only by the Raft engine's effect.
    high_watermark: Offset,
    failure: Option<String>,
}

impl RaftLog {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: PathBuf, log: Log, quorum: Quorum) -> Self {
        let end_offset = log.log_end_offset();
        let (unflushed, flushed) = (Vec::new(), VecDeque::new());
        Self { disk, dir, log, quorum, unflushed, end_offset, flushed, high_watermark: Offset::ZERO, failure: None }
    }

    pub(crate) fn log(&self) -> &Log {
        &self.log
    }

    pub(crate) fn voters(&self) -> &VoterSet {
        self.quorum.voters()
    }

    pub(crate) fn change_voters(&mut self, voters: VoterSet) {
        self.quorum.change_voters(voters);
    }

    pub(crate) fn epoch(&self) -> LeaderEpoch {
        self.quorum.state().epoch()
    }

    pub(crate) fn end_offset(&self) -> Offset {
        self.end_offset
    }

    pub(crate) fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    pub(crate) fn unflushed_batches(&self) -> usize {
        self.unflushed.len()
    }

    /// Runs the election of the only voter. Appends the new leader's LeaderChange record, followed by `first_records`.
    pub(crate) fn elect(
        &mut self,
        start: Event,
        leader_id: BrokerId,
        kraft_version: i16,
        first_records: Vec<ControlRecord>,
    ) -> Result<(), QuorumError> {
        let mut effects = VecDeque::from(self.quorum.on(start));
        loop {
            match effects.pop_front() {
                Some(Effect::Persist(election)) => {
                    let text = election.to_json(kraft_version, self.quorum.voters());
                    replace_file(&*self.disk, &self.dir.join(QUORUM_STATE), text.as_bytes())?;
                    effects.extend(self.quorum.on(Event::Persisted { log_end_offset: self.log.log_end_offset() }));
                }
                Some(Effect::Lead { voters, granting_voters, .. }) => {
                    let mut records = vec![ControlRecord::LeaderChange { leader_id, voters, granting_voters }];
                    records.extend(first_records);
                    return self.append_control(records);
                }
                other => unreachable!("the only voter wins its election, but the next effect is {other:?}"),
            }
        }
    }

    /// Appends control records as a batch of their own.
    pub(crate) fn append_control(&mut self, records: Vec<ControlRecord>) -> Result<(), QuorumError> {
        self.check_usable()?;
        self.end_offset += records.len() as i64;
        self.unflushed.push(UnflushedBatch::Control(records));
        Ok(())
    }

    /// Appends encoded records. If `atomic`, they all go into one batch. Nothing is appended after an error.
    pub(crate) fn append(&mut self, values: Vec<Vec<u8>>, atomic: bool) -> Result<(), QuorumError> {
        self.check_usable()?;
        let (records, bytes) = (values.len(), values.iter().map(Vec::len).sum::<usize>());
        let exceeds_batch = records > MAX_BATCH_RECORDS || bytes > MAX_BATCH_BYTES;
        if (atomic && exceeds_batch) || values.iter().any(|value| value.len() > MAX_BATCH_BYTES) {
            return Err(QuorumError::TooLarge { records, bytes });
        }
        for (index, value) in values.into_iter().enumerate() {
            // An append starts in the open batch only if all of it fits there.
            let (needed_records, needed_bytes) = if index == 0 { (records, bytes) } else { (1, value.len()) };
            match self.unflushed.last_mut() {
                Some(UnflushedBatch::Data { values, bytes, .. })
                    if values.len() + needed_records <= MAX_BATCH_RECORDS
                        && *bytes + needed_bytes <= MAX_BATCH_BYTES =>
                {
                    *bytes += value.len();
                    values.push(value);
                }
                _ => {
                    let bytes = value.len();
                    self.unflushed.push(UnflushedBatch::Data {
                        values: vec![value],
                        bytes,
                        continues_append: index > 0,
                    });
                }
            }
        }
        self.end_offset += records as i64;
        Ok(())
    }

    /// Writes and fsyncs the appended batches. After an error the remaining ones are discarded.
    pub(crate) fn flush(&mut self, now_ms: i64) -> Result<(), QuorumError> {
        let result = std::mem::take(&mut self.unflushed).iter().try_for_each(|batch| self.write(batch, now_ms));
        if result.is_err() {
            self.end_offset = self.high_watermark;
        }
        result
    }

    /// The only error that leaves the log usable is a full disk between two appends.
    fn write(&mut self, batch: &UnflushedBatch, now_ms: i64) -> Result<(), QuorumError> {
        let epoch = self.epoch();
        let at = BatchPosition { base_offset: self.log.log_end_offset(), epoch, timestamp: now_ms };
        let (mut bytes, continues_append) = match batch {
            UnflushedBatch::Control(records) => (control_batch(at, records)?, false),
            UnflushedBatch::Data { values, continues_append, .. } => (data_batch(at, values)?, *continues_append),
        };
        // Apache Kafka opens the metadata log before it checks the directory lock. Do not overwrite data that it has
        // written.
        self.log.check_sole_writer().map_err(|error| self.fail(error.into()))?;
        match retry_out_of_files(|| self.log.append(&mut [&mut bytes], &[], epoch, now_ms)) {
            Ok(_) => {}
            Err(error) if error.is_disk_full() && !continues_append => return Err(error.into()),
            Err(error) => return Err(self.fail(error.into())),
        }
        retry_out_of_files(|| self.log.flush()).map_err(|error| self.fail(error.into()))?;
        let end_offset = self.log.log_end_offset();
        self.flushed.push_back((end_offset, bytes));
        for effect in self.quorum.on(Event::Flushed { end_offset }) {
            let Effect::AdvanceHighWatermark(offset) = effect else { unreachable!("a flush caused {effect:?}") };
            assert!((self.high_watermark..=end_offset).contains(&offset), "high watermark {offset} is out of range");
            self.high_watermark = offset;
        }
        Ok(())
    }

    /// Removes and returns the oldest flushed batch, if it is committed.
    pub(crate) fn take_committed(&mut self) -> Option<Vec<u8>> {
        let (end_offset, _) = self.flushed.front()?;
        if *end_offset > self.high_watermark {
            return None;
        }
        self.flushed.pop_front().map(|(_, bytes)| bytes)
    }

    /// Makes every later append fail.
    pub(crate) fn fail(&mut self, error: QuorumError) -> QuorumError {
        self.failure.get_or_insert_with(|| error.to_string());
        error
    }

    fn check_usable(&self) -> Result<(), QuorumError> {
        self.failure.clone().map_or(Ok(()), |reason| Err(QuorumError::Failed { reason }))
    }

    /// Resigns and closes the log. Unflushed appends are discarded.
    pub(crate) fn close(mut self) -> Result<(), QuorumError> {
        self.quorum.on(Event::Resign);
        self.log.close()?;
        Ok(())
    }
}

/// Retries while file descriptors are exhausted, because a failure mid-write leaves the log unusable.
fn retry_out_of_files<T>(mut call: impl FnMut() -> Result<T, LogError>) -> Result<T, LogError> {
    for _ in 0..MAX_OUT_OF_FILES_RETRIES {
        match call() {
            Err(error) if error.is_out_of_files() => std::thread::sleep(OUT_OF_FILES_BACKOFF),
            result => return result,
        }
    }
    call()
}

/// Reads the election state from the file `quorum-state`. Returns `None` if there is no file.
pub(crate) fn read_election(disk: &dyn Disk, dir: &Path) -> Result<Option<ElectionState>, QuorumError> {
    let path = dir.join(QUORUM_STATE);
    let stored = read_file(disk, &path)?.map(|text| ElectionState::from_json(&String::from_utf8_lossy(&text)));
    stored.transpose().map_err(|source| QuorumError::QuorumState { path, source })
}
