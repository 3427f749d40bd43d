//! Requests, replies, effects and settings of the transaction state machine.

use std::collections::BTreeSet;
use std::sync::Arc;

use milena_protocol::messages::describe_transactions_response::TransactionState as Described;
use milena_protocol::messages::list_transactions_response::TransactionState as Listed;
use milena_protocol::{ErrorCode, Str};

use crate::cost::Page;

/// Configuration of the transaction coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionSettings {
    /// Level of the feature `transaction.version`.
    pub version: i16,
    /// Interval between scans for timed-out transactions, ms
    /// (`transaction.abort.timed.out.transaction.cleanup.interval.ms`).
    pub timeouts_interval_ms: i32,
    /// How long an idle transactional id is kept, ms (`transactional.id.expiration.ms`).
    pub id_expiration_ms: i32,
    /// Interval between scans for expired ids, ms (`transaction.remove.expired.transaction.cleanup.interval.ms`).
    pub expiry_interval_ms: i32,
    /// For how long after a change [`Request::Add`] waits for a busy transactional id, instead of failing with
    /// CONCURRENT_TRANSACTIONS, ms (`add.partitions.to.txn.retry.backoff.max.ms`).
    pub busy_wait_ms: i64,
}

/// A producer id and epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Producer {
    /// The producer id.
    pub id: i64,
    /// The producer epoch.
    pub epoch: i16,
}

/// Pairs of topic name and partition index.
pub type TopicPartitions<'r> = &'r [(Str<'r>, i32)];

/// InitProducerId with a transactional id.
#[derive(Debug, Clone, Copy)]
pub struct Init<'r> {
    /// The transactional id.
    pub id: &'r str,
    /// The transaction timeout, ms. [`i32::MAX`] means no timeout.
    pub timeout_ms: i32,
    /// The producer's current id and epoch, if it sent them.
    pub expected: Option<Producer>,
    /// An unused producer id, if one is available.
    pub fresh_id: Option<i64>,
}

/// EndTxn.
#[derive(Debug, Clone, Copy)]
pub struct End<'r> {
    /// The transactional id.
    pub id: &'r str,
    /// The transaction's producer.
    pub producer: Producer,
    /// True to commit, false to abort.
    pub committed: bool,
    /// The client's transaction version. With version 2, every EndTxn bumps the producer epoch.
    pub client_version: i16,
    /// An unused producer id, if one is available.
    pub fresh_id: Option<i64>,
}

/// The ListTransactions filter, without the pattern of ids: the caller matches that, because it can take long.
pub struct ListFilter {
    /// State names. An empty set matches all.
    pub states: BTreeSet<String>,
    /// Producer ids. An empty set matches all.
    pub producer_ids: BTreeSet<i64>,
    /// Matches transactions that have run longer than this, ms. A negative value matches all.
    pub longer_than_ms: i64,
}

/// A request to one partition's transactions.
pub enum Request<'r> {
    /// InitProducerId.
    Init(Init<'r>),
    /// AddPartitionsToTxn, AddOffsetsToTxn, and the implicit adds of Produce and TxnOffsetCommit.
    Add {
        /// The transactional id.
        id: &'r str,
        /// The transaction's producer.
        producer: Producer,
        /// The partitions to add.
        partitions: TopicPartitions<'r>,
        /// The client's transaction version.
        client_version: i16,
    },
    /// Verifies that partitions belong to a transaction.
    Verify {
        /// The transactional id.
        id: &'r str,
        /// The transaction's producer.
        producer: Producer,
        /// The partitions.
        partitions: TopicPartitions<'r>,
    },
    /// EndTxn.
    End(End<'r>),
    /// Aborts a timed-out transaction with the producer id that [`Effect::ProducerIdRequired`] requested.
    Abort {
        /// The transactional id.
        id: &'r str,
        /// An unused producer id.
        fresh_id: i64,
    },
    /// Markers of [`Effect::WriteMarkers`] are committed.
    Marked {
        /// The transactional id.
        id: &'r str,
        /// The producer id and epoch of the markers.
        producer: Producer,
        /// The partitions that no longer need a marker.
        partitions: TopicPartitions<'r>,
    },
    /// Markers of [`Effect::WriteMarkers`] have failed, and are retried, except after TRANSACTION_COORDINATOR_FENCED.
    MarkersFailed {
        /// The transactional id.
        id: &'r str,
        /// The producer id and epoch of the markers.
        producer: Producer,
        /// The partitions.
        partitions: TopicPartitions<'r>,
        /// The cause.
        error: ErrorCode,
    },
    /// One page of ListTransactions.
    List {
        /// The filter.
        filter: Arc<ListFilter>,
        /// The [`Page::next`] of the previous page, or empty.
        from: Arc<str>,
    },
    /// DescribeTransactions of one transactional id.
    Describe(&'r str),
}

/// The reply to a [`Request`].
#[derive(Debug, Clone, PartialEq)]
pub enum Reply {
    /// To [`Request::Init`] and [`Request::End`]: the producer id and epoch to use from now on.
    Producer(Result<Producer, ErrorCode>),
    /// To [`Request::Init`] and [`Request::End`]: retry with an unused producer id.
    ProducerIdRequired,
    /// To [`Request::Add`], [`Request::Abort`], [`Request::Marked`] and [`Request::MarkersFailed`].
    Done(Result<(), ErrorCode>),
    /// To [`Request::Verify`]: one error code per partition, in request order.
    Verified(Vec<ErrorCode>),
    /// To [`Request::List`].
    Listed(Page<Listed<'static>>),
    /// To [`Request::Describe`].
    Described(Box<Described<'static>>),
}

/// Side effects that the transaction state machine requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Write the transaction's marker to its partitions, and report each partition once, with [`Request::Marked`] or
    /// [`Request::MarkersFailed`].
    WriteMarkers(Ended),
    /// Aborting a timed-out transaction needs a new producer id. Supply it with [`Request::Abort`].
    ProducerIdRequired(Arc<str>),
}

/// A transaction whose commit or abort is decided.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ended {
    /// The transactional id.
    pub id: Arc<str>,
    /// The producer id and epoch for the markers.
    pub producer: Producer,
    /// True for a commit, false for an abort.
    pub committed: bool,
    /// The transaction version.
    pub version: i16,
    /// The partitions to write to. None has an earlier attempt in flight.
    pub partitions: Vec<(String, i32)>,
}
