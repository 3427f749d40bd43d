//! Which voters have confirmed a leader's epoch since another voter returned with an empty log. Only the response to a
//! later BeginQuorumEpoch counts, because a fetch may have been under way while its sender joined another epoch.

use std::collections::BTreeMap;

use milena_types::BrokerId;

use crate::voters::ReplicaKey;

/// Each voter that returns empty begins a new round.
type Round = u64;

#[derive(Debug, Default)]
pub(super) struct Confirmations {
    round: Round,
    /// The voters with an empty log, and the round that each has begun.
    empty: BTreeMap<BrokerId, (ReplicaKey, Round)>,
    /// The round of the last request to each voter.
    sent: BTreeMap<BrokerId, Round>,
    /// The round of the last request that each voter has acknowledged.
    confirmed: BTreeMap<BrokerId, Round>,
    /// The round of the last fetch in which each voter had its log.
    intact: BTreeMap<BrokerId, Round>,
}

impl Confirmations {
    /// The round that an empty voter waits for. Its first fetch from a new directory begins one.
    fn round_for(&mut self, voter: ReplicaKey) -> Round {
        if self.empty.get(&voter.id).is_none_or(|(known, _)| *known != voter) {
            self.round += 1;
            self.empty.insert(voter.id, (voter, self.round));
        }
        self.empty[&voter.id].1
    }

    /// Returns how many of the leader's `peers` may have elected another leader, now that one of them is `empty`.
    pub(super) fn on_empty_fetch(&mut self, empty: ReplicaKey, peers: &[BrokerId]) -> usize {
        self.intact.remove(&empty.id);
        let round = self.round_for(empty);
        if peers.iter().all(|id| *id == empty.id || self.has_confirmed(*id, round)) {
            return 0;
        }

        // A voter that has confirmed the epoch may have been emptied too.
        peers.iter().filter(|id| !self.has_confirmed(**id, round) || self.intact.get(id) < Some(&round)).count()
    }

    pub(super) fn on_intact_fetch(&mut self, voter: BrokerId) {
        self.empty.remove(&voter);
        self.intact.insert(voter, self.round);
    }

    fn has_confirmed(&self, voter: BrokerId, round: Round) -> bool {
        self.confirmed.get(&voter) >= Some(&round)
    }

    /// Whether an empty voter waits for this one.
    pub(super) fn awaits(&self, voter: BrokerId) -> bool {
        self.empty.values().any(|(empty, round)| empty.id != voter && !self.has_confirmed(voter, *round))
    }

    pub(super) fn on_sent(&mut self, voter: BrokerId) {
        self.sent.insert(voter, self.round);
    }

    pub(super) fn on_acknowledged(&mut self, voter: BrokerId) {
        if let Some(round) = self.sent.remove(&voter) {
            self.confirmed.insert(voter, round);
        }
    }
}
