//! Which parts of the cluster respond. Every page starts with this, so that it neither waits for a failed broker nor
//! shows stale metadata as healthy.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use milena_client::admin::QuorumDescription;
use milena_client::{Admin, Error, Partition, Target, Topic, TopicPartition};
use milena_operations::cluster_state::{is_denied, lacks_majority, may_describe_cluster, with_fenced};
use milena_operations::recovery::{Impact, ReplicaCondition, Reports, brokers};
use milena_operations::tiers::RemoteStatus;

/// A node that takes longer counts as unresponsive.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a status is kept that has waited for a timeout, or that was denied.
const MAX_AGE: Duration = Duration::from_secs(5);

pub(crate) struct Status {
    pub(crate) quorum: Result<QuorumDescription, Error>,
    pub(crate) reports: Reports,
    pub(crate) read_at: Instant,
    /// The brokers that are fenced or do not respond.
    down: BTreeSet<i32>,
    /// The lines of the banner that change only when the cluster does.
    alerts: Vec<String>,
}

impl Status {
    fn new(quorum: Result<QuorumDescription, Error>, reports: Reports, fenced: &[i32], read_at: Instant) -> Self {
        // A dead broker comes first, because it is the usual cause of the others.
        let down = fenced.iter().chain(&reports.unresponsive).copied().collect::<BTreeSet<_>>();
        let mut alerts = Vec::new();
        if !reports.unresponsive.is_empty() {
            alerts.push(format!(
                "No response from {}. Some records, groups and transactions may be missing.",
                brokers(&down)
            ));
        } else if !down.is_empty() {
            alerts.push(format!("Down: {}.", brokers(&down)));
        }
        if lacks_majority(&quorum) {
            alerts.push(
                "No majority of the controllers responds, so the state of brokers and partitions is unknown."
                    .to_owned(),
            );
        }
        alerts.extend(reports.waiting_summary());
        alerts.extend(reports.summaries().filter(|(it, _)| it.impact() < Impact::Unknown).map(|(_, line)| line));
        alerts
            .extend(reports.remote.failing().map(|(partitions, _)| format!("Tiered storage fails for {partitions}.")));
        Self { quorum, reports, read_at, down, alerts }
    }

    /// Whether the user lacks Describe on the cluster.
    pub(crate) fn is_denied(&self) -> bool {
        is_denied(&self.quorum)
    }

    /// Whether the metadata may hide any failure.
    pub(crate) fn is_stale(&self) -> bool {
        lacks_majority(&self.quorum)
    }

    /// The lines at the top of every page: the alerts, one for the sick brokers, and one for the volumes that fill.
    pub(crate) fn banner(&self) -> Vec<String> {
        let short = self.reports.spaces.iter().filter(|space| space.is_short()).map(ToString::to_string);
        let sick = self.reports.sick.values().filter(|it| !self.down.contains(&it.id)).map(ToString::to_string);
        self.alerts.iter().cloned().chain(merged(sick.collect())).chain(merged(short.collect())).collect()
    }

    pub(crate) fn symptom(&self, broker: &i32) -> Option<&str> {
        self.reports.sick.get(broker).map(|sick| &*sick.symptom)
    }

    pub(crate) fn responds(&self, broker: &i32) -> bool {
        !self.reports.unresponsive.contains(broker)
    }

    /// Whether the partition has a leader that responds.
    pub(crate) fn is_online(&self, partition: &Partition) -> bool {
        partition.leader.is_some_and(|id| self.responds(&id))
    }

    /// Whether the partition's ISR can be believed.
    pub(crate) fn confirms(&self, partition: &Partition) -> bool {
        !self.is_stale() && partition.isr.iter().all(|id| self.responds(id))
    }

    /// The conditions of a partition's replicas, each with its CSS class.
    pub(crate) fn conditions(&self, topic: &Topic, partition: &Partition) -> Vec<(&ReplicaCondition, &'static str)> {
        let all = self.reports.conditions.iter();
        let own = all.filter(|it| it.partition.partition == partition.index && it.partition.topic == topic.name);
        let class = |impact| match impact {
            Impact::Loss | Impact::Unhealthy => "error",
            Impact::Delay | Impact::Unknown => "warning",
            Impact::Harmless => "note",
        };
        own.map(|it| (it, class(it.impact()))).collect()
    }

    /// A tiered partition's figures, if its leader reports them.
    pub(crate) fn remote(&self, topic: &Topic, partition: &Partition) -> Option<&RemoteStatus> {
        self.reports.remote.partitions.get(&TopicPartition::new(Arc::clone(&topic.name), partition.index))
    }

    /// A tiered topic's remote size and copy lag in bytes, if all leaders report them.
    pub(crate) fn remote_totals(&self, topic: &Topic) -> Option<(i64, i64)> {
        let sum = |figure| self.reports.remote.topic_sum(&topic.name, topic.partitions.len(), figure);
        sum(|it| it.bytes).zip(sum(|it| it.lag_bytes))
    }

    /// The kind of the most severe condition that is not harmless, in one topic or in all.
    pub(crate) fn worst(&self, topic: Option<&str>) -> Option<String> {
        let worst = self.reports.conditions.iter().find(|it| topic.is_none_or(|name| *it.partition.topic == *name))?;
        (worst.impact() < Impact::Unknown).then(|| worst.kind.clone())
    }
}

/// One line for several of a kind. The page Doctor has them all.
fn merged(lines: Vec<String>) -> Option<String> {
    const MAX_SHOWN: usize = 2;
    let shown = lines[..lines.len().min(MAX_SHOWN)].join("; ");
    match lines.len() {
        0 => None,
        1..=MAX_SHOWN => Some(shown),
        count => Some(format!("{shown}; and {} more", count - MAX_SHOWN)),
    }
}

/// Reads the status for one session.
pub(crate) struct Probe {
    /// Only for DescribeQuorum, which blocks its connection while there is no controller.
    controller: Admin,
    last: Option<Arc<Status>>,
    brokers: BTreeSet<i32>,
    expires: Instant,
}

impl Probe {
    pub(crate) fn new(admin: &Admin) -> Self {
        Self { controller: admin.detached(), last: None, brokers: BTreeSet::new(), expires: Instant::now() }
    }

    /// The status for a page that was `requested` at this time, and whether the alerts or the brokers have changed.
    pub(crate) async fn status(&mut self, admin: &Admin, requested: Instant) -> (Arc<Status>, bool) {
        if let Some(last) = self.last.clone().filter(|_| requested < self.expires) {
            return (last, false);
        }
        let started = Instant::now();
        let admin = admin.skipping(self.last.as_ref().map_or(&[], |last| &last.reports.unresponsive));
        // Each denial is a line in the audit log, so an open page does not repeat it.
        let mut denied = self.last.clone().filter(|last| last.is_denied());
        if denied.is_some()
            && matches!(may_describe_cluster(&admin.within(PROBE_TIMEOUT / 4), Target::Any).await, Ok(true))
        {
            denied = None;
        }
        let (quorum, reports) = match denied {
            Some(last) => (last.quorum.clone(), reports(&admin, true).await),
            None => tokio::join!(self.quorum(&admin), reports(&admin, false)),
        };
        let fenced = fenced(&admin.skipping(&reports.unresponsive)).await;
        let is_costly = quorum.is_err() || started.elapsed() >= PROBE_TIMEOUT;
        self.expires = Instant::now() + if is_costly { MAX_AGE } else { Duration::ZERO };
        let status = Arc::new(Status::new(quorum, reports, &fenced, started));
        let brokers = admin.client().known().brokers().map(|broker| broker.id).collect::<BTreeSet<_>>();
        let has_changed =
            self.brokers != brokers || self.last.as_ref().is_some_and(|last| last.alerts != status.alerts);
        self.brokers = brokers;
        self.last = Some(Arc::clone(&status));
        (status, has_changed)
    }

    async fn quorum(&mut self, admin: &Admin) -> Result<QuorumDescription, Error> {
        match self.controller.within(PROBE_TIMEOUT / 4).describe_quorum().await {
            // Perhaps only the connected broker has failed.
            Err(error) if error.is_retriable() => {
                self.controller = admin.detached();
                self.controller.within(PROBE_TIMEOUT / 4 * 3).describe_quorum().await
            }
            quorum => quorum,
        }
    }
}

async fn fenced(admin: &Admin) -> Vec<i32> {
    let described = with_fenced(&admin.within(PROBE_TIMEOUT / 4)).await;
    described
        .iter()
        .flat_map(|cluster| &cluster.brokers)
        .filter(|broker| broker.fenced)
        .map(|broker| broker.id)
        .collect()
}

async fn reports(admin: &Admin, is_denied: bool) -> Reports {
    let admin = admin.within(PROBE_TIMEOUT);
    let client = admin.client();
    _ = tokio::time::timeout(PROBE_TIMEOUT / 2, client.cluster()).await;
    let ids: Vec<i32> = client.known().brokers().map(|broker| broker.id).collect();
    let mut reports = if is_denied {
        let responses = join_all(ids.iter().map(|id| may_describe_cluster(&admin, Target::Broker(*id)))).await;
        let failed = ids.iter().zip(responses).filter(|(_, response)| response.is_err()).map(|(id, _)| *id);
        Reports { unresponsive: Vec::from_iter(failed.collect::<BTreeSet<_>>()), ..Reports::default() }
    } else {
        Reports::read(&admin, &ids).await
    };
    // A broker may have left the cluster, and its partitions then have other leaders.
    let others = admin.skipping(&reports.unresponsive);
    if !reports.unresponsive.is_empty()
        && let Ok(Ok(fresh)) = tokio::time::timeout(PROBE_TIMEOUT / 4, others.client().all_topics()).await
    {
        reports.unresponsive.retain(|id| fresh.broker(*id).is_some());
    }
    reports
}
