//! Decides what happens to one damaged range in one round of repairs. It does no I/O: each method takes the result of
//! an action, and returns the next action.
//!
//! # States
//!
//! The state of a range is its [`DamageKind`], with the [`History`] of its earlier rounds.
//!
//! | kind | first action | if no replica can help |
//! |---|---|---|
//! | `Missing`, `Torn` | fetch a patch | given up after 5 negative rounds, or 12 in a compacted log |
//! | `Doubtful`, `Unanswered` | fetch a patch | a gap of compaction; `Unanswered` while a replica may have records |
//! | `Lost` | fetch a patch | stays lost, and is fetched again later |
//! | `Stale` | copy another replica's log | the records stay, after 10 negative rounds |
//! | `Disputed` | fetch the other replicas' copies of the batch | this log decides the epoch |
//! | `Files` | rewrite the segment with new indexes | |
//! | `Restored` | replay the records, once no range needs another replica | |
//!
//! A round is *negative* if every other replica responds and none has the records. An outage restarts the count.
//!
//! Two actions can precede the first one. A range that tiered storage has is left to it after 5 rounds, or at once
//! if it is `Lost` or `Unanswered`. After a round that lacked disk space, the next one checks the space first.
//!
//! # Example
//!
//! The offsets 10 to 19 of a follower are `Missing`, their size is unknown, and the topic is not compacted. The
//! round fetches from offset 10. Another replica may have lost the same first records, so while it finds nothing it
//! goes on with 11, 13, 17 and 19. If a replica serves the records from 13 on, the round installs them as a patch.
//!
//! If all replicas respond without records, the round is negative and ends in [`Action::Wait`]. The sixth such
//! round in a row tries the five offsets once more with [`Accept::Committed`], and then gives the range up with
//! [`Loss::Keep`].

#[cfg(test)]
mod tests;

use milena_log::{Damage, DamageKind};
use milena_types::Offset;

/// Negative rounds before a last resort. The other replicas may be repairing their own damage meanwhile.
const MAX_ROUNDS: u32 = 5;
/// Negative rounds before stale records are kept. Until then, they are not served to another replica.
const MAX_STALE_ROUNDS: u32 = 10;
/// Negative rounds before a range of a compacted log is given up. A stale replica may have it.
const MAX_COMPACTED_ROUNDS: u32 = MAX_STALE_ROUNDS + 2;
/// Rounds of any kind before a disputed epoch is settled without a replica that is down.
const MAX_DISPUTED_ROUNDS: u32 = 10;

/// The state of a replica when a round begins.
#[derive(Debug, Clone)]
pub(super) struct Facts {
    pub damage: Damage,
    /// The local log start offset.
    pub log_start: Offset,
    pub is_leader: bool,
    /// Any replica leads.
    pub has_leader: bool,
    /// Compaction may have removed offsets from the range.
    pub is_compacted: bool,
    /// Retention or DeleteRecords can take the log past the range.
    pub can_delete: bool,
    /// The size of the damaged bytes is known.
    pub has_size: bool,
    /// Tiered storage has the range.
    pub is_in_remote_tier: bool,
    /// Some range of the log waits for another replica's records.
    pub needs_records: bool,
}

/// The rounds for a range since its log last made progress.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct History {
    /// The rounds that ended in a wait.
    pub rounds: u32,
    /// The consecutive rounds in which every other replica responded, and none had the records.
    pub negative_rounds: u32,
    /// The disk space that the last round needed and did not get, bytes.
    pub needed_bytes: Option<u64>,
}

/// Why the other replicas have not completed a patch. The default is that they lack the next batch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Replies {
    /// A replica may have the batch, but does not serve it now.
    pub unavailable: bool,
    /// A replica has a batch there, which may be of a divergent lineage.
    pub uncommitted: bool,
    /// The highest of their log start offsets after the batch.
    pub log_start: Option<Offset>,
}

impl Replies {
    pub(super) fn add(&mut self, other: Self) {
        self.unavailable |= other.unavailable;
        self.uncommitted |= other.uncommitted;
        self.log_start = self.log_start.max(other.log_start);
    }
}

/// The batches that a patch accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Accept {
    /// One replica's batches with the size of the hole, whatever offsets they skip. A replica has no other sign
    /// that its topic was compacted before it copied the log.
    SameSize,
    /// The batches that are certainly of this log's lineage.
    Certain,
    /// Also committed batches that contradict the epoch checkpoint, which may be wrong.
    Committed,
    /// Also uncommitted batches. A follower whose log ends in the leader's hole can't learn the high watermark.
    Uncommitted,
}

/// The content of a fetched patch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Found {
    Nothing,
    /// Neither replica has any bytes for these offsets.
    SameGap,
    /// The records that this replica had.
    Equivalent,
    /// Records that may have been compacted differently.
    Different,
}

/// The fate of a range that no replica has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Loss {
    /// The range's bytes stay in the log, and the other replicas are still asked.
    Keep,
    /// The range's bytes move to a `*.cut` file, and the other replicas are still asked.
    Cut,
    /// The range's bytes move to a `*.cut` file, and it becomes a gap like any other.
    Gap,
}

/// A change that writes segments anew.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Install {
    /// The fetched patch.
    Patch,
    /// The fetched patch, after which the log is compacted afresh. A deleted key can return.
    Mixture,
    /// The copy of another replica's log.
    Copy,
    /// The segment's own batches, with new indexes.
    Indexes,
}

/// An action ends the round, unless it names the method of [`Round`] that follows it. One that writes
/// reserves its space first, and is followed by [`Round::on_no_space`] if there is none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// Leave the segments to tiered storage. If that fails: [`Round::repair`].
    DropLocalCopy,
    /// Check that these bytes are free now, so that nothing is fetched in vain: [`Round::repair`].
    Reserve(u64),
    /// Fetch a patch from this offset on: [`Round::on_fetched`].
    Fetch(Offset, Accept),
    /// Fetch all that may be compacted from one replica: [`Round::on_copied`]. Mixing two could keep a record that only
    /// one has, without the tombstone or marker that the other has removed.
    Copy {
        only_from_leader: bool,
    },
    /// Check whether the range may hold a transaction marker: [`Round::on_searched`].
    SearchMarker,
    /// Fetch the other replicas' copies of a disputed batch: [`Round::on_epochs`].
    FetchEpochs,
    /// Give the batch their epoch, or else the likelier of this log's two.
    SettleEpoch,
    Install(Install),
    /// Replace only the index files, which may use the last free space. Otherwise wait with this history.
    RebuildIndexes(History),
    /// Rebuild the transaction indexes and the producer state.
    Replay,
    RaiseLogStart(Offset),
    /// Record the range as a gap of compaction, and forget it.
    ConfirmGap,
    /// Change the kind of the range, or forget it.
    Reclassify(Option<DamageKind>),
    GiveUp(Loss),
    /// Begin the next round with this history.
    Wait(History),
}

/// One attempt to repair a range.
pub(super) struct Round {
    facts: Facts,
    history: History,
    /// The replies to all fetches of this round so far.
    replies: Replies,
}

impl Round {
    pub(super) fn new(facts: Facts, history: History) -> Self {
        Self { facts, history, replies: Replies::default() }
    }

    /// The first action of the round.
    pub(super) fn begin(&self) -> Action {
        // Another replica comes before tiered storage, because only restored batches can correct the producer state.
        // No record is at stake, so rounds of any kind count.
        let has_tried_replicas = self.history.rounds >= MAX_ROUNDS || !self.kind().is_pending();
        if self.facts.is_in_remote_tier && has_tried_replicas {
            return Action::DropLocalCopy;
        }

        match self.history.needed_bytes {
            Some(bytes) => Action::Reserve(bytes),
            None => self.repair(),
        }
    }

    /// The round needs `bytes` in all. That shows nothing about the other replicas, so the negative rounds stay.
    pub(super) fn on_no_space(&self, bytes: u64) -> Action {
        let history = History { rounds: self.history.rounds + 1, needed_bytes: Some(bytes), ..self.history };
        match self.kind() {
            // Compaction waits for this repair, and may be all that can free the space.
            DamageKind::Files if self.history.needed_bytes.is_none() => Action::RebuildIndexes(history),
            // Most likely an ordinary gap, at which readers must not wait.
            DamageKind::Doubtful => Action::Reclassify(Some(DamageKind::Unanswered)),
            _ => Action::Wait(history),
        }
    }

    /// The action that the kind of damage calls for.
    pub(super) fn repair(&self) -> Action {
        let facts = &self.facts;
        match self.kind() {
            // A follower fetches the rest of the log from the leader.
            DamageKind::Stale => Action::Copy { only_from_leader: !facts.is_leader },
            DamageKind::Disputed => Action::FetchEpochs,
            DamageKind::Files => Action::Install(Install::Indexes),
            DamageKind::Restored if facts.needs_records => self.wait(0),
            DamageKind::Restored => Action::Replay,
            _ if facts.has_size && !facts.is_compacted => Action::Fetch(facts.damage.offsets.start, Accept::SameSize),
            _ => Action::Fetch(self.start(), Accept::Certain),
        }
    }

    /// Takes the result of [`Action::Fetch`].
    pub(super) fn on_fetched(&mut self, from: Offset, accept: Accept, found: Found, replies: Replies) -> Action {
        self.replies.add(replies);
        match found {
            Found::Nothing => self.fetch_after(from, accept),
            Found::SameGap if self.is_doubtful() => Action::ConfirmGap,
            Found::SameGap if self.kind() == DamageKind::Lost => self.wait(0),
            Found::SameGap | Found::Different => Action::Copy { only_from_leader: false },
            Found::Equivalent => Action::Install(Install::Patch),
        }
    }

    /// Takes the result of [`Action::Copy`]. The error has the replies if no replica has served its whole log.
    pub(super) fn on_copied(&mut self, copied: Result<(), Replies>) -> Action {
        let Err(replies) = copied else { return Action::Install(Install::Copy) };

        self.replies.add(replies);
        match self.kind() {
            DamageKind::Stale if self.replies.uncommitted => self.wait(0),
            DamageKind::Stale => self.after_rounds(MAX_STALE_ROUNDS, Action::Reclassify(None)),
            kind if kind.is_pending() => self.after_rounds(MAX_ROUNDS, Action::Install(Install::Mixture)),
            _ => Action::Install(Install::Mixture),
        }
    }

    /// One negative round is enough, because the batch stays in any case and another replica's repair may need it.
    pub(super) fn on_epochs(&self, has_copy: bool, replies: Replies) -> Action {
        // A dispute can keep the running replicas out of the ISR. Without a leader, it protects the election.
        let is_overdue = self.facts.has_leader && self.history.rounds >= MAX_DISPUTED_ROUNDS;
        if has_copy || is_overdue || !replies.unavailable { Action::SettleEpoch } else { self.wait(0) }
    }

    /// Without its marker, a transaction would end at its producer's next one.
    pub(super) fn on_searched(&self, may_hold_marker: bool) -> Action {
        Action::GiveUp(if may_hold_marker { self.lasting_loss() } else { Loss::Gap })
    }

    /// Recovery would have truncated torn bytes, so they must not stop readers.
    fn lasting_loss(&self) -> Loss {
        if self.kind() == DamageKind::Torn { Loss::Cut } else { Loss::Keep }
    }

    /// The action after a fetch from `from` has found nothing.
    fn fetch_after(&self, from: Offset, accept: Accept) -> Action {
        let start = self.start();
        let last = self.facts.damage.offsets.end - 1;
        if accept == Accept::SameSize {
            return Action::Fetch(start, Accept::Certain);
        }

        // Another replica has deleted the records. This log follows only if that removes none outside the range.
        if let Some(deleted_to) = self.replies.log_start
            && start == self.facts.log_start
        {
            return Action::RaiseLogStart(deleted_to.min(last + 1));
        }

        // The end of another replica's damage is not known, so try offsets at doubling distances, and the last one.
        if from < last {
            let next = from + (from - start + 1);
            return Action::Fetch(next.min(last), accept);
        }

        // Batches of an uncertain lineage are the last resort before a loss.
        if accept == Accept::Certain && self.has_waited(MAX_ROUNDS) {
            let takes_uncommitted = self.replies.uncommitted && self.facts.is_leader;
            return Action::Fetch(start, if takes_uncommitted { Accept::Uncommitted } else { Accept::Committed });
        }
        self.on_exhausted()
    }

    /// No replica has served any part of the range.
    fn on_exhausted(&self) -> Action {
        let may_exist = self.replies.unavailable || self.replies.uncommitted;
        let rounds = if self.facts.is_compacted { MAX_COMPACTED_ROUNDS } else { MAX_ROUNDS };
        match self.kind() {
            _ if self.is_doubtful() && !may_exist => Action::ConfirmGap,
            DamageKind::Doubtful => Action::Reclassify(Some(DamageKind::Unanswered)),
            DamageKind::Unanswered | DamageKind::Lost => self.wait(0),
            _ if may_exist => self.count_round(),
            _ if self.facts.can_delete => self.after_rounds(rounds, Action::GiveUp(self.lasting_loss())),
            // Nothing could ever take the log past a lost range, so it becomes a gap if that is safe.
            _ => self.after_rounds(rounds, Action::SearchMarker),
        }
    }

    fn after_rounds(&self, rounds: u32, last_resort: Action) -> Action {
        if self.has_waited(rounds) { last_resort } else { self.count_round() }
    }

    /// Whether this round and so many before it were negative.
    fn has_waited(&self, rounds: u32) -> bool {
        !self.replies.unavailable && self.history.negative_rounds >= rounds
    }

    /// An outage restarts the count, because a replica that returns needs the time for its own repairs.
    fn count_round(&self) -> Action {
        self.wait(if self.replies.unavailable { 0 } else { self.history.negative_rounds + 1 })
    }

    fn wait(&self, negative_rounds: u32) -> Action {
        Action::Wait(History { rounds: self.history.rounds + 1, negative_rounds, needed_bytes: None })
    }

    fn kind(&self) -> DamageKind {
        self.facts.damage.kind
    }

    fn is_doubtful(&self) -> bool {
        matches!(self.kind(), DamageKind::Doubtful | DamageKind::Unanswered)
    }

    /// The first offset of the range that is not deleted.
    fn start(&self) -> Offset {
        self.facts.damage.offsets.start.max(self.facts.log_start)
    }
}
