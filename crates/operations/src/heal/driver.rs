//! Runs the engine's rounds against a cluster. It uses only tokio's clock and the client, so it also runs in the simulator.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::mem::discriminant;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use milena_client::admin::{ElectionType, TopicDescription};
use milena_client::{Admin, Error, Target, TopicPartition};
use milena_protocol::ErrorCode;
use tokio::time::{Instant, sleep, timeout};

use super::Options;
use super::engine::{Engine, Steps};
use super::event::{Event, FillObstacle};
use super::observation::{Overview, Survey};
use super::plan::Move;
use super::throttles::Throttles;
use crate::cluster_state::{HostedTopics, Visibility, running_brokers, topics, unless_deleted};
use crate::rebalance::{MAX_MOVING, reassign};

const IDLE_INTERVAL: Duration = Duration::from_secs(3);
/// Between the rounds while moves run, which is also the longest gap between two batches.
const BUSY_INTERVAL: Duration = Duration::from_millis(500);
/// For each of the two attempts, which together outlast an election.
const OVERVIEW_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Outlasts the default session of a broker, and an election before it.
const FENCING_TIMEOUT: Duration = Duration::from_secs(15);
/// A single run ends after this many failed rounds in a row.
const MAX_FAILURES: usize = 3;

/// All moves and obstacles for the brokers that are down now. Changes nothing.
pub async fn preview(admin: &Admin, options: Options) -> Result<Vec<Event>, Error> {
    await_fencing(admin).await;
    let mut driver = Driver::new(admin, options, None, usize::MAX);
    let overview = driver.observe().await?;
    driver.engine.on_overview(&overview, false, Instant::now());
    let survey = driver.survey(overview).await?;
    let steps = driver.engine.decide(&survey, Instant::now());

    // The obstacles come last, where a long plan does not hide them.
    let (blocked, mut events): (Vec<_>, Vec<_>) =
        driver.engine.events.into_iter().partition(|it| matches!(it, Event::Blocked(..)));
    events.extend(steps.start.into_iter().map(Event::Move).chain(blocked));
    Ok(events)
}

/// Replaces the replicas of the brokers that are down now, and returns the number of partitions that stay blocked. If it
/// fails or is dropped, the started moves continue and keep their throttle.
pub async fn once(admin: &Admin, options: Options, report: &mut dyn FnMut(Event)) -> Result<usize, Error> {
    await_fencing(admin).await;
    let mut driver = Driver::new(admin, options, None, MAX_MOVING);
    let mut failures = 0;
    loop {
        match driver.round(report).await {
            Ok(()) => failures = 0,
            Err(error) => {
                failures += 1;
                if failures == MAX_FAILURES || !error.is_retriable() {
                    return Err(error);
                }
                report(Event::Failed(error.to_string()));
            }
        }

        if let Some(blocked) = driver.engine.outcome() {
            for id in driver.engine.to_fill() {
                report(Event::FillBlocked(id, FillObstacle::SingleRun));
            }
            return Ok(blocked);
        }
        driver.pause().await;
    }
}

/// Heals and fills until it is dropped. A broker is lost once it has been down for `after`.
pub async fn watch(admin: &Admin, options: Options, after: Duration, report: &mut dyn FnMut(Event)) -> Infallible {
    watch_with_status(admin, options, after, report, &|_| {}).await
}

/// The state of the loop after a round.
#[derive(Debug, Clone, Copy, Default)]
pub struct Status {
    /// Whether the round has reached the cluster, and made its changes.
    pub has_succeeded: bool,
    /// The brokers that have been down for too long.
    pub lost_brokers: usize,
    /// The loop's running moves.
    pub moves: usize,
    /// The partitions with a lost replica or an obstacle.
    pub unhealed: usize,
}

/// As [`watch`], and calls `on_round` after each round.
pub async fn watch_with_status(
    admin: &Admin,
    options: Options,
    after: Duration,
    report: &mut dyn FnMut(Event),
    on_round: &dyn Fn(Status),
) -> Infallible {
    let mut driver = Driver::new(admin, options, Some(after), MAX_MOVING);
    let mut last_state = None;
    loop {
        let outcome = driver.round(report).await;
        let [lost_brokers, moves, unhealed] = driver.engine.counts();
        on_round(Status { has_succeeded: outcome.is_ok(), lost_brokers, moves, unhealed });

        // The text of a lasting error varies with the broker that was tried.
        let state = outcome.as_ref().copied().map_err(|error| (discriminant(error), error.code()));
        if last_state.replace(state) != Some(state) {
            report(outcome.map_or_else(|error| Event::Failed(error.to_string()), |()| Event::Watching(after)));
        }
        driver.pause().await;
    }
}

/// Waits for the fencing of a broker that has just died. One that only this client cannot reach stays active.
async fn await_fencing(admin: &Admin) {
    _ = timeout(FENCING_TIMEOUT, running_brokers(admin)).await;
}

struct Driver<'a> {
    admin: &'a Admin,
    engine: Engine,
    throttles: Throttles,
    /// Selects the active broker that serves the reads.
    turn: usize,
    has_failed: bool,
    /// That of the last survey.
    visibility: Visibility,
}

impl<'a> Driver<'a> {
    fn new(admin: &'a Admin, options: Options, after: Option<Duration>, max_moving: usize) -> Self {
        let engine = Engine::new(options, after, max_moving);
        let throttles = Throttles::new(options.throttle);
        Self { admin, engine, throttles, turn: 0, has_failed: false, visibility: Visibility::Complete }
    }

    async fn pause(&self) {
        let is_busy = !self.has_failed && self.engine.moves().next().is_some();
        sleep(if is_busy { BUSY_INTERVAL } else { IDLE_INTERVAL }).await;
    }

    /// A handle that prefers one broker. A broker that is cut off from the controller serves stale metadata, so the
    /// metadata should come from the one that has just forwarded a request.
    fn admin(&self) -> Admin {
        let chosen = self.chosen_broker();
        self.admin.skipping(&Vec::from_iter(self.engine.known_brokers().filter(|id| Some(*id) != chosen)))
    }

    fn chosen_broker(&self) -> Option<i32> {
        let active = self.engine.active_brokers();
        active.get(self.turn % active.len().max(1)).copied()
    }

    async fn overview(&self) -> Result<Overview, Error> {
        // Without this connection, the client prefers an open one to a bootstrap server. If it fails, any broker will do.
        if let Some(id) = self.chosen_broker() {
            _ = timeout(CONNECT_TIMEOUT, self.admin.client().connection(Target::Broker(id))).await;
        }
        Overview::read(&self.admin().within(OVERVIEW_TIMEOUT)).await
    }

    async fn observe(&mut self) -> Result<Overview, Error> {
        if let Ok(overview) = self.overview().await {
            return Ok(overview);
        }

        self.turn += 1;
        let overview = self.overview().await;
        if overview.is_err() {
            self.engine.on_interruption();
        }
        overview
    }

    async fn survey(&mut self, overview: Overview) -> Result<Survey, Error> {
        let admin = &self.admin();
        let topics = topics(admin).await?;
        self.throttles.search(admin, &topics).await?;
        self.find_hidden(&topics).await;

        let mut survey = Survey::new(&topics, overview.moving);
        survey.throttled = self.throttles.own_moves(&survey.moving);
        if self.engine.on_partitions(&survey, Instant::now()) {
            survey.read_disks(admin, &topics, &self.engine.active_brokers()).await?;
        }
        Ok(survey)
    }

    async fn find_hidden(&mut self, topics: &[TopicDescription]) {
        let admin = &self.admin();
        let lost = self.engine.lost_brokers();
        let hosted = HostedTopics::read(admin, OVERVIEW_TIMEOUT, &self.engine.active_brokers(), &lost).await;
        let visibility = match hosted.compare(admin, topics).await {
            // No topic needs healing then, seen or not.
            Visibility::Unconfirmed(_) if lost.is_empty() => Visibility::Complete,
            other => other,
        };

        if visibility != self.visibility {
            self.engine.events.extend(match &visibility {
                Visibility::Complete => None,
                Visibility::Unconfirmed(silent) => Some(Event::Unconfirmed(silent.clone())),
                Visibility::Partial(hidden) => Some(Event::Hidden(hidden.clone())),
            });
            self.visibility = visibility;
        }
    }

    /// Boxed, so that only this crate compiles it.
    fn round<'r>(&'r mut self, report: &'r mut dyn FnMut(Event)) -> LocalBoxFuture<'r, Result<(), Error>> {
        Box::pin(async move {
            let outcome = self.try_round().await;
            self.has_failed = outcome.is_err();
            if self.has_failed {
                self.engine.request_survey();
            }

            for event in self.engine.events.drain(..) {
                match (&event, &self.visibility) {
                    // The broker may still have replicas of those.
                    (Event::Healed(_), Visibility::Partial(hidden)) => report(Event::Hidden(hidden.clone())),
                    _ => report(event),
                }
            }
            outcome
        })
    }

    async fn try_round(&mut self) -> Result<(), Error> {
        let overview = self.observe().await?;
        if !self.engine.on_overview(&overview, self.throttles.are_set(), Instant::now()) {
            return Ok(());
        }

        let survey = self.survey(overview).await?;
        let Steps { cancel, mut start, elect } = self.engine.decide(&survey, Instant::now());
        self.cancel(cancel).await?;
        self.elect(&elect).await;

        let moves = Vec::from_iter(self.engine.moves().chain(&start));
        let admin = self.admin();
        let rejected = self.throttles.update(&admin, &moves, &survey, &self.engine.active_brokers()).await?;
        self.engine.events.append(&mut self.throttles.events);
        for (topic, error) in rejected.iter().filter(|(topic, _)| start.iter().all(|it| *it.name.topic != ***topic)) {
            self.engine.events.push(Event::ThrottleKept(topic.clone(), error.to_string()));
        }
        for planned in start.extract_if(.., |it| rejected.contains_key(&*it.name.topic)) {
            let error = format!("setting its throttle: {}", rejected[&*planned.name.topic]);
            self.engine.on_rejection(planned.name, error, Instant::now());
        }
        self.start(start).await
    }

    async fn cancel(&self, names: Vec<TopicPartition>) -> Result<(), Error> {
        if names.is_empty() {
            return Ok(());
        }

        let targets = names.into_iter().map(|name| (name, None)).collect::<BTreeMap<_, _>>();
        for (_, outcome) in self.admin().alter_reassignments(&targets, true).await? {
            if outcome.as_ref().err().and_then(Error::code) != Some(ErrorCode::NO_REASSIGNMENT_IN_PROGRESS) {
                unless_deleted(outcome)?;
            }
        }
        Ok(())
    }

    /// A failure only delays these leaders, because the controller elects the preferred ones by itself.
    async fn elect(&self, names: &[TopicPartition]) {
        for batch in names.chunks(MAX_MOVING) {
            _ = self.admin().elect_leaders(ElectionType::Preferred, Some(batch)).await;
        }
    }

    async fn start(&mut self, moves: Vec<Move>) -> Result<(), Error> {
        if moves.is_empty() {
            return Ok(());
        }

        let batch = moves.iter().map(|it| (it.name.clone(), it.new.clone())).collect::<BTreeMap<_, _>>();
        for planned in moves {
            self.engine.events.push(Event::Move(planned.clone()));
            self.engine.on_start(planned, Instant::now());
        }

        let outcomes = match reassign(&self.admin(), &batch, false).await {
            Err(error) if !error.is_retriable() => batch.into_keys().map(|name| (name, Err(error.clone()))).collect(),
            outcomes => outcomes?,
        };
        for (name, outcome) in outcomes {
            let Err(error) = unless_deleted(outcome) else { continue };
            if error.code() == Some(ErrorCode::POLICY_VIOLATION) {
                self.engine.on_violation(name, error.to_string(), Instant::now());
            } else {
                self.engine.on_rejection(name, error.to_string(), Instant::now());
            }
        }
        Ok(())
    }
}
