//! The log lines of ISR changes. A restart changes the ISR of every partition of a broker.

use std::collections::BTreeMap;

use milena_types::BrokerId;

/// More changes at once get their own lines only at DEBUG.
const MAX_LINES: usize = 10;

pub(super) struct IsrChange {
    pub partition: String,
    pub from: Vec<BrokerId>,
    pub to: Vec<BrokerId>,
}

/// Logs the changes that one response has confirmed.
pub(super) fn log(changes: &[IsrChange]) {
    let summaries = summarize(changes);
    for IsrChange { partition, from, to } in changes {
        match summaries.is_empty() {
            true => tracing::info!(%partition, ?from, ?to, "the ISR has changed"),
            false => tracing::debug!(%partition, ?from, ?to, "the ISR has changed"),
        }
    }
    summaries.iter().for_each(|line| tracing::info!("{line}"));
}

/// One line for each broker and direction; none for a few changes.
fn summarize(changes: &[IsrChange]) -> Vec<String> {
    let mut counts = BTreeMap::new();
    for IsrChange { partition, from, to } in changes.iter().filter(|_| changes.len() > MAX_LINES) {
        for (verb, with, without) in [("joined", to, from), ("left", from, to)] {
            for id in with.iter().filter(|id| !without.contains(id)) {
                counts.entry((id, verb)).or_insert((0, partition)).0 += 1;
            }
        }
    }
    let line = |((id, verb), (count, first))| format!("Broker {id} has {verb} ISRs: partitions={count} first={first}");
    counts.into_iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_changes_are_counted_by_broker_and_direction() {
        let changes = Vec::from_iter((0..1000).map(|index| IsrChange {
            partition: format!("t-{index}"),
            from: BrokerId::list_from_wire(&[1, 2]).to_vec(),
            to: BrokerId::list_from_wire(if index == 7 { &[1] } else { &[1, 2, 3] }).to_vec(),
        }));
        assert_eq!(
            summarize(&changes),
            ["Broker 2 has left ISRs: partitions=1 first=t-7", "Broker 3 has joined ISRs: partitions=999 first=t-0"]
        );
        assert!(summarize(&changes[..MAX_LINES]).is_empty());
    }
}
