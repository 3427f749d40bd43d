//! The commands of `milena` that read log directories and buckets themselves, without a node. This is not a stable API.
//!
//! [`log`] and [`metadata_shell`] inspect the files of a node, and [`restore`] brings a cluster back from its bucket.

pub mod holder;
pub mod journal;
pub mod log;
pub mod metadata_shell;
pub mod restore;
mod secrets;
pub mod stored_configs;
