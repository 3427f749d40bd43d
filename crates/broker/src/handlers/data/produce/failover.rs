//! What early failover changes for Produce. The controller may replace a broker before its session ends, and the
//! successor then lacks the last writes with acks=0 or acks=1. A broker therefore takes such writes only while it is
//! exempt from early replacement (`broker/src/failover/exemption.rs`).

use std::time::Duration;

use milena_protocol::ErrorCode;
use milena_replica::partition::Drain;
use tokio::time::Instant;

use super::ProduceState;
use super::plan::{Plan, ProducePart};

/// Kafka ignores the timeout of a request with acks=1, so a client may send any value.
const MIN_EXEMPTION_WAIT: Duration = Duration::from_secs(2);
/// For how long the forwarded batches of a plan wait for their leaders.
const MAX_FORWARDING: Duration = Duration::from_secs(30);
const NOT_CONFIRMED: &str = "The broker cannot reach the controller, and may have been replaced as the leader";

/// Whether the plan has no batch that an early replacement of this broker could lose. Requests the exemption if a
/// batch needs it.
#[inline]
pub(super) fn admits(plan: &Plan, state: &ProduceState) -> bool {
    if state.failover.admits_unreplicated() || !plan.parts.iter().any(needs_exemption) {
        return true;
    }

    // A single replica has no successor, so its writes do not wait.
    let is_exempt = state.failover.admit_unreplicated(state.clock.monotonic());
    is_exempt || !plan.parts.iter().any(is_unreplicated)
}

/// Whether a batch with acks=0 is for a partition that this broker has handed over. Such batches call off any handover that
/// is not confirmed, so the others can still be appended after a wait.
#[inline]
pub(super) fn needs_forwarding(plan: &Plan) -> bool {
    let mut needs_forwarding = false;
    for request in plan.requests.iter().filter(|request| request.acks == 0) {
        for partition in plan.parts(request).iter().filter(|part| part.is_accepted()).flat_map(|part| &part.partition) {
            Drain::note_acks_0(partition);
            needs_forwarding |= Drain::is_handed_over(partition);
        }
    }
    needs_forwarding
}

/// Sends those batches to their leaders, in order. An error would close the connection, and their producer would lose all
/// that it has sent by then. It finds the successor at its next refresh of the metadata.
pub(super) async fn forward(frames: &[Vec<u8>], plan: &mut Plan, state: &ProduceState) {
    let deadline = Instant::now() + MAX_FORWARDING;
    let Plan { requests, parts, .. } = plan;
    for part in parts.iter_mut().filter(|part| requests[part.frame].acks == 0 && part.is_accepted()) {
        let Some(partition) = &part.partition else { continue };
        let batch = &frames[part.frame][part.batch.clone()];
        match state.coordinators.successors().forward(partition, batch, deadline).await {
            Ok(is_forwarded) => part.replaced = is_forwarded,
            Err(error) => part.fail(error, None),
        }
    }
}

/// Rejects the waiting batches whose partition this broker no longer leads, and those with acks=1 that have waited
/// too long since `started`.
pub(super) fn reject_overdue(plan: &mut Plan, started: Instant) {
    let Plan { requests, parts, .. } = plan;
    for part in parts.iter_mut().filter(|part| is_unreplicated(part)) {
        // A client that times out sends its batch again, so this copy must be rejected well before then.
        let is_late = started.elapsed() >= MIN_EXEMPTION_WAIT.max(requests[part.frame].timeout / 2);
        if let Some(partition) = &part.partition
            && let Err(error) = partition.check_leader(None)
        {
            part.fail(error, None);
        } else if part.awaits_leader && is_late {
            part.fail(ErrorCode::NOT_ENOUGH_REPLICAS, Some(NOT_CONFIRMED));
        }
    }
}

/// Replaces OUT_OF_ORDER_SEQUENCE_NUMBER with NOT_LEADER_OR_FOLLOWER while this broker may have a successor. The gap
/// in the sequence is no error of the producer if the successor has the missing batches.
#[inline]
pub(super) fn redirect_sequence_gaps(plan: &mut Plan, state: &ProduceState) {
    for part in &mut plan.parts {
        if part.error == ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
            && state.failover.may_have_successor(state.clock.monotonic())
        {
            part.error = ErrorCode::NOT_LEADER_OR_FOLLOWER;
        }
    }
}

/// Whether the producer will consider the batch written before the followers have it.
#[inline]
fn is_unreplicated(part: &ProducePart) -> bool {
    !part.awaits_isr && part.partition.as_ref().is_some_and(|it| it.has_followers()) && part.is_accepted()
}

/// Whether an early fencing would lose the batch. A fenced broker rejects writes even to a single replica, and with
/// acks=0 the producer does not repeat them.
#[inline]
fn needs_exemption(part: &ProducePart) -> bool {
    !part.awaits_isr && (is_unreplicated(part) || (!part.awaits_leader && part.is_accepted()))
}
