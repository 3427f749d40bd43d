//! This broker as a client of other brokers. The `txn-sender` and `remote-metadata` threads serve the queues.

pub(crate) mod end_offsets;
pub(crate) mod produce;
pub(crate) mod quorum;
pub(crate) mod sender;
