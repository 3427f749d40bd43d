//! A broker as a client of its own cluster: its view of the metadata, and its requests to the controller and to brokers.
//!
//! A future is compiled in the crate that polls it. Those that `broker` awaits off the request path are boxed, because
//! that crate is optimized for speed, which is slow.

pub mod controller_channel;
pub mod metadata_cache;
pub mod producer_ids;
pub mod quorum;
pub mod schemas_topic;
pub mod sender;
pub mod single_partition;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod topic_client;
