//! `storage format` and its arguments, and the checks of formatted log directories at startup.

mod directories;
mod format;
mod info;
mod quorum_mode;
mod scram;

pub use directories::{Directories, DirectoryError};
pub use format::{FormatError, FormatOptions, Formatted, format};
pub use info::{Info, info};
pub use quorum_mode::{InitialController, QuorumArguments, QuorumMode, QuorumModeError};
pub use scram::{ScramError, parse_scram};
