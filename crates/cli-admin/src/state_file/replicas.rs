//! Changes of the replication factor. Their progress is in the cluster, so a later run continues an interrupted one.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use indicatif::HumanBytes;
use milena_cli::output::counted;
use milena_client::Admin;
use milena_operations::abbreviate;
use milena_operations::cluster_state::min_isrs;
use milena_operations::rebalance::{MoveError, Moves};
use milena_operations::throttle::REPLICAS;
use milena_protocol::ErrorCode;

use super::plan::{Action, Change, Field, Plan, REPLICATION_FACTOR, Step, Target, Values};
use super::source::Line;
use crate::cluster::execute::{MAX_OUTAGE_SECONDS, UNFINISHED, with_progress};

const MIN_ISR: &str = "min.insync.replicas";

/// The replicas of a topic.
pub(super) struct Replicas {
    /// The brokers of each partition, once its move has completed.
    brokers: BTreeMap<i32, Vec<i32>>,
    /// Whether a move in progress changes the number of replicas.
    is_changing: bool,
}

pub(super) async fn read(admin: &Admin) -> Result<BTreeMap<String, Replicas>> {
    // The owner of a topic may lack the right to list the moves.
    let moves = admin.list_reassignments().await.unwrap_or_default();
    let mut topics = BTreeMap::new();
    for topic in admin.client().all_topics().await?.topics() {
        let brokers = topic.partitions.iter().map(|it| (it.index, it.replicas.clone())).collect::<BTreeMap<_, _>>();
        topics.insert(topic.name.to_string(), Replicas { brokers, is_changing: false });
    }
    for mut moving in moves {
        if let Some(topic) = topics.get_mut(&moving.topic) {
            topic.is_changing |= moving.adding.len() != moving.removing.len();
            moving.replicas.retain(|id| !moving.removing.contains(id));
            topic.brokers.insert(moving.partition, moving.replicas);
        }
    }
    Ok(topics)
}

impl Replicas {
    /// The replication factors of the partitions.
    pub(super) fn factors(&self) -> BTreeSet<usize> {
        self.brokers.values().map(Vec::len).collect()
    }

    /// Whether the topic has the throttle of completed moves that only added replicas.
    fn has_leftover_throttle(&self, configs: &Values) -> bool {
        let [Some(sources), Some(added)] = REPLICAS.map(|key| configs.get(key)) else { return false };
        let is_replica = |entry: &str| {
            let (partition, broker) = entry.split_once(':')?;
            Some(self.brokers.get(&partition.parse().ok()?)?.contains(&broker.parse().ok()?))
        };
        let mut seen = BTreeSet::new();
        sources.split(',').chain(added.split(',')).all(|entry| is_replica(entry) == Some(true) && seen.insert(entry))
    }

    /// `configs` are those of the topic, unless the file sets its throttles.
    pub(super) fn compare(&self, name: &str, (factor, line): (i16, Line), configs: Option<&Values>, plan: &mut Plan) {
        let factor = factor as usize;
        let current = self.factors();
        let old = if current.iter().any(|count| *count != factor) {
            abbreviate(&current)
        } else if self.is_changing {
            format!("{factor} (still copying)")
        } else if configs.is_some_and(|configs| self.has_leftover_throttle(configs)) {
            format!("{factor} (still throttled)")
        } else {
            return;
        };
        let fields = vec![Field { old: Some(old), ..Field::new(REPLICATION_FACTOR, line, factor) }];
        let target = Target::Replicas { topic: name.to_owned(), factor };
        plan.changes.push(Change { fields, ..Change::new(Action::Update, target, Some(line)) });
    }
}

/// The changes of a replication factor, each with its topic and its new factor.
fn selected(changes: &[Change]) -> impl Iterator<Item = (&Change, &String, usize)> {
    changes.iter().filter_map(|change| match &change.target {
        Target::Replicas { topic, factor } => Some((change, topic, *factor)),
        _ => None,
    })
}

async fn plan_moves(admin: &Admin, changes: &[Change]) -> Result<Moves, MoveError> {
    Moves::to_factors(
        admin,
        selected(changes).map(|(_, topic, factor)| (topic.clone(), factor)).collect::<BTreeMap<_, _>>(),
    )
    .await
}

/// Plans the moves, to report their obstacles and their cost.
pub(super) async fn validate(admin: &Admin, rate: i64, plan: &mut Plan) -> Result<()> {
    let Some((first, ..)) = selected(&plan.changes).next() else { return Ok(()) };
    let moves = match plan_moves(admin, &plan.changes).await {
        Ok(moves) => moves,
        Err(MoveError::Client(error)) if error.code() == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => {
            plan.denials.push(first.problem(error));
            return Ok(());
        }
        Err(error) => {
            let found = selected(&plan.changes).find(|(_, topic, _)| error.topic() == Some(topic));
            let Some((change, ..)) = found else { return Err(error.into()) };
            plan.problems.push(change.problem(error));
            return Ok(());
        }
    };
    let (copies, bytes) = moves.total();
    if copies > 0 {
        let copies = counted(copies as u64, "replica", "replicas");
        let [bytes, rate] = [bytes, rate].map(|bytes| HumanBytes(bytes.unsigned_abs()));
        plan.notes.push(format!("{copies} to copy ({bytes}), at up to {rate}/s for each broker; --throttle sets that"));
    }
    check_availability(admin, &moves, bytes / rate, plan).await;
    plan.changes.sort_by_key(Change::step);
    Ok(())
}

/// `min.insync.replicas` counts only up to the number of replicas, so a topic below it rejects writes until the copy ends.
async fn check_availability(admin: &Admin, moves: &Moves, seconds: i64, plan: &mut Plan) {
    let (mut growing, shrinking): (Vec<_>, Vec<_>) = moves.partitions().into_iter().partition(|it| it.copies > 0);
    for (topic, kept) in shrinking.iter().map(|it| (&it.name.topic, it.new.len())).collect::<BTreeMap<_, _>>() {
        plan.warnings.push(format!("topic {topic} loses replicas: all but {kept} of each partition are deleted"));
    }
    growing.retain(|it| it.bytes > 0);
    let mut factors = growing.iter().map(|it| (&*it.name.topic, it.old.len())).collect::<BTreeMap<_, _>>();
    for change in plan.changes.iter_mut().filter(|change| change.step() == Step::TopicConfigs) {
        if let Target::Configs(topic) = &change.target
            && let Some((min_isr, factor)) = change.number::<usize>(MIN_ISR).zip(factors.get(&*topic.name))
            && min_isr <= *factor
        {
            factors.remove(&*topic.name);
            change.rescheduled = Some(Step::LowerMinIsr);
        }
    }
    let topics = moves.state.topics.iter().filter(|topic| factors.contains_key(&*topic.name));
    let min_isrs = min_isrs(admin, topics).await.unwrap_or_default();
    for (change, topic, _) in selected(&plan.changes) {
        let Some(factor) = factors.get(&**topic).filter(|factor| min_isrs.get(topic) > Some(factor)) else { continue };
        let problem = change.problem(format!(
            "writes with acks=all fail during the copy, for up to about {} s; to avoid that, put `{MIN_ISR}: {factor}` in its \
             configs for this run",
            seconds + 1
        ));
        if seconds < MAX_OUTAGE_SECONDS { plan.warnings.push(problem.message) } else { plan.problems.push(problem) }
    }
}

/// Moves the replicas, waits until they are in sync, and removes the throttle.
pub(super) async fn execute(admin: &Admin, changes: &[Change], rate: i64) -> Result<()> {
    let moves = plan_moves(admin, changes).await?;
    with_progress(admin, &moves, Some(rate)).await.map_err(|error| error.context(UNFINISHED))
}
