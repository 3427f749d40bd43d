//! The metadata log over a simulated disk.

mod common;
mod kafka_directory;
mod metadata_log;
mod recovery;
