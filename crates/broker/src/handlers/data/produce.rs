//! Produce. v5: log start offset. v8: record errors and a message. v9: flexible. v10: current leader. v12: implicit
//! transaction partitions. v13: topics by id.
//!
//! Consecutive Produce requests from one wake-up are processed together. Each batch is validated in the receive buffer,
//! each partition appends all its batches in one write, and the responses are sent in request order. A rejected batch
//! has no effect, and partitions fail or succeed independently. With acks=all, a response waits until its records are
//! committed. A batch that opens a transaction waits for verification first. Decompressed bytes are limited per request.
//! When they exceed the reactor's budget, a `worker` thread continues the append. A broker's first write
//! with acks=0 or acks=1 waits until the broker is exempt from early replacement.

mod append;
mod check;
mod plan;
mod records;
mod repeats;
#[cfg(test)]
mod replication_tests;
mod reply;
mod schemas;
mod success;
mod trace;
mod verify;
mod wait;

use std::sync::Arc;

use milena_acl::Operation;
use milena_api::{Api, Handler, Header, ListenerKind, RequestError, Session, request_log};
use milena_io::Clock;
use milena_net::Replies;
use milena_protocol::{ApiKey, ErrorCode};
use milena_runtime::ThreadPool;

use crate::failover::Failover;
use crate::guarded::{GuardedCoordinators, GuardedEnv, GuardedMetadata, GuardedReplicas, GuardedTopics};
use crate::handlers::data::leader_hints::LeaderLookup;
use crate::handlers::services::{Schemas, guarded_state};
use plan::{Plan, ProducePart};
use records::ValidationBudget;
use schemas::RegistryView;

/// Appends record batches to partitions.
pub(in crate::handlers) const API: Api<Arc<ProduceState>> =
    Api::per_resource(ApiKey::PRODUCE, 3..=13, ListenerKind::Broker, Handler::Batched(serve)).advertised_from(0);

/// What Produce requests use.
pub(in crate::handlers) struct ProduceState {
    replicas: GuardedReplicas,
    metadata: GuardedMetadata,
    coordinators: Arc<GuardedCoordinators>,
    failover: Arc<Failover>,
    schemas: Schemas,
    workers: ThreadPool,
    clock: Arc<dyn Clock>,
}

type Components =
    ((GuardedReplicas, Arc<Failover>), GuardedMetadata, Arc<GuardedCoordinators>, Schemas, ThreadPool, GuardedEnv);

guarded_state!(ProduceState, Components);

impl ProduceState {
    fn new(((replicas, failover), metadata, coordinators, schemas, workers, env): Components) -> Arc<Self> {
        Arc::new(Self { replicas, metadata, coordinators, failover, schemas, workers, clock: env.clock() })
    }

    /// Whether the plan has no batch that an early replacement of this broker could lose.
    #[inline]
    fn admits(&self, plan: &Plan) -> bool {
        if self.failover.admits_unreplicated() || !plan.parts.iter().any(ProducePart::needs_exemption) {
            return true;
        }
        // A single replica has no successor, so its writes do not wait.
        self.failover.admit_unreplicated(self.clock.monotonic()) || !plan.parts.iter().any(ProducePart::is_unreplicated)
    }

    /// As [`append::append`]. A gap in a producer's sequence is no error of the producer if a successor may have the
    /// missing batches.
    #[inline]
    fn append(
        &self,
        frames: &mut [&mut [u8]],
        plan: &mut Plan,
        budget: ValidationBudget,
        now_ms: i64,
        registry: &mut RegistryView<'_>,
    ) -> bool {
        let is_done = append::append(frames, plan, budget, now_ms, registry);
        for part in plan.parts.iter_mut().filter(|part| part.error == ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER) {
            if self.failover.may_have_successor(self.clock.monotonic()) {
                part.error = ErrorCode::NOT_LEADER_OR_FOLLOWER;
            }
        }
        is_done
    }

    fn registry(&self) -> RegistryView<'_> {
        RegistryView { lookup: self.schemas.0.as_ref(), ..RegistryView::default() }
    }

    fn leaders<'s>(&'s self, session: &'s Session) -> LeaderLookup<'s> {
        LeaderLookup {
            replicas: &self.replicas,
            metadata: &self.metadata,
            caller: &session.caller,
            operation: Operation::Write,
            listener: &session.peer.listener,
        }
    }
}

/// Serves consecutive Produce requests of one connection. Each frame is complete and has a Produce header.
///
/// # Errors
/// The error of the first request that gets no response. Earlier requests get theirs. Requests after a malformed one
/// are not processed. Requests after a failed acks=0 request may have been written without a response.
fn serve(
    frames: &mut [&mut [u8]],
    session: &Arc<Session>,
    throttle_ms: i32,
    state: &Arc<ProduceState>,
    replies: &mut Replies<'_>,
) -> Result<(), RequestError> {
    let (topics, now_ms) = (state.replicas.topics(&session.caller, Operation::Write), state.clock.now_ms());
    let mut plan = Plan::take();
    let checked = if request_log::is_enabled() {
        frames.iter().try_for_each(|frame| check_logged(frame, session, &topics, &mut plan))
    } else {
        frames.iter().try_for_each(|frame| check::request(frame, &session.caller, &topics, &mut plan))
    };
    if throttle_ms > 0
        && let Some(last) = plan.requests.last_mut()
    {
        last.throttle_ms = throttle_ms;
    }
    if !state.admits(&plan) {
        wait::for_exemption(frames, plan, session, state, replies);
        return checked;
    }
    if plan.requests.iter().any(|request| request.transactional_id.is_some()) {
        if let Some(pending) = verify::verify(frames, &mut plan, 0, state) {
            wait::for_verification(frames, plan, pending, session, state, replies);
            return checked;
        }
        check::transactional(frames, &mut plan);
    }
    if !state.append(frames, &mut plan, ValidationBudget::Short, now_ms, &mut state.registry()) {
        wait::for_worker(frames, plan, session, state, replies);
        return checked;
    }
    if plan.parts.iter().any(|part| part.ticket.is_some()) {
        wait::for_commit(plan, session, state, replies);
        return checked;
    }
    for request in &plan.requests {
        reply::respond(request, &plan, state.leaders(session), replies)?;
    }
    plan.put_back();
    checked
}

/// Checks a request and begins its entry in the request log.
#[cold]
fn check_logged(
    frame: &[u8],
    session: &Arc<Session>,
    topics: &GuardedTopics<'_>,
    plan: &mut Plan,
) -> Result<(), RequestError> {
    let logged = Header::parse(frame)?.0.begin_logging(frame.len(), session);
    check::request(frame, &session.caller, topics, plan)?;
    plan.requests.last_mut().expect("the check has added the request").logged = Some(logged);
    Ok(())
}
