//! Turns observations and the time into steps, without I/O. Each decision follows from the present state of the cluster, so
//! a step that fails is simply decided again.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::time::Duration;

use milena_client::TopicPartition;
use milena_client::admin::Reassignment;
use tokio::time::Instant;

use super::Options;
use super::brokers::Brokers;
use super::event::{Event, FillObstacle, Obstacle, Progress, Unfit};
use super::fill::Fill;
use super::observation::{Overview, Survey};
use super::plan::{Move, Planner};
use crate::recovery::Impact;

/// Between surveys while moves run.
const BUSY_SURVEY_INTERVAL: Duration = Duration::from_secs(10);
/// The same while a broker is lost or waits to be filled. A lost broker may get replicas of new topics.
const SURVEY_INTERVAL: Duration = Duration::from_secs(30);
/// How long the lag of a move may stay at or above its lowest value.
const STALL_TIMEOUT: Duration = Duration::from_mins(5);
/// How long a broker's metadata may take to show the end of a move.
const METADATA_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a rejected move leaves its place in the batch to others.
const REJECTION_BACKOFF: Duration = Duration::from_mins(1);

type Obstacles = BTreeMap<TopicPartition, Obstacle>;

/// The changes that the driver must make.
#[derive(Default)]
pub(super) struct Steps {
    pub(super) cancel: Vec<TopicPartition>,
    pub(super) start: Vec<Move>,
    /// The partitions whose preferred leader is to be elected.
    pub(super) elect: Vec<TopicPartition>,
}

/// A move that the loop has started or resumed.
struct Running {
    planned: Move,
    /// When it was started, or last listed by the controller.
    listed_at: Instant,
    /// In bytes.
    lowest_lag: i64,
    progressed_at: Instant,
    is_cancelled: bool,
}

impl Running {
    fn new(planned: Move, now: Instant) -> Self {
        Self { planned, listed_at: now, lowest_lag: i64::MAX, progressed_at: now, is_cancelled: false }
    }

    /// Notes the progress, and returns the obstacle once there has been none for too long.
    fn check(&mut self, survey: &Survey, planner: &Planner<'_>, now: Instant) -> Option<Obstacle> {
        let name = &self.planned.name;
        let copied = self.planned.adding().map(|id| survey.replica_size(name, id)).min().flatten();
        if let Some((size, copied)) = survey.size(name).zip(copied)
            && size - copied < self.lowest_lag
        {
            self.lowest_lag = size - copied;
            self.progressed_at = now;
        }
        if now - self.progressed_at < STALL_TIMEOUT {
            return None;
        }

        let partition = &survey.partitions[name];
        let unfit = |id| planner.unfit(id, 0).or(partition.offline.contains(&id).then_some(Unfit::FailedDirectory));
        let unfit = self.planned.adding().filter_map(|id| Some((id, unfit(id)?))).collect::<BTreeMap<_, _>>();
        Some(match partition.leader {
            None => Obstacle::Offline,
            Some(_) if unfit.is_empty() => Obstacle::Stalled,
            Some(_) => Obstacle::Destination(unfit),
        })
    }
}

#[derive(Default)]
pub(super) struct Engine {
    options: Options,
    /// `None` in a single run, which fills no broker.
    after: Option<Duration>,
    max_moving: usize,
    brokers: Brokers,
    running: BTreeMap<TopicPartition, Running>,
    /// The partitions whose move was cancelled, until another one starts.
    cancelled: BTreeSet<TopicPartition>,
    rejected: BTreeMap<TopicPartition, (String, Instant)>,
    /// The destinations that a policy has refused, while others are tried.
    refused: BTreeMap<TopicPartition, Vec<i32>>,
    /// Those of the last survey, which have been reported.
    obstacles: Obstacles,
    /// The number of partitions in the last survey that had an obstacle or a lost replica.
    unhealed: usize,
    /// The brokers that had replicas in the last survey, apart from those that were being healed away.
    loaded: BTreeSet<i32>,
    fill: Fill,
    /// The bytes of the moves that have completed since the loop last had none.
    moved_bytes: i64,
    /// Since when the cluster has been healthy, with the same brokers and without moves other than those of a fill.
    calm_since: Option<Instant>,
    /// `None` if a survey is due.
    surveyed_at: Option<Instant>,
    /// For the driver to take.
    pub(super) events: Vec<Event>,
}

impl Engine {
    pub(super) fn new(options: Options, after: Option<Duration>, max_moving: usize) -> Self {
        Self { options, after, max_moving, brokers: Brokers::new(after), ..Self::default() }
    }

    pub(super) fn active_brokers(&self) -> Vec<i32> {
        self.brokers.active.iter().copied().collect()
    }

    pub(super) fn lost_brokers(&self) -> Vec<i32> {
        self.brokers.lost.iter().copied().collect()
    }

    /// Also the fenced ones.
    pub(super) fn known_brokers(&self) -> impl Iterator<Item = i32> {
        self.brokers.racks.keys().copied()
    }

    /// The moves that belong to the loop.
    pub(super) fn moves(&self) -> impl Iterator<Item = &Move> {
        self.running.values().map(|it| &it.planned)
    }

    /// The number of unhealed partitions, once no move is left that may complete.
    pub(super) fn outcome(&self) -> Option<usize> {
        let is_over = self.surveyed_at.is_some() && self.running.keys().all(|name| self.obstacles.contains_key(name));
        is_over.then_some(self.unhealed)
    }

    /// The numbers of lost brokers, of running moves, and of the partitions that were unhealed in the last survey.
    pub(super) fn counts(&self) -> [usize; 3] {
        [self.brokers.lost.len(), self.running.len(), self.unhealed]
    }

    /// Neither the brokers nor the controller could be observed.
    pub(super) fn on_interruption(&mut self) {
        self.brokers.interrupt();
        self.calm_since = None;
    }

    /// Returns whether a survey is due. `has_throttles` tells whether throttles wait for the end of their moves.
    pub(super) fn on_overview(&mut self, overview: &Overview, has_throttles: bool, now: Instant) -> bool {
        let active = self.brokers.active.clone();
        let lost = self.brokers.lost.clone();
        self.brokers.observe(overview, now, &mut self.events);
        if active != self.brokers.active {
            self.calm_since = None;
        }

        // The brokers of a rack do not return in the same instant, and the last one must not count as the only loss.
        let is_outage = self.obstacles.values().any(|obstacle| matches!(obstacle, Obstacle::Outage(_)));
        if is_outage && !lost.is_disjoint(&self.brokers.active) {
            self.brokers.interrupt();
        }

        for (_, moving) in overview.moving.iter().filter(|(name, _)| !self.running.contains_key(name)) {
            // The operator may be draining the broker.
            self.brokers.owed.retain(|id| !(moving.removing.contains(id) && self.brokers.active.contains(id)));
            self.calm_since = None;
        }

        let is_batch_over = !self.running.is_empty() && !self.running.keys().any(|it| overview.moving.contains_key(it));
        let starts_fill = self.fill.brokers.is_empty() && !self.fill.has_unfit() && self.is_fill_due(now);
        if active != self.brokers.active || lost != self.brokers.lost || is_batch_over || starts_fill {
            self.request_survey();
        }

        let Some(surveyed_at) = self.surveyed_at else { return true };
        if has_throttles || !self.running.is_empty() {
            return now - surveyed_at >= BUSY_SURVEY_INTERVAL;
        }
        let is_waiting = !self.brokers.lost.is_empty() || !self.to_fill().is_empty() || self.brokers.awaits_report();
        is_waiting && now - surveyed_at >= SURVEY_INTERVAL
    }

    pub(super) fn request_survey(&mut self) {
        self.surveyed_at = None;
    }

    /// Takes the partitions of a survey. Returns whether [`decide`](Self::decide) also needs its disks.
    pub(super) fn on_partitions(&mut self, survey: &Survey, now: Instant) -> bool {
        let counts = survey.replica_counts();
        let healed = self.moves().flat_map(Move::removing).collect::<BTreeSet<_>>();
        self.retire(survey, now);
        self.brokers.count(&counts, now, &mut self.events);

        // A decommission of small partitions may pass between two overviews.
        self.brokers.owed.retain(|id| counts.contains_key(id) || !self.loaded.contains(id));
        self.loaded =
            self.brokers.active.iter().copied().filter(|id| counts.contains_key(id) && !healed.contains(id)).collect();

        let has_lost_replicas = self.brokers.lost.iter().any(|id| counts.contains_key(id));
        has_lost_replicas
            || self.brokers.has_unexamined(survey)
            || !survey.throttled.is_empty()
            || !self.running.is_empty()
            || !self.to_fill().is_empty()
    }

    /// Forgets the moves that have ended, and those that another client has replaced.
    fn retire(&mut self, survey: &Survey, now: Instant) {
        for (name, mut running) in take(&mut self.running) {
            let Some(partition) = survey.partitions.get(&name) else { continue };
            if let Some(moving) = survey.moving.get(&name) {
                if target(moving) == running.planned.new {
                    running.listed_at = now;
                    self.running.insert(name, running);
                }
            } else if partition.replicas == running.planned.new {
                self.moved_bytes += running.planned.bytes * running.planned.adding().count() as i64;
                self.events.push(Event::Moved(name));
            } else if running.is_cancelled && partition.replicas.len() == running.planned.old.len() {
                self.cancelled.insert(name);
            } else if now - running.listed_at < METADATA_TIMEOUT {
                // Stale metadata has the old replicas, or both the old and the new ones. Neither must be planned with.
                self.running.insert(name, running);
            }
        }
    }

    pub(super) fn decide(&mut self, survey: &Survey, now: Instant) -> Steps {
        self.surveyed_at = Some(now);
        self.rejected.retain(|_, (_, at)| now - *at < REJECTION_BACKOFF);
        self.retire(survey, now);
        self.resume(survey, now);
        self.brokers.recall_losses(survey);
        self.report_progress(survey);

        let mut planner = Planner::new(survey, &self.brokers);
        let mut obstacles = Obstacles::new();
        let cancel = self.supervise(survey, &planner, now, &mut obstacles);
        let mut steps = Steps { cancel, start: self.heal(survey, &mut planner, &mut obstacles), elect: Vec::new() };

        // A broker that is down is not lost while its count starts again.
        let active = &self.brokers.active;
        let is_short = |name: &TopicPartition| {
            survey.partitions.get(name).is_some_and(|it| it.replicas.iter().any(|id| !active.contains(id)))
        };
        self.cancelled.retain(is_short);
        self.refused.retain(|name, _| is_short(name));

        if steps.start.is_empty() && self.is_calm(survey) {
            self.calm_since.get_or_insert(now);
            self.fill(survey, &mut planner, now, &mut obstacles, &mut steps);
        } else {
            self.calm_since = None;
            // The loop's own moves have lines of their own.
            if steps.start.is_empty() && self.running.is_empty() && self.after.is_some() {
                let obstacle = if survey.moving.is_empty() { FillObstacle::Unhealthy } else { FillObstacle::OtherMove };
                self.fill.hold(&self.to_fill(), obstacle, &mut self.events);
            }
        }

        // Stalled moves may fill the batch, and the partitions that wait for it have no obstacle of their own.
        let unhealed = survey.partitions.iter().filter(|(name, partition)| {
            obstacles.contains_key(name) || partition.replicas.iter().any(|id| self.brokers.lost.contains(id))
        });
        self.unhealed = unhealed.count();
        if self.running.is_empty() && steps.start.is_empty() {
            self.moved_bytes = 0;
        }
        self.report(obstacles);
        steps
    }

    fn report_progress(&mut self, survey: &Survey) {
        let mut progress = Progress { moves: 0, copied: self.moved_bytes, total: self.moved_bytes };
        for planned in self.moves().filter(|planned| survey.moving.contains_key(&planned.name)) {
            progress.moves += 1;
            let size = survey.size(&planned.name).unwrap_or(planned.bytes);
            for id in planned.adding() {
                progress.total += size;
                progress.copied += survey.replica_size(&planned.name, id).unwrap_or(0).min(size);
            }
        }
        if progress.total > self.moved_bytes {
            self.events.push(Event::Progress(progress));
        }
    }

    /// Called before the request for a move, whose response may be lost.
    pub(super) fn on_start(&mut self, planned: Move, now: Instant) {
        self.brokers.owed.extend(planned.removing().filter(|id| self.brokers.lost.contains(id)));
        // An empty broker that takes a lost one's place is as good as new.
        self.brokers.owed.extend(planned.adding().filter(|id| !self.loaded.contains(id)));
        self.cancelled.remove(&planned.name);
        self.running.insert(planned.name.clone(), Running::new(planned, now));
    }

    /// A policy refuses a move for the defaults of its destination, so each other one gets a try.
    pub(super) fn on_violation(&mut self, name: TopicPartition, error: String, now: Instant) {
        let replaces_lost = |it: &Running| it.planned.removing().any(|id| self.brokers.lost.contains(&id));
        let running = self.running.remove(&name).filter(replaces_lost);
        let refused = self.refused.entry(name.clone()).or_default();
        let new = Vec::from_iter(running.iter().flat_map(|it| it.planned.adding()).filter(|id| !refused.contains(id)));
        if new.is_empty() {
            return self.on_rejection(name, error, now);
        }

        refused.extend(new);
        self.request_survey();
    }

    pub(super) fn on_rejection(&mut self, name: TopicPartition, error: String, now: Instant) {
        self.refused.remove(&name);
        self.running.remove(&name);
        self.rejected.insert(name, (error, now));
        self.request_survey();
    }

    /// Takes over the moves that only replace lost brokers, such as those of an earlier run, and that run's throttled fills.
    fn resume(&mut self, survey: &Survey, now: Instant) {
        for (name, moving) in &survey.moving {
            let leaves_only = |brokers: &BTreeSet<i32>| moving.removing.iter().all(|id| brokers.contains(id));
            let is_fill = survey.throttled.contains(name) && leaves_only(&self.brokers.active);
            let is_healing =
                moving.adding.len() == moving.removing.len() && (is_fill || leaves_only(&self.brokers.lost));
            if is_healing && !self.running.contains_key(name) && survey.partitions.contains_key(name) {
                let old = moving.replicas.iter().copied().filter(|id| !moving.adding.contains(id)).collect();
                let bytes = survey.size(name).unwrap_or(0);
                self.on_start(Move { name: name.clone(), old, new: target(moving), bytes }, now);
                self.events.push(Event::Resumed(name.clone()));

                // The earlier run may have had further batches for them.
                if is_fill && self.after.is_some() {
                    self.brokers.owed.extend(&moving.adding);
                }
            }
        }
    }

    /// Returns the moves to cancel. Changing their target instead would leave the first destination among the replicas.
    fn supervise(
        &mut self,
        survey: &Survey,
        planner: &Planner<'_>,
        now: Instant,
        obstacles: &mut Obstacles,
    ) -> Vec<TopicPartition> {
        let has_last_copy = survey.reports.last_copy();
        let mut cancel = Vec::new();
        for (name, running) in self.running.iter_mut().filter(|(name, _)| survey.moving.contains_key(name)) {
            // The copy itself may find damage. Silence alone is no reason to throw its progress away.
            let partition = &survey.partitions[name];
            let is_endangered = !partition.replicas.iter().any(|id| survey.reports.unresponsive.contains(id))
                && has_last_copy(name, partition, &Vec::from_iter(running.planned.removing()));
            let obstacle = if is_endangered { Some(Obstacle::LastCopy) } else { running.check(survey, planner, now) };

            // With any other leader, a cancellation may be an unclean election.
            let may_cancel = partition.leader.is_some_and(|id| running.planned.old.contains(&id));
            match obstacle {
                Some(obstacle @ (Obstacle::LastCopy | Obstacle::Destination(_))) if may_cancel => {
                    running.is_cancelled = true;
                    cancel.push(name.clone());
                    self.events.push(Event::Cancelled(name.clone(), obstacle));
                }
                Some(obstacle) => _ = obstacles.insert(name.clone(), obstacle),
                None => {}
            }
        }
        cancel
    }

    /// Plans the next batch of replacements, the fewest in-sync replicas first.
    fn heal<'a>(&self, survey: &'a Survey, planner: &mut Planner<'a>, obstacles: &mut Obstacles) -> Vec<Move> {
        let is_lost = |id: &i32| self.brokers.lost.contains(id);
        let mut short = Vec::from_iter(survey.partitions.iter().filter(|(_, it)| it.replicas.iter().any(is_lost)));
        short.retain(|(name, _)| !self.running.contains_key(name));
        short.sort_by_key(|(_, it)| it.in_sync.len());

        // A sole replica can never move, and must not count against the limit for good.
        let replicated = survey.partitions.iter().filter(|(_, it)| it.replicas.len() > 1);
        let holders = replicated.flat_map(|(name, it)| survey.holders(name, it));
        let down = holders.filter(|id| !self.brokers.active.contains(id)).collect::<BTreeSet<_>>();
        let has_last_copy = survey.reports.last_copy();

        // A move without a leader copies nothing, and leaves its place in the batch to another.
        let copying = self.running.keys().filter(|name| obstacles.get(name) != Some(&Obstacle::Offline)).count();
        let mut moves = Vec::new();
        for (name, partition) in short {
            let lost = Vec::from_iter(partition.replicas.iter().copied().filter(is_lost));
            let planned = if survey.moving.contains_key(name) {
                Err(Obstacle::OtherMove)
            } else if down.len() > self.options.max_lost && !self.cancelled.contains(name) {
                // A dead destination is itself a further broker that is down, and must not prevent its replacement.
                Err(Obstacle::Outage(down.clone()))
            } else if partition.leader.is_none() {
                Err(Obstacle::Offline)
            } else if has_last_copy(name, partition, &lost) {
                Err(Obstacle::LastCopy)
            } else if let Some((error, _)) = self.rejected.get(name) {
                Err(Obstacle::Rejected(error.clone()))
            } else if copying + moves.len() < self.max_moving {
                let is_urgent = survey.min_isrs.get(&*name.topic).is_some_and(|min| partition.in_sync.len() < *min);
                let refused = self.refused.get(name).map(Vec::as_slice).unwrap_or_default();
                planner.replace(name, &lost, refused, self.options.cross_racks || is_urgent)
            } else {
                // It waits for a later batch, and its last obstacle is not new then.
                let Some(earlier) = self.obstacles.get(name) else { continue };
                Err(earlier.clone())
            };

            match planned {
                Ok(planned) => moves.push(planned),
                Err(obstacle) => _ = obstacles.insert(name.clone(), obstacle),
            }
        }
        moves
    }

    /// The active brokers that are owed replicas or leaders.
    pub(super) fn to_fill(&self) -> BTreeSet<i32> {
        &self.brokers.owed & &self.brokers.active
    }

    fn is_fill_due(&self, now: Instant) -> bool {
        self.calm_since.zip(self.after).is_some_and(|(since, after)| now - since >= after) && !self.to_fill().is_empty()
    }

    fn is_calm(&self, survey: &Survey) -> bool {
        let is_fill = |name| {
            self.running.get(name).is_some_and(|it| it.planned.adding().all(|id| self.fill.brokers.contains(&id)))
        };
        let mut settled = survey.partitions.iter().filter(|(name, _)| !self.running.contains_key(name));

        survey.moving.keys().all(is_fill)
            && settled.all(|(_, it)| it.leader.is_some() && it.in_sync.len() == it.replicas.len())
            && self.brokers.active.iter().all(|id| survey.log_dirs.contains_key(id))
            && survey.reports.sick.is_empty()
            && survey.reports.conditions.iter().all(|it| it.impact() != Impact::Unhealthy)
    }

    /// Plans the next batch for the brokers that are owed replicas, or ends their fill.
    fn fill<'a>(
        &mut self,
        survey: &'a Survey,
        planner: &mut Planner<'a>,
        now: Instant,
        obstacles: &mut Obstacles,
        steps: &mut Steps,
    ) {
        let due = if self.is_fill_due(now) { self.to_fill() } else { BTreeSet::new() };
        self.fill.begin(due, planner, &mut self.events);
        if self.fill.brokers.is_empty() || !self.running.is_empty() {
            return;
        }

        obstacles
            .extend(self.rejected.iter().map(|(name, (error, _))| (name.clone(), Obstacle::Rejected(error.clone()))));
        let names = survey.partitions.keys().filter(|name| !self.rejected.contains_key(name)).collect();
        steps.start = self.fill.plan(planner, names, self.max_moving);

        if steps.start.is_empty() {
            let (filled, elections) = self.fill.end(survey, planner, &mut self.events);
            self.brokers.owed.retain(|id| !filled.contains(id));
            steps.elect = elections;
        }
    }

    /// Adds one event for each obstacle, with the partitions for which it is new.
    fn report(&mut self, obstacles: Obstacles) {
        let mut new = BTreeMap::<&Obstacle, Vec<TopicPartition>>::new();
        for (name, obstacle) in &obstacles {
            if self.obstacles.get(name) != Some(obstacle) {
                new.entry(obstacle).or_default().push(name.clone());
            }
        }

        self.events.extend(new.into_iter().map(|(obstacle, names)| Event::Blocked(names, obstacle.clone())));
        self.obstacles = obstacles;
    }
}

/// The replicas after a reassignment.
fn target(moving: &Reassignment) -> Vec<i32> {
    moving.replicas.iter().copied().filter(|id| !moving.removing.contains(id)).collect()
}
