//! The records that the clients sent and read, and their checks against the final logs.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use milena_testkit::history::{self, Entry, Event, Records};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::offsets::Offsets;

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
    /// The errors that have made a producer give up an order, or have ended it.
    pub(crate) failures: Vec<String>,
    /// The orders that were read without waiting for the last stable offset or a rebalance.
    pub(crate) tailed: Logs,
    /// Per host, the number of orders that were given to the producer.
    pub(crate) sent: [u64; 2],
    /// The sequence number that producers start with.
    pub(crate) first_sequence: u64,
    pub(crate) transactions: Vec<(Vec<RecordId>, Outcome)>,
    /// The records that the auditing group has read.
    pub(crate) audited: Logs,
    /// Per partition of [`ORDERS`], the highest offset that the copying group has committed or found committed.
    pub(crate) copied: BTreeMap<i32, i64>,
    /// Gets the acknowledgements of the orders, and of the copying group's commits.
    pub(crate) offsets: Rc<Offsets>,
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

    /// The checker's id. Transaction 0 is none.
    fn in_transaction(self, transaction: u64) -> history::RecordId {
        history::RecordId { producer: self.host.to_string(), transaction, sequence: self.sequence }
    }

    /// An event of this record's producer.
    fn entry(self, event: Event) -> Entry {
        Entry { client: self.host.to_string(), event }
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
        let [orders, payments, invoices] = [ORDERS, PAYMENTS, INVOICES].map(|topic| self.records(logs, topic));
        let mut violations = Vec::new();
        for (topic, records, mut entries) in
            [(ORDERS, &orders, self.order_writes()), (PAYMENTS, &payments, self.payment_writes())]
        {
            for (consumer, read) in [("audit", &self.audited), ("tail", &self.tailed), ("last", logs)] {
                let reads = self.records(read, topic).into_iter().map(|(at, id)| Event::Read(at, id));
                entries.extend(reads.map(|event| Entry { client: consumer.to_owned(), event }));
            }
            violations.extend(history::check(&entries, records));
        }
        violations.extend(history::check_copy(&orders, &invoices));
        history::expect_none(violations).unwrap();
        assert!(!orders.is_empty() && !payments.is_empty(), "the run wrote nothing");
    }

    /// The records of one topic, with the checker's ids. Transactions are numbered from 1.
    fn records(&self, logs: &Logs, topic: &str) -> Records {
        let numbered = (1..).zip(&self.transactions).filter(|_| topic == PAYMENTS);
        let numbers: BTreeMap<_, _> =
            numbered.flat_map(|(number, (ids, _))| ids.iter().map(move |id| (id, number))).collect();
        let mut records = Records::new();
        for ((_, partition, offset), id) in logs.iter().filter(|(position, _)| position.0 == topic) {
            records.insert(position(*partition, *offset), id.in_transaction(numbers.get(id).copied().unwrap_or(0)));
        }
        records
    }

    fn order_writes(&self) -> Vec<Entry> {
        let acks = self.acknowledged.iter().map(|&(id, partition, offset)| match offset {
            Some(offset) => id.entry(Event::Ack(position(partition, offset), id.in_transaction(0))),
            None => id.entry(Event::ImplicitAck(partition as usize, id.in_transaction(0))),
        });
        let rejections =
            self.rejected.iter().map(|(id, error)| id.entry(Event::Reject(id.in_transaction(0), error.clone())));
        acks.chain(rejections).collect()
    }

    fn payment_writes(&self) -> Vec<Entry> {
        let mut entries = Vec::new();
        for (number, (ids, outcome)) in (1..).zip(&self.transactions) {
            entries.extend(ids.iter().map(|id| id.entry(Event::Send(id.in_transaction(number)))));
            match outcome {
                Outcome::Committed => entries.push(ids[0].entry(Event::CommitTransaction(number))),
                Outcome::Unknown => entries.push(ids[0].entry(Event::UnknownCommit(number))),
                Outcome::Aborted => {}
            }
        }
        entries
    }
}

fn position(partition: i32, offset: i64) -> history::Position {
    history::Position { partition: partition as usize, offset }
}
