//! Builds Produce responses.

use std::borrow::Cow;

use milena_net::{Outgoing, Replies};
use milena_protocol::messages::produce_response::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse, ProduceResponse,
    TopicProduceResponse,
};
use milena_protocol::{ApiKey, ErrorCode, Writer};
use milena_replica::metrics::Traffic;

use super::check::FIRST_TOPIC_ID_VERSION;
use super::plan::{Plan, ProducePart, Request, Topic};
use super::success;
use crate::handlers::data::leader_hints::{LeaderHints, LeaderLookup};
use milena_api::{Header, RequestError, is_failure, write_response};

/// First version that returns the current leader with NOT_LEADER_OR_FOLLOWER.
const FIRST_LEADER_VERSION: i16 = 10;

/// Responds to one request. With acks=0 nothing is sent.
///
/// # Errors
/// [`RequestError::SilentFailure`] if an acks=0 request failed. Closing the connection notifies the client.
pub(super) fn respond(
    request: &Request,
    plan: &Plan,
    leaders: LeaderLookup<'_>,
    replies: &mut Replies<'_>,
) -> Result<(), RequestError> {
    if request.acks == 0 {
        check_unacknowledged(request, plan)?;
        replies.none();
        return Ok(());
    }
    replies.try_ready(|out| put(request, plan, leaders, out))
}

/// Checks the outcome of a request with acks=0.
pub(super) fn check_unacknowledged(request: &Request, plan: &Plan) -> Result<(), RequestError> {
    let mut parts = plan.parts(request).iter();
    if let Some(logged) = &request.logged {
        logged.responded(&|visit| parts.clone().filter(|part| !part.replaced).for_each(|part| visit(part.error.0)));
    }

    let Some(failed) = parts.find(|part| part.error != ErrorCode::NONE && !part.replaced) else { return Ok(()) };
    count_failures(request, plan);
    Err(RequestError::SilentFailure(failed.error.name()))
}

#[cold]
fn count_failures(request: &Request, plan: &Plan) {
    let failed = plan.parts(request).iter().filter(|part| is_failure(part.error) && !part.replaced);
    for partition in failed.flat_map(|part| &part.partition) {
        partition.traffic().count_failure(Traffic::FailedProduces);
    }
}

/// Encodes the response to a request.
pub(super) fn put(
    request: &Request,
    plan: &Plan,
    leaders: LeaderLookup<'_>,
    out: &mut Outgoing,
) -> Result<(), RequestError> {
    if !success::applies(request, plan) {
        return put_message(request, plan, leaders, out);
    }

    let mut writer = Writer::over(std::mem::take(&mut out.bytes));
    let encoded = success::encode(request, plan, &mut writer);
    out.bytes = writer.into_bytes();
    Ok(encoded?)
}

/// Builds any response as a message, and encodes that.
#[cold]
fn put_message(
    request: &Request,
    plan: &Plan,
    leaders: LeaderLookup<'_>,
    out: &mut Outgoing,
) -> Result<(), RequestError> {
    count_failures(request, plan);

    let mut response = message(request, plan);
    let mut results = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    if results.any(is_misdirected) && request.version >= FIRST_LEADER_VERSION {
        add_leaders(&mut response, LeaderHints::new(leaders));
    }

    let mut header = Header::new(ApiKey::PRODUCE, request.version, request.correlation_id, None);
    header.logged.clone_from(&request.logged);
    write_response(&header, out, &response)?;
    response.recycle();
    Ok(())
}

/// The response without leader hints.
pub(super) fn message<'p>(request: &Request, plan: &'p Plan) -> ProduceResponse<'p> {
    let responses = topic_responses(plan.topics(request), &plan.parts, request.version);
    ProduceResponse { responses, throttle_time_ms: request.throttle_ms, ..Default::default() }
}

fn is_misdirected(result: &PartitionProduceResponse<'_>) -> bool {
    result.error_code == ErrorCode::NOT_LEADER_OR_FOLLOWER.0
}

#[cold]
fn add_leaders(response: &mut ProduceResponse<'_>, mut hints: LeaderHints<'_>) {
    for topic in &mut response.responses {
        for result in topic.partition_responses.iter_mut().filter(|result| is_misdirected(result)) {
            let (leader_id, leader_epoch) = hints.current_leader(&topic.name, topic.topic_id, result.index);
            result.current_leader = LeaderIdAndEpoch { leader_id, leader_epoch };
        }
    }
    response.node_endpoints = hints.endpoints(|node_id, host, port, rack| NodeEndpoint { node_id, host, port, rack });
}

fn topic_responses<'p>(topics: &'p [Topic], parts: &'p [ProducePart], version: i16) -> Vec<TopicProduceResponse<'p>> {
    let mut responses = TopicProduceResponse::list();
    for topic in topics {
        // A repeated topic has a lower index, and adds its partitions to its first entry.
        if topic.response_index == responses.len() {
            responses.push(TopicProduceResponse {
                name: Cow::Borrowed(if version < FIRST_TOPIC_ID_VERSION { topic.name.as_str() } else { "" }),
                topic_id: topic.id,
                partition_responses: PartitionProduceResponse::list(),
            });
        }

        let results = parts[topic.parts.clone()].iter().filter(|part| !part.replaced);
        responses[topic.response_index].partition_responses.extend(results.map(partition_response));
    }
    responses
}

fn partition_response(part: &ProducePart) -> PartitionProduceResponse<'_> {
    let record_errors = part.rejected.iter().map(|record| BatchIndexAndErrorMessage {
        batch_index: record.index,
        batch_index_error_message: Some(Cow::Borrowed(&*record.reason)),
    });
    PartitionProduceResponse {
        index: part.index,
        error_code: part.error.0,
        base_offset: part.base_offset,
        log_append_time_ms: part.append_time,
        log_start_offset: part.log_start_offset,
        record_errors: record_errors.collect(),
        error_message: part.message.or(part.rejected.first().map(|record| &*record.reason)).map(Cow::Borrowed),
        ..Default::default()
    }
}
