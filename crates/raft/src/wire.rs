//! Converts requests and responses to and from Kafka's messages.

mod election;
mod fetch;

use milena_protocol::{ApiKey, DecodeError, EncodeError, ErrorCode, Message, Reader, Uuid, Writer};
use milena_types::{BrokerId, LeaderEpoch};

use crate::message::{CurrentLeader, Reply, Request, Response};
use crate::voters::{Address, ReplicaKey};

/// The name of the metadata log's topic. Its only partition is 0.
pub const METADATA_TOPIC: &str = "__cluster_metadata";

/// A decoded request, or the error code for the whole of it.
type Checked = Result<Request, ErrorCode>;

/// Whether an API is one between replicas.
pub fn is_raft_api(key: ApiKey) -> bool {
    [ApiKey::FETCH, ApiKey::FETCH_SNAPSHOT, ApiKey::VOTE, ApiKey::BEGIN_QUORUM_EPOCH, ApiKey::END_QUORUM_EPOCH]
        .contains(&key)
}

/// The oldest and newest version in which a request can be sent.
pub fn versions(request: &Request) -> std::ops::RangeInclusive<i16> {
    match request {
        Request::Fetch(_) => 13..=18,
        Request::Vote(vote) if vote.pre_vote => 2..=2,
        Request::Vote(_) => 0..=2,
        Request::FetchSnapshot(_) | Request::BeginQuorumEpoch(_) | Request::EndQuorumEpoch(_) => 0..=1,
    }
}

/// Appends the body of a request.
///
/// # Errors
/// When the version is not one of [`versions`], or a string is too long.
pub fn encode_request(w: &mut Writer, request: &Request, version: i16, cluster_id: &str) -> Result<(), EncodeError> {
    match request {
        Request::Fetch(request) => fetch::request(request, version, cluster_id).encode(w, version),
        Request::FetchSnapshot(request) => fetch::snapshot_request(request, cluster_id).encode(w, version),
        Request::Vote(request) => election::vote_request(request, cluster_id).encode(w, version),
        Request::BeginQuorumEpoch(request) => election::begin_request(request, cluster_id).encode(w, version),
        Request::EndQuorumEpoch(request) => election::end_request(request, cluster_id).encode(w, version),
    }
}

/// Decodes the body of a request. One for another cluster or partition gives the code for [`encode_rejection`].
///
/// # Errors
/// When the body is malformed.
///
/// # Panics
/// Unless [`is_raft_api`].
pub fn decode_request(key: ApiKey, version: i16, body: &[u8], cluster_id: &str) -> Result<Checked, DecodeError> {
    let r = &mut Reader::new(body);
    Ok(match key {
        ApiKey::FETCH => fetch::from_request(&Message::decode(r, version)?, version, cluster_id),
        ApiKey::FETCH_SNAPSHOT => fetch::from_snapshot_request(&Message::decode(r, version)?, cluster_id),
        ApiKey::VOTE => election::from_vote_request(&Message::decode(r, version)?, cluster_id),
        ApiKey::BEGIN_QUORUM_EPOCH => election::from_begin_request(&Message::decode(r, version)?, cluster_id),
        ApiKey::END_QUORUM_EPOCH => election::from_end_request(&Message::decode(r, version)?, cluster_id),
        _ => unreachable!("{key} is not a Raft API"),
    })
}

/// Encodes the body of a response. The payload is the records of a Fetch, or the bytes of a snapshot.
///
/// # Errors
/// When the version cannot represent the response.
///
/// # Panics
/// Unless [`is_raft_api`].
pub fn encode_response(key: ApiKey, version: i16, response: &Response, payload: &[u8]) -> Result<Vec<u8>, EncodeError> {
    match key {
        ApiKey::FETCH => encode(&fetch::response(response, version, payload), version),
        ApiKey::FETCH_SNAPSHOT => encode(&fetch::snapshot_response(response, version, payload), version),
        ApiKey::VOTE => encode(&election::vote_response(response, version), version),
        ApiKey::BEGIN_QUORUM_EPOCH => encode(&election::begin_response(response, version), version),
        ApiKey::END_QUORUM_EPOCH => encode(&election::end_response(response, version), version),
        _ => unreachable!("{key} is not a Raft API"),
    }
}

/// Encodes the body of a response that has only a top-level error code.
///
/// # Errors
/// When the version does not exist.
///
/// # Panics
/// Unless [`is_raft_api`].
pub fn encode_rejection(key: ApiKey, version: i16, code: ErrorCode) -> Result<Vec<u8>, EncodeError> {
    use milena_protocol::messages as m;
    let error_code = code.0;
    match key {
        ApiKey::FETCH => encode(&m::FetchResponse { error_code, ..Default::default() }, version),
        ApiKey::FETCH_SNAPSHOT => encode(&m::FetchSnapshotResponse { error_code, ..Default::default() }, version),
        ApiKey::VOTE => encode(&m::VoteResponse { error_code, ..Default::default() }, version),
        ApiKey::BEGIN_QUORUM_EPOCH => {
            encode(&m::BeginQuorumEpochResponse { error_code, ..Default::default() }, version)
        }
        ApiKey::END_QUORUM_EPOCH => encode(&m::EndQuorumEpochResponse { error_code, ..Default::default() }, version),
        _ => unreachable!("{key} is not a Raft API"),
    }
}

/// Decodes the body of a response, and returns its payload too.
///
/// # Errors
/// When the body is malformed.
///
/// # Panics
/// Unless [`is_raft_api`].
pub fn decode_response<'a>(key: ApiKey, version: i16, r: &mut Reader<'a>) -> Result<(Response, &'a [u8]), DecodeError> {
    let without_payload = |response| (response, &[][..]);
    let decoded = match key {
        ApiKey::FETCH => fetch::from_response(&Message::decode(r, version)?),
        ApiKey::FETCH_SNAPSHOT => fetch::from_snapshot_response(&Message::decode(r, version)?),
        ApiKey::VOTE => election::from_vote_response(&Message::decode(r, version)?).map(without_payload),
        ApiKey::BEGIN_QUORUM_EPOCH => election::from_begin_response(&Message::decode(r, version)?).map(without_payload),
        ApiKey::END_QUORUM_EPOCH => election::from_end_response(&Message::decode(r, version)?).map(without_payload),
        _ => unreachable!("{key} is not a Raft API"),
    };
    Ok(decoded.unwrap_or_else(|code| without_payload(Response::failure(code))))
}

fn encode<'a>(message: &impl Message<'a>, version: i16) -> Result<Vec<u8>, EncodeError> {
    let mut w = Writer::new();
    message.encode(&mut w, version)?;
    Ok(w.into_bytes())
}

/// A request may omit the cluster id.
fn check_cluster_id(given: Option<&str>, cluster_id: &str) -> Result<(), ErrorCode> {
    if given.is_none_or(|given| given == cluster_id) { Ok(()) } else { Err(ErrorCode::INCONSISTENT_CLUSTER_ID) }
}

/// The only topic or partition of a message, which must be the metadata log's.
fn only<T>(items: &[T], is_metadata: impl FnOnce(&T) -> bool) -> Result<&T, ErrorCode> {
    match items {
        [item] if is_metadata(item) => Ok(item),
        _ => Err(ErrorCode::INVALID_REQUEST),
    }
}

fn check(error_code: i16) -> Result<(), ErrorCode> {
    if error_code == 0 { Ok(()) } else { Err(ErrorCode(error_code)) }
}

fn error_code(result: Result<Reply, ErrorCode>) -> i16 {
    result.err().map_or(0, |code| code.0)
}

fn replica(id: i32, directory_id: Uuid) -> ReplicaKey {
    ReplicaKey { id: BrokerId(id), directory_id }
}

/// Reads a response's leader, and finds its address among the response's node ids, hosts and ports.
fn current_leader<'a>(id: i32, epoch: i32, mut nodes: impl Iterator<Item = (i32, &'a str, i32)>) -> CurrentLeader {
    let node = nodes.find(|node| node.0 == id);
    let address = node.and_then(|(_, host, port)| Some(Address { host: host.to_owned(), port: port.try_into().ok()? }));
    CurrentLeader { epoch: LeaderEpoch(epoch), id: BrokerId::from_wire(id), address }
}

/// The leader's node id, host and port, if they are known and the version has the field.
fn leader_node(leader: &CurrentLeader, has_field: bool) -> impl Iterator<Item = (i32, &str, u16)> {
    let known = leader.id.zip(leader.address.as_ref()).filter(|_| has_field);
    known.map(|(id, address)| (id.0, address.host.as_str(), address.port)).into_iter()
}

#[cfg(test)]
mod tests;
