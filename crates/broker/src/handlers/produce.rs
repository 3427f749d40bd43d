//! Produce. v5: log start offset. v8: record errors and a message. v9: flexible. v10: current leader. v12: implicit
//! transaction partitions. v13: topics by id.
//!
//! Consecutive Produce requests from one wake-up are processed together. Each batch is validated in the receive buffer,
//! each partition appends all its batches in one write, and the responses are sent in request order. A rejected batch
//! has no effect, and partitions fail or succeed independently. If `flush.messages` requires a flush, the response
//! waits for it. Decompressed bytes are limited per request. When they exceed the reactor's budget, a `worker` thread
//! continues the append.

mod append;
mod check;
mod plan;
mod records;
mod repeats;
mod reply;
mod trace;
mod verify;
mod wait;

use milena_net::Replies;
use milena_protocol::ApiKey;

use crate::registry::{Api, Handler};
use crate::replicas::Topics;
use crate::request::{Header, RequestError};
use crate::request_log::{self, LoggedRequest};
use crate::services::Services;
use crate::session::Peer;

use plan::Plan;
use records::Work;

/// Appends record batches to partitions.
pub const API: Api = Api::new(ApiKey::PRODUCE, 3..=13, Handler::Produce).advertised_from(0);

/// Serves consecutive Produce requests of one connection. Each frame is complete and has a Produce header.
///
/// # Errors
/// The error of the first request that gets no response. Earlier requests get theirs. Requests after a malformed one
/// are not processed. Requests after a failed acks=0 request may have been written without a response.
pub fn serve(
    frames: &mut [&mut [u8]],
    peer: &Peer,
    services: &Services,
    replies: &mut Replies<'_>,
) -> Result<(), RequestError> {
    let (topics, now_ms) = (services.replicas.topics(), services.clock.now_ms());
    let mut plan = Plan::take();
    let checked = if request_log::is_enabled() {
        frames.iter().try_for_each(|frame| check_logged(frame, peer, &topics, &mut plan))
    } else {
        frames.iter().try_for_each(|frame| check::request(frame, &topics, &mut plan))
    };
    if plan.requests.iter().any(|request| request.transactional_id.is_some()) {
        let always_verify = services.config().transaction_partition_verification_enable();
        verify::verify(frames, &mut plan, &services.coordinators, always_verify, now_ms);
        check::transactional(frames, &mut plan);
    }
    if !append::append(frames, &mut plan, Work::Short, now_ms) {
        wait::for_worker(frames, plan, services, replies);
        return checked;
    }
    if plan.parts.iter().any(|part| part.awaits > 0) {
        wait::for_flush(plan, replies);
        return checked;
    }
    for request in &plan.requests {
        reply::answer(request, &plan, replies)?;
    }
    plan.put_back();
    checked
}

/// Checks a request and begins its entry in the request log.
#[cold]
fn check_logged(frame: &[u8], peer: &Peer, topics: &Topics, plan: &mut Plan) -> Result<(), RequestError> {
    let logged = LoggedRequest::begin(&Header::parse(frame)?.0, frame.len(), peer);
    check::request(frame, topics, plan)?;
    plan.requests.last_mut().expect("the check has added the request").logged = Some(logged);
    Ok(())
}
