//! The records that a cluster must serve, and those that it may serve. A topic has one partition and one group.

use std::collections::BTreeMap;

use super::Harm;
use super::snapshot::Served;

/// A record's number, which is in its header. Within a topic, a later record has a higher one.
pub(super) type Id = u32;
pub(super) type Topics = BTreeMap<&'static str, Topic>;

/// Who decides when the records of a copy expire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Retention {
    Source,
    /// `--set retention.ms`. The log start still follows the source's.
    Set,
    /// `--own-retention` or `--keep-history`.
    Own,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    /// It must be served, unless compaction may remove it.
    Kept,
    /// It may be gone.
    Expired,
    /// DeleteRecords has removed it.
    Deleted,
    Aborted,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Entry {
    pub(super) offset: i64,
    pub(super) timestamp: i64,
    pub(super) key: u32,
    pub(super) is_tombstone: bool,
    pub(super) is_transactional: bool,
    pub(super) fate: Fate,
    /// Whether the standby has served it, so that no failover may lose it.
    pub(super) is_copied: bool,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Topic {
    pub(super) entries: BTreeMap<Id, Entry>,
    pub(super) is_compacted: bool,
    /// `None` keeps the records for good.
    pub(super) retention_ms: Option<i64>,
    /// The offset of the group, which has the topic's name.
    pub(super) committed: Option<i64>,
    /// The highest offset that the standby may have for that group. `None` if it may have none.
    pub(super) max_copied_offset: Option<i64>,
}

impl Topic {
    pub(super) fn expire(&mut self, now_ms: i64) {
        let Some(retention_ms) = self.retention_ms else { return };
        for entry in self.entries.values_mut() {
            if entry.fate == Fate::Kept && entry.timestamp <= now_ms - retention_ms {
                entry.fate = Fate::Expired;
            }
        }
    }

    pub(super) fn fate(&self, id: Id) -> Option<Fate> {
        self.entries.get(&id).map(|entry| entry.fate)
    }

    /// The offset after the last record.
    pub(super) fn end(&self) -> i64 {
        self.entries.values().map(|entry| entry.offset + 1).max().unwrap_or(0)
    }

    /// The last committed record with this key, if compaction applies.
    fn latest(&self, key: u32) -> Option<Id> {
        let mut entries = self.entries.iter().filter(|_| self.is_compacted);
        entries.rfind(|(_, entry)| entry.key == key && entry.fate != Fate::Aborted).map(|(id, _)| *id)
    }

    pub(super) fn is_superseded(&self, id: Id) -> bool {
        self.latest(self.entries[&id].key).is_some_and(|latest| latest > id)
    }

    /// The records and tombstones that neither retention nor compaction has made obsolete.
    pub(super) fn live(&self) -> impl Iterator<Item = (Id, &Entry)> {
        let entries = self.entries.iter().map(|(id, entry)| (*id, entry));
        entries.filter(|(id, entry)| entry.fate == Fate::Kept && !self.is_superseded(*id))
    }

    /// The records that must be served and are not. A tombstone may go once its key has no value.
    pub(super) fn missing<'a>(&'a self, served: &'a Served) -> impl Iterator<Item = (Id, &'a Entry)> {
        self.live().filter(|(id, entry)| !entry.is_tombstone && !served.has(*id))
    }

    /// Each record that is served and must not be, or the reverse.
    pub(super) fn compare(&self, served: &Served) -> Vec<(Harm, String)> {
        let lost = self.missing(served).map(|(id, entry)| (Harm::LostRecord, id, entry.offset));
        let returned = served.records.iter().filter_map(|(offset, id)| {
            let harm = match self.entries.get(id).filter(|entry| entry.offset == *offset) {
                None => Harm::StrayRecord,
                Some(entry) if entry.fate == Fate::Aborted => Harm::AbortedRecord,
                Some(entry) if entry.fate == Fate::Deleted || self.lacks_tombstone(entry, served) => {
                    Harm::DeletedRecord
                }
                Some(_) => return None,
            };
            Some((harm, *id, *offset))
        });
        lost.chain(returned).map(|(harm, id, offset)| (harm, format!("record {id} at offset {offset}"))).collect()
    }

    fn lacks_tombstone(&self, entry: &Entry, served: &Served) -> bool {
        self.latest(entry.key).is_some_and(|latest| self.entries[&latest].is_tombstone && !served.has(latest))
    }

    /// Removes what a forced promotion may lose: the lag, and the transactions that it aborts.
    pub(super) fn lose_lag(&mut self, served: &Served) {
        let promotion_offset = served.promotion_offset.expect("the topic is promoted");
        let before = self.clone();
        let may_be_lag = |entry: &Entry| {
            entry.offset >= promotion_offset || (served.starts_at_promotion && entry.fate == Fate::Kept)
        };
        self.entries.retain(|_, entry| entry.is_copied || !may_be_lag(entry));

        let uncopied = self.entries.iter_mut().filter(|(id, entry)| !entry.is_copied && !served.has(**id));
        for (id, entry) in uncopied.filter(|(_, entry)| entry.fate == Fate::Kept) {
            if before.is_superseded(*id) {
                // The source may have compacted it before it was copied.
                entry.fate = Fate::Expired;
            } else if entry.is_transactional {
                entry.fate = Fate::Aborted;
            }
        }
        self.allow_deleted();
    }

    /// For a log whose start does not follow the source's.
    pub(super) fn allow_deleted(&mut self) {
        for entry in self.entries.values_mut().filter(|entry| entry.fate == Fate::Deleted) {
            entry.fate = Fate::Expired;
        }
    }

    /// From now on, the served records must stay until they expire, whatever has happened in the other cluster.
    pub(super) fn keep_served(&mut self, served: &Served, now_ms: i64) {
        for (id, entry) in &mut self.entries {
            if matches!(entry.fate, Fate::Kept | Fate::Expired) {
                entry.fate = if served.has(*id) || entry.is_tombstone { Fate::Kept } else { Fate::Expired };
            }
        }
        self.expire(now_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a key, and a capital its tombstone. Ids, offsets and timestamps count from 0.
    fn topic(keys: &str) -> Topic {
        let entry = |id: Id, key: char| Entry {
            offset: id.into(),
            timestamp: id.into(),
            key: key.to_ascii_lowercase().into(),
            is_tombstone: key.is_uppercase(),
            is_transactional: false,
            fate: Fate::Kept,
            is_copied: false,
        };
        Topic { entries: (0..).zip(keys.chars()).map(|(id, key)| (id, entry(id, key))).collect(), ..Topic::default() }
    }

    fn served(ids: &[Id]) -> Served {
        Served { records: ids.iter().map(|id| (i64::from(*id), *id)).collect(), ..Served::default() }
    }

    fn harms(topic: &Topic, ids: &[Id]) -> Vec<Harm> {
        topic.compare(&served(ids)).into_iter().map(|(harm, _)| harm).collect()
    }

    #[test]
    fn a_lost_aborted_deleted_or_stray_record_is_detected() {
        let mut topic = Topic { retention_ms: Some(10), ..topic("abcd") };
        topic.entries.get_mut(&0).unwrap().fate = Fate::Deleted;
        topic.entries.get_mut(&2).unwrap().fate = Fate::Aborted;
        assert_eq!(harms(&topic, &[1, 3]), []);
        assert_eq!(harms(&topic, &[3]), [Harm::LostRecord]);
        assert_eq!(harms(&topic, &[0, 1, 2, 3, 4]), [Harm::DeletedRecord, Harm::AbortedRecord, Harm::StrayRecord]);

        topic.expire(11);
        assert_eq!(harms(&topic, &[3]), []);
        assert_eq!(harms(&topic, &[1]), [Harm::LostRecord]);
    }

    #[test]
    fn compaction_excuses_no_last_value_and_no_missing_tombstone() {
        let topic = Topic { is_compacted: true, ..topic("abaB") };
        assert_eq!(harms(&topic, &[0, 1, 2, 3]), []);
        assert_eq!(harms(&topic, &[2]), []);
        assert_eq!(harms(&topic, &[0, 3]), [Harm::LostRecord]);
        assert_eq!(harms(&topic, &[1, 2]), [Harm::DeletedRecord]);
    }

    #[test]
    fn a_failover_excuses_only_the_lag_and_unfinished_transactions() {
        let after_failover = |is_copied, ids: &[Id]| {
            let mut topic = topic("abcd");
            topic.entries.get_mut(&1).unwrap().is_transactional = true;
            topic.entries.values_mut().for_each(|entry| entry.is_copied = is_copied);
            topic.lose_lag(&Served { promotion_offset: Some(3), ..served(ids) });
            harms(&topic, ids)
        };
        assert_eq!(after_failover(false, &[0, 2]), []);
        assert_eq!(after_failover(false, &[0, 1]), [Harm::LostRecord]);
        assert_eq!(after_failover(true, &[0, 2]), [Harm::LostRecord; 2]);
    }
}
