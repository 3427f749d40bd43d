//! Finds out at startup what a replica has lost, and records that before any evidence is removed.

use std::path::Path;

use milena_io::Disk;
use milena_raft::{ElectionState, ElectionStateError, FormerLog, OffsetAndEpoch};
use milena_types::{LeaderEpoch, Offset};

use crate::checkpoint::{Checkpoint, CheckpointFile};
use crate::error::QuorumError;
use crate::files::create_dir;
use crate::integrity::{self, ValidRange};
use crate::options::MetadataLogOptions;
use crate::raft_log::read_election;
use crate::recovery::{self, Recovered};
use crate::{kept, membership, snapshot};

pub(super) struct Inspection {
    pub(super) range: ValidRange,
    pub(super) recovered: Recovered,
    pub(super) is_only_voter: bool,
    pub(super) is_damaged: bool,
    /// Set if a controller may lack records that it has acknowledged.
    pub(super) former: Option<FormerLog>,
    pub(super) committed: Offset,
    pub(super) election: ElectionState,
}

/// What `quorum-state` and the checkpoint show together.
struct Election {
    state: ElectionState,
    /// The file is damaged, and no checkpoint shows in which epochs this replica may have voted.
    is_forgotten: bool,
    /// The log's directory is older than the checkpoint, as after a restore from a backup.
    is_rolled_back: bool,
}

/// Changes nothing in the log of the only voter, which cannot fetch anything again.
pub(super) fn inspect(
    disk: &dyn Disk,
    dir: &Path,
    options: &MetadataLogOptions,
    file: &mut CheckpointFile,
) -> Result<Inspection, QuorumError> {
    let mut range = integrity::check(disk, dir)?;
    let Election { state: election, is_forgotten, is_rolled_back } =
        recover_election(disk, dir, options, file, range.epoch)?;
    let epoch = election.epoch;
    let had_peers = file.get().is_some_and(|stored| !stored.log.voters.is_empty());
    let has_peers = had_peers || !options.raft.is_controller || options.static_voters.len() > 1;
    if let Some(offset) = range.wrong_epoch_at.filter(|_| has_peers) {
        range = integrity::check_below(disk, dir, offset)?;
    }
    let mut is_damaged = range.corruption.is_some();
    let recovered = loop {
        let error = match recovery::load(disk, options, dir, &range) {
            Ok(recovered) => break recovered,
            Err(error) if has_peers => error,
            Err(error) => return Err(range.corruption.unwrap_or(error)),
        };
        let unusable = match &error {
            QuorumError::Snapshot { path, .. } if snapshot::is_damaged(disk, path) => vec![path.clone()],
            QuorumError::MissingSnapshot { .. } => integrity::segments(disk, dir)?.into_iter().map(|it| it.1).collect(),
            _ => return Err(error),
        };
        if record_end(disk, dir, &range, file, epoch)? == OffsetAndEpoch::ZERO {
            return Err(error);
        }
        tracing::error!("{error}; fetching the metadata again");
        unusable.iter().try_for_each(|path| kept::set_aside(disk, path))?;
        if matches!(error, QuorumError::MissingSnapshot { .. }) {
            range = ValidRange::default();
        }
        is_damaged = true;
    };
    let end = if recovered.restart_at.is_some() || range.start == range.end {
        recovered.loader.position
    } else {
        range.last()
    };
    let is_short = |stored: &Checkpoint| stored.log.end.is_none_or(|former| !end.reaches(former));
    // The records that added the other voters may be among the lost ones.
    let has_lost_peers = had_peers && (is_damaged || file.get().is_some_and(is_short));
    let is_only_voter = options.is_only_voter(recovered.voters.latest()) && !has_lost_peers;
    let mut found =
        Inspection { range, recovered, is_only_voter, is_damaged, former: None, committed: Offset::ZERO, election };
    if is_only_voter {
        return found.range.corruption.take().map_or(Ok(found), Err);
    }
    if options.raft.is_controller && !has_lost_peers {
        membership::check(options, found.recovered.voters.latest())?;
    }
    if let Some(QuorumError::Corrupt { path, offset, reason, .. }) = &found.range.corruption {
        tracing::error!("{}: the metadata log is damaged at offset {offset}: {reason}", path.display());
        record_end(disk, dir, &found.range, file, epoch)?;
    }
    for path in &found.recovered.unreadable {
        kept::set_aside(disk, path)?;
        found.is_damaged = true;
    }
    let log = FormerLog { end: (end.end_offset > Offset::ZERO).then_some(end), voters: Vec::new() };
    let mut stored = file.get().cloned().unwrap_or(Checkpoint { log, ..Checkpoint::default() });
    stored.epoch = epoch.max(end.epoch);
    if is_forgotten {
        stored.log.end = None;
    }
    if is_rolled_back {
        // The log may end with records that a leader has replaced since.
        stored.committed = Offset::ZERO;
    }
    let was_only_voter = membership::was_only_voter(disk, dir, options, &found.recovered.voters)?;
    stored.committed = if was_only_voter { end.end_offset } else { stored.committed.min(end.end_offset) };
    found.committed = stored.committed;
    found.former = (options.raft.is_controller && is_short(&stored)).then(|| stored.log.clone());
    if found.former.is_some() || was_only_voter {
        create_dir(disk, dir)?;
        file.store(stored)?;
    }
    Ok(found)
}

/// Reads `quorum-state`, and lets the checkpoint stand in for a missing, damaged or older one. Removes a checkpoint that
/// was not kept up to date, because Kafka or an earlier release has run since.
fn recover_election(
    disk: &dyn Disk,
    dir: &Path,
    options: &MetadataLogOptions,
    file: &mut CheckpointFile,
    log_epoch: LeaderEpoch,
) -> Result<Election, QuorumError> {
    let read = read_election(disk, dir);
    let is_damaged = read.is_err();
    let stored = match read {
        Err(QuorumError::QuorumState { path, source }) if !matches!(source, ElectionStateError::Version(_)) => {
            tracing::warn!("{} is damaged, and will be written again: {source}", path.display());
            None
        }
        read => read?,
    };
    // No checksum covers either epoch, so both must be later.
    let reached = stored.map_or(log_epoch, |stored| stored.epoch.min(log_epoch));
    if file.get().is_some_and(|checkpoint| checkpoint.epoch < reached) {
        file.remove()?;
    }
    let mut state = stored.unwrap_or_default();
    let without_checkpoint = if options.raft.is_controller { state.epoch } else { reached };
    let epoch = file.get().map_or(without_checkpoint, |checkpoint| checkpoint.epoch);
    let is_behind = state.epoch < epoch;
    if is_behind && options.raft.is_controller {
        // It may have voted in that epoch. A vote for itself, which it never counts, keeps it from voting again.
        state = ElectionState { epoch, leader_id: None, voted: Some(options.local()) };
    }
    if state.epoch > epoch && !options.raft.is_controller {
        // No leader would serve a broker in a wrong epoch, and it has no vote to remember.
        state = ElectionState { epoch, leader_id: None, voted: None };
    }
    Ok(Election {
        state,
        is_forgotten: is_damaged && file.get().is_none(),
        is_rolled_back: is_behind && stored.is_some(),
    })
}

/// Raises the checkpoint to the end of all that the files hold or once held, and returns that end.
fn record_end(
    disk: &dyn Disk,
    dir: &Path,
    range: &ValidRange,
    file: &mut CheckpointFile,
    epoch: LeaderEpoch,
) -> Result<OffsetAndEpoch, QuorumError> {
    let mut ends = snapshot::list(disk, dir)?;
    ends.push(OffsetAndEpoch { end_offset: range.end + i64::from(range.corruption.is_some()), epoch: range.epoch });
    // No checksum covers the epoch of a batch.
    let last = integrity::last_intact(disk, dir)?;
    ends.push(OffsetAndEpoch { epoch: last.epoch.min(epoch.max(range.epoch)), ..last });
    ends.extend(file.get().and_then(|stored| stored.log.end));
    let end = ends.into_iter().max_by_key(|end| end.rank()).unwrap_or_default();
    // An unknown end stays unknown.
    if end != OffsetAndEpoch::ZERO && file.get().is_none_or(|stored| stored.log.end.is_some()) {
        let mut stored = file.get().cloned().unwrap_or_default();
        stored.log.end = Some(end);
        stored.epoch = epoch.max(end.epoch);
        file.store(stored)?;
    }
    Ok(end)
}
