//! Mirrors, which copy the topics of another cluster with their offsets. The leader of a mirrored partition is an ordinary
//! leader whose only producer chooses the offsets, so replication, recovery and tiering work as for any other.

mod context;
mod copy;
mod host;
mod local_groups;
mod mirrors;
mod status;
mod sync;

pub use host::{Host, RemoteBatches};
pub use local_groups::LocalGroups;
pub use mirrors::Mirrors;
