//! Why a letter or a run has failed.

use milena_client::{Error as ClientError, TopicPartition};
use milena_memory::Exhausted;
use milena_protocol::ErrorCode;

use crate::batches::{Fault, Unreadable};

/// The errors with which a topic rejects one record, and may take the next.
const REJECTIONS: [ErrorCode; 5] = [
    ErrorCode::INVALID_RECORD,
    ErrorCode::MESSAGE_TOO_LARGE,
    ErrorCode::RECORD_LIST_TOO_LARGE,
    ErrorCode::POLICY_VIOLATION,
    ErrorCode::TOPIC_AUTHORIZATION_FAILED,
];
/// A coordinator gives a transaction that has timed out a new epoch too.
const FENCINGS: [ErrorCode; 2] = [ErrorCode::PRODUCER_FENCED, ErrorCode::INVALID_PRODUCER_EPOCH];

/// A record cannot be copied or returned.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A request for a topic has failed.
    #[error("topic {topic}")]
    Topic {
        /// Its name.
        topic: String,
        /// The cause.
        source: ClientError,
    },
    /// A topic has rejected a letter.
    #[error("topic {topic}")]
    Rejected {
        /// Its name.
        topic: String,
        /// The cause.
        source: ClientError,
    },
    /// A transaction cannot begin or end.
    #[error("transactional id {id}")]
    Transaction {
        /// That of the queue.
        id: String,
        /// The cause.
        source: ClientError,
    },
    /// This run cannot commit any more.
    #[error("Another run has taken over this queue, or a transaction has timed out.")]
    Fenced,
    /// The topic is a mirror, or frozen.
    #[error("Topic {topic} is read-only: {reason}.")]
    ReadOnly {
        /// Its name.
        topic: String,
        /// Its state.
        reason: String,
    },
    /// The topic holds the cluster's state.
    #[error("{0} is an internal topic. The cluster depends on its records.")]
    Internal(String),
    /// Retention would delete the receipts in this topic.
    #[error("The receipts in {0} would expire. Set its retention.ms and retention.bytes to -1.")]
    ExpiringReceipts(String),
    /// The receipts exceed the memory for reads.
    #[error("The receipts do not fit the memory: {0}. Delete the oldest, whose letters have expired.")]
    TooManyReceipts(Exhausted),
    /// A batch is damaged or too large.
    #[error(transparent)]
    Unreadable(#[from] Unreadable),
    /// Nothing is stored at the offset.
    #[error("{0} has no record at offset {1}.")]
    NoRecord(TopicPartition, i64),
    /// A producer cannot write such a record.
    #[error("The record cannot be copied: {0}.")]
    Uncopyable(&'static str),
    /// The record is not a dead letter.
    #[error("No header names the record's topic.")]
    NoTopic,
    /// A share group's letter has only headers, and the record that they name is gone or may not be read.
    #[error("The dead letter has no key or value, and its source cannot be read")]
    NoSource(#[source] Option<Box<Error>>),
    /// The thread that decodes a batch has ended.
    #[error("Decoding failed unexpectedly.")]
    Decoding,
}

impl Error {
    pub(super) fn of_topic(topic: &str) -> impl Fn(ClientError) -> Self {
        move |error| match without_transaction(error) {
            error if has_code(&error, &FENCINGS) => Self::Fenced,
            source => Self::Topic { topic: topic.to_owned(), source },
        }
    }

    /// For the write of a letter.
    pub(super) fn of_letter(topic: &str) -> impl Fn(ClientError) -> Self {
        move |error| match without_transaction(error) {
            source if is_rejection(&source) => Self::Rejected { topic: topic.to_owned(), source },
            error => Self::of_topic(topic)(error),
        }
    }

    pub(super) fn of_transaction(id: String, error: ClientError) -> Self {
        match without_transaction(error) {
            error if has_code(&error, &FENCINGS) => Self::Fenced,
            source => Self::Transaction { id, source },
        }
    }

    pub(super) fn is_unknown_topic(&self) -> bool {
        matches!(self, Self::Topic { source, .. } if has_code(source, &[ErrorCode::UNKNOWN_TOPIC_OR_PARTITION]))
    }

    /// Whether a read has failed for a reason that says nothing about the letter.
    pub(super) fn is_outage(&self) -> bool {
        match self {
            Self::Topic { source, .. } => source.code().is_none_or(ErrorCode::is_retriable) && !self.is_unknown_topic(),
            Self::Unreadable(error) => error.fault == Fault::Busy,
            _ => false,
        }
    }
}

fn without_transaction(error: ClientError) -> ClientError {
    match error {
        ClientError::Transaction { cause, .. } => without_transaction(*cause),
        error => error,
    }
}

fn has_code(error: &ClientError, codes: &[ErrorCode]) -> bool {
    error.code().is_some_and(|code| codes.contains(&code))
}

fn is_rejection(error: &ClientError) -> bool {
    has_code(error, &REJECTIONS) || matches!(error, ClientError::RecordTooLarge { .. })
}
