//! The failures of the store.

use milena_protocol::ErrorCode;

/// Why the store cannot serve a request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The state did not catch up in time.
    #[error("The registry cannot read _schemas: {0}")]
    Unavailable(String),
    /// The records may still be written.
    #[error("The write to _schemas has timed out, and may still take effect: {0}")]
    WriteTimeout(String),
    /// This group of Confluent's registry has members.
    #[error("This registry is read-only while Confluent's runs on _schemas: the group {0} has members")]
    ConfluentRunning(String),
    /// A mirror copies the topic.
    #[error("This registry is read-only while a mirror copies _schemas: write to the source's, or promote the topic")]
    Mirrored,
    /// The topic takes no writes, so that another cluster can take it over.
    #[error("This registry is read-only while _schemas is frozen: see `milena mirror freeze --undo`")]
    Frozen,
    /// The records exceed the topic's limit.
    #[error("The schema is larger than max.message.bytes of _schemas")]
    TooLarge,
    /// The state has reached so many MiB.
    #[error(
        "The registry has the {0} MiB that the node's memory limit allows: delete schemas permanently, or raise the limit"
    )]
    Full(usize),
    /// A write could give a skipped schema's id to another.
    #[error(
        "This node's registry is read-only, because it has skipped records of _schemas: raise the node's memory limit"
    )]
    Incomplete,
    /// Records in different partitions have no order.
    #[error("_schemas has several partitions; the registry needs a topic with one")]
    SeveralPartitions,
    /// Compaction would remove that application's records.
    #[error("_schemas has the records of another application; delete the topic, or set cleanup.policy=compact")]
    ForeignTopic,
    /// The cluster has returned an error that a retry does not end.
    #[error("The cluster rejects the write to _schemas: {}", .0.name())]
    Rejected(ErrorCode),
    /// The store has stopped, or a job has panicked.
    #[error("The request was aborted: the node is stopping, or its log has the cause")]
    Aborted,
}

impl StoreError {
    /// The `error_code` of the HTTP response.
    pub fn code(&self) -> u32 {
        match self {
            Self::ConfluentRunning(_) | Self::Mirrored | Self::Frozen | Self::Incomplete => 42205,
            Self::TooLarge | Self::Full(_) => 42209,
            Self::SeveralPartitions | Self::ForeignTopic | Self::Rejected(_) | Self::Aborted => 50001,
            Self::WriteTimeout(_) => 50002,
            Self::Unavailable(_) => 50004,
        }
    }
}
