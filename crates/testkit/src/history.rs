//! Checks the clients' history of one topic against its records at the end, for real and simulated clusters.
//! [`OffsetHistory`] judges the reads of offsets, which needs their times.

mod events;
mod offsets;

use std::collections::{BTreeMap, BTreeSet};

pub use events::{Entry, Event, Position, RecordId};
pub use offsets::{Excuses, LEASE, OffsetHistory, OffsetKey, OffsetRead, TopicPartitions};

/// The number of violations that an error message lists.
const MAX_REPORTED: usize = 10;

/// A broken guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Anomaly {
    /// Two replicas of a partition hold different batches.
    DivergentReplicas,
    /// An acknowledged record is not at its offset.
    LostWrite,
    /// The topic holds a record whose write was reported as failed.
    RejectedWrite,
    /// The topic holds a record twice.
    DuplicateWrite,
    /// A partition holds a producer's records in another order than they were sent.
    ReorderedWrite,
    /// A consumer received a record of a transaction that was not committed.
    AbortedRead,
    /// A consumer received a record that the log does not hold at that offset.
    PhantomRead,
    /// A consumer never received an acknowledged record that is committed.
    MissedRead,
    /// A group's offset is not the one that it committed last, or it read below that offset.
    ForgottenCommit,
    /// A consumer received only a part of a transaction whose outcome is unknown.
    PartialTransaction,
    /// An exactly-once copy has other records than its source.
    InexactCopy,
    /// ListOffsets returned a log end before a write that had been acknowledged.
    StaleLogEnd,
    /// OffsetFetch returned less than a commit that had been acknowledged.
    StaleCommittedOffset,
}

/// An anomaly with its details.
pub type Violation = (Anomaly, String);

/// The records of a topic. Those of aborted transactions are needed only if the history acknowledges them.
pub type Records = BTreeMap<Position, RecordId>;

/// The error of a check that found violations.
#[derive(Debug)]
pub struct Violations(pub Vec<Violation>);

impl std::fmt::Display for Violations {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} violations:", self.0.len())?;
        self.0.iter().take(MAX_REPORTED).try_for_each(|(anomaly, detail)| write!(f, "\n  {anomaly:?}: {detail}"))
    }
}

impl std::error::Error for Violations {}

/// Turns violations into an error of the type [`Violations`].
pub fn expect_none(violations: Vec<Violation>) -> anyhow::Result<()> {
    anyhow::ensure!(violations.is_empty(), Violations(violations));
    Ok(())
}

/// All violations in a history whose consumers have read to the end.
#[must_use]
pub fn check(history: &[Entry], records: &Records) -> Vec<Violation> {
    let mut violations = Vec::new();
    check_order(records, history, &mut violations);
    check_events(history, records, &mut violations);
    check_visibility(history, &mut violations);
    violations
}

/// All violations in the committed records of a topic that is an exactly-once copy of another.
#[must_use]
pub fn check_copy(source: &Records, copy: &Records) -> Vec<Violation> {
    let mut violations = Vec::new();
    check_order(copy, &[], &mut violations);
    for id in BTreeSet::from_iter(source.values()).symmetric_difference(&copy.values().collect()) {
        violations.push((Anomaly::InexactCopy, format!("{id} is in only one of the topics")));
    }
    violations
}

fn check_order(records: &Records, history: &[Entry], violations: &mut Vec<Violation>) {
    let mut renumbered = BTreeMap::<_, usize>::new();
    for entry in history {
        if let Event::Renumber(id) = &entry.event {
            *renumbered.entry(id).or_default() += 1;
        }
    }
    let mut seen = BTreeSet::new();
    let mut last_sequences = BTreeMap::new();
    for (position, id) in records {
        if !seen.insert(id) {
            match renumbered.get_mut(id) {
                Some(times @ 1..) => *times -= 1,
                _ => violations.push((Anomaly::DuplicateWrite, format!("{id} is again at {position}"))),
            }
        } else if let Some(last) = last_sequences.insert((position.partition, &id.producer), id.sequence)
            && last > id.sequence
        {
            violations.push((Anomaly::ReorderedWrite, format!("{id} at {position} follows sequence {last}")));
        }
    }
}

/// Checks each event against the log and the client's earlier commits.
fn check_events(history: &[Entry], records: &Records, violations: &mut Vec<Violation>) {
    let mut commits = BTreeMap::new();
    for Entry { client, event } in history {
        let committed = |at: &Position| commits.get(&(client, at.partition)).copied().unwrap_or(-1);
        let stored = |at: &Position| records.get(at).map_or("no record".to_owned(), RecordId::to_string);
        match event {
            Event::Ack(at, id) if records.get(at) != Some(id) => {
                violations.push((Anomaly::LostWrite, format!("{id} was acknowledged, but {at} holds {}", stored(at))));
            }
            Event::ImplicitAck(partition, id)
                if !records.iter().any(|(at, held)| at.partition == *partition && held == id) =>
            {
                violations
                    .push((Anomaly::LostWrite, format!("{id} was acknowledged, but partition {partition} lacks it")));
            }
            Event::Reject(id, error) if records.values().any(|held| held == id) => {
                violations.push((Anomaly::RejectedWrite, format!("{id} was written, but failed with: {error}")));
            }
            Event::Read(at, id) if records.get(at) != Some(id) => {
                violations.push((Anomaly::PhantomRead, format!("{client} read {id}, but {at} holds {}", stored(at))));
            }
            Event::Read(at, _) if at.offset < committed(at) => {
                violations
                    .push((Anomaly::ForgottenCommit, format!("{client} committed {}, then read {at}", committed(at))));
            }
            Event::FetchOffset(at) if at.offset != committed(at) => {
                violations
                    .push((Anomaly::ForgottenCommit, format!("{client} committed {}, then got {at}", committed(at))));
            }
            Event::CommitOffset(at) => {
                commits.insert((client, at.partition), at.offset);
            }
            _ => {}
        }
    }
}

/// Checks that each consumer received all committed records, and no other.
fn check_visibility(history: &[Entry], violations: &mut Vec<Violation>) {
    let mut committed = BTreeSet::new();
    let mut unknown = BTreeSet::new();
    let mut written = BTreeSet::new();
    let mut reads: BTreeMap<&String, BTreeSet<&RecordId>> = BTreeMap::new();
    for Entry { client, event } in history {
        match event {
            Event::CommitTransaction(number) => committed.insert((client, *number)),
            Event::UnknownCommit(number) => unknown.insert((client, *number)),
            Event::Ack(_, id) | Event::ImplicitAck(_, id) | Event::Send(id) => written.insert(id),
            Event::Read(_, id) => reads.entry(client).or_default().insert(id),
            _ => continue,
        };
    }
    let is_committed = |id: &RecordId| id.transaction == 0 || committed.contains(&(&id.producer, id.transaction));
    let is_unknown = |id: &RecordId| unknown.contains(&(&id.producer, id.transaction));
    for (consumer, read) in &reads {
        for id in read.iter().filter(|id| !is_committed(id) && !is_unknown(id)) {
            violations.push((Anomaly::AbortedRead, format!("{consumer} read {id}")));
        }
        let visible: BTreeSet<_> = read.iter().map(|id| (&id.producer, id.transaction)).collect();
        for id in written.difference(read) {
            if is_committed(id) {
                violations.push((Anomaly::MissedRead, format!("{consumer} never read {id}")));
            } else if is_unknown(id) && visible.contains(&(&id.producer, id.transaction)) {
                violations.push((Anomaly::PartialTransaction, format!("{consumer} read a transaction without {id}")));
            }
        }
    }
}

#[cfg(test)]
mod tests;
