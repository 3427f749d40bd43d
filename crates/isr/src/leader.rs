//! A leader's view of its followers during one leader epoch: the ISR, and how far the high watermark may advance.
//!
//! # When a write with acks=all is answered
//!
//! The write succeeds once the high watermark has passed its last record. `replica` advances the high watermark up
//! to [`Leader::high_watermark_limit`], as far as its own log waits for no fsync. That limit is the lowest fetch
//! offset of the awaited followers, because a Fetch from an offset acknowledges every record below it. While the
//! ISR is smaller than `min.insync.replicas`, the high watermark stands still. The write fails if this broker's
//! leadership ends first, which its [`CommitTicket`](crate::CommitTicket) detects, or if the request times out.
//! It also fails if an fsync fails or the partition is removed. A committed write gets NOT_ENOUGH_REPLICAS_AFTER_APPEND
//! if the ISR is too small by then.
//!
//! # The states of a follower
//!
//! | state | meaning | awaited |
//! |---|---|---|
//! | out of sync | It is outside the ISR, and lags too far or may not join | no |
//! | joining | It is outside the ISR, but may join and is within `replica.lag.time.max.ms` | yes |
//! | proposed | It has fetched all committed records, and the leader has proposed to add it | yes |
//! | in sync | It is in the ISR that the controller has confirmed | yes |
//! | leaving | It lags too far, or is silent or slow, and the leader has proposed to remove it | yes |
//!
//! Only the controller changes the ISR. The leader proposes one change at a time (KIP-497). Until it knows the
//! outcome, a record is committed only when the members of both the old and the proposed ISR have it.
//!
//! # Example
//!
//! Broker 1 leads, the ISR is 1, 2 and 3, `min.insync.replicas` is 2, and all logs end at offset 100.
//!
//! 1. A producer appends the offsets 100 to 104. Its write waits for the high watermark 105.
//! 2. Broker 2 receives the records, and fetches from 105. The limit is still 100, the fetch offset of broker 3.
//! 3. If broker 3 fetches from 105 too, the limit becomes 105, and the producer gets its response.
//! 4. If broker 3 has stopped instead, [`Leader::check_lag`] proposes the ISR 1 and 2 after
//!    `replica.lag.time.max.ms`, or [`Leader::leave_behind`] does so earlier (see `followers.rs`). The limit stays
//!    at 100, because the controller could still elect broker 3. It becomes 105 once the controller has accepted.

use std::ops::Range;
use std::time::Duration;

use milena_types::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionEpoch};

use crate::followers::Behind;
use crate::leadership::Leadership;
use crate::session_clock::SessionClock;

/// The leader's own offsets.
#[derive(Debug, Clone, Copy)]
pub struct LogOffsets {
    /// The high watermark.
    pub high_watermark: Offset,
    /// The log end offset.
    pub log_end: Offset,
}

/// A follower's Fetch of one partition, whose log does not diverge from the leader's.
#[derive(Debug, Clone, Copy)]
pub struct FollowerFetch {
    /// The follower.
    pub id: BrokerId,
    /// The follower's broker epoch, which Fetch has from v15 on.
    pub broker_epoch: Option<BrokerEpoch>,
    /// Whether the follower may join the ISR: it is registered with that epoch, and neither fenced nor shutting down.
    pub is_eligible: bool,
    /// The fetch offset. The follower has every record below it.
    pub offset: Offset,
    /// The follower's log start offset.
    pub log_start: Offset,
    /// If the follower asks for the relay, the offset from which the leader still withholds records from it.
    pub released: Option<Offset>,
}

/// The ISR that a leader asks the controller for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IsrProposal {
    /// The leader epoch in which it was proposed.
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch that it is based on.
    pub partition_epoch: PartitionEpoch,
    /// The members, each follower with the broker epoch of its last fetch (KIP-903).
    pub isr: Vec<(BrokerId, Option<BrokerEpoch>)>,
}

/// The controller's response to an [`IsrProposal`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AlterPartitionOutcome {
    /// The partition now has this state.
    Accepted {
        /// The new partition epoch.
        partition_epoch: PartitionEpoch,
        /// The new ISR.
        isr: Vec<BrokerId>,
    },
    /// The partition is unchanged.
    Rejected,
}

#[derive(Debug, Clone)]
struct Follower {
    id: BrokerId,
    /// `None` until the follower fetches in this leader epoch.
    last_fetch: Option<LastFetch>,
    /// The last time at which the follower is known to have had the leader's whole log.
    caught_up_at: Option<Duration>,
    /// Set while the follower's fetches are not recorded, because it has the whole log. See [`Leader::park`].
    parked: Option<SessionClock>,
    /// Not in the ISR, but eligible and within the lag limit. The high watermark waits for it, or it might never reach a
    /// busy leader's.
    is_joining: bool,
    /// See [`Leadership::lost`].
    is_lost: bool,
}

#[derive(Debug, Clone, Copy)]
struct LastFetch {
    fetch: FollowerFetch,
    at: Duration,
    /// The offset that the follower must reach to have caught up with the time `at`.
    leader_end: Offset,
}

impl Follower {
    fn new(id: BrokerId) -> Self {
        Self { id, last_fetch: None, caught_up_at: None, parked: None, is_joining: false, is_lost: false }
    }

    fn log_end(&self) -> Option<Offset> {
        self.last_fetch.map(|last| last.fetch.offset)
    }

    /// Ends the parking. The follower had the whole log until the last request of its session.
    fn unpark(&mut self) {
        if let Some(session) = self.parked.take() {
            self.caught_up_at = self.caught_up_at.max(Some(session.get()));
        }
    }

    /// Whether the follower has the whole log, or had it at most `max_lag` ago.
    fn is_within_lag(&self, leader_end: Offset, now: Duration, max_lag: Duration) -> bool {
        self.log_end() == Some(leader_end) || self.caught_up_at.is_some_and(|at| now.saturating_sub(at) <= max_lag)
    }
}

/// The state of a leader. `now` is a monotonic clock, and `max_lag` is `replica.lag.time.max.ms`.
#[derive(Debug, Clone)]
pub struct Leader {
    id: BrokerId,
    leader_epoch: LeaderEpoch,
    partition_epoch: PartitionEpoch,
    epoch_start: Offset,
    isr: Vec<BrokerId>,
    followers: Vec<Follower>,
    proposal: Option<IsrProposal>,
}

impl Leader {
    /// Broker `id` leads from `log_end` on.
    pub(crate) fn new(id: BrokerId, leadership: &Leadership, log_end: Offset) -> Self {
        let mut leader = Self {
            id,
            leader_epoch: leadership.leader_epoch,
            partition_epoch: leadership.partition_epoch,
            epoch_start: log_end,
            isr: Vec::new(),
            followers: Vec::with_capacity(leadership.replicas.len().saturating_sub(1)),
            proposal: None,
        };
        leader.apply(leadership);
        leader
    }

    /// Applies metadata of the same leader epoch, unless a response of the controller was newer.
    pub(crate) fn apply(&mut self, leadership: &Leadership) {
        if leadership.partition_epoch < self.partition_epoch {
            return;
        }

        // A reassignment adds and removes replicas.
        self.followers.retain(|follower| leadership.replicas.contains(&follower.id));
        for &id in &leadership.replicas {
            if id != self.id && !self.has_follower(id) {
                self.followers.push(Follower::new(id));
            }
        }

        for follower in &mut self.followers {
            follower.is_lost = leadership.lost.contains(&follower.id);
            follower.is_joining &= !follower.is_lost;
        }

        if leadership.partition_epoch > self.partition_epoch {
            // The controller has accepted the proposal by now, or never will.
            self.proposal = None;
        }
        self.set_isr(leadership.partition_epoch, &leadership.isr);
    }

    fn set_isr(&mut self, partition_epoch: PartitionEpoch, isr: &[BrokerId]) {
        self.partition_epoch = partition_epoch;
        isr.clone_into(&mut self.isr);
        for follower in &mut self.followers {
            follower.is_joining &= !isr.contains(&follower.id);
        }
    }

    /// Records a follower's progress. Returns whether that has led to a [`proposal`](Self::proposal).
    ///
    /// # Panics
    /// If the broker is not a [follower](Self::has_follower), or fetches from beyond the log end.
    pub fn on_fetch(&mut self, fetch: FollowerFetch, log: LogOffsets, now: Duration, max_lag: Duration) -> bool {
        let FollowerFetch { id, offset, .. } = fetch;
        assert!(offset <= log.log_end, "follower {id} is ahead of its leader: {offset} > {}", log.log_end);
        let follower = self.followers.iter_mut().find(|follower| follower.id == id).expect("the caller has checked");
        follower.unpark();

        // The relay always withholds the end of a busy log, but only from members of the ISR. Such a follower has
        // caught up when it has all that was released.
        let leader_end = match fetch.released {
            Some(released) if self.isr.contains(&id) => released.min(log.log_end),
            _ => log.log_end,
        };

        // On a busy partition a follower is always behind. If it has reached the log end as of its previous fetch,
        // it has caught up with the time of that fetch.
        let previous = follower.last_fetch.replace(LastFetch { fetch, at: now, leader_end });
        let caught_up_at = match previous {
            _ if offset >= leader_end => Some(now),
            Some(previous) if offset >= previous.leader_end => Some(previous.at),
            _ => None,
        };
        follower.caught_up_at = follower.caught_up_at.max(caught_up_at);

        let may_join = fetch.is_eligible && !self.isr.contains(&id) && !follower.is_lost;
        follower.is_joining = may_join && follower.is_within_lag(log.log_end, now, max_lag);

        // A member of the ISR can be elected, so it needs every committed record. The previous leader may have
        // committed records that are above this one's high watermark, up to the start of this epoch.
        let has_committed_records = offset >= log.high_watermark.max(self.epoch_start);
        let joins = may_join && has_committed_records && self.proposal.is_none();
        if joins {
            // The new member gets the whole lag limit to reach the log end.
            follower.caught_up_at = Some(now);
            self.propose(&[&self.isr[..], &[id]].concat());
        }
        joins
    }

    /// Counts each request of a follower's session as a fetch from the log end, until the log grows or a fetch is recorded.
    /// Returns false, and does nothing, unless the follower is in the ISR and was last recorded with this `log`.
    pub fn park(&mut self, id: BrokerId, log: Range<Offset>, session: &SessionClock) -> bool {
        let is_recorded = |it: &Follower| it.last_fetch.is_some_and(|it| (it.fetch.log_start..it.fetch.offset) == log);
        let follower = self.followers.iter_mut().find(|it| it.id == id && self.isr.contains(&id) && is_recorded(it));
        let Some(follower) = follower else { return false };

        follower.parked = Some(session.clone());
        true
    }

    /// Finds the followers that lag too far. Call it regularly. `is_active` tells whether a broker is neither fenced nor
    /// shutting down. Returns whether there is a new [`proposal`](Self::proposal).
    pub fn check_lag(
        &mut self,
        log_end: Offset,
        now: Duration,
        max_lag: Duration,
        is_active: impl Fn(BrokerId) -> bool,
    ) -> bool {
        let mut lagging = Vec::new();
        for follower in &mut self.followers {
            // The log has grown, so the requests of a parked follower's session no longer show that it has
            // caught up.
            if follower.log_end() != Some(log_end) {
                follower.unpark();
            }

            if self.isr.contains(&follower.id) {
                // A member that has not fetched from this leader yet has the whole lag limit to do so.
                follower.caught_up_at.get_or_insert(now);
                if !follower.is_within_lag(log_end, now, max_lag) {
                    lagging.push(follower.id);
                }
            } else if follower.is_joining {
                follower.is_joining = follower.is_within_lag(log_end, now, max_lag) && is_active(follower.id);
            }
        }

        // If another proposal is in flight, a later check finds the same followers again.
        let shrinks = !lagging.is_empty() && self.proposal.is_none();
        if shrinks {
            let remaining: Vec<_> = self.isr.iter().copied().filter(|id| !lagging.contains(id)).collect();
            self.propose(&remaining);
        }
        shrinks
    }

    /// Whether no [check](Self::check_lag) can change anything while the log ends here and no fetch is recorded.
    pub fn is_settled(&self, log_end: Offset) -> bool {
        self.followers.iter().all(|it| !it.is_joining && (!self.is_in_sync(it.id) || it.log_end() == Some(log_end)))
    }

    /// Each follower, and whether it is in the ISR and has asked for the relay in its last fetch.
    pub fn relay_use(&self) -> impl Iterator<Item = (BrokerId, bool)> + Clone {
        let has_asked = |follower: &Follower| follower.last_fetch.is_some_and(|last| last.fetch.released.is_some());
        self.followers.iter().map(move |it| (it.id, has_asked(it) && self.is_in_sync(it.id)))
    }

    /// The followers that lack records.
    pub fn behind(&self, log_end: Offset) -> impl Iterator<Item = Behind> {
        let behind = self.followers.iter().filter(move |it| it.log_end() < Some(log_end));
        behind.map(|it| Behind {
            id: it.id,
            is_awaited: it.is_joining || self.is_in_sync(it.id),
            has_fetched: it.last_fetch.is_some(),
        })
    }

    /// Stops waiting for a follower that holds up a commit, if `can_spare` accepts the ISR. A member leaves by a
    /// [`proposal`](Self::proposal). Returns whether anything has changed.
    pub fn leave_behind(&mut self, id: BrokerId, log_end: Offset, can_spare: impl FnOnce(&[BrokerId]) -> bool) -> bool {
        let is_in_sync = self.is_in_sync(id);
        let Some(follower) = self.followers.iter_mut().find(|follower| follower.id == id) else { return false };
        let holds_up = (is_in_sync || follower.is_joining) && follower.log_end() < Some(log_end);
        if !holds_up || self.proposal.is_some() || !can_spare(&self.isr) {
            return false;
        }

        // A joining follower is awaited only by this leader's choice. A member is awaited until the controller
        // has removed it.
        follower.is_joining = false;
        if is_in_sync {
            let remaining = Vec::from_iter(self.isr.iter().copied().filter(|member| *member != id));
            self.propose(&remaining);
        }
        true
    }

    fn propose(&mut self, isr: &[BrokerId]) {
        debug_assert!(self.proposal.is_none(), "the ISR {isr:?} is proposed during {:?}", self.proposal);

        let epoch_of = |id| self.follower(id)?.last_fetch?.fetch.broker_epoch;
        let isr = isr.iter().map(|&id| (id, epoch_of(id))).collect();
        self.proposal =
            Some(IsrProposal { leader_epoch: self.leader_epoch, partition_epoch: self.partition_epoch, isr });
    }

    /// The change of the ISR whose outcome is not known yet.
    pub fn proposal(&self) -> Option<&IsrProposal> {
        self.proposal.as_ref()
    }

    /// Applies the response to `sent`, unless newer metadata has settled it already.
    pub fn on_alter_partition(&mut self, sent: &IsrProposal, outcome: &AlterPartitionOutcome) {
        if self.proposal.as_ref() != Some(sent) {
            return;
        }

        self.proposal = None;
        if let AlterPartitionOutcome::Accepted { partition_epoch, isr } = outcome {
            self.set_isr(*partition_epoch, isr);
        }
    }

    /// The offset up to which the followers let the high watermark advance: the lowest fetch offset of those that
    /// are in the ISR, in the proposed ISR, or joining. It is `Offset::MAX` if no follower is awaited.
    ///
    /// Under min ISR it is `Offset::MIN`. The high watermark then stands still, so that the eligible leader replicas
    /// keep every committed record (KIP-966).
    #[inline]
    pub fn high_watermark_limit(&self, min_isr: usize) -> Offset {
        if self.is_under_min_isr(min_isr) {
            return Offset::MIN;
        }

        // A follower that has not fetched in this leader epoch has acknowledged nothing.
        let awaited = self.followers.iter().filter(|it| it.is_joining || self.may_be_in_sync(it.id));
        awaited.map(|follower| follower.log_end().unwrap_or(Offset::MIN)).min().unwrap_or(Offset::MAX)
    }

    /// Whether the broker is in the ISR, or in the proposed one.
    #[inline]
    fn may_be_in_sync(&self, id: BrokerId) -> bool {
        self.is_in_sync(id) || self.proposal.iter().flat_map(|it| &it.isr).any(|(member, _)| *member == id)
    }

    /// Whether each follower that a clean election could choose has a recorded fetch after `time`.
    pub fn have_successors_fetched(&self, time: Duration, min_isr: usize) -> bool {
        let mut successors = self.followers.iter().filter(|it| self.may_succeed(it.id, min_isr));
        successors.all(|follower| follower.last_fetch.is_some_and(|last| last.at > time))
    }

    /// The followers that a clean election could choose.
    pub fn successors(&self, min_isr: usize) -> Vec<BrokerId> {
        self.followers.iter().map(|it| it.id).filter(|id| self.may_succeed(*id, min_isr)).collect()
    }

    /// Under min ISR, any follower may be an eligible leader replica.
    fn may_succeed(&self, id: BrokerId, min_isr: usize) -> bool {
        self.is_under_min_isr(min_isr) || self.may_be_in_sync(id)
    }

    /// Whether the partition has other replicas.
    pub fn has_followers(&self) -> bool {
        !self.followers.is_empty()
    }

    /// Whether the ISR is smaller than `min.insync.replicas`, which the replication factor caps.
    #[inline]
    pub fn is_under_min_isr(&self, min_isr: usize) -> bool {
        self.isr.len() < min_isr.min(self.followers.len() + 1)
    }

    /// The lowest log start offset of the followers that are alive; -1 while one of them has not fetched.
    pub fn followers_log_start(&self, is_alive: impl Fn(BrokerId) -> bool) -> Option<Offset> {
        let alive = self.followers.iter().filter(|follower| is_alive(follower.id));
        alive.map(|follower| follower.last_fetch.map_or(Offset(-1), |last| last.fetch.log_start)).min()
    }

    /// Of the `candidates` in the ISR whose log has `offset`, the one that has replicated the most (KIP-392).
    pub fn most_caught_up(&self, candidates: &[BrokerId], offset: Offset) -> Option<BrokerId> {
        let in_sync = self.followers.iter().filter(|it| candidates.contains(&it.id) && self.is_in_sync(it.id));
        let fetches = in_sync.filter_map(|follower| Some(follower.last_fetch?.fetch));
        let has_offset = fetches.filter(|fetch| (fetch.log_start..=fetch.offset).contains(&offset));
        has_offset.max_by_key(|fetch| fetch.offset).map(|fetch| fetch.id)
    }

    /// When a follower last had the whole log in this leader epoch.
    pub fn caught_up_at(&self, id: BrokerId) -> Option<Duration> {
        self.follower(id)?.caught_up_at
    }

    /// When a follower last fetched in this leader epoch.
    pub fn last_fetch_time(&self, id: BrokerId) -> Option<Duration> {
        Some(self.follower(id)?.last_fetch?.at)
    }

    /// The log end offset at which this leader epoch began.
    pub fn epoch_start(&self) -> Offset {
        self.epoch_start
    }

    /// The ISR, as the controller last confirmed it.
    pub fn isr(&self) -> &[BrokerId] {
        &self.isr
    }

    /// Whether the broker is in the confirmed [ISR](Self::isr).
    #[inline]
    pub fn is_in_sync(&self, id: BrokerId) -> bool {
        self.isr.contains(&id)
    }

    /// Whether the broker is one of the other assigned replicas.
    #[inline]
    pub fn has_follower(&self, id: BrokerId) -> bool {
        self.follower(id).is_some()
    }

    fn follower(&self, id: BrokerId) -> Option<&Follower> {
        self.followers.iter().find(|follower| follower.id == id)
    }
}

#[cfg(test)]
mod tests;
