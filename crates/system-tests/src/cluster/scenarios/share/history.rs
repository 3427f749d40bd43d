//! The history of a share group's members, and its checker.
//!
//! A member can report a record long after it has fetched it and lost the lock, so the order of the reports alone proves
//! nothing. A record's value therefore starts with the length of the history when it was written. Whatever a member gets
//! from that partition afterwards was fetched after those entries.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::members::Library;

/// A partition and an offset.
type RecordAt = (usize, i64);

pub(super) type ShareEntry = (Library, ShareEvent);

#[derive(Debug, Clone)]
pub(super) enum ShareEvent {
    /// A new process has started.
    Started,
    /// The member has received a record. It accepts or rejects those that it does not release.
    Delivered { at: RecordAt, value: String, is_released: bool },
    /// The leader has confirmed an acceptance or rejection.
    Confirmed(RecordAt),
}

impl ShareEvent {
    /// The events in a line of VerifiableShareConsumer's format. A line that a kill has cut short has none.
    pub(super) fn parse(line: &str) -> Vec<Self> {
        let json: Value = serde_json::from_str(line).unwrap_or_default();
        let at = |of: &Value, offset: &Value| Some((of["partition"].as_u64()? as usize, offset.as_i64()?));
        let mut events = Vec::new();
        if json["name"] == "record_data" {
            let (value, is_released) =
                (json["value"].as_str().unwrap_or_default().to_owned(), json["released"] == true);
            events.extend(at(&json, &json["offset"]).map(|at| Self::Delivered { at, value, is_released }));
        } else if json["name"] == "offsets_acknowledged" && json["success"] == true {
            for partition in json["partitions"].as_array().into_iter().flatten() {
                let offsets = partition["offsets"].as_array().into_iter().flatten();
                events.extend(offsets.filter_map(|offset| at(partition, offset)).map(Self::Confirmed));
            }
        }
        events
    }
}

/// Checks that the members got exactly the records of the logs, got released ones again, and fetched none after its
/// confirmation. Returns a summary.
pub(super) fn check(history: &[ShareEntry], logs: &[Vec<(i64, String)>]) -> Result<String> {
    let mut records = BTreeMap::new();
    for (partition, log) in logs.iter().enumerate() {
        records.extend(log.iter().map(|(offset, value)| ((partition, *offset), value)));
    }
    let mut unprocessed: BTreeSet<RecordAt> = records.keys().copied().collect();
    let (mut confirmed, mut deliveries) = (BTreeMap::new(), 0);
    // By member and partition: the number of entries that precede its current fetch.
    let mut fetched_after = BTreeMap::new();
    for (index, (library, event)) in history.iter().enumerate() {
        match event {
            ShareEvent::Started => fetched_after.extend((0..logs.len()).map(|partition| ((library, partition), index))),
            ShareEvent::Confirmed(at) => {
                confirmed.entry(at).or_insert(index);
            }
            ShareEvent::Delivered { at, value, is_released } => {
                ensure!(records.get(at) == Some(&value), "entry {index}: {value} is not in the log at {at:?}");
                let bound = fetched_after.entry((library, at.0)).or_insert(0);
                let is_late = confirmed.get(at).is_some_and(|confirmation| *confirmation < *bound);
                ensure!(!is_late, "entry {index}: {library:?} fetched {at:?} after its confirmation");
                let (written_after, _) = value.split_once(':').context("a value has a colon")?;
                *bound = written_after.parse::<usize>()?.max(*bound);
                deliveries += 1;
                if !is_released {
                    unprocessed.remove(at);
                }
            }
        }
    }
    ensure!(unprocessed.is_empty(), "{} records were dropped, from {:?} on", unprocessed.len(), unprocessed.first());
    Ok(format!("{} records, {deliveries} deliveries, {} confirmed", records.len(), confirmed.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checker_finds_dropped_foreign_and_redelivered_records() {
        let logs = [vec![(0, "0:0".to_owned()), (1, "2:0".to_owned())]];
        let got = |offset, value: &str, is_released| ShareEvent::Delivered {
            at: (0, offset),
            value: value.to_owned(),
            is_released,
        };
        let (first, second) = (got(0, "0:0", false), got(1, "2:0", false));
        let verdict = |later: &[&ShareEvent]| {
            let mut history = vec![(Library::Java, first.clone()), (Library::Java, ShareEvent::Confirmed((0, 0)))];
            history.extend(later.iter().map(|event| (Library::Go, (*event).clone())));
            check(&history, &logs).unwrap_or_else(|error| error.to_string())
        };
        assert_eq!(verdict(&[&first, &second]), "2 records, 3 deliveries, 1 confirmed");
        assert!(verdict(&[&second, &first]).contains("after its confirmation"));
        assert!(verdict(&[&ShareEvent::Started, &first]).contains("after its confirmation"));
        assert!(verdict(&[&got(1, "2:0", true)]).contains("dropped"));
        assert!(verdict(&[&got(1, "0:0", false)]).contains("not in the log"));
    }
}
