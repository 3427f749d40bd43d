//! A replica's start. Its files, or those of the other voters, may come from a backup.

use std::time::Duration;

use milena_types::{LeaderEpoch, Offset};

use super::{Raft, Step};
use crate::election::ElectionState;
use crate::log::OffsetAndEpoch;
use crate::message::CurrentLeader;

/// More than an ordinary election, so that other replicas can tell the two apart.
const MIN_SKIPPED_EPOCHS: u64 = 2;
/// Limit on the epochs that one election skips. It is half of what a voter accepts in a request.
const MAX_SKIPPED_EPOCHS: u64 = 1 << 19;
/// No election skips to a higher epoch, so that a wrong clock cannot exhaust the epochs.
const MAX_FIRST_EPOCH: i32 = 1 << 30;

impl Raft {
    /// Sets the offset below which the log was committed before the restart, and the end of the log before the last of
    /// those batches. That batch is compared with the leader's before anything is fetched.
    pub fn restore_committed(&mut self, offset: Offset, before_last_batch: Option<OffsetAndEpoch>) {
        self.committed = offset;
        self.unverified = before_last_batch;
    }

    /// The highest offset below which the log was committed, now or before the restart.
    pub fn committed(&self) -> Offset {
        self.committed.max(self.high_watermark)
    }

    /// Unless this replica finds a leader, its election skips an epoch for each second of the `age` of its last batch,
    /// which is of `log_epoch`. A quorum that was restored from a backup then reuses no epoch, and is not deposed by a
    /// replica with newer files.
    pub fn skip_epochs(&mut self, log_epoch: LeaderEpoch, age: Duration) {
        let skipped = age.as_secs().clamp(MIN_SKIPPED_EPOCHS, MAX_SKIPPED_EPOCHS) as i32;
        self.first_epoch = Some(LeaderEpoch(log_epoch.0.saturating_add(skipped).min(MAX_FIRST_EPOCH)));
    }

    /// Chooses the first role. A restarted leader never resumes leadership in its old epoch.
    pub(super) fn start(&mut self, step: &mut Step<'_>) {
        self.poll_incomplete(step);

        let log_epoch = step.log.end().epoch;
        if self.election.epoch < log_epoch {
            // The file is missing or has lost a write.
            self.election = ElectionState { epoch: log_epoch, leader_id: None, voted: None };
        }

        if self.config.is_controller && step.log.voters().is_only_voter(self.local) && self.incomplete.is_none() {
            self.become_candidate(step);
        } else if self.config.is_controller && self.election.leader_id == Some(self.local.id) {
            self.become_resigned(Vec::new(), step);
        } else {
            self.follow_or_detach(self.election, None, step);
            if self.election.leader_id.is_none() {
                self.hasten_election(step);
            }
        }
    }

    /// Resolves a response that names another leader of this epoch than the stored one. `quorum-state` has no
    /// checksum, so the response outweighs a leader that has served no fetch yet. A response that names this replica
    /// comes from the peer's file, and is ignored.
    pub(super) fn reconcile_leaders(&mut self, reported: &mut CurrentLeader, step: &mut Step<'_>) {
        let differs = reported.id.zip(self.election.leader_id).is_some_and(|(reported, stored)| reported != stored);
        if !differs || reported.epoch != self.epoch() || self.first_epoch.is_none() {
            return;
        }

        if reported.id == Some(self.local.id) && self.config.is_controller {
            reported.id = None;
        } else {
            self.follow_or_detach(ElectionState { leader_id: reported.id, ..self.election }, None, step);
        }
    }
}
