//! The records that the clients sent and read, and their checks against the final logs.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use tokio::sync::Notify;
use tokio::time::Instant;

/// Written by idempotent producers.
pub(crate) const ORDERS: &str = "orders";
/// Written in transactions, some of which are aborted.
pub(crate) const PAYMENTS: &str = "payments";
/// An exactly-once copy of [`ORDERS`].
pub(crate) const INVOICES: &str = "invoices";

/// The key of a record: its producer's host, and a sequence number per host and topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RecordId {
    pub(crate) host: usize,
    pub(crate) sequence: u64,
}

/// A topic, a partition and an offset.
pub(crate) type Position = (String, i32, i64);

/// The records that a `read_committed` consumer gets.
pub(crate) type Logs = BTreeMap<Position, RecordId>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Committed,
    Aborted,
    /// The commit ended with a fatal error.
    Unknown,
}

/// Per host, the numbers of acknowledged orders, committed transactions and aborted ones.
pub(crate) type Progress = [[u64; 3]; 2];

pub(crate) type SharedHistory = Rc<RefCell<History>>;

#[derive(Default)]
pub(crate) struct History {
    /// Acknowledged orders with their partitions and offsets. The response to a retry may have no offset.
    pub(crate) acknowledged: Vec<(RecordId, i32, Option<i64>)>,
    /// Orders that failed with an error which says that they were not written.
    pub(crate) rejected: Vec<(RecordId, String)>,
    /// The orders that were read without waiting for the last stable offset or a rebalance.
    pub(crate) tailed: Logs,
    /// Per host, the number of orders that were given to the producer.
    pub(crate) sent: [u64; 2],
    pub(crate) transactions: Vec<(Vec<RecordId>, Outcome)>,
    /// The records that the auditing group has read.
    pub(crate) audited: Logs,
    /// Per partition of [`ORDERS`], the highest offset that the copying group has committed or found committed.
    pub(crate) copied: BTreeMap<i32, i64>,
    pub(crate) progress: Progress,
    pub(crate) active_producers: usize,
    /// The producers are busy until then, and nearly idle afterwards, because their requests are the main cost of a run.
    pub(crate) burst_end: Option<Instant>,
    pub(crate) burst_started: Rc<Notify>,
    /// The faults have ended, and the run waits for the producers.
    pub(crate) is_draining: bool,
    pub(crate) stop_producing: bool,
    pub(crate) stop_consuming: bool,
}

impl RecordId {
    pub(crate) fn to_key(self) -> String {
        format!("{}-{}", self.host, self.sequence)
    }

    pub(crate) fn from_key(key: &[u8]) -> Self {
        let (host, sequence) = str::from_utf8(key).unwrap().split_once('-').unwrap();
        Self { host: host.parse().unwrap(), sequence: sequence.parse().unwrap() }
    }
}

impl History {
    pub(crate) fn has_progressed_since(&self, before: &Progress) -> bool {
        self.progress.as_flattened().iter().zip(before.as_flattened()).all(|(now, before)| now > before)
    }

    /// Whether all consumers have reached the end of `logs`.
    pub(crate) fn has_consumed(&self, logs: &Logs) -> bool {
        logs.keys().rev().all(|position @ (topic, partition, offset)| {
            let is_copied = topic != ORDERS || self.copied.get(partition).is_some_and(|next| next > offset);
            let is_tailed = topic != ORDERS || self.tailed.contains_key(position);
            topic == INVOICES || (is_copied && is_tailed && self.audited.contains_key(position))
        })
    }

    pub(crate) fn check(&self, logs: &Logs) {
        let (orders, payments) = (index(logs, ORDERS), index(logs, PAYMENTS));
        for (id, partition, offset) in &self.acknowledged {
            let Some(stored) = orders.get(id) else { panic!("the acknowledged {id:?} is lost") };
            assert_eq!(*stored, (*partition, offset.unwrap_or(stored.1)), "the acknowledged {id:?} has moved");
        }
        for (id, error) in &self.rejected {
            assert!(!orders.contains_key(id), "{id:?} was written, but reported as failed: {error}");
        }
        for (ids, outcome) in &self.transactions {
            let visible = ids.iter().filter(|id| payments.contains_key(id)).count();
            let allowed = match outcome {
                Outcome::Committed => visible == ids.len(),
                Outcome::Aborted => visible == 0,
                Outcome::Unknown => visible == 0 || visible == ids.len(),
            };
            assert!(allowed, "{visible} records are visible of {ids:?}, whose outcome was {outcome:?}");
        }
        assert!(!orders.is_empty() && !payments.is_empty(), "the run wrote nothing");
        for (position, id) in self.audited.iter().chain(&self.tailed) {
            assert_eq!(logs.get(position), Some(id), "a consumer read a lost or aborted record at {position:?}");
        }
        let (orders, invoices): (BTreeSet<_>, BTreeSet<_>) =
            (orders.into_keys().collect(), index(logs, INVOICES).into_keys().collect());
        let different: Vec<_> = orders.symmetric_difference(&invoices).collect();
        assert!(different.is_empty(), "the invoices and the orders differ in {different:?}");
    }
}

/// The partition and offset of each record of a topic. Asserts that none is duplicated, and that each partition has a
/// producer's records in the order in which they were sent.
fn index(logs: &Logs, topic: &str) -> BTreeMap<RecordId, (i32, i64)> {
    let (mut index, mut last) = (BTreeMap::new(), BTreeMap::new());
    for ((_, partition, offset), id) in logs.iter().filter(|(position, _)| position.0 == topic) {
        let first = index.insert(*id, (*partition, *offset));
        assert_eq!(first, None, "{id:?} is duplicated at offset {offset} of {topic}-{partition}");
        let previous = last.insert((partition, id.host), id.sequence);
        assert!(previous < Some(id.sequence), "{id:?} follows sequence {previous:?} in {topic}-{partition}");
    }
    index
}
