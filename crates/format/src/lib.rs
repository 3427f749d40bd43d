//! `storage format` and `storage recover-quorum`, and the checks of formatted log directories at startup.
//!
//! [`format()`] prepares a node's directories and the first metadata, [`Directories`] reads and checks them when the node
//! starts, and [`QuorumRecovery`] builds a new quorum from a surviving copy of the metadata.

mod directories;
mod format;
mod info;
mod quorum_mode;
mod recover_quorum;
mod scram;

pub use directories::{Directories, DirectoryError};
pub use format::{FormatError, FormatOptions, Formatted, format};
pub use info::{Info, info};
pub use quorum_mode::{InitialController, QuorumArguments, QuorumMode, QuorumModeError};
pub use recover_quorum::{MetadataCopy, QuorumRecovery, RecoveryError};
pub use scram::{ScramError, parse_scram};
