//! Why a remote read has failed, and the error code for the client.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use milena_log::LogError;
use milena_protocol::ErrorCode;
use milena_types::Offset;
use tokio::time::error::Elapsed;

/// A failed remote read. All readers of a download get the same error.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ReadError {
    /// The catalog is not replayed, or the log's epochs are incomplete.
    #[error("the metadata of the remote segments is not loaded yet")]
    NotReady,
    /// The catalog lags, or has lost a segment.
    #[error("no remote segment is known for offset {0}")]
    NoSegment(Offset),
    /// The store has failed, or an object is missing or corrupt. [`crate::layout`] describes the kinds.
    #[error(transparent)]
    Store(Arc<io::Error>),
    /// The local part of the log can't be read.
    #[error(transparent)]
    Log(Arc<LogError>),
    /// The store is slow, or the cache is full of records that are not sent yet.
    #[error("timed out waiting for the store, or for space in milena.remote.cache.bytes")]
    TimedOut,
    /// The broker is shutting down.
    #[error("the broker is shutting down")]
    Stopped,
}

impl ReadError {
    /// Never OFFSET_OUT_OF_RANGE, at which a consumer would reset its position and skip records.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::NotReady | Self::NoSegment(_) | Self::Stopped => ErrorCode::REPLICA_NOT_AVAILABLE,
            Self::Log(_) | Self::TimedOut => ErrorCode::KAFKA_STORAGE_ERROR,
            Self::Store(error) => match error.kind() {
                ErrorKind::InvalidData => ErrorCode::CORRUPT_MESSAGE,
                ErrorKind::NotFound | ErrorKind::Unsupported => ErrorCode::UNKNOWN_SERVER_ERROR,
                _ => ErrorCode::KAFKA_STORAGE_ERROR,
            },
        }
    }

    /// Whether an object is missing or unreadable, which a retry does not cure.
    pub fn is_damage(&self) -> bool {
        matches!(self.code(), ErrorCode::CORRUPT_MESSAGE | ErrorCode::UNKNOWN_SERVER_ERROR)
    }
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> Self {
        Self::Store(Arc::new(error))
    }
}

impl From<LogError> for ReadError {
    fn from(error: LogError) -> Self {
        Self::Log(Arc::new(error))
    }
}

impl From<Elapsed> for ReadError {
    fn from(_: Elapsed) -> Self {
        Self::TimedOut
    }
}
