//! A broker's followers across all its partitions: which of them are silent (unresponsive) or slow, and how long
//! those stay out of the ISRs.
//!
//! # When a follower leaves an ISR early
//!
//! This module is the leader's half: it removes a follower from ISRs before `replica.lag.time.max.ms` has passed.
//! The controller's half is `controller/src/failover.rs`, which fences a silent broker before its session has
//! expired, and moves the leaderships of a slow one.
//!
//! A leader times a follower while a commit waits for it. The wait starts again whenever the follower fetches or
//! takes bytes of a response. The follower leaves the ISR of a partition when all of this holds:
//!
//! - It is [sick](Followers::sick): it has a [`Symptom`], and the current wait has lasted 250 ms.
//! - The partition has a commit that waits for it ([`Leader::leave_behind`](crate::Leader::leave_behind)).
//! - The other followers in that ISR do [clearly better](Sick::better). Otherwise the fault may be the leader's.
//! - The rest of the ISR has `min.insync.replicas` members and at least two, and spans two racks if the ISR did.
//!
//! `broker/src/failover/followers.rs` runs the timer and checks the last condition. It removes no follower if the
//! controller has fast failover off, or if `replica.lag.time.max.ms` is above its default of 30 s.
//!
//! # The states of a follower
//!
//! | state | meaning |
//! |---|---|
//! | well | It has no symptom |
//! | silent | The current wait has lasted 1 s, or 250 ms if the broker does not respond to probes either |
//! | slow | The wait was above 250 ms for more than half of the last 10 s, or the probes find it slow |
//! | excluded | It has left an ISR early, and stays out of those that can spare it until its probation is over |
//!
//! The probation is 10 s of prompt fetches, and doubles with each repeat. A follower that responds to probes gets
//! 4 s more to become silent while it copies a log, or has yet to fetch in a new leader epoch. It also gets four times
//! the [time of the leader's own fsync](Followers::set_own_sync_time), because it fetches only after its own.
//!
//! # Example
//!
//! Broker 1 leads a partition with the ISR 1, 2 and 3, and appends the offsets 100 to 104. Broker 2 fetches from
//! 105. Broker 3 has lost its network, and its last fetch was from 100. After a wait of at most 1 s it is sick, and
//! broker 2 does better. The leader proposes the ISR 1 and 2, and the write is committed when the controller has
//! accepted that. Broker 3 may return once it has caught up and has fetched promptly for 10 s.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use milena_types::{BrokerEpoch, BrokerId};

use crate::delay::{Delay, LATE, Lateness, SILENT, Symptom, TICK, ticks};

/// Extra time for a follower that responds to probes, and has a reason to be late. It may be applying the metadata of a
/// new leader epoch, or copying a log, whose large responses can drain from the socket's buffer for seconds.
const GRACE: u32 = ticks(Duration::from_secs(4));
/// A disk is much slower than another one if it takes this many times as long.
pub const SLOW_DISK_FACTOR: u32 = 4;
/// The time of prompt fetches that ends a first exclusion. It doubles with each repeat.
const FIRST_PROBATION: Duration = Duration::from_secs(10);
/// The longest probation, in multiples of `replica.lag.time.max.ms`.
const MAX_PROBATION_LAGS: u32 = 10;
/// An exclusion this long after the previous one has ended is no repeat.
const REPEAT_WINDOW: Duration = Duration::from_secs(600);

/// A follower that lacks records of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Behind {
    /// The follower.
    pub id: BrokerId,
    /// Whether the commit of those records waits for the follower.
    pub is_awaited: bool,
    /// Whether the follower has fetched in the leader epoch.
    pub has_fetched: bool,
}

/// A follower that should leave the ISRs in which a commit waits for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sick {
    /// The follower.
    pub id: BrokerId,
    /// The reason.
    pub symptom: Symptom,
    /// The followers that do clearly better. The rest of an ISR must be among them.
    pub better: Vec<BrokerId>,
}

/// The time for which a follower is kept out of ISRs.
#[derive(Debug, Clone, Copy)]
pub struct Exclusion {
    /// The last symptom that the follower has shown.
    pub symptom: Symptom,
    ticks_left: u32,
}

impl Exclusion {
    /// How long the follower has yet to fetch promptly.
    pub fn time_left(self) -> Duration {
        TICK * self.ticks_left
    }
}

/// One process of a following broker.
#[derive(Debug, Default)]
struct Follower {
    /// `None` until the follower fetches from this broker.
    epoch: Option<BrokerEpoch>,

    /// Whether the follower has fetched or taken bytes since the last tick.
    is_heard: Arc<AtomicBool>,
    /// The ticks since `is_heard` was last set.
    unheard_ticks: u32,
    /// The ticks since the last Fetch.
    unfetched_ticks: u32,
    /// For how long the leader may hold the last Fetch; `None` once it has responded.
    held_for: Option<Duration>,
    /// Whether a large response since the last Fetch had committed records, so that the follower is copying a log.
    is_copying: bool,

    /// Whether the follower had records to fetch at the last tick.
    is_due: bool,
    /// The length of the current wait, in ticks.
    waited: u32,
    /// The waits, less any [`GRACE`].
    delay: Delay,
    /// The ticks until the follower has been in touch for a second.
    recovering: u32,
    /// The symptom that the probes show.
    probed: Option<Symptom>,

    exclusion: Option<Exclusion>,
    /// The length of the current or last probation.
    probation: Duration,
    /// When the last exclusion ended.
    returned_at: Option<Duration>,
}

impl Follower {
    /// Counts a tick. `behind` has an entry for each partition of which this follower lacks records.
    fn tick<'b>(&mut self, mut behind: impl Iterator<Item = &'b Behind> + Clone, sync_grace: u32) {
        let is_awaited = behind.clone().any(|it| it.is_awaited);
        let is_behind = behind.any(|it| it.has_fetched);

        let is_heard = self.is_heard.swap(false, Ordering::Relaxed);
        self.unheard_ticks = if is_heard { 0 } else { self.unheard_ticks.saturating_add(1) };
        self.unfetched_ticks = self.unfetched_ticks.saturating_add(1);

        // No commit waits for an excluded follower, so it is seen behind only once for each append.
        let is_excluded = self.exclusion.is_some();
        self.is_due = is_awaited || (is_excluded && (is_behind || (self.is_due && !is_heard)));

        // The time in which the leader holds a Fetch does not count, and it may be reading from its disk for longer.
        // That excuse has a limit, because a request whose connection has closed never gets a response.
        let grace = if self.probed.is_none() { GRACE } else { 0 };
        let is_waiting = self.is_due && !is_heard && !self.is_held(LATE + grace);
        self.waited = if is_waiting { self.waited.saturating_add(1) } else { 0 };

        // A follower has a reason to be late if it is copying a log, or has yet to fetch in a new leader epoch.
        let has_grace = self.is_copying || !(is_behind || is_excluded);
        let waited = self.waited.saturating_sub(if has_grace { grace } else { 0 });

        // It may also be waiting for a disk that is as slow as the leader's.
        self.delay.tick(waited.saturating_sub(if self.probed.is_none() { sync_grace } else { 0 }));

        self.recovering = if self.is_out_of_touch() { SILENT } else { self.recovering.saturating_sub(1) };
    }

    /// Whether the follower has stopped fetching or is silent, also while no commit waits for it. Only a Fetch
    /// counts, because the socket's buffer takes a response also while the leader is cut off.
    fn is_out_of_touch(&self) -> bool {
        let has_fetched = self.unfetched_ticks < SILENT - LATE || self.is_held(LATE);
        !has_fetched || self.delay.is_silent() || self.probed == Some(Symptom::Silent)
    }

    /// Whether the leader has yet to respond to the last Fetch, and is at most `extra_ticks` late with that.
    fn is_held(&self, extra_ticks: u32) -> bool {
        self.held_for.is_some_and(|wait| self.unheard_ticks < ticks(wait) + extra_ticks)
    }

    /// Counts a tick of the probation, which a symptom starts again. Returns whether the exclusion is over.
    fn serve_probation(&mut self) -> bool {
        let symptom = self.symptom();
        let Some(exclusion) = &mut self.exclusion else { return false };
        match (self.delay.is_late(), symptom) {
            (true, Some(symptom)) => *exclusion = Exclusion { symptom, ticks_left: ticks(self.probation) },
            // If every late fetch counted, no follower would return to a busy cluster.
            (true, None) => {}
            (false, _) => exclusion.ticks_left = exclusion.ticks_left.saturating_sub(1),
        }
        exclusion.ticks_left == 0
    }

    fn symptom(&self) -> Option<Symptom> {
        // The probes shorten the wait, because a transaction meets several leaders in turn, and must not wait a
        // second at each.
        let is_confirmed = self.probed == Some(Symptom::Silent) && self.delay.is_late();
        if self.delay.is_silent() || is_confirmed {
            return Some(Symptom::Silent);
        }

        let is_slow = self.delay.lateness().is_slow() || self.probed == Some(Symptom::Slow);
        is_slow.then_some(Symptom::Slow)
    }

    fn is_well(&self) -> bool {
        self.epoch.is_some() && self.symptom().is_none()
    }

    /// Whether this follower shows that the fault is with `sick`, and not with the leader.
    fn is_better_than(&self, sick: &Self) -> bool {
        // If neither follower is heard, the fault is more likely the leader's. When that fault ends, the followers
        // return one by one, so the first must have been in touch for a second before it counts.
        let is_heard = self.recovering == 0 && !self.delay.is_late();

        // Under overload all followers are late, so lateness alone counts only if the difference is large.
        let is_clear = sick.delay.is_silent()
            || sick.probed.is_some()
            || sick.delay.lateness().is_slow_beside(self.delay.lateness());
        self.is_well() && is_heard && is_clear
    }
}

/// The brokers that fetch from this one.
#[derive(Debug, Default)]
pub struct Followers {
    brokers: BTreeMap<BrokerId, Follower>,
    /// The ticks that a follower may spend in an fsync.
    sync_grace: u32,
}

impl Followers {
    /// Records a Fetch of a registered broker, and returns whether it is excluded. A new process starts afresh.
    pub fn on_fetch(&mut self, id: BrokerId, epoch: BrokerEpoch, max_wait: Duration) -> bool {
        let Some(follower) = self.brokers.get_mut(&id).filter(|follower| follower.epoch == Some(epoch)) else {
            self.brokers.insert(id, Follower { epoch: Some(epoch), ..Follower::default() });
            return self.on_fetch(id, epoch, max_wait);
        };

        follower.is_heard.store(true, Ordering::Relaxed);
        follower.unfetched_ticks = 0;
        follower.held_for = Some(max_wait);
        follower.is_copying = false;
        follower.exclusion.is_some()
    }

    /// Whether this process of a broker is kept out of ISRs.
    pub fn is_excluded(&self, id: BrokerId, epoch: BrokerEpoch) -> bool {
        self.brokers.get(&id).is_some_and(|follower| follower.epoch == Some(epoch) && follower.exclusion.is_some())
    }

    /// Records the response to a Fetch, and whether it has committed records. Returns the flag to set whenever the
    /// follower takes bytes of it.
    pub fn on_response(&mut self, id: BrokerId, is_copying: bool) -> Option<&Arc<AtomicBool>> {
        let follower = self.brokers.get_mut(&id)?;
        follower.held_for = None;
        // A follower that adds a partition abandons its held Fetch, whose small response may come last.
        follower.is_copying |= is_copying;
        Some(&follower.is_heard)
    }

    /// Records how long an fsync takes on this broker. A follower's wait counts only beyond [`SLOW_DISK_FACTOR`] times that.
    pub fn set_own_sync_time(&mut self, time: Duration) {
        self.sync_grace = ticks(time).saturating_mul(SLOW_DISK_FACTOR);
    }

    /// Counts a [`TICK`]. `behind` covers the partitions that have uncommitted records, or had since the last tick.
    /// Returns the followers whose probation is over, which the caller [releases](Self::release).
    pub fn tick(&mut self, behind: &[Behind], probed: impl Fn(BrokerId) -> Option<Symptom>) -> Vec<BrokerId> {
        // A follower that has never fetched from this broker can hold up a commit too.
        for follower in behind {
            self.brokers.entry(follower.id).or_default();
        }

        let mut recovered = Vec::new();
        for (&id, follower) in &mut self.brokers {
            follower.probed = probed(id);
            follower.tick(behind.iter().filter(|it| it.id == id), self.sync_grace);
            if follower.serve_probation() {
                recovered.push(id);
            }
        }
        recovered
    }

    /// Whether no tick is needed until the next append.
    pub fn is_idle(&self) -> bool {
        self.brokers.values().all(|follower| follower.delay.is_clear() && follower.exclusion.is_none())
    }

    /// The silent and slow followers that are late right now.
    pub fn sick(&self) -> Vec<Sick> {
        let mut sick = Vec::new();
        for (&id, follower) in &self.brokers {
            if follower.delay.is_late()
                && let Some(symptom) = follower.symptom()
            {
                let better = self.ids(|other| other.is_better_than(follower));
                sick.push(Sick { id, symptom, better });
            }
        }
        sick
    }

    /// The followers that are neither silent nor slow.
    pub fn well(&self) -> Vec<BrokerId> {
        self.ids(Follower::is_well)
    }

    fn ids(&self, selects: impl Fn(&Follower) -> bool) -> Vec<BrokerId> {
        self.brokers.iter().filter(|(_, follower)| selects(follower)).map(|(id, _)| *id).collect()
    }

    /// How often this process of a broker was late as a follower.
    pub fn lateness(&self, id: BrokerId, epoch: BrokerEpoch) -> Lateness {
        self.brokers.get(&id).filter(|it| it.epoch == Some(epoch)).map(|it| it.delay.lateness()).unwrap_or_default()
    }

    /// Keeps a follower out of ISRs. Returns its probation, unless it is excluded already.
    pub fn exclude(&mut self, sick: &Sick, now: Duration, max_lag: Duration) -> Option<Duration> {
        let follower = self.brokers.get_mut(&sick.id).filter(|follower| follower.exclusion.is_none())?;

        follower.probation = match follower.returned_at {
            Some(returned_at) if now < returned_at + REPEAT_WINDOW => {
                (follower.probation * 2).min(max_lag * MAX_PROBATION_LAGS)
            }
            _ => FIRST_PROBATION.min(max_lag),
        };
        follower.exclusion = Some(Exclusion { symptom: sick.symptom, ticks_left: ticks(follower.probation) });
        Some(follower.probation)
    }

    /// Ends an exclusion.
    pub fn release(&mut self, id: BrokerId, now: Duration) {
        if let Some(follower) = self.brokers.get_mut(&id)
            && follower.exclusion.take().is_some()
        {
            follower.returned_at = Some(now);
        }
    }

    /// The followers that are kept out of ISRs.
    pub fn excluded(&self) -> Vec<(BrokerId, Exclusion)> {
        self.brokers.iter().filter_map(|(id, follower)| Some((*id, follower.exclusion?))).collect()
    }
}

#[cfg(test)]
mod tests;
