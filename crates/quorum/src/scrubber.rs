//! Reads the loaded part of the log and the snapshots slowly, so that damage is found while the image in memory can
//! still replace it. Startup reads the whole log, so the position is not stored.

use std::time::Duration;

use milena_raft::LogView;
use milena_records::batches;
use milena_types::Offset;

use crate::error::QuorumError;
use crate::replicated_log::ReplicatedLog;
use crate::snapshot::{self, Scanned, SnapshotId};

const STEP_BYTES: usize = 256 << 10;
const STEP_INTERVAL: Duration = Duration::from_secs(1);
const PASS_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
enum Position {
    Log(Offset),
    /// A byte of this snapshot, or the start of the next one that exists.
    Snapshot(SnapshotId, u64),
}

#[derive(Default)]
pub(crate) struct Scrubber {
    /// `None` between two passes.
    position: Option<Position>,
    due: Option<Duration>,
}

impl Scrubber {
    /// Takes a step if one is due. It has no timer, because fetches and heartbeats wake a replica often enough.
    pub(crate) fn poll(&mut self, log: &mut ReplicatedLog, loaded: Offset, now: Duration) {
        if now < *self.due.get_or_insert(now + PASS_INTERVAL) {
            return;
        }
        let next = match self.position.unwrap_or(Position::Log(Offset::ZERO)) {
            Position::Log(offset) => scrub_log(log, offset.max(log.start_offset()), loaded).map(Some),
            Position::Snapshot(id, position) => scrub_snapshot(log, id, position),
        };
        self.position =
            next.inspect_err(|error| tracing::warn!(%error, "cannot check the metadata log")).ok().flatten();
        self.due = Some(now + if self.position.is_some() { STEP_INTERVAL } else { PASS_INTERVAL });
    }
}

fn scrub_log(log: &mut ReplicatedLog, offset: Offset, loaded: Offset) -> Result<Position, QuorumError> {
    let bytes = log.read_intact(offset, STEP_BYTES, true)?.unwrap_or_default();
    let next = batches(&bytes).map_while(Result::ok).last().map(|batch| Offset(batch.next_offset()));
    Ok(next.filter(|next| *next < loaded).map_or(Position::Snapshot(SnapshotId::ZERO, 0), Position::Log))
}

fn scrub_snapshot(log: &mut ReplicatedLog, from: SnapshotId, position: u64) -> Result<Option<Position>, QuorumError> {
    let Some(id) = log.snapshots().find(|id| *id >= from) else { return Ok(None) };
    let position = if id == from { position } else { 0 };
    match snapshot::scan(log.disk(), &snapshot::path(log.dir(), id), position, STEP_BYTES as u64)? {
        Scanned::Until(position) => return Ok(Some(Position::Snapshot(id, position))),
        Scanned::Damaged => log.mark_snapshot_damaged(id),
        Scanned::Intact => {}
    }
    Ok(log.snapshots().find(|next| *next > id).map(|next| Position::Snapshot(next, 0)))
}
