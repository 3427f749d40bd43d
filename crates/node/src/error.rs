//! Errors of a node's startup and shutdown.

use std::path::{Path, PathBuf};
use std::time::Duration;

use milena_broker::BrokerError;
use milena_config::effect::STANDARD_AUTHORIZER;
use milena_format::{DirectoryError, FormatError};
use milena_log::LogError;
use milena_net::NetError;
use milena_quorum::QuorumError;
use milena_runtime::Fatal;

use crate::controller::ControllerTaskError;

/// Why a node fails to start or to shut down cleanly.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// A controller that is not the only voter has no listener.
    #[error(
        "the quorum has other controllers, so this node needs a controller listener: start it with --node-id or its config file"
    )]
    NoControllerListener,
    /// A setting enables an unsupported feature that must not be silently ignored.
    #[error(
        "{name} is set, and Milena does not support it; replace the class with milena.policy.* keys (docs/operate/policies.md)"
    )]
    Unsupported {
        /// The setting's name.
        name: &'static str,
    },
    /// The audit log cannot be opened.
    #[error(transparent)]
    Audit(#[from] milena_audit::AuditError),
    /// A setting of tiered storage cannot be used.
    #[error(transparent)]
    TieredStorage(#[from] milena_remote::settings::SettingsError),
    /// `authorizer.class.name` names a plugin.
    #[error("authorizer.class.name is {0:?}, and Milena supports only {STANDARD_AUTHORIZER}")]
    Authorizer(String),
    /// An entry of `super.users` is not a principal.
    #[error("super.users has {0:?}, which needs a type, as in User:admin; separate entries with semicolons")]
    SuperUser(String),
    /// An unformatted directory is not empty.
    #[error(
        "{} is not empty and has no meta.properties; if it is the right one, run `milena storage format`", dir.display()
    )]
    Foreign {
        /// The directory's path.
        dir: PathBuf,
    },
    /// Partitions exist on disk, but the metadata log is empty.
    #[error(
        "the metadata log in {} is empty, but {} is there: it was lost; restore it, or move the partitions away",
        dir.display(), partition.display()
    )]
    MetadataLost {
        /// The metadata directory.
        dir: PathBuf,
        /// One of the partitions.
        partition: PathBuf,
    },
    /// The quorum has not sent the committed metadata in time.
    #[error(
        "the node has not caught up with the controller quorum within {} ms (initial.broker.registration.timeout.ms); \
         check controller.quorum.bootstrap.servers or controller.quorum.voters, and that a majority of the controllers \
         is running",
        timeout.as_millis()
    )]
    NoQuorum {
        /// `initial.broker.registration.timeout.ms`.
        timeout: Duration,
    },
    /// A listener can't be opened.
    #[error(transparent)]
    Net(#[from] NetError),
    /// The log directories can't be used.
    #[error(transparent)]
    Directories(#[from] DirectoryError),
    /// The log directories can't be formatted.
    #[error(transparent)]
    Format(#[from] FormatError),
    /// The metadata log can't be used.
    #[error(transparent)]
    Quorum(#[from] QuorumError),
    /// A partition or a log directory's own files can't be used.
    #[error(transparent)]
    Log(#[from] LogError),
    /// Log directories that the node can't run without have failed.
    #[error(transparent)]
    Fatal(#[from] Fatal),
    /// The broker can't start or shut down.
    #[error(transparent)]
    Broker(#[from] BrokerError),
    /// The controller can't start or shut down.
    #[error(transparent)]
    Controller(#[from] ControllerTaskError),
}

impl NodeError {
    /// The log directory that another process has locked, if that is the error.
    pub fn locked_dir(&self) -> Option<&Path> {
        match self {
            Self::Log(LogError::Locked { dir }) => Some(dir),
            _ => None,
        }
    }

    /// Whether a listener's address is already in use.
    pub fn is_address_in_use(&self) -> bool {
        matches!(self, Self::Net(NetError::AddressInUse { .. }))
    }
}
