//! The metadata log over a simulated disk.

mod checkpoint;
mod cluster;
mod common;
mod damage;
mod incomplete;
mod kafka_directory;
mod metadata_log;
mod observer;
mod recovery;
mod rollback;
mod voters;
