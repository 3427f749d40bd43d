//! What a leader does for a follower's Fetch besides reading: it records the follower's progress, and throttles it.

use std::sync::Arc;
use std::time::Duration;

use milena_acl::{Authorized, kind};
use milena_config::BrokerConfig;
use milena_isr::FollowerFetch;
use milena_net::Outgoing;
use milena_protocol::ErrorCode;
use milena_replica::fetcher::RelayMode;
use milena_replica::partition::Partition;
use milena_types::{BrokerEpoch, BrokerId};

use super::FetchState;
use super::context::Fetch;
use super::read::PartitionRead;
use super::sessions::{FetchPartitions, Slot};
use crate::failover::can_spare;

/// A partition that had nothing to send in this many responses in a row may be parked.
const IDLE_ROUNDS: u8 = 8;
/// The same for a new session, in which all partitions would stay for seconds. Only a follower in the ISR has a second
/// idle round.
const NEW_SESSION_IDLE_ROUNDS: u8 = 2;
/// Partitions that are not parked are recorded as fetched at least this many times per `replica.lag.time.max.ms`.
const REFRESHES_PER_MAX_LAG: u32 = 10;
/// While a session has progress in some partitions, the others are recorded as fetched at this interval.
const REFRESH_INTERVAL: Duration = Duration::from_millis(50);
/// A smaller response fits the buffer of its socket, and takes no time on any link.
const LARGE_RESPONSE_BYTES: usize = 16 << 10;

/// The sender of a replica Fetch.
#[derive(Clone, Copy)]
pub(super) struct Follower {
    pub id: BrokerId,
    broker_epoch: Option<BrokerEpoch>,
}

impl Follower {
    pub(super) fn new(_: Authorized<'_, kind::Cluster>, id: BrokerId, broker_epoch: Option<BrokerEpoch>) -> Self {
        Self { id, broker_epoch }
    }
}

/// Records the offsets of a request from a follower, which may advance high watermarks and expand ISRs.
pub(super) fn record_progress(fetch: &mut Fetch, state: &FetchState, config: &BrokerConfig) {
    let Some(Follower { id, broker_epoch }) = fetch.follower else { return };
    let image = state.metadata.image(&fetch.client.caller);
    let now = state.clock.monotonic();
    let registered = image.cluster().broker(id);
    fetch.crosses_racks = registered.is_some_and(|broker| broker.rack.is_some())
        && image.cluster().crosses_racks(id, state.metadata.node().id);
    let max_lag = config.replica_lag_time_max();
    // A request from before the follower's restart says nothing about its log now.
    let is_stale = registered.zip(broker_epoch).is_some_and(|(broker, epoch)| epoch < broker.epoch);
    let is_eligible = registered.is_some_and(|it| it.is_active() && broker_epoch.is_none_or(|epoch| epoch == it.epoch));
    state.quota.set_rate(config.leader_replication_throttled_rate());
    let is_exceeded = state.quota.is_exceeded(now);
    // If the follower is excluded, the others that can stand in for it.
    let substitutes = registered.filter(|_| !is_stale).and_then(|broker| {
        let mut followers = state.failover.followers.lock();
        let is_excluded = match fetch.relay.is_evidence() {
            true => followers.on_fetch(id, broker.epoch, fetch.max_wait),
            false => followers.is_excluded(id, broker.epoch),
        };
        is_excluded.then(|| followers.well())
    });
    let record = |slot: &mut Slot| {
        let Ok(partition) = &slot.partition else { return };
        let stays_out = |well| partition.does_without(id, |isr| can_spare(image.cluster(), partition, isr, id, well));
        let is_eligible = is_eligible && !substitutes.as_deref().is_some_and(stays_out);
        let released = (fetch.relay == RelayMode::Pointers).then(|| partition.relay().released_offset(slot.offset));
        let fetch =
            FollowerFetch { id, broker_epoch, is_eligible, offset: slot.offset, log_start: slot.log_start, released };
        let recorded = match is_stale {
            true => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            false => partition.record_follower_fetch(fetch, slot.epochs(), now, max_lag),
        };
        if recorded.is_ok_and(|recorded| recorded.has_proposed) {
            state.isr_changes.submit(partition);
        }
        if slot.sent_high_watermark < 0 && recorded.is_ok() {
            partition.repair().note_resumed_fetch(id, slot.offset, slot.max_bytes);
        }
        let is_in_sync = recorded.is_ok_and(|recorded| recorded.is_in_sync);
        slot.is_in_sync = is_in_sync;
        // Kafka would have kept a follower that left early in the ISR, and so unthrottled, while it is within the lag limit.
        let left_early = || {
            let left_at = state.failover.left_isr_at(image.cluster(), partition.id(), id);
            left_at.is_some_and(|at| now.saturating_sub(partition.caught_up_at(id).unwrap_or(at)) <= max_lag)
        };
        slot.is_throttled = is_exceeded && !is_in_sync && is_listed_as_throttled(partition, state) && !left_early();
        slot.follower_error = recorded.err();
        if !is_in_sync {
            slot.idle_rounds = 0;
        }
    };
    let mut partitions = fetch.partitions.lock();
    if !is_stale {
        partitions.note_request(now, fetch.relay);
    }
    let interval = max_lag / REFRESHES_PER_MAX_LAG;
    let skips_unchanged = is_eligible
        && now.saturating_sub(partitions.recorded_at) < interval.min(REFRESH_INTERVAL)
        && partitions.slots().iter().any(|slot| slot.idle_rounds == 0);
    if !skips_unchanged {
        partitions.recorded_at = now;
    }
    // A slot of a follower outside the ISR never has a second idle round.
    partitions.slots().iter_mut().filter(|slot| !skips_unchanged || slot.idle_rounds <= 1).for_each(record);
}

fn is_listed_as_throttled(partition: &Partition, state: &FetchState) -> bool {
    partition.settings().leader_throttled.contains(partition.index, state.metadata.node().id)
}

/// Counts the bytes of a response towards the throttle, and the rounds in which a partition had none. From here on,
/// a delay is the follower's.
pub(super) fn note_response(
    follower: Follower,
    relay: RelayMode,
    slots: &mut [Slot],
    reads: &[PartitionRead],
    state: &FetchState,
    out: &mut Outgoing,
) {
    let mut bytes = 0;
    let mut throttled_bytes = 0;
    for (slot, read) in slots.iter_mut().zip(reads) {
        bytes += read.len();
        let is_empty = !read.has_records() && read.error == ErrorCode::NONE && !read.is_redirected();
        slot.idle_rounds = if is_empty { slot.idle_rounds.saturating_add(1) } else { 0 };
        if read.partition.as_ref().is_some_and(|partition| is_listed_as_throttled(partition, state)) {
            throttled_bytes += read.len() as u64;
        }
    }
    if throttled_bytes > 0 {
        state.quota.record(throttled_bytes, state.clock.monotonic());
    }
    if !relay.is_evidence() {
        return;
    }
    let is_large = bytes >= LARGE_RESPONSE_BYTES;
    let lacks_committed = |slot: &Slot| slot.partition.as_ref().is_ok_and(|it| slot.offset < it.high_watermark());
    let is_copying = is_large && slots.iter().any(lacks_committed);
    if let Some(progress) = state.failover.followers.lock().on_response(follower.id, is_copying).filter(|_| is_large) {
        out.progress = Some(Arc::clone(progress));
    }
}

/// Parks the idle partitions of a follower's session after a response.
pub(super) fn park_idle(follower: Follower, partitions: &mut FetchPartitions) {
    let is_new = partitions.newest_request() < u64::from(IDLE_ROUNDS);
    let rounds = if is_new { NEW_SESSION_IDLE_ROUNDS } else { IDLE_ROUNDS };
    partitions.park(follower.id, |slot| is_idle(slot, rounds));
}

/// Whether the follower knows all there is to know of a partition until its waiters are woken.
fn is_idle(slot: &Slot, min_rounds: u8) -> bool {
    slot.idle_rounds >= min_rounds
        && slot.partition.as_ref().is_ok_and(|partition| {
            (slot.offset, slot.sent_high_watermark) == (partition.log_end_offset(), slot.offset.0)
                && slot.sent_log_start == partition.log_start_offset().0
                && partition.check_leader(slot.epochs().current).is_ok()
                && !partition.is_retired()
        })
}
