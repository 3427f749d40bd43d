//! Mirrors, which copy the topics of another cluster with their offsets. The leader of a mirrored partition is an ordinary
//! leader whose only producer chooses the offsets, so replication, recovery and tiering work as for any other.

mod context;
mod copy;
mod host;
mod mirrors;
mod status;

pub use host::Host;
pub use mirrors::Mirrors;
