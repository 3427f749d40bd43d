//! Copies of the requests that wait for an engine. A request borrows from its frame, so that a cheap one needs no copy.

use milena_coordinator::Engine;
use milena_coordinator::group::{
    self, ConsumerHeartbeat, DescriptionUpdate, Groups, Join, ShareHeartbeat, StreamsHeartbeat,
};
use milena_coordinator::share::{ShareStates, StateRequest};
use milena_coordinator::transaction::{self, End, Init, TopicPartitions, Transactions};
use milena_protocol::Str;

/// Owns the data of a request. It calls its argument once, with a request that borrows from that data.
pub(crate) type QueuedRequest<E> = Box<dyn FnOnce(&mut dyn FnMut(<E as Engine>::Request<'_>)) + Send>;

/// An engine whose requests can wait.
pub(crate) trait Queueable: Engine {
    /// Copies what the request borrows.
    fn to_queued(request: Self::Request<'_>) -> QueuedRequest<Self>;
}

/// A [`QueuedRequest`] that keeps the given values under their names, and builds the request from them.
macro_rules! queued {
    ($($name:ident = $copy:expr),* => $request:expr) => {{
        $(let $name = $copy;)*
        Box::new(move |handle| handle($request))
    }};
}

impl Queueable for Groups {
    fn to_queued(request: group::Request<'_>) -> QueuedRequest<Self> {
        use group::Request as R;
        match request {
            R::Join(Join { request, client_id, client_host, requires_member_id, skips_assignment }) => queued!(
                request = request.to_static(), id = client_id.to_owned(), host = client_host.to_owned() =>
                R::Join(Join { request, client_id: &id, client_host: &host, requires_member_id, skips_assignment })
            ),
            R::Sync(request) => queued!(request = request.to_static() => R::Sync(request)),
            R::Heartbeat(request) => queued!(request = request.to_static() => R::Heartbeat(request)),
            R::Leave(request) => queued!(request = request.to_static() => R::Leave(request)),

            R::ConsumerHeartbeat(ConsumerHeartbeat { request, client_id, client_host, requires_member_id, caller }) => {
                queued!(
                    request = request.to_static(), id = client_id.to_owned(), host = client_host.to_owned(),
                    caller = caller.clone() =>
                    R::ConsumerHeartbeat(ConsumerHeartbeat {
                        request, client_id: &id, client_host: &host, requires_member_id, caller: &caller
                    })
                )
            }
            R::ShareHeartbeat(ShareHeartbeat { request, client_id, client_host }) => queued!(
                request = request.to_static(), id = client_id.to_owned(), host = client_host.to_owned() =>
                R::ShareHeartbeat(ShareHeartbeat { request: &request, client_id: &id, client_host: &host })
            ),
            R::StreamsHeartbeat(StreamsHeartbeat { request, version, client_id, client_host }) => queued!(
                request = request.to_static(), id = client_id.to_owned(), host = client_host.to_owned() =>
                R::StreamsHeartbeat(StreamsHeartbeat { request: &request, version, client_id: &id, client_host: &host })
            ),
            R::UpdateDescription(DescriptionUpdate { request, bytes }) => {
                queued!(request = request.to_static() => R::UpdateDescription(DescriptionUpdate { request: &request, bytes }))
            }

            R::Commit { request, version } => queued!(request = request.to_static() => R::Commit { request, version }),
            R::CommitInTransaction { request, version, producer } => {
                queued!(request = request.to_static() => R::CommitInTransaction { request, version, producer })
            }
            R::Fetch { group, require_stable, max_bytes } => {
                queued!(group = group.to_static() => R::Fetch { group, require_stable, max_bytes })
            }
            R::DeleteOffsets(request) => queued!(request = request.to_static() => R::DeleteOffsets(request)),

            R::SharePartitions(id) => queued!(id = id.to_owned() => R::SharePartitions(&id)),
            R::AlterShareOffsets(id, changes) => queued!(id = id.to_owned() => R::AlterShareOffsets(&id, changes)),
            R::DeleteShareOffsets(id, topics) => queued!(id = id.to_owned() => R::DeleteShareOffsets(&id, topics)),
            R::ShareStateChanged(change) => queued!(=> R::ShareStateChanged(change)),

            R::List { filter, from } => queued!(=> R::List { filter, from }),
            R::Describe(id) => queued!(id = id.to_owned() => R::Describe(&id)),
            R::DescribeConsumers(id) => queued!(id = id.to_owned() => R::DescribeConsumers(&id)),
            R::DescribeShare(id) => queued!(id = id.to_owned() => R::DescribeShare(&id)),
            R::DescribeStreams { id, with_description } => {
                queued!(id = id.to_owned() => R::DescribeStreams { id: &id, with_description })
            }
            R::Delete(id) => queued!(id = id.to_owned() => R::Delete(&id)),
            R::TopicsDeleted(topics) => queued!(topics = topics.to_vec() => R::TopicsDeleted(&topics)),
        }
    }
}

impl Queueable for Transactions {
    fn to_queued(request: transaction::Request<'_>) -> QueuedRequest<Self> {
        use transaction::Request as R;
        match request {
            R::Init(Init { id, timeout_ms, expected, fresh_id }) => {
                queued!(id = id.to_owned() => R::Init(Init { id: &id, timeout_ms, expected, fresh_id }))
            }
            R::Add { id, producer, partitions, client_version } => queued!(
                id = id.to_owned(), partitions = copy(partitions) =>
                R::Add { id: &id, producer, partitions: &partitions, client_version }
            ),
            R::Verify { id, producer, partitions } => queued!(
                id = id.to_owned(), partitions = copy(partitions) =>
                R::Verify { id: &id, producer, partitions: &partitions }
            ),
            R::End(End { id, producer, committed, client_version, fresh_id }) => {
                queued!(id = id.to_owned() => R::End(End { id: &id, producer, committed, client_version, fresh_id }))
            }
            R::Abort { id, fresh_id } => queued!(id = id.to_owned() => R::Abort { id: &id, fresh_id }),
            R::Marked { id, producer, partitions } => queued!(
                id = id.to_owned(), partitions = copy(partitions) =>
                R::Marked { id: &id, producer, partitions: &partitions }
            ),
            R::MarkersFailed { id, producer, partitions, error } => queued!(
                id = id.to_owned(), partitions = copy(partitions) =>
                R::MarkersFailed { id: &id, producer, partitions: &partitions, error }
            ),
            R::List { filter, from } => queued!(=> R::List { filter, from }),
            R::Describe(id) => queued!(id = id.to_owned() => R::Describe(&id)),
        }
    }
}

fn copy(partitions: TopicPartitions<'_>) -> Vec<(Str<'static>, i32)> {
    partitions.iter().map(|(topic, index)| (topic.to_string().into(), *index)).collect()
}

impl Queueable for ShareStates {
    fn to_queued(request: StateRequest<'_>) -> QueuedRequest<Self> {
        match request {
            StateRequest::Apply(key, operation) => {
                queued!(key = key.clone(), operation = operation.clone() => StateRequest::Apply(&key, &operation))
            }
            StateRequest::TopicsDeleted(topics) => {
                queued!(topics = topics.to_vec() => StateRequest::TopicsDeleted(&topics))
            }
        }
    }
}
