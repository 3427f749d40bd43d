//! Checks a share group's deliveries, as its requests and the brokers' responses show them:
//!
//! - Within a leader epoch, no two members hold a record at once. Locks end with their leadership.
//! - Within a leader epoch, a third delivery waits for the back-off.
//! - No request gets a record whose acceptance was confirmed before, unless it goes to a deposed leader.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use milena_protocol::framing::decode_request_header;
use milena_protocol::messages::{ShareAcknowledgeRequest, ShareFetchRequest};
use milena_protocol::{ApiKey, Message};
use milena_rpc::decode_response;
use milena_sim::CapturedConnection;
use tokio::time::Instant;

use super::LOCK_DURATION;
use crate::watcher::Watcher;

const ACCEPT: i8 = 1;
const RENEW: i8 = 4;

/// A request and its response. Records are given by partition and offset.
#[derive(Debug)]
struct Exchange<'c> {
    broker: &'c str,
    member: String,
    /// The broker has handled the request within this time, if at all.
    time: Range<Instant>,
    disconnected: Option<Instant>,
    closes_session: bool,
    acknowledged: BTreeMap<(i32, i64), i8>,
    /// The partitions whose acknowledgements have succeeded.
    confirmed: Vec<i32>,
    /// With their delivery counts.
    acquired: BTreeMap<(i32, i64), i16>,
}

fn decode(connection: &CapturedConnection, correlation_id: i32) -> Exchange<'_> {
    let ((sent, request), response) =
        (&connection.requests[&correlation_id], connection.responses.get(&correlation_id));
    let (header, mut body) = decode_request_header(request).unwrap();
    let (mut acknowledged, mut confirmed, mut acquired) = (BTreeMap::new(), Vec::new(), BTreeMap::new());
    macro_rules! read {
        ($request:ident, $error:ident) => {{
            let request = $request::decode(&mut body, header.request_api_version).unwrap();
            for data in request.topics.iter().flat_map(|topic| &topic.partitions) {
                for batch in &data.acknowledgement_batches {
                    let positions = (batch.first_offset..=batch.last_offset).map(|at| (data.partition_index, at));
                    acknowledged.extend(positions.zip(batch.acknowledge_types.iter().copied().cycle()));
                }
            }
            let response = response.map(|it| decode_response::<$request<'_>>(&it.1, header.request_api_version));
            let topics = response.into_iter().flat_map(|response| response.unwrap().responses);
            let partitions = Vec::from_iter(topics.flat_map(|topic| topic.partitions));
            confirmed.extend(partitions.iter().filter(|data| data.$error == 0).map(|data| data.partition_index));
            ((request.member_id.unwrap().into_owned(), request.share_session_epoch == -1), partitions)
        }};
    }
    let (member, closes_session) = if header.request_api_key == ApiKey::SHARE_FETCH.0 {
        let (session, partitions) = read!(ShareFetchRequest, acknowledge_error_code);
        for data in partitions {
            for range in &data.acquired_records {
                let offsets = range.first_offset..=range.last_offset;
                acquired.extend(offsets.map(|offset| ((data.partition_index, offset), range.delivery_count)));
            }
        }
        session
    } else {
        read!(ShareAcknowledgeRequest, error_code).0
    };
    let (broker, disconnected) = (&connection.broker, connection.closed);
    let time = *sent..response.map(|it| it.0).or(disconnected).unwrap_or_else(Instant::now);
    Exchange { broker, member, time, disconnected, closes_session, acknowledged, confirmed, acquired }
}

/// The time during which the member of `fetch` certainly held a record.
fn held(all: &[Exchange<'_>], fetch: &Exchange<'_>, position: (i32, i64)) -> Range<Instant> {
    let own = all.iter().filter(|it| it.member == fetch.member && it.broker == fetch.broker);
    let disconnects = own.clone().filter_map(|it| it.disconnected).filter(|at| *at >= fetch.time.start);
    let releases = own
        .filter(|it| !std::ptr::eq(*it, fetch) && it.time.end >= fetch.time.start)
        .filter(|it| it.closes_session || it.acknowledged.get(&position).is_some_and(|kind| *kind != RENEW));
    fetch.time.end..releases.map(|it| it.time.start).chain(disconnects).fold(fetch.time.start + LOCK_DURATION, Ord::min)
}

pub(super) fn check(connections: &[CapturedConnection], topic: &str, backoff: Duration, watcher: &Watcher) {
    let all = Vec::from_iter(connections.iter().flat_map(|it| it.requests.keys().map(|id| decode(it, *id))));
    let epochs = |it: &Exchange<'_>, partition| watcher.led_epochs(it.broker, &(topic.to_owned(), partition), &it.time);
    let mut deliveries = BTreeMap::<_, Vec<_>>::new();
    let (mut redeliveries, mut acceptances) = (0, 0);
    for fetch in &all {
        for &position in fetch.acquired.keys() {
            let (led, held) = (epochs(fetch, position.0), held(&all, fetch, position));
            let others: &mut Vec<(&Exchange<'_>, _, Range<Instant>)> = deliveries.entry(position).or_default();
            for (other, _, other_held) in others.iter().filter(|it| it.1 == led && led.0 == led.1) {
                redeliveries += 1;
                let overlaps = held.start.max(other_held.start) < held.end.min(other_held.end);
                assert!(!overlaps, "{position:?} is held twice:\n{fetch:?}\n{other:?}");

                let delivery = |count| [fetch, *other].into_iter().find(|it| it.acquired[&position] == count);
                if let (Some(second), Some(third)) = (delivery(2), delivery(3)) {
                    assert!(
                        third.time.end >= second.time.start + backoff,
                        "{position:?} is early:\n{second:?}\n{third:?}"
                    );
                }
            }
            others.push((fetch, led, held));
        }
    }
    for request in &all {
        for (position, _) in
            request.acknowledged.iter().filter(|(at, kind)| **kind == ACCEPT && request.confirmed.contains(&at.0))
        {
            acceptances += 1;
            for (fetch, led, _) in deliveries[position].iter().filter(|it| it.0.time.start > request.time.end) {
                let is_deposed = fetch.broker != request.broker && led.0 < epochs(request, position.0).1;
                assert!(is_deposed, "{position:?} is delivered after its acceptance:\n{request:?}\n{fetch:?}");
            }
        }
    }
    tracing::info!(records = deliveries.len(), redeliveries, acceptances, "checked the share group's deliveries");
    assert!(redeliveries + acceptances > 0, "nothing was checked");
}
