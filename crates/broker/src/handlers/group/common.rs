//! The steps that the handlers of consumer, share and Streams groups have in common.

use milena_acl::{Authorized, Caller, Operation, ResourceType, kind};
use milena_api::{Call, RequestError, ResponseBudget, Session, YieldBudget};
use milena_coordinator::group::{GroupError, Reply, Request};
use milena_protocol::{ErrorCode, Str};

use crate::coordinators::GroupProtocol;
use crate::guarded::GuardedCoordinators;

/// Fails with UNSUPPORTED_VERSION or GROUP_AUTHORIZATION_FAILED.
pub(super) fn authorize<'n>(
    coordinators: &GuardedCoordinators,
    protocol: GroupProtocol,
    caller: &'n Caller,
    operation: Operation,
    id: &'n str,
) -> Result<Authorized<'n, kind::Group>, ErrorCode> {
    if coordinators.is_enabled(protocol) { caller.group(operation, id) } else { Err(ErrorCode::UNSUPPORTED_VERSION) }
}

/// Sends a request to a group. Fails with INVALID_GROUP_ID for an empty id.
pub(super) async fn send(
    coordinators: &GuardedCoordinators,
    group: &Authorized<'_, kind::Group>,
    request: Request<'_>,
) -> Result<Reply, ErrorCode> {
    if group.name().is_empty() {
        return Err(ErrorCode::INVALID_GROUP_ID);
    }
    coordinators.groups().request(group, request).get().await
}

/// The error of a reply that is not the request's result.
pub(super) fn rejection(reply: Reply) -> GroupError {
    if let Reply::Rejected(error) = reply { error } else { ErrorCode::UNKNOWN_SERVER_ERROR.into() }
}

/// The default message of an error, for the APIs that always send one.
pub(super) fn message(error: ErrorCode) -> Option<Str<'static>> {
    (!error.is_none()).then(|| error.text().into())
}

/// The client's address in Kafka's format.
pub(super) fn client_host(call: &Call<'_>) -> String {
    format!("/{}", milena_net::address::java_text(call.session.peer.remote.ip()))
}

/// Memory used by strings, in bytes.
pub(super) fn text_bytes<'t>(texts: impl IntoIterator<Item = &'t Str<'static>>) -> usize {
    texts.into_iter().map(|text| size_of_val(text) + text.len()).sum()
}

/// Memory used by an array, in bytes, given the heap memory of each item.
pub(super) fn array_bytes<T>(items: &[T], heap_bytes: impl Fn(&T) -> usize) -> usize {
    size_of_val(items) + items.iter().map(heap_bytes).sum::<usize>()
}

/// One group in the response of a describe API.
pub(super) trait Described: Sized {
    const PROTOCOL: GroupProtocol;

    fn from_reply(reply: Reply, authorized_operations: i32) -> Result<Self, GroupError>;

    fn from_error(group_id: Str<'static>, error: GroupError) -> Self;

    /// Its approximate heap memory, in bytes.
    fn bytes(&self) -> usize;
}

/// Describes groups, each with the request that `request` builds from its id.
pub(super) async fn describe<D: Described>(
    coordinators: &GuardedCoordinators,
    session: &Session,
    ids: &[Str<'_>],
    with_operations: bool,
    request: impl Fn(&str) -> Request<'_>,
) -> Result<Vec<D>, RequestError> {
    let caller = &session.caller;
    let mut groups = Vec::new();
    let mut budget = ResponseBudget::new(session);
    let mut yields = YieldBudget::default();
    for id in ids {
        yields.tick().await;
        let described = async {
            let group = authorize(coordinators, D::PROTOCOL, caller, Operation::Describe, id)?;
            let reply = send(coordinators, &group, request(id)).await?;
            D::from_reply(reply, caller.operations(ResourceType::Group, id, with_operations))
        };
        let group = described.await.unwrap_or_else(|error| D::from_error(id.to_string().into(), error));
        budget.take(size_of::<D>() + id.len() + group.bytes())?;
        groups.push(group);
    }
    Ok(groups)
}
