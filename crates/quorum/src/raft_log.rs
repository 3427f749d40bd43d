//! Executes the Raft engine's effects on the log, and queues its messages.

mod loss;

use std::path::Path;
use std::time::Duration;

use milena_io::Disk;
use milena_log::{read_file, replace_file};
use milena_protocol::ErrorCode;
use milena_raft::{Address, Effect, ElectionState, LogView, Raft, Request, RequestId, Response};
use milena_types::{BrokerId, Offset};

use crate::accumulator::{Accumulator, UnflushedBatch};
use crate::batches::{BatchPosition, ControlRecord};
use crate::checkpoint::CheckpointFile;
use crate::error::QuorumError;
use crate::replicated_log::ReplicatedLog;
use crate::snapshot::{Snapshot, SnapshotId};

pub(crate) const QUORUM_STATE: &str = "quorum-state";

/// The current time on both clocks.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// The monotonic clock, for timeouts.
    pub monotonic: Duration,
    /// Milliseconds since 1970, for timestamps.
    pub wall_ms: i64,
}

/// A message for another replica.
#[derive(Debug)]
pub enum Outgoing {
    /// A request. Its outcome must be reported, and no other request is in flight to that address.
    Request(Address, Request),
    /// A response, with its records or snapshot bytes.
    Response(RequestId, Response, Vec<u8>),
}

/// How a replica could follow a leader that lacks committed records.
#[derive(Clone, Copy)]
pub(crate) enum Rollback {
    /// By a truncation to this offset.
    To(Offset),
    /// From this fetched snapshot. The leader no longer has the records that would show where the logs diverge.
    Snapshot(SnapshotId),
}

pub(crate) struct RaftLog {
    engine: Raft,
    log: ReplicatedLog,
    checkpoint: CheckpointFile,
    /// The voters that were last logged as awaited.
    awaited: Option<Vec<BrokerId>>,
    unflushed: Accumulator,
    /// Whether the last flush has left its write to the next one.
    has_deferred_write: bool,
    outgoing: Vec<Outgoing>,
    /// A fetched snapshot that has replaced the log and is not loaded yet.
    installed: Option<(SnapshotId, Snapshot)>,
    /// The offset of the last invalid batch from a leader, so that it is logged once.
    rejected_at: Option<Offset>,
    /// Set if the last response has shown that the leader lacks committed records.
    pub(crate) rollback: Option<Rollback>,
    failure: Option<String>,
    is_load_failed: bool,
}

impl RaftLog {
    pub(crate) fn new(engine: Raft, log: ReplicatedLog, checkpoint: CheckpointFile) -> Self {
        Self {
            engine,
            log,
            checkpoint,
            awaited: None,
            unflushed: Accumulator::default(),
            has_deferred_write: false,
            outgoing: Vec::new(),
            installed: None,
            rejected_at: None,
            rollback: None,
            failure: None,
            is_load_failed: false,
        }
    }

    pub(crate) fn engine(&self) -> &Raft {
        &self.engine
    }

    pub(crate) fn log(&self) -> &ReplicatedLog {
        &self.log
    }

    pub(crate) fn log_mut(&mut self) -> &mut ReplicatedLog {
        &mut self.log
    }

    /// Offset after the last appended record, flushed or not.
    pub(crate) fn end_offset(&self) -> Offset {
        self.log.end().end_offset + self.unflushed.records() as i64
    }

    pub(crate) fn unflushed_batches(&self) -> usize {
        self.unflushed.batches.len()
    }

    pub(crate) fn next_deadline(&self) -> Option<Duration> {
        let deadline =
            if self.unflushed.batches.is_empty() { self.engine.next_deadline() } else { Some(Duration::ZERO) };
        deadline.filter(|_| !self.has_failed())
    }

    pub(crate) fn take_outgoing(&mut self) -> Vec<Outgoing> {
        std::mem::take(&mut self.outgoing)
    }

    pub(crate) fn take_installed(&mut self) -> Option<(SnapshotId, Snapshot)> {
        self.installed.take()
    }

    /// Appends control records as a batch of their own.
    pub(crate) fn append_control(&mut self, records: Vec<ControlRecord>) -> Result<(), QuorumError> {
        self.check_leads()?;
        self.unflushed.append_control(records);
        Ok(())
    }

    /// Appends encoded records. If `atomic`, they all go into one batch. Nothing is appended after an error.
    pub(crate) fn append(&mut self, values: Vec<Vec<u8>>, atomic: bool) -> Result<(), QuorumError> {
        self.check_leads()?;
        self.unflushed.append(values, atomic)
    }

    /// Writes and fsyncs the appended batches, and polls the engine. After an error the remaining ones are discarded.
    pub(crate) fn flush(&mut self, now: Now) -> Result<(), QuorumError> {
        // The messages and commits that are due must not wait for a slow fsync, so they get a flush of their own.
        let is_slow = self.engine.is_disk_slow(now.monotonic) && self.log.voters().len() > 1 && !self.has_failed();
        self.has_deferred_write = is_slow && self.unflushed.can_wait() && !self.has_deferred_write;
        if self.has_deferred_write {
            self.engine.expire_fetches();
            return self.step(now, None, |engine, log, effects| engine.poll(now.monotonic, log, effects));
        }

        while !self.has_failed() {
            let written = self.unflushed.batches.pop_front().map_or(Ok(()), |batch| self.write(&batch, now.wall_ms));
            if written.is_err() {
                self.unflushed.batches.clear();
            }
            if !self.has_failed() {
                self.step(now, None, |engine, log, effects| engine.poll(now.monotonic, log, effects))?;
            }
            if self.unflushed.batches.is_empty() {
                return written;
            }
        }
        Ok(())
    }

    /// The only error that leaves the log usable is a full disk between two appends of the only voter. Any other
    /// leader must make way for one that can write.
    fn write(&mut self, batch: &UnflushedBatch, now_ms: i64) -> Result<(), QuorumError> {
        let at =
            BatchPosition { base_offset: self.log.end().end_offset, epoch: self.engine.epoch(), timestamp: now_ms };
        let bytes = batch.encode(at)?;
        match self.log.write(&bytes, now_ms) {
            Err(error) if error.is_disk_full() && batch.can_be_discarded() && self.log.voters().len() == 1 => {
                Err(error.into())
            }
            written => written.and_then(|()| self.log.commit_write(&bytes)).map_err(|error| self.fail(error.into())),
        }
    }

    pub(crate) fn on_request(&mut self, now: Now, id: RequestId, request: Request) -> Result<(), QuorumError> {
        self.step(now, None, |engine, log, effects| engine.on_request(now.monotonic, log, id, request, effects))
    }

    pub(crate) fn on_response(
        &mut self,
        now: Now,
        from: &Address,
        response: Response,
        payload: &[u8],
    ) -> Result<(), QuorumError> {
        let received = Some((from, payload));
        self.step(now, received, |engine, log, effects| engine.on_response(now.monotonic, log, from, response, effects))
    }

    pub(crate) fn on_blocked(&mut self, since: Duration, now: Duration) {
        self.engine.on_blocked(since, now);
        if self.engine.is_disk_slow(now) {
            self.checkpoint.postpone_sync(now);
        }
    }

    pub(crate) fn shut_down(&mut self, now: Now) -> Result<(), QuorumError> {
        self.step(now, None, |engine, log, effects| engine.shut_down(now.monotonic, log, effects))
    }

    /// Calls the engine and executes its effects. After an error the engine is ahead of the disk, so the log fails.
    fn step(
        &mut self,
        now: Now,
        received: Option<(&Address, &[u8])>,
        call: impl FnOnce(&mut Raft, &dyn LogView, &mut Vec<Effect>),
    ) -> Result<(), QuorumError> {
        self.check_usable()?;
        let mut effects = Vec::new();
        let had_lost = self.engine.former_log().is_some_and(|former| former.end.is_some());
        call(&mut self.engine, &self.log, &mut effects);
        let executed = effects.into_iter().try_for_each(|effect| self.execute(effect, now, received));
        executed.and_then(|()| self.update_checkpoint(now, had_lost)).map_err(|error| self.fail(error))
    }

    fn execute(&mut self, effect: Effect, now: Now, received: Option<(&Address, &[u8])>) -> Result<(), QuorumError> {
        let received = || received.expect("only a response has a payload to write");
        match effect {
            Effect::Persist(election) => self.write_election(election)?,
            Effect::ProbeDisk(election) => _ = self.write_election(election),
            Effect::Lead { granting_voters } => self.begin_epoch(granting_voters)?,
            Effect::StopLeading => self.unflushed.batches.clear(),
            Effect::Send(address, request) => self.outgoing.push(Outgoing::Request(address, request)),
            Effect::Respond(id, response) => self.outgoing.push(Outgoing::Response(id, response, Vec::new())),
            Effect::RespondWithRecords { id, mut response, offset, max_bytes } => {
                let records = self.log.read_intact(offset, max_bytes, false)?;
                if records.is_none() {
                    response.result = Err(ErrorCode::KAFKA_STORAGE_ERROR);
                }
                self.outgoing.push(Outgoing::Response(id, response, records.unwrap_or_default()));
            }
            Effect::RespondWithSnapshot(id, leader, fetch) => {
                let (result, bytes) = self.log.read_chunk(fetch);
                self.outgoing.push(Outgoing::Response(id, Response { leader, result }, bytes));
            }
            Effect::Append => self.append_fetched(now, received())?,
            Effect::AppendKept => self.log.append_kept(self.engine.epoch(), now.wall_ms)?,
            Effect::Compare(offset) => self.rollback = self.reused_epoch_start(offset, received().1).map(Rollback::To),
            Effect::RollBack(offset) => self.rollback = Some(Rollback::To(offset)),
            Effect::Truncate(offset) => {
                self.lower_checkpoint(offset, now)?;
                self.log.truncate(offset)?;
            }
            Effect::WriteSnapshot { snapshot, position } => self.log.write_chunk(snapshot, position, received().1)?,
            Effect::InstallSnapshot(id) if id.end_offset < self.engine.committed() => {
                self.rollback = Some(Rollback::Snapshot(id));
            }
            Effect::InstallSnapshot(id) => {
                self.lower_checkpoint(id.end_offset, now)?;
                self.installed = Some((id, self.log.install_snapshot(id)?));
            }
            Effect::Fail(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn write_election(&self, election: ElectionState) -> Result<(), QuorumError> {
        let text = election.to_json(self.log.voters.kraft_version(), self.log.voters());
        Ok(replace_file(self.log.disk(), &self.log.dir().join(QUORUM_STATE), text.as_bytes())?)
    }

    fn begin_epoch(&mut self, granting_voters: Vec<BrokerId>) -> Result<(), QuorumError> {
        let leader_id = self.engine.current_leader().id.expect("this replica leads");
        let voters = self.log.voters().iter().map(|voter| voter.key.id).collect();
        let mut records = vec![ControlRecord::LeaderChange { leader_id, voters, granting_voters }];
        records.extend(self.log.voters.unlogged_records());
        self.unflushed.append_control(records);
        self.log.abandon_download()
    }

    /// Appends the batches verbatim, up to the first invalid one.
    fn append_fetched(&mut self, now: Now, (leader, bytes): (&Address, &[u8])) -> Result<(), QuorumError> {
        self.log.abandon_download()?;
        let (len, invalid) = self.log.valid_prefix(bytes, self.engine.epoch());
        if len > 0 {
            self.log.write(&bytes[..len], now.wall_ms)?;
            self.log.commit_write(&bytes[..len])?;
        }
        if let Some(reason) = invalid {
            let offset = self.log.end().end_offset;
            if self.rejected_at.replace(offset) != Some(offset) {
                tracing::warn!("the metadata batch at offset {offset} from {leader} is invalid ({reason}); retrying");
            }
            self.engine.back_off(now.monotonic, leader);
        }
        Ok(())
    }

    /// Makes every later append and input fail.
    fn fail(&mut self, error: QuorumError) -> QuorumError {
        self.failure.get_or_insert_with(|| error.to_string());
        error
    }

    /// As `fail`, for an error after which no more records can be loaded.
    pub(crate) fn fail_load(&mut self, error: QuorumError) -> QuorumError {
        self.is_load_failed = true;
        self.fail(error)
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    pub(crate) fn is_load_failed(&self) -> bool {
        self.is_load_failed
    }

    fn check_usable(&self) -> Result<(), QuorumError> {
        self.failure.clone().map_or(Ok(()), |reason| Err(QuorumError::Failed { reason }))
    }

    fn check_leads(&self) -> Result<(), QuorumError> {
        self.check_usable()?;
        assert!(
            self.engine.is_leader(),
            "an append in epoch {}, which this replica does not lead",
            self.engine.epoch()
        );
        Ok(())
    }

    /// Closes the log. Unflushed appends are discarded.
    pub(crate) fn close(self) -> Result<(), QuorumError> {
        self.log.close()?;
        self.checkpoint.close()
    }
}

/// Reads the election state from the file `quorum-state`. Returns `None` if there is no file.
pub(crate) fn read_election(disk: &dyn Disk, dir: &Path) -> Result<Option<ElectionState>, QuorumError> {
    let path = dir.join(QUORUM_STATE);
    let stored = read_file(disk, &path)?.map(|text| ElectionState::from_json(&String::from_utf8_lossy(&text)));
    stored.transpose().map_err(|source| QuorumError::QuorumState { path, source })
}
