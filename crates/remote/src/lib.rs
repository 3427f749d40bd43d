//! Tiered storage (KIP-405): which segments are in the object store, and how they are copied, read and expired.

pub mod catalog;
pub mod layout;
pub mod lineage;
pub mod metrics;
pub mod quota;
pub mod segment;
