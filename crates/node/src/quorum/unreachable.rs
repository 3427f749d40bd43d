//! Tells a quorum that has lost its majority from one that is electing a leader.

use std::collections::BTreeSet;

use milena_quorum::MetadataLog;
use milena_raft::Address;
use milena_types::Offset;

/// The voters to which the last Raft request got no response.
#[derive(Default)]
pub(super) struct Unreachable {
    addresses: BTreeSet<Address>,
    high_watermark: Offset,
}

impl Unreachable {
    pub(super) fn on_outcome(&mut self, address: &Address, has_responded: bool) {
        if has_responded {
            self.addresses.remove(address);
        } else {
            self.addresses.insert(address.clone());
        }
    }

    /// Whether the other voters are too few for an election. Call it after each round.
    pub(super) fn lacks_majority(&mut self, log: &MetadataLog) -> bool {
        // A commit proves a majority. A voter may have returned unnoticed, because followers do not call each other.
        if std::mem::replace(&mut self.high_watermark, log.high_watermark()) != log.high_watermark() {
            self.addresses.clear();
        }

        // A leader without a majority resigns soon.
        if self.addresses.is_empty() || log.engine().is_leader() {
            return false;
        }

        let voters = log.voters();
        let addresses = voters.iter().filter_map(|voter| log.options().raft.address(&voter.endpoints));
        let absent = addresses.filter(|address| self.addresses.contains(address)).count();
        absent > 0 && voters.len() - absent < voters.majority()
    }
}
