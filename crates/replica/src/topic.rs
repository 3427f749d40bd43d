//! The identity of a topic.

use milena_protocol::Uuid;

/// The name and id of a topic, shared by its partitions.
#[derive(Debug, PartialEq, Eq)]
pub struct TopicIdentity {
    /// The topic name.
    pub name: String,
    /// The topic id.
    pub id: Uuid,
}
