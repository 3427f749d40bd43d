//! What a leader does for a follower's Fetch besides reading: it records the follower's progress, and throttles it.

use std::sync::Arc;
use std::time::Duration;

use milena_acl::{Authorized, kind};
use milena_config::BrokerConfig;
use milena_isr::FollowerFetch;
use milena_metadata::Cluster;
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
    let Some(follower @ Follower { id, broker_epoch }) = fetch.follower else { return };
    let image = state.metadata.image(&fetch.client.caller);
    let cluster = image.cluster();
    let now = state.clock.monotonic();
    let max_lag = config.replica_lag_time_max();

    let registered = cluster.broker(id);
    fetch.crosses_racks =
        registered.is_some_and(|broker| broker.rack.is_some()) && cluster.crosses_racks(id, state.metadata.node().id);
    let is_stale = registered.zip(broker_epoch).is_some_and(|(broker, epoch)| epoch < broker.epoch);
    let is_eligible = registered.is_some_and(|it| it.is_active() && broker_epoch.is_none_or(|epoch| epoch == it.epoch));

    state.quota.set_rate(config.leader_replication_throttled_rate());
    let is_quota_exceeded = state.quota.is_exceeded(now);
    let substitutes = match registered {
        Some(broker) if !is_stale => time_follower(id, broker.epoch, fetch, state),
        _ => None,
    };
    let request = FollowerRequest {
        follower,
        relay: fetch.relay,
        is_stale,
        is_eligible,
        is_quota_exceeded,
        substitutes: substitutes.as_deref(),
        now,
        max_lag,
    };

    let mut partitions = fetch.partitions.lock();
    if !is_stale {
        partitions.note_request(now, fetch.relay);
    }

    // While some partitions have progress, the idle ones are recorded only at an interval, not in every request.
    let interval = max_lag / REFRESHES_PER_MAX_LAG;
    let skips_unchanged = is_eligible
        && now.saturating_sub(partitions.recorded_at) < interval.min(REFRESH_INTERVAL)
        && partitions.slots().iter().any(|slot| slot.idle_rounds == 0);
    if !skips_unchanged {
        partitions.recorded_at = now;
    }

    for slot in partitions.slots() {
        // A slot of a follower outside the ISR never has a second idle round.
        if !skips_unchanged || slot.idle_rounds <= 1 {
            request.record(slot, cluster, state);
        }
    }
}

/// Passes the request to early failover, which times the followers. If that keeps this follower out of ISRs, returns
/// the followers that can stand in for it.
#[inline]
fn time_follower(id: BrokerId, epoch: BrokerEpoch, fetch: &Fetch, state: &FetchState) -> Option<Vec<BrokerId>> {
    let mut followers = state.failover.followers.lock();
    let is_excluded = if fetch.relay.is_evidence() {
        followers.on_fetch(id, epoch, fetch.max_wait)
    } else {
        followers.is_excluded(id, epoch)
    };
    is_excluded.then(|| followers.well())
}

/// The facts of a follower's request that apply to all its partitions.
struct FollowerRequest<'r> {
    follower: Follower,
    relay: RelayMode,
    /// Whether the request is from before the follower's restart, and so says nothing about its log now.
    is_stale: bool,
    /// Whether the follower's registration lets it join ISRs.
    is_eligible: bool,
    /// Whether `leader.replication.throttled.rate` is exceeded.
    is_quota_exceeded: bool,
    /// See [`time_follower`].
    substitutes: Option<&'r [BrokerId]>,
    now: Duration,
    /// `replica.lag.time.max.ms`.
    max_lag: Duration,
}

impl FollowerRequest<'_> {
    /// Records the follower's progress in one partition, and leaves the outcome in the slot for the read.
    #[inline]
    fn record(&self, slot: &mut Slot, cluster: &Cluster, state: &FetchState) {
        let Ok(partition) = &slot.partition else { return };
        let Follower { id, broker_epoch } = self.follower;

        let is_eligible = self.is_eligible && !self.stays_out_of_isr(partition, cluster);
        let released = (self.relay == RelayMode::Pointers).then(|| partition.relay().released_offset(slot.offset));
        let fetch =
            FollowerFetch { id, broker_epoch, is_eligible, offset: slot.offset, log_start: slot.log_start, released };
        let recorded = if self.is_stale {
            Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)
        } else {
            partition.record_follower_fetch(fetch, slot.epochs(), self.now, self.max_lag)
        };

        if recorded.is_ok_and(|recorded| recorded.has_proposed) {
            state.isr_changes.submit(partition);
        }
        // The slot is new. A follower adds a partition again after it has rejected a batch, which may be damaged here.
        if slot.sent_high_watermark < 0 && recorded.is_ok() {
            partition.repair().note_resumed_fetch(id, slot.offset, slot.max_bytes);
        }

        let is_in_sync = recorded.is_ok_and(|recorded| recorded.is_in_sync);
        slot.is_in_sync = is_in_sync;
        slot.is_throttled = self.is_quota_exceeded
            && !is_in_sync
            && is_listed_as_throttled(partition, state)
            && !self.has_left_isr_early(partition, cluster, state);
        slot.follower_error = recorded.err();
        if !is_in_sync {
            slot.idle_rounds = 0;
        }
    }

    /// Whether early failover excludes the follower, and the partition's ISR is safe without it.
    #[inline]
    fn stays_out_of_isr(&self, partition: &Partition, cluster: &Cluster) -> bool {
        let Some(substitutes) = self.substitutes else { return false };
        let id = self.follower.id;
        partition.does_without(id, |isr| can_spare(cluster, partition, isr, id, substitutes))
    }

    /// Whether the follower has left the ISR early and is still within the lag limit. Kafka would have kept it in the
    /// ISR, and so would not throttle it.
    fn has_left_isr_early(&self, partition: &Partition, cluster: &Cluster, state: &FetchState) -> bool {
        let id = self.follower.id;
        let Some(left_at) = state.failover.left_isr_at(cluster, partition.id(), id) else { return false };
        let caught_up_at = partition.caught_up_at(id).unwrap_or(left_at);
        self.now.saturating_sub(caught_up_at) <= self.max_lag
    }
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
        slot.count_round(read.is_idle());
        if read.partition.as_ref().is_some_and(|partition| is_listed_as_throttled(partition, state)) {
            throttled_bytes += read.len() as u64;
        }
    }

    if throttled_bytes > 0 {
        state.quota.record(throttled_bytes, state.clock.monotonic());
    }

    // A relay fetcher also waits for the store, so its timing says nothing about its broker.
    if !relay.is_evidence() {
        return;
    }
    let is_large = bytes >= LARGE_RESPONSE_BYTES;
    let lacks_committed = |slot: &Slot| slot.partition.as_ref().is_ok_and(|it| slot.offset < it.high_watermark());
    let is_copying = is_large && slots.iter().any(lacks_committed);
    if let Some(progress) = state.failover.followers.lock().on_response(follower.id, is_copying)
        && is_large
    {
        out.progress = Some(Arc::clone(progress));
    }
}

/// Parks the idle partitions of a follower's session after a response.
pub(super) fn park_idle(fetch: &Fetch, partitions: &mut FetchPartitions) {
    let is_new = partitions.newest_request() < u64::from(IDLE_ROUNDS);
    let rounds = if is_new { NEW_SESSION_IDLE_ROUNDS } else { IDLE_ROUNDS };
    partitions.park(|| fetch.terms(), |slot| is_idle(slot, rounds));
}

/// Whether the follower knows all there is to know of a partition until its waiters are woken.
fn is_idle(slot: &Slot, min_rounds: u8) -> bool {
    slot.idle_rounds >= min_rounds
        && slot.partition.as_ref().is_ok_and(|partition| {
            slot.offset == partition.log_end_offset()
                && slot.sent_high_watermark == slot.offset.0
                && slot.sent_log_start == partition.log_start_offset().0
                && partition.check_leader(slot.epochs().current).is_ok()
                && !partition.is_retired()
        })
}
