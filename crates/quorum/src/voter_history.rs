//! The voters and `kraft.version` by offset. They take effect before they are committed, so a truncation can revert them.

use milena_raft::VoterSet;
use milena_types::Offset;

use crate::batches::ControlRecord;
use crate::snapshot::QuorumRecords;

#[derive(Clone)]
struct Entry {
    /// The end offset of the batch or snapshot that set it.
    end_offset: Offset,
    kraft_version: i16,
    voters: VoterSet,
    /// Whether the voters are only in the bootstrap snapshot.
    unlogged: bool,
}

pub(crate) struct VoterHistory {
    /// Ascending, and never empty. The first entry is committed.
    entries: Vec<Entry>,
}

impl VoterHistory {
    /// Starts with the bootstrap snapshot's voters if it has any.
    pub(crate) fn new(kraft_version: i16, bootstrap: Option<VoterSet>, static_voters: &VoterSet) -> Self {
        let (unlogged, voters) = (bootstrap.is_some(), bootstrap.unwrap_or_else(|| static_voters.clone()));
        Self { entries: vec![Entry { end_offset: Offset::ZERO, kraft_version, voters, unlogged }] }
    }

    fn last(&self) -> &Entry {
        self.entries.last().expect("the first entry is never removed")
    }

    pub(crate) fn latest(&self) -> &VoterSet {
        &self.last().voters
    }

    /// The end offset of the last change, and the voters before it.
    pub(crate) fn last_change(&self) -> Option<(Offset, &VoterSet)> {
        self.entries.last_chunk().map(|[before, last]| (last.end_offset, &before.voters))
    }

    pub(crate) fn kraft_version(&self) -> i16 {
        self.last().kraft_version
    }

    /// The records that a new leader must write because only the bootstrap snapshot has them.
    pub(crate) fn unlogged_records(&self) -> Vec<ControlRecord> {
        let Entry { kraft_version, voters, unlogged: true, .. } = self.last() else { return Vec::new() };
        vec![ControlRecord::KRaftVersion(*kraft_version), ControlRecord::Voters(voters.clone())]
    }

    /// Replaces all later history with a snapshot's.
    pub(crate) fn reset(&mut self, end_offset: Offset, snapshot: &QuorumRecords) {
        self.entries.truncate(1);
        if snapshot.kraft_version > 0 {
            let first = &mut self.entries[0];
            let voters = snapshot.voters.clone().unwrap_or_else(|| first.voters.clone());
            *first = Entry { end_offset, kraft_version: snapshot.kraft_version, voters, unlogged: false };
        }
    }

    /// Adds appended records, each with the end offset of its batch.
    pub(crate) fn extend(&mut self, records: impl IntoIterator<Item = (Offset, ControlRecord)>) {
        for (end_offset, record) in records {
            let last = Entry { end_offset, ..self.last().clone() };
            match record {
                ControlRecord::KRaftVersion(kraft_version) => self.entries.push(Entry { kraft_version, ..last }),
                ControlRecord::Voters(voters) => self.entries.push(Entry { voters, unlogged: false, ..last }),
                _ => {}
            }
        }
    }

    pub(crate) fn truncate(&mut self, log_end_offset: Offset) {
        self.entries.truncate(self.entries.partition_point(|entry| entry.end_offset <= log_end_offset).max(1));
    }
}
