//! Decides which jobs run for one partition, and when. It does no I/O.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use milena_protocol::Uuid;
use milena_replica::partition::TieredLog;
use milena_types::{LeaderEpoch, Offset};

use super::survey::{Candidate, Policy, Survey};
use crate::catalog::Segments;
use crate::metrics::{Amount, Failure, Status};
use crate::segment::RemoteSegment;
use crate::stranded::first_stranded;

/// The segments whose deletion shares one confirmation and two writes to the catalog.
pub(super) const DELETE_BATCH: usize = 100;
/// A broker waits this long for each broker before it to make progress with a deleted topic.
const TAKEOVER_DELAY: Duration = Duration::from_secs(5);
/// Limit on the back-off while a leader serves no requests.
const MAX_GATED_BACKOFF: Duration = Duration::from_secs(1);
/// Limit on the time to the first sweep, so that frequent restarts do not prevent it.
const MAX_FIRST_SWEEP_DELAY: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, Copy)]
pub(super) struct Timing {
    pub interval: Duration,
    pub backoff: Duration,
    pub max_backoff: Duration,
    /// This partition's random factor for its back-off and its first sweep.
    pub jitter: f64,
    pub sweep_interval: Duration,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Now {
    pub monotonic: Duration,
    pub wall_ms: i64,
}

/// This broker's duty for a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    None,
    /// It hosts a replica of a tiered topic.
    Replica(Policy),
    /// It leads a partition that is no longer tiered.
    Disabled,
    /// Its metadata lacks the topic. `rank` brokers have their turn before it.
    Deleted {
        rank: u32,
    },
}

/// The inputs of one step.
pub(super) struct Facts<'a> {
    pub role: Role,
    /// Empty without a replica.
    pub log: &'a TieredLog,
    /// `None` until the catalog is replayed.
    pub segments: Option<&'a Segments>,
    /// See [`Catalog::losses`](crate::catalog::Catalog::losses).
    pub losses: u32,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Job {
    /// Read what earlier leaders have written to the catalog.
    CatchUp,
    /// Compare a log that may have lost records with the remote tier, and let it lead.
    Adopt,
    CompleteEpochs,
    /// Search the store for segments that the catalog has lost.
    Recover,
    Copy(Vec<Candidate>),
    Sweep,
    RaiseLogStart(Offset),
    /// Save and cut the records that a rejoin has given up, which these segments have.
    Cut(BTreeSet<Uuid>),
    Delete(Vec<Arc<RemoteSegment>>),
    /// Delete segments and all orphans of a partition that is deleted or no longer tiered.
    Purge(Vec<Arc<RemoteSegment>>),
}

/// Each lane runs one job at a time and has its own back-off, so a hung upload delays neither an election nor retention.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lane {
    History,
    /// Also sweeps and purges, which must not meet an upload.
    Copy,
    Expire,
    /// Also cuts, which must precede a deletion.
    Delete,
}

#[derive(Debug)]
pub(super) enum Outcome {
    Done,
    /// The facts have changed, or will soon.
    Superseded,
    Failed(String),
}

#[derive(Debug, Default)]
pub(super) struct Effects {
    pub jobs: Vec<(Lane, Job)>,
    /// The new highest remote offset, if it is known.
    pub highest_remote_offset: Option<Option<Offset>>,
    /// `None` unless this broker leads.
    pub status: Option<Status>,
    /// The timestamp for which this leader's expiry waits, if it is in the future.
    pub future_timestamp: Option<i64>,
}

/// The facts whose change voids what the engine has learned.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Term {
    role: Role,
    leader_epoch: LeaderEpoch,
    version: u64,
    is_gated: bool,
    losses: u32,
}

#[derive(Default)]
struct Schedule {
    /// The term of the running job.
    running: Option<Term>,
    due: Duration,
    failures: u32,
    failure: Option<Failure>,
}

pub(super) struct Engine {
    timing: Timing,
    term: Option<Term>,
    /// Indexed by [`Lane`].
    lanes: [Schedule; 4],
    next_round: Duration,
    /// `None` during a sweep.
    next_sweep: Option<Duration>,
    /// `Some` once the catalog has caught up in this term: the gaps for which the store has no segments either.
    searched: Option<Vec<Range<Offset>>>,
    /// The value of `searched` if the job of the history lane succeeds.
    searching: Vec<Range<Offset>>,
    /// `Some` once the rejoin points are recorded in this term: the segments that they have cut.
    cut: Option<BTreeSet<Uuid>>,
    /// The value of `cut` if the running job succeeds.
    cutting: Option<BTreeSet<Uuid>>,
    gap_since_ms: Option<i64>,
    /// Whether this broker deletes a deleted topic without waiting for others.
    is_responsible: bool,
    /// The number of a deleted partition's segments when it last changed.
    remaining: Option<usize>,
}

impl Engine {
    pub(super) fn new(timing: Timing, now: Now) -> Self {
        Self {
            timing,
            term: None,
            lanes: Default::default(),
            next_round: now.monotonic,
            next_sweep: Some(now.monotonic + timing.sweep_interval.min(MAX_FIRST_SWEEP_DELAY).mul_f64(timing.jitter)),
            searched: None,
            searching: Vec::new(),
            cut: None,
            cutting: None,
            gap_since_ms: None,
            is_responsible: false,
            remaining: None,
        }
    }

    /// When to [`step`](Self::step) at the latest, after a step at `now`.
    pub(super) fn next_deadline(&self, now: Now) -> Duration {
        self.lanes.iter().map(|lane| lane.due).filter(|due| *due > now.monotonic).fold(self.next_round, Duration::min)
    }

    /// Call it at the deadline, after a job, and when the role or the leader epoch changes.
    pub(super) fn step(&mut self, now: Now, facts: &Facts<'_>) -> Effects {
        let &Facts { role, log, losses, .. } = facts;
        let is_gated = log.awaits_remote_check;
        let term = Term { role, leader_epoch: log.leader_epoch, version: log.version, is_gated, losses };
        if self.term.replace(term) != Some(term) {
            self.lanes.iter_mut().for_each(|lane| lane.due = now.monotonic);
            self.searched = None;
            self.cut = None;
            self.remaining = None;
        }
        if self.next_round <= now.monotonic {
            self.next_round = now.monotonic + self.timing.interval;
        }
        let mut effects = Effects::default();
        let wanted = match role {
            Role::None => Default::default(),
            Role::Replica(policy) => self.plan_replica(now, facts, &policy, &mut effects),
            Role::Disabled | Role::Deleted { .. } => [None, self.plan_purge(now, facts, &mut effects), None, None],
        };
        for (lane, job) in [Lane::History, Lane::Copy, Lane::Expire, Lane::Delete].into_iter().zip(wanted) {
            effects.jobs.extend(self.start(now, lane, job).map(|job| (lane, job)));
        }
        if let Some(status) = &mut effects.status {
            status.failure = self.lanes.iter().find_map(|lane| lane.failure.clone()).or(status.failure.take());
            status.failing_ms = status.failure.as_ref().map_or(0, |failure| (now.wall_ms - failure.since_ms).max(0));
        }
        effects
    }

    /// Records the end of a lane's job, and returns the number of consecutive failures before it.
    pub(super) fn finish(&mut self, now: Now, lane: Lane, outcome: &Outcome) -> u32 {
        let schedule = &mut self.lanes[lane as usize];
        let term = schedule.running.take().expect("an outcome follows a job");
        let failures = schedule.failures;
        let cutting = self.cutting.take_if(|_| lane == Lane::Delete);
        // Whatever the outcome of a sweep, copying has the next turn.
        if lane == Lane::Copy && self.next_sweep.is_none() {
            self.next_sweep = Some(now.monotonic + self.timing.sweep_interval);
            schedule.due = now.monotonic;
            return failures;
        }
        if Some(term) != self.term {
            return failures;
        }
        let limit = if term.is_gated { MAX_GATED_BACKOFF } else { self.timing.max_backoff };
        let backoff = self.timing.backoff.saturating_mul(1 << failures.min(30)).min(limit).mul_f64(self.timing.jitter);
        match outcome {
            Outcome::Done if lane == Lane::History => {
                *schedule = Schedule::default();
                self.searched = Some(std::mem::take(&mut self.searching));
            }
            Outcome::Done if cutting.is_some() => {
                *schedule = Schedule::default();
                self.cut = cutting;
            }
            Outcome::Done if failures > 0 => *schedule = Schedule::default(),
            Outcome::Done => {}
            Outcome::Superseded => schedule.due = now.monotonic + backoff,
            Outcome::Failed(message) => {
                let since_ms = schedule.failure.as_ref().map_or(now.wall_ms, |failure| failure.since_ms);
                schedule.failure = Some(Failure { since_ms, message: message.clone() });
                schedule.failures = failures.saturating_add(1);
                schedule.due = now.monotonic + backoff;
            }
        }
        failures
    }

    fn start(&mut self, now: Now, lane: Lane, job: Option<Job>) -> Option<Job> {
        let schedule = &mut self.lanes[lane as usize];
        if schedule.running.is_some() {
            return None;
        }
        if job.is_none() {
            schedule.failures = 0;
            schedule.failure = None;
        }
        let mut job = job.filter(|_| schedule.due <= now.monotonic)?;
        schedule.running = self.term;
        schedule.due = self.next_round;
        self.is_responsible |= matches!(job, Job::Purge(_));
        match &mut job {
            Job::Sweep => self.next_sweep = None,
            Job::Cut(segments) => self.cutting = Some(segments.clone()),
            // A retry is short, so that the failure is not reported during a whole backlog.
            Job::Copy(candidates) if schedule.failures > 0 => candidates.truncate(1),
            Job::Delete(segments) | Job::Purge(segments) if schedule.failures > 0 => segments.truncate(DELETE_BATCH),
            _ => {}
        }
        Some(job)
    }

    /// The job that each lane should run.
    fn plan_replica(
        &mut self,
        now: Now,
        facts: &Facts<'_>,
        policy: &Policy,
        effects: &mut Effects,
    ) -> [Option<Job>; 4] {
        let log = facts.log;
        self.is_responsible = log.is_leader;
        let unknown = Segments::default();
        let survey = Survey::new(log, facts.segments.unwrap_or(&unknown));
        effects.status = log.is_leader.then(|| survey.status(policy, now.wall_ms));
        let history = self.plan_history(facts, &survey.gaps);
        if log.awaits_remote_check || !log.has_all_epochs || facts.segments.is_none() {
            return [history, None, None, None];
        }
        // A purge that began before tiering was enabled again may still remove segments.
        let is_purging = self.lanes[Lane::Copy as usize].running.is_some_and(|term| term.role == Role::Disabled);
        effects.highest_remote_offset = (!is_purging).then(|| survey.highest_remote_offset());
        let Some(status) = &mut effects.status else { return Default::default() };

        // Until the store is searched, a gap may be only in the catalog.
        let is_complete = survey.gaps.is_empty() || history.is_none();
        let start = if is_complete { survey.retained_from(policy, now.wall_ms) } else { log.log_start };
        status.failure = self.gap_failure(now, survey.gaps.iter().find(|gap| is_complete && gap.start > start));
        effects.future_timestamp = survey.future_timestamp(start, policy, now.wall_ms);
        let expire = (start > log.log_start).then_some(Job::RaiseLogStart(start));
        if self.searched.is_none() {
            return [history, None, expire, None];
        }
        let garbage: Vec<_> = survey.garbage(policy, now.wall_ms).cloned().collect();
        let delete = self.plan_cut(facts).or((!garbage.is_empty()).then_some(Job::Delete(garbage)));
        [history, self.plan_copy(now, survey.candidates(policy)), expire, delete]
    }

    fn plan_history(&mut self, facts: &Facts<'_>, gaps: &[Range<Offset>]) -> Option<Job> {
        let is_within = |searched: &[Range<Offset>], gap: &Range<Offset>| {
            searched.get(searched.partition_point(|it| it.end < gap.end)).is_some_and(|it| it.start <= gap.start)
        };
        let job = match &mut self.searched {
            _ if facts.log.awaits_remote_check => Job::Adopt,
            _ if !facts.log.has_all_epochs => Job::CompleteEpochs,
            _ if facts.segments.is_none() => Job::CatchUp,
            _ if !facts.log.is_leader => return None,
            None => Job::CatchUp,
            Some(searched) if gaps.iter().all(|gap| is_within(searched, gap)) => {
                // A gap that closes and opens again needs a new search.
                *searched = gaps.to_vec();
                return None;
            }
            Some(_) => Job::Recover,
        };
        if self.lanes[Lane::History as usize].running.is_none() {
            self.searching = if job == Job::Recover { gaps.to_vec() } else { Vec::new() };
        }
        Some(job)
    }

    /// A deposed leader may still add a segment with stranded records.
    fn plan_cut(&self, facts: &Facts<'_>) -> Option<Job> {
        let points = &facts.log.cuts;
        if points.is_empty() {
            return None;
        }

        let stranded = facts.segments?.iter().filter(|segment| first_stranded(points, segment).is_some());
        let stranded = stranded.map(|segment| segment.id).collect::<BTreeSet<_>>();
        self.cut.as_ref().is_none_or(|cut| !stranded.is_subset(cut)).then_some(Job::Cut(stranded))
    }

    fn plan_copy(&self, now: Now, candidates: Vec<Candidate>) -> Option<Job> {
        if self.lanes[Lane::Copy as usize].failures == 0 && self.next_sweep.is_some_and(|due| due <= now.monotonic) {
            return Some(Job::Sweep);
        }
        (!candidates.is_empty()).then_some(Job::Copy(candidates))
    }

    fn plan_purge(&mut self, now: Now, facts: &Facts<'_>, effects: &mut Effects) -> Option<Job> {
        let segments = facts.segments.filter(|segments| !segments.is_empty())?;
        match facts.role {
            Role::Deleted { rank } => {
                if !self.is_responsible && self.remaining.replace(segments.len()) != Some(segments.len()) {
                    self.lanes[Lane::Copy as usize].due = now.monotonic + TAKEOVER_DELAY * (rank + 1);
                }
            }
            _ => {
                let delete_lag = Amount::of(segments.iter().map(|segment| segment.size.into()));
                effects.status = Some(Status { delete_lag, known_segments: delete_lag.segments, ..Status::default() });
            }
        }
        Some(Job::Purge(segments.iter().cloned().collect()))
    }

    /// Skipping a gap would hide the segments before it, so that is left to the operator.
    fn gap_failure(&mut self, now: Now, gap: Option<&Range<Offset>>) -> Option<Failure> {
        self.gap_since_ms = gap.map(|_| self.gap_since_ms.unwrap_or(now.wall_ms));
        let Range { start, end } = *gap?;
        let last = end - 1;
        let message = format!(
            "offsets {start} to {last} are in neither tier; if their objects are lost for good, delete the records before {end}"
        );
        Some(Failure { since_ms: self.gap_since_ms?, message })
    }
}
