//! Produce. v5: log start offset. v8: record errors and a message. v9: flexible. v10: current leader. v12: implicit
//! transaction partitions. v13: topics by id.
//!
//! Consecutive Produce requests from one wake-up are processed together, as one [`Plan`]. A rejected batch has no
//! effect, and partitions fail or succeed independently. [`serve`] takes the plan through these steps:
//!
//! 1. `check` decodes each request in the receive buffer, and validates the headers of its batches.
//! 2. `verify` asks the transaction coordinator about each batch that opens a transaction.
//! 3. `append` validates the records, and appends all batches of a partition in one write. Decompressed bytes are
//!    limited per request. A worker continues the append when they or the writes exceed the reactor's budget, and when
//!    a batch needs another codec.
//! 4. `reply` responds in request order. With acks=all, `wait` first waits until the records are committed.
//!
//! # Where features branch off
//!
//! | feature | call | step | effect |
//! |---|---|---|---|
//! | mirroring | [`mirror::reject_if_read_only`] | 1 | A mirror or a frozen topic rejects the batch. |
//! | early failover | [`failover::admits`] | before 2 | The first write with acks=0 or acks=1 waits for an exemption. |
//! | handovers | [`failover::needs_forwarding`] | before 2 | A write with acks=0 goes to the successor. |
//! | schema validation | [`schemas::walk`] | 3 | Each record must name a registered schema. |
//! | the relay | [`plan::ProducePart::awaits_commit`] | 3, 4 | acks=1 waits for the commit of delayed records. |
//!
//! Two features also choose the error of a failed append: see [`mirror::reject`] and
//! [`failover::redirect_sequence_gaps`]. Under the log's lock, `Partition::append_as_leader` rejects the write during a
//! handover of the leadership, checks again that the topic is writable, and calls the relay's `on_append`.

mod append;
mod check;
mod cost;
mod failover;
mod mirror;
mod plan;
mod records;
mod repeats;
#[cfg(test)]
mod replication_tests;
mod reply;
mod schemas;
mod success;
mod trace;
mod usage;
mod verify;
mod wait;

use std::sync::Arc;

use milena_acl::Operation;
use milena_api::{Api, Cost, Handler, Header, ListenerKind, Pool, RequestError, Session, request_log};
use milena_io::Clock;
use milena_net::Replies;
use milena_protocol::ApiKey;

use crate::failover::Failover;
use crate::guarded::{GuardedCoordinators, GuardedEnv, GuardedMetadata, GuardedReplicas, GuardedTopics};
use crate::handlers::data::leader_hints::LeaderLookup;
use crate::handlers::services::{Schemas, guarded_state};
use crate::request_threads::Workers;
use plan::Plan;
use records::ValidationBudget;
use schemas::RegistryView;

/// Appends record batches to partitions.
pub(in crate::handlers) const API: Api<Arc<ProduceState>> = Api::per_resource(
    ApiKey::PRODUCE,
    3..=13,
    ListenerKind::Broker,
    Cost::Counted(Pool::Request, cost::of_request),
    Handler::Batched(serve),
)
.advertised_from(0);

/// What Produce requests use.
pub(in crate::handlers) struct ProduceState {
    replicas: GuardedReplicas,
    metadata: GuardedMetadata,
    coordinators: Arc<GuardedCoordinators>,
    failover: Arc<Failover>,
    schemas: Schemas,
    workers: Workers,
    clock: Arc<dyn Clock>,
}

type Components =
    ((GuardedReplicas, Arc<Failover>), GuardedMetadata, Arc<GuardedCoordinators>, Schemas, Workers, GuardedEnv);

guarded_state!(ProduceState, Components);

impl ProduceState {
    fn new(((replicas, failover), metadata, coordinators, schemas, workers, env): Components) -> Arc<Self> {
        Arc::new(Self { replicas, metadata, coordinators, failover, schemas, workers, clock: env.clock() })
    }

    /// Runs [`append::append`], and returns whether no batch is pending any more.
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
        failover::redirect_sequence_gaps(plan, self);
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
    let topics = state.replicas.topics(&session.caller, Operation::Write);
    let now_ms = state.clock.now_ms();

    // A malformed request ends the checks. Its error is returned last, because the requests before it are
    // served.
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

    replies.charge(plan.parts.len());

    // A step that has to wait hands the plan to `wait`, which also runs the remaining steps.
    if failover::needs_forwarding(&plan) || !failover::admits(&plan, state) {
        wait::for_failover(frames, plan, session, state, replies);
        return checked;
    }

    if plan.requests.iter().any(|request| request.transactional_id.is_some()) {
        if let Some(pending) = verify::verify(frames, &mut plan, 0, state) {
            wait::for_verification(frames, plan, pending, session, state, replies);
            return checked;
        }
        check::transactional(frames, &mut plan);
    }

    let is_done = state.append(frames, &mut plan, ValidationBudget::Short, now_ms, &mut state.registry());
    replies.charge(plan.append_cost);
    if !is_done {
        wait::for_worker(frames, plan, session, state, replies);
        return checked;
    }

    // A part keeps its ticket only if it cannot be acknowledged yet.
    if plan.parts.iter().any(|part| part.ticket.is_some()) {
        wait::for_commit(plan, session, state, replies);
        return checked;
    }

    usage::record(&plan.requests, &plan, session);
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
