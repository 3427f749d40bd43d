//! Ends the copying of topics, so that they take writes.
//!
//! The command waits until `promote/readiness.rs` finds nothing missing, has the controller store the promotion,
//! and then waits until the leaders have *sealed* their logs by ending the copied transactions.

mod readiness;

use std::collections::BTreeMap;
use std::time::Duration;

use milena_client::admin::OffsetSpec;
use milena_client::{Admin, TopicPartition};
use milena_config::mirror::MAX_GAP;
use milena_protocol::messages::incremental_alter_configs_request::{MirrorChange, TopicChange};
use tokio::time::Instant;

use super::change::{of_settings, send, transition};
use super::{Mirror, MirrorError, Report, Settings, State, TopicReport, Wait, key};
use crate::abbreviate;
use crate::inventory::{Kind, TABLE};

/// A request for a promotion.
#[derive(Debug, Clone, Default)]
pub struct Promotion {
    /// The mirror's name.
    pub mirror: String,
    /// Patterns. Without any, the whole mirror is promoted, and creates no more topics.
    pub topics: Vec<String>,
    /// Whether to promote at once, without the records that are not copied yet.
    pub is_forced: bool,
    /// The offsets that a forced promotion skips in each partition, unless they are [estimated](Self::gaps).
    pub gap: Option<i64>,
}

/// The least and the most offsets that a source is assumed to have beyond its last known end.
const UNSEEN_OFFSETS: (i64, i64) = (10_000, 100_000_000);
/// A silent leader must not hold up a failover for long.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

impl Promotion {
    /// The selected topics, also those that are promoted already.
    pub fn select<'r>(&self, report: &'r Report) -> Result<Vec<&'r TopicReport>, MirrorError> {
        report.select(&self.mirror, &self.topics)
    }

    /// The conditions that a planned promotion would wait for, apart from its five quiet seconds.
    ///
    /// # Errors
    /// [`MirrorError::Refused`] if waiting cannot help.
    pub fn pending(&self, report: &Report) -> Result<Vec<String>, MirrorError> {
        readiness::pending(self, report, None)
    }

    /// The gap of each topic that is still copied. An offset that the source has given out must not name another record here,
    /// or a consumer that stores its own would skip that. Nobody knows the source's end, so the gap covers the last known lag,
    /// and as many offsets as the topic's largest partition retains.
    ///
    /// # Errors
    /// As [`select`](Self::select).
    pub async fn gaps(&self, target: &Admin, report: &Report) -> Result<BTreeMap<String, i64>, MirrorError> {
        let mut topics = self.select(report)?;
        topics.retain(|topic| topic.state.is_mirrored());
        if let Some(gap) = self.gap.or((!self.is_forced).then_some(0)) {
            return Ok(topics.iter().map(|topic| (topic.name.clone(), gap)).collect());
        }

        let led = topics.iter().flat_map(|topic| {
            let led = (0..).zip(&topic.partitions).filter(|(_, partition)| partition.leader.is_some());
            led.map(|(index, _)| (TopicPartition::new(&*topic.name, index), OffsetSpec::Earliest))
        });
        let starts = target.within(LOOKUP_TIMEOUT).list_offsets(led.collect()).await.into_iter();
        let starts = starts.filter_map(|(at, start)| Some((at, start.ok()?.offset?))).collect::<BTreeMap<_, _>>();

        let gap = |topic: &TopicReport| {
            let (mut lag, mut retained) = (0, 0);
            for (index, partition) in (0..).zip(&topic.partitions) {
                let start = starts.get(&TopicPartition::new(&*topic.name, index)).unwrap_or(&0);
                retained = retained.max(partition.end.map_or(i64::MAX, |end| end - start));
                // A halted partition lags too.
                lag = lag.max(partition.source_end.unwrap_or(0) - partition.end.unwrap_or(0));
            }
            lag.saturating_add(retained.clamp(UNSEEN_OFFSETS.0, UNSEEN_OFFSETS.1)).min(MAX_GAP)
        };
        Ok(topics.iter().map(|topic| (topic.name.clone(), gap(topic))).collect())
    }

    /// Whether the metadata has this promotion already, for example from an interrupted run of the command.
    fn is_stored(&self, report: &Report) -> Result<bool, MirrorError> {
        let is_ended = !self.topics.is_empty() || report.mirror(&self.mirror)?.settings.is_promoted;
        Ok(is_ended && !self.select(report)?.iter().any(|topic| topic.state.is_mirrored()))
    }

    /// Asks the controller to make the selected topics `promoting`, all in one change.
    async fn store(&self, target: &Admin, report: &Report) -> Result<i64, MirrorError> {
        let gaps = self.gaps(target, report).await?;
        let topics = self.select(report)?.into_iter().filter(|topic| topic.state.is_mirrored()).map(|topic| {
            let change = transition(report, &topic.name, topic.id, State::Promoting.name());
            TopicChange { is_forced: self.is_forced, gap: gaps[&topic.name], ..change }
        });

        let whole = self.topics.is_empty().then(|| (key::PROMOTED.to_owned(), Some(true.to_string())));
        let settings: Settings = whole.into_iter().collect();
        send(target, MirrorChange { topics: topics.collect(), ..of_settings(&self.mirror, &settings) }, false).await
    }
}

/// The kinds of state that a mirror leaves at its source. That may be down, so it is unknown which of them it has.
pub fn not_copied(mirror: &Mirror) -> Vec<&'static str> {
    let mut names = Vec::from_iter(TABLE.iter().filter(|row| row.mirror.remedy().is_some()).map(|row| row.name));
    names.push(if mirror.copies_acls { "ACLs on the cluster" } else { Kind::Acls.row().name });
    if !mirror.topics.matches(crate::SCHEMAS_TOPIC) {
        names.push(Kind::Schemas.row().name);
    }
    names
}

/// Promotes the topics, and returns once they take writes. Unless it is forced, it first waits until nothing is missing.
pub async fn execute(target: &Admin, promotion: &Promotion, wait: &mut Wait) -> Result<Report, MirrorError> {
    let began = Instant::now();
    wait.outcome = "nothing was changed";
    wait.restart();

    loop {
        let pending = |report: &Report, requested| readiness::pending(promotion, report, Some(requested - began));
        let report = wait.until(target, pending).await?;
        if promotion.is_stored(&report)? {
            break;
        }

        wait.outcome = "the promotion may be stored; run the command again";
        match promotion.store(target, &report).await {
            Ok(_) => break,
            // The metadata has changed since the report, so the conditions are checked again.
            Err(error) if error.is_stale() => wait.pause(vec![error.to_string()]).await?,
            Err(error) => return Err(error),
        }
    }

    // The wait for the seals has a time limit of its own.
    wait.restart();
    let unsealed = |report: &Report, _| Ok(promotion.select(report)?.into_iter().filter_map(unsealed).collect());
    wait.outcome = "the promotion is stored, and the brokers will finish it";
    wait.until(target, unsealed).await
}

/// Waits until the records and group offsets that the source has now are here.
pub async fn await_complete(target: &Admin, name: &str, wait: &mut Wait) -> Result<Report, MirrorError> {
    let began = Instant::now();
    wait.outcome = "the copy is not complete";
    wait.until(target, |report, at| readiness::incomplete(report, name, at - began)).await
}

/// Why a topic's promotion is not finished, if it is not.
fn unsealed(topic: &TopicReport) -> Option<String> {
    if matches!(topic.state, State::Promoted | State::Frozen) {
        return None;
    }

    let open = (0..).zip(&topic.partitions).filter(|(_, partition)| !partition.is_sealed);
    Some(match abbreviate(open.map(|(index, _)| format!("{}-{index}", topic.name))).as_str() {
        "" => format!("topic {} is {}", topic.name, topic.state.name()),
        open => format!("the promotion is not committed in {open}; that needs a leader and min.insync.replicas"),
    })
}
