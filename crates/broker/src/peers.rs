//! This broker as a client of other brokers. The `txn-sender` thread serves the queues.

pub(crate) mod end_offsets;
pub(crate) mod produce;
pub(crate) mod sender;
