//! The authorized operations reported to clients, as bit sets. Nothing is enforced here: without an authorizer every
//! operation is allowed.

/// Returned when the client did not request authorized operations.
pub(crate) const NOT_REQUESTED: i32 = i32::MIN;
/// All operations on a topic.
const TOPIC: i32 = 3576;
/// All operations on the cluster.
const CLUSTER: i32 = 8096;

/// All operations on a group.
const GROUP: i32 = 3400;

/// The authorized operations on a group, if the client requested them.
pub(crate) fn group(requested: bool) -> i32 {
    if requested { GROUP } else { NOT_REQUESTED }
}

/// The authorized operations on a topic, if the client requested them.
pub(crate) fn topic(requested: bool) -> i32 {
    if requested { TOPIC } else { NOT_REQUESTED }
}

/// The authorized operations on the cluster, if the client requested them.
pub fn cluster(requested: bool) -> i32 {
    if requested { CLUSTER } else { NOT_REQUESTED }
}
