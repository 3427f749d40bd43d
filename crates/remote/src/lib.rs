//! Tiered storage (KIP-405): which segments are in the object store, and how they are copied, read and expired.

pub mod backup;
mod backup_writer;
pub mod catalog;
mod document;
pub mod history;
pub mod layout;
pub mod lifecycle;
pub mod lineage;
pub mod manager;
pub mod metrics;
pub mod ownership;
pub mod quota;
pub mod read;
pub mod rebuild;
mod recovery_points;
pub mod rehearsal;
pub mod relay;
pub mod report;
pub mod retry;
pub mod segment;
pub mod settings;
pub mod stranded;
pub mod tiering;
pub mod verify;
