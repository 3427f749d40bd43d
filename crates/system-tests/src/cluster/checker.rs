//! Checks the clients' history against the logs that the replicas hold at the end.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};

use super::history::{Entry, Event, Position, RecordId};
use super::logs::ReplicaLog;

/// The number of violations that an error message lists.
const MAX_REPORTED: usize = 10;

/// A broken guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Anomaly {
    /// Two replicas of a partition hold different batches.
    DivergentReplicas,
    /// An acknowledged record is not at its offset.
    LostWrite,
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
}

pub(super) type Violation = (Anomaly, String);

/// The records of a topic.
type Records = BTreeMap<Position, RecordId>;

/// All violations in a history. `partitions` has the replicas of each partition of the topic.
pub(super) fn check(history: &[Entry], partitions: &[Vec<ReplicaLog>]) -> Result<Vec<Violation>> {
    let mut records = Records::new();
    for (partition, replicas) in partitions.iter().enumerate() {
        for (offset, value) in replicas[0].records()? {
            records.insert(Position { partition, offset }, RecordId::parse(&value)?);
        }
    }
    let mut violations = check_replicas(partitions, 0)?;
    check_order(&records, &mut violations);
    check_events(history, &records, &mut violations);
    check_visibility(history, &mut violations);
    Ok(violations)
}

/// Turns violations into an error.
pub(super) fn expect_none(violations: &[Violation]) -> Result<()> {
    let lines = violations.iter().take(MAX_REPORTED).map(|(anomaly, detail)| format!("\n  {anomaly:?}: {detail}"));
    ensure!(violations.is_empty(), "{} violations:{}", violations.len(), lines.collect::<String>());
    Ok(())
}

/// Compares the replicas of each partition byte for byte, from the batch at offset `from` on.
pub(super) fn check_replicas(partitions: &[Vec<ReplicaLog>], from: i64) -> Result<Vec<Violation>> {
    fn batches(log: &ReplicaLog, from: i64) -> Result<BTreeSet<(i64, &[u8])>> {
        let all = log.batches()?.into_iter().map(|batch| (batch.base_offset(), batch.bytes()));
        Ok(all.filter(|(offset, _)| *offset >= from).collect())
    }
    let mut violations = Vec::new();
    for (partition, replicas) in partitions.iter().enumerate() {
        let first = &replicas[0];
        for other in &replicas[1..] {
            if let Some((offset, _)) = batches(first, from)?.symmetric_difference(&batches(other, from)?).next() {
                let position = Position { partition, offset: *offset };
                let detail = format!("brokers {} and {} differ at {position}", first.broker, other.broker);
                violations.push((Anomaly::DivergentReplicas, detail));
            }
        }
    }
    Ok(violations)
}

fn check_order(records: &Records, violations: &mut Vec<Violation>) {
    let (mut seen, mut last_sequences) = (BTreeSet::new(), BTreeMap::new());
    for (position, id) in records {
        if !seen.insert(id) {
            violations.push((Anomaly::DuplicateWrite, format!("{id} is again at {position}")));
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
    let (mut transactions, mut acknowledged) = (BTreeSet::new(), BTreeSet::new());
    let mut reads: BTreeMap<&String, BTreeSet<&RecordId>> = BTreeMap::new();
    for Entry { client, event } in history {
        match event {
            Event::CommitTransaction(number) => transactions.insert((client, *number)),
            Event::Ack(_, id) | Event::ImplicitAck(_, id) => acknowledged.insert(id),
            Event::Read(_, id) => reads.entry(client).or_default().insert(id),
            _ => continue,
        };
    }
    let is_committed = |id: &RecordId| id.transaction == 0 || transactions.contains(&(&id.producer, id.transaction));
    for (consumer, read) in &reads {
        for id in read.iter().filter(|id| !is_committed(id)) {
            violations.push((Anomaly::AbortedRead, format!("{consumer} read {id}")));
        }
        for id in acknowledged.difference(read).filter(|id| is_committed(id)) {
            violations.push((Anomaly::MissedRead, format!("{consumer} never read {id}")));
        }
    }
}

#[cfg(test)]
mod tests;
