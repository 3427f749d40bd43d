//! ShareFetch. v2: acquire modes (KIP-1206) and renewals (KIP-1222). Needs Read on the group and on each topic.
//!
//! Records are acquired after the request's acknowledgements are committed, so their locks do not run during that wait.

mod wait;

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_acl::Operation;
use milena_api::clients::{Activity, Use};
use milena_api::{
    Api, Call, Cost, Handler, Header, ListenerKind, Pool, RequestError, Session, defer, frame, write_response,
};
use milena_coordinator::share::AcquireLimits;
use milena_net::{FileRange, Outgoing, Replies};
use milena_protocol::messages::ShareFetchRequest;
use milena_protocol::messages::share_fetch_response::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareFetchResponse, ShareFetchableTopicResponse,
};
use milena_protocol::{ApiKey, ErrorCode, Records, Str, Uuid};
use milena_replica::millis::millis;
use tokio::time::Instant;

use super::acknowledgements::{
    PARTITION_BYTES, PendingAcknowledgements, State, admit, cost, leader_hints, requested_partitions,
};
use crate::handlers::services::Readers;
use crate::share::{AcquiredSlice, FINAL_EPOCH, INITIAL_EPOCH, ShareRead, TopicIdPartition};
use wait::{FetchTarget, ShareFetch};

/// Acknowledges records and acquires more.
pub(in crate::handlers) const API: Api<State> = Api::per_resource(
    ApiKey::SHARE_FETCH,
    1..=2,
    ListenerKind::Broker,
    Cost::Counted(Pool::Fetch, cost),
    Handler::MaybeDeferred(serve),
);

const BATCH_OPTIMIZED: i8 = 0;
const RECORD_LIMIT: i8 = 1;

fn serve(call: &Call<'_>, state: &State, replies: &mut Replies<'_>) -> Result<(), RequestError> {
    let request: ShareFetchRequest<'_> = call.request()?;
    let (deadline, started) = (Instant::now() + millis(request.max_wait_ms), start(call, &request, state));
    let partitions = started.as_ref().map_or(0, |(pending, fetch)| pending.count() + fetch.targets.len());
    let claim = replies.claim(partitions * PARTITION_BYTES);
    let (header, client, state) = (call.header.detached(), Arc::clone(call.session), state.clone());
    let complete = async move {
        let _claim = claim;
        match started {
            Ok((pending, fetch)) => {
                let acknowledged = pending.finish().await;
                let (.., Readers(readers)) = &state;
                let fetch = fetch.run(deadline, readers).await.ok_or(RequestError::Abandoned)?;
                frame(|out| respond(fetch, acknowledged, (&header, &client), &state, out))
            }
            Err(error) => {
                if error == ErrorCode::SHARE_SESSION_LIMIT_REACHED {
                    // Clients retry without a backoff.
                    tokio::time::sleep_until(deadline).await;
                }
                let response = ShareFetchResponse { error_code: error.0, ..Default::default() };
                frame(|out| write_response(&header, out, &response).map(drop))
            }
        }
    };
    defer(Box::pin(complete), replies);
    Ok(())
}

/// Updates the session, applies the acknowledgements and finds the share partitions.
fn start(
    call: &Call<'_>,
    request: &ShareFetchRequest<'_>,
    (sessions, replicas, metadata, _): &State,
) -> Result<(PendingAcknowledgements, ShareFetch), ErrorCode> {
    let &ShareFetchRequest { share_session_epoch: epoch, max_wait_ms, min_bytes, max_bytes, max_records, .. } = request;
    let forgotten =
        request.forgotten_topics_data.iter().flat_map(|it| it.partitions.iter().map(|at| (it.topic_id, *at)));
    let partitions =
        request.topics.iter().map(|topic| topic.partitions.len()).sum::<usize>() + forgotten.clone().count();
    let session = admit(call, metadata, [&request.group_id, &request.member_id], epoch, partitions)?;
    let requested = requested_partitions!(request);
    let acknowledges = requested.values().any(|batches| !batches.is_empty());
    if (request.is_renew_ack && [max_wait_ms, min_bytes, max_bytes, max_records] != [0; 4])
        || (acknowledges && epoch == INITIAL_EPOCH)
        || !matches!(request.share_acquire_mode, BATCH_OPTIMIZED | RECORD_LIMIT)
    {
        return Err(ErrorCode::INVALID_REQUEST);
    }
    let member = sessions.update(&session, &Vec::from_iter(requested.keys().copied()), &Vec::from_iter(forgotten))?;
    let config = sessions.group_config(&session.group);
    let topics = replicas.topics(&call.session.caller, Operation::Read);
    let pending = match acknowledges {
        true => PendingAcknowledgements::start(&requested, request.is_renew_ack, (sessions, &topics), &member, &config),
        false => PendingAcknowledgements::default(),
    };
    if epoch == FINAL_EPOCH {
        sessions.close(&member);
    }
    let throttle_ms = call.header.throttle_ms.unwrap_or(0);
    let acquires = max_records > 0 && max_bytes > 0 && throttle_ms == 0;
    let target = |id: TopicIdPartition| {
        let share = match topics.by_id(id.0).and_then(|topic| topic.leader(id.1)) {
            Ok(partition) => acquires.then(|| sessions.get_or_load(&member, partition))?,
            Err(error) => Err(error),
        };
        Some(FetchTarget { id, share, is_named: requested.contains_key(&id), acquired: None })
    };
    let ids = if request.is_renew_ack || epoch == FINAL_EPOCH { Vec::new() } else { sessions.partitions(&member) };
    let targets = ids.into_iter().filter_map(target).collect();
    let metered = call.header.throttle_ms.map(|_| Arc::clone(call.session));
    let quota_bytes = metered.as_ref().map_or(i64::MAX, |client| client.throttle.max_fetch_bytes());
    let max_bytes = quota_bytes.min(max_bytes.min(metadata.config().fetch_max_bytes()).into()).max(1) as usize;
    let is_strict = request.share_acquire_mode == RECORD_LIMIT;
    let limits = AcquireLimits { max_records: max_records.into(), batch_size: request.batch_size.into(), is_strict };
    let read = ShareRead { member, config, limits, max_bytes, has_records: false, metered, throttle_ms, remote: None };
    Ok((pending, ShareFetch { read, min_bytes: max_bytes.min(min_bytes.max(0) as usize), targets }))
}

/// Counts the fetch in the [list of clients](milena_api::clients).
fn record_usage(targets: &[FetchTarget], version: i16, client: &Session) {
    let Some(mut recorder) = client.recorder() else { return };
    for FetchTarget { id: (id, _), share, acquired, .. } in targets {
        let is_unknown = matches!(share, Err(ErrorCode::UNKNOWN_TOPIC_ID | ErrorCode::TOPIC_AUTHORIZATION_FAILED));
        let topic = if is_unknown { Uuid::ZERO } else { *id };
        let Some(usage) = recorder.row(Use { topic, activity: Activity::ReadsShared }, version) else { continue };
        match share {
            Ok(_) => usage.bytes += acquired.as_ref().map_or(0, |it| it.slice.len as u64),
            Err(error) => usage.fail(*error),
        }
    }
}

/// Writes the response. It has the partitions that the request names, and those with records or an error.
fn respond(
    fetch: ShareFetch,
    acknowledged: Vec<(TopicIdPartition, ErrorCode, Option<Str<'static>>)>,
    (header, client): (&Header<'_>, &Session),
    state: &State,
    out: &mut Outgoing,
) -> Result<(), RequestError> {
    record_usage(&fetch.targets, header.version, client);
    let empty =
        |partition_index| PartitionData { partition_index, records: Some(Records::Bytes(&[])), ..Default::default() };
    let mut partitions = BTreeMap::new();
    for (id, error, acknowledge_error_message) in acknowledged {
        let data = PartitionData { acknowledge_error_code: error.0, acknowledge_error_message, ..empty(id.1) };
        partitions.insert(id, (data, None));
    }
    for target in fetch.targets.into_iter().filter(|it| it.is_named || it.acquired.is_some() || it.share.is_err()) {
        let (data, range) = partitions.entry(target.id).or_insert_with(|| (empty(target.id.1), None));
        match (target.share, target.acquired) {
            (Ok(share), Some(AcquiredSlice { slice, ranges })) => {
                (data.records, data.acquired_records) = (Some(Records::Gap(slice.len)), ranges);
                share.partition.traffic().count_fetched(slice.len, false);
                let (len, owner) = (slice.len as u64, Arc::clone(&share.partition));
                *range = Some(FileRange {
                    file: slice.file,
                    position: slice.position,
                    len,
                    cold: slice.cold,
                    owner: Some(owner),
                });
            }
            (Ok(_), None) => {}
            (Err(error), _) => data.error_code = error.0,
        }
    }
    let (throttle_time_ms, acquisition_lock_timeout_ms) =
        (fetch.read.throttle_ms, fetch.read.config.rules.lock_duration_ms);
    let mut response = ShareFetchResponse { throttle_time_ms, acquisition_lock_timeout_ms, ..Default::default() };
    let (mut hints, mut ranges) = (leader_hints(state, client), Vec::new());
    for ((topic_id, index), (mut data, range)) in partitions {
        if [data.error_code, data.acknowledge_error_code].contains(&ErrorCode::NOT_LEADER_OR_FOLLOWER.0) {
            let (leader_id, leader_epoch) = hints.current_leader("", topic_id, index);
            data.current_leader = LeaderIdAndEpoch { leader_id, leader_epoch };
        }
        ranges.extend(range);
        match response.responses.last_mut().filter(|topic| topic.topic_id == topic_id) {
            Some(topic) => topic.partitions.push(data),
            None => response.responses.push(ShareFetchableTopicResponse { topic_id, partitions: vec![data] }),
        }
    }
    response.node_endpoints = hints.endpoints(|node_id, host, port, rack| NodeEndpoint { node_id, host, port, rack });
    client.throttle.mute(throttle_time_ms);
    let gaps = write_response(header, out, &response)?;
    gaps.iter().zip(ranges).for_each(|(gap, range)| out.file_at(gap.at, range));
    Ok(())
}
