//! A model of a producer. It sends one request at a time and retries until it gets a response.

use std::collections::BTreeSet;

use milena_protocol::ErrorCode;

use super::super::{Producer, at};
use super::partition::{GROUP, PARTITIONS};

/// The body of a client's request.
#[derive(Debug, Clone)]
pub(super) enum Operation {
    /// InitProducerId.
    Init { expected: Option<Producer> },
    /// AddPartitionsToTxn, used before version 2.
    Add { producer: Producer, partition: usize },
    /// A record, or an offset commit for the group.
    Write { producer: Producer, transaction: u64, partition: usize, sequence: i32 },
    /// EndTxn.
    End { producer: Producer, transaction: u64, committed: bool },
}

/// A request in flight.
#[derive(Debug, Clone)]
pub(super) struct Request {
    /// Index of the sending client.
    pub(super) client: usize,
    /// Identifies the request. A retry gets a new number.
    pub(super) number: u64,
    pub(super) id: &'static str,
    /// The client's transaction version.
    pub(super) version: i16,
    pub(super) call: Operation,
}

/// A response in flight.
#[derive(Debug, Clone)]
pub(super) struct Response {
    pub(super) client: usize,
    pub(super) number: u64,
    /// The producer id and epoch to use from now on. Meaningless for requests that do not change them.
    pub(super) outcome: Result<Producer, ErrorCode>,
}

/// A producer.
pub(super) struct Client {
    pub(super) id: &'static str,
    pub(super) version: i16,
    pub(super) is_dead: bool,
    /// The outstanding request.
    pub(super) waiting: Option<(u64, Operation)>,
    producer: Option<Producer>,
    /// Number of the open transaction.
    transaction: Option<u64>,
    /// Partitions added to the open transaction.
    added: BTreeSet<usize>,
    /// Next sequence in each partition.
    sequences: [i32; PARTITIONS],
    /// Whether the open transaction can only be aborted.
    must_abort: bool,
}

impl Client {
    pub(super) fn new(id: &'static str, version: i16) -> Self {
        Self {
            id,
            version,
            is_dead: false,
            waiting: None,
            producer: None,
            transaction: None,
            added: BTreeSet::new(),
            sequences: [0; PARTITIONS],
            must_abort: false,
        }
    }

    /// Chooses the client's next request.
    pub(super) fn next(&mut self, rng: &mut fastrand::Rng, next_transaction: &mut u64) -> Operation {
        let Some(producer) = self.producer else { return Operation::Init { expected: None } };
        let transaction = *self.transaction.get_or_insert_with(|| {
            *next_transaction += 1;
            *next_transaction
        });
        if rng.u32(..20) == 0 {
            // A producer that recovers from an error reinitializes with its current id and epoch.
            return Operation::Init { expected: Some(producer) };
        }
        if self.must_abort || (!self.added.is_empty() && rng.u32(..4) == 0) {
            let committed = !self.must_abort && rng.u32(..3) > 0;
            return Operation::End { producer, transaction, committed };
        }
        let partition = rng.usize(..PARTITIONS);
        if self.version < 2 && !self.added.contains(&partition) {
            return Operation::Add { producer, partition };
        }
        Operation::Write { producer, transaction, partition, sequence: self.sequences[partition] }
    }

    /// Applies a response.
    pub(super) fn learn(&mut self, call: &Operation, outcome: Result<Producer, ErrorCode>) {
        let error = match outcome {
            Ok(producer) => return self.succeed(call, producer),
            Err(error) => error,
        };
        match error {
            // Retry later.
            ErrorCode::CONCURRENT_TRANSACTIONS
            | ErrorCode::NOT_COORDINATOR
            | ErrorCode::NOT_ENOUGH_REPLICAS
            | ErrorCode::KAFKA_STORAGE_ERROR => self.waiting = Some((0, call.clone())),
            ErrorCode::TRANSACTION_ABORTABLE | ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
                if !matches!(call, Operation::End { .. }) =>
            {
                self.must_abort = true;
            }
            _ => self.is_dead = true,
        }
    }

    fn succeed(&mut self, call: &Operation, producer: Producer) {
        match call {
            Operation::Init { .. } => self.begin(producer),
            Operation::Add { partition, .. } => _ = self.added.insert(*partition),
            Operation::Write { partition, .. } => {
                self.added.insert(*partition);
                if *partition != GROUP {
                    self.sequences[*partition] += 1;
                }
            }
            Operation::End { .. } => {
                self.begin(if self.version < 2 { self.producer.unwrap_or(at(-1, -1)) } else { producer })
            }
        }
    }

    /// Begins a transaction. Sequences restart when the producer id or epoch changes.
    fn begin(&mut self, producer: Producer) {
        if self.producer != Some(producer) {
            self.sequences = [0; PARTITIONS];
        }
        self.producer = Some(producer);
        self.transaction = None;
        self.added.clear();
        self.must_abort = false;
    }
}
