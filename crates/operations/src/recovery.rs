//! The conditions of replicas and the elections that wait, from Milena's tagged fields in DescribeLogDirs.

mod sick_brokers;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use futures_util::future::join_all;
use milena_client::admin::{PartitionDescription, TopicDescription};
use milena_client::{Admin, Error, Target, TopicPartition, check};
use milena_protocol::ErrorCode;
use milena_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use milena_types::Condition;

use crate::abbreviate;
pub use crate::brokers;
use crate::cluster_state::partitions;
use crate::share_waits::Stopped;
use crate::space::DirectorySpace;
use crate::tiers::RemoteReports;
pub use sick_brokers::SickBroker;

/// What a condition means for the cluster's health, the most severe first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Impact {
    /// Committed records are gone. Waiting does not bring them back, so this blocks no restart.
    Loss,
    /// The replica cannot be relied on.
    Unhealthy,
    /// Background work waits for the operator. Clients are served.
    Delay,
    /// A newer broker has reported it.
    Unknown,
    /// The trace of an accident that is over.
    Harmless,
}

/// One condition of one replica.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplicaCondition {
    /// The broker's name for it, such as `damaged`.
    pub kind: String,
    /// The replica's partition.
    pub partition: TopicPartition,
    /// The replica's broker.
    pub broker: i32,
    /// The broker's description. It can be any text.
    pub detail: String,
}

impl ReplicaCondition {
    /// The kind, unless only a newer broker knows it.
    pub fn condition(&self) -> Option<Condition> {
        Condition::from_name(&self.kind)
    }

    /// Classifies the kind.
    pub fn impact(&self) -> Impact {
        match self.condition() {
            Some(Condition::Lost) => Impact::Loss,
            Some(
                Condition::Incomplete
                | Condition::Damaged
                | Condition::Stalled
                | Condition::SlowDisk
                | Condition::DiskFull
                | Condition::Unreachable,
            ) => Impact::Unhealthy,
            Some(Condition::AwaitsSpace | Condition::FutureTimestamp | Condition::RemoteFutureTimestamp) => {
                Impact::Delay
            }
            Some(Condition::Kept | Condition::Repaired | Condition::UncleanElection) => Impact::Harmless,
            None => Impact::Unknown,
        }
    }
}

impl fmt::Display for ReplicaCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on broker {} ({})", self.partition, self.broker, self.detail)
    }
}

/// How far a replica reaches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogEnd {
    /// The leader epoch of the last record, if it is known.
    pub last_epoch: Option<i32>,
    /// The log end offset.
    pub offset: i64,
}

impl fmt::Display for LogEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ends at offset {}", self.offset)?;
        self.last_epoch.map_or(Ok(()), |epoch| write!(f, " in leader epoch {epoch}"))
    }
}

/// A partition without a leader, according to its running replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Election {
    /// By broker.
    pub ends: BTreeMap<i32, LogEnd>,
    /// The highest high watermark that any of them knows.
    pub committed: Option<i64>,
    /// The brokers whose replicas may have more records.
    pub awaited: BTreeSet<i32>,
    /// The winner of an unclean election, if the controller has named one.
    pub best: Option<i32>,
}

/// The bytes of a broker's clients since it started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Traffic {
    /// Produced.
    pub bytes_in: i64,
    /// Fetched.
    pub bytes_out: i64,
}

/// The reports of several brokers. Kafka and older Milena brokers report nothing.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Reports {
    /// Sorted by impact, and then by kind.
    pub conditions: Vec<ReplicaCondition>,
    /// The leaderless partitions.
    pub elections: BTreeMap<TopicPartition, Election>,
    /// The state of tiered storage.
    pub remote: RemoteReports,
    /// The log directories, by broker.
    pub spaces: Vec<DirectorySpace>,
    /// The problems and remedies of paths that the host deletes or protects, for the brokers that check theirs.
    pub path_warnings: BTreeMap<i32, Vec<(String, String)>>,
    /// The bytes in stray directories, for the brokers that have any.
    pub stray_bytes: BTreeMap<i32, u64>,
    /// The silent and slow brokers, by id.
    pub sick: BTreeMap<i32, SickBroker>,
    /// The brokers that are not replaced early, by reason.
    pub exempt: BTreeMap<String, Vec<i32>>,
    /// The share partitions that take no new record.
    pub stopped_shares: Vec<Stopped>,
    /// By broker.
    pub traffic: BTreeMap<i32, Traffic>,
    /// The version of Milena, by broker. Kafka and 0.1.0 report none.
    pub versions: BTreeMap<i32, String>,
    /// The brokers that did not respond, sorted.
    pub unresponsive: Vec<i32>,
}

impl Reports {
    /// Sends one request to each broker, all at the same time.
    pub async fn read(admin: &Admin, brokers: &[i32]) -> Self {
        let request = DescribeLogDirsRequest { topics: Some(Vec::new()), include_recovery: true, ..Default::default() };
        let calls: Vec<_> =
            brokers.iter().map(|&id| admin.client().call(Target::Broker(id), &request).once().reply()).collect();
        let mut reports = Self::default();
        for (&broker, reply) in brokers.iter().zip(join_all(calls).await) {
            match reply.and_then(|reply| reports.add(broker, &reply.decode()?)) {
                Ok(()) | Err(Error::UnsupportedVersion { .. }) => {}
                Err(error) if error.code() == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => {}
                Err(_) => reports.unresponsive.push(broker),
            }
        }
        reports.conditions.sort_by(|one, other| (one.impact(), one).cmp(&(other.impact(), other)));
        reports.spaces.sort_by_key(|space| space.broker);
        reports.unresponsive.sort_unstable();
        reports
    }

    /// The stopped partitions of a share group, if the login may describe the cluster.
    pub async fn stopped_shares_of(admin: &Admin, group: &str) -> Vec<Stopped> {
        /// A broker that hangs must not hold up the description of a group for long.
        const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

        let brokers = Vec::from_iter(admin.client().known().brokers().map(|it| it.id).filter(|id| !admin.skips(*id)));
        let mut stopped = Self::read(&admin.within(TIMEOUT), &brokers).await.stopped_shares;
        stopped.retain(|it| it.group == group);
        stopped
    }

    fn add(&mut self, broker: i32, response: &DescribeLogDirsResponse<'_>) -> Result<(), Error> {
        check(response.error_code, None)?;
        self.conditions.extend(response.conditions.iter().flatten().map(|it| ReplicaCondition {
            kind: it.kind.to_string(),
            partition: TopicPartition::new(&*it.topic, it.partition),
            broker,
            detail: it.detail.to_string(),
        }));
        response.remote.iter().for_each(|report| self.remote.add(broker, report));
        self.spaces.extend(response.spaces.iter().map(|report| DirectorySpace::new(broker, report)));
        if let Some(warnings) = &response.path_warnings {
            let warnings = warnings.iter().map(|it| (it.problem.to_string(), it.advice.to_string()));
            self.path_warnings.insert(broker, warnings.collect());
        }
        if response.stray_bytes > 0 {
            self.stray_bytes.insert(broker, response.stray_bytes.unsigned_abs());
        }
        if let Some(report) = &response.traffic {
            self.traffic.insert(broker, Traffic { bytes_in: report.bytes_in, bytes_out: report.bytes_out });
        }
        if !response.software_version.is_empty() {
            self.versions.insert(broker, response.software_version.to_string());
        }
        if !response.exemption.is_empty() {
            self.exempt.entry(response.exemption.to_string()).or_default().push(broker);
        }
        self.stopped_shares.extend(response.stopped_shares.iter().map(Stopped::new));
        for report in &response.sick_brokers {
            self.sick.entry(report.broker_id).or_default().add(broker, report);
        }
        for log in &response.leaderless {
            let election = self.elections.entry(TopicPartition::new(&*log.topic, log.partition)).or_default();
            let last_epoch = (log.last_epoch >= 0).then_some(log.last_epoch);
            election.ends.insert(broker, LogEnd { last_epoch, offset: log.end_offset });
            election.committed = election.committed.max(Some(log.committed_offset));
            election.awaited.extend(log.awaited.iter());
            election.best = election.best.or((log.best >= 0).then_some(log.best));
        }
        Ok(())
    }

    /// For each kind, its first condition and a line about all of them.
    pub fn summaries(&self) -> impl Iterator<Item = (&ReplicaCondition, String)> {
        self.conditions.chunk_by(|one, other| one.kind == other.kind).map(|all| {
            let kind = &all[0].kind;
            let label = match all[0].condition() {
                Some(Condition::Lost) => "COMMITTED RECORDS WERE LOST".to_owned(),
                Some(Condition::Kept) => "replicas with quarantined records".to_owned(),
                Some(Condition::SlowDisk) => "replicas on a slow disk".to_owned(),
                Some(Condition::DiskFull) => "replicas on a full disk".to_owned(),
                Some(Condition::AwaitsSpace) => "replicas that wait for disk space".to_owned(),
                Some(Condition::FutureTimestamp) => "replicas whose retention waits for a future timestamp".to_owned(),
                Some(Condition::RemoteFutureTimestamp) => {
                    "partitions whose remote retention waits for a future timestamp".to_owned()
                }
                Some(Condition::UncleanElection) => "unclean leader elections".to_owned(),
                None => format!("replicas in the unknown condition {kind}"),
                Some(_) => format!("{kind} replicas"),
            };
            (&all[0], format!("{label}: {}", abbreviate(all)))
        })
    }

    /// The report on one log directory.
    pub fn space(&self, broker: i32, path: &str) -> Option<&DirectorySpace> {
        self.spaces.iter().find(|space| space.broker == broker && space.path == path)
    }

    /// The elections that wait, with the brokers that they wait for.
    pub fn waiting(&self) -> impl Iterator<Item = (&TopicPartition, &BTreeSet<i32>)> {
        self.elections.iter().map(|(name, it)| (name, &it.awaited)).filter(|(_, awaited)| !awaited.is_empty())
    }

    /// A line about the elections that wait, if any do.
    pub fn waiting_summary(&self) -> Option<String> {
        let list = abbreviate(self.waiting().map(|(name, awaited)| format!("{name} (for {})", brokers(awaited))));
        (!list.is_empty()).then(|| format!("elections that wait: {list}"))
    }

    /// A line about the damaged partitions that have replicas on `fenced` or unresponsive brokers, if there are any.
    pub fn repair_summary(&self, topics: &[TopicDescription], fenced: &[i32]) -> Option<String> {
        let damaged = self
            .conditions
            .iter()
            .filter(|it| it.condition() == Some(Condition::Damaged))
            .map(|it| &it.partition)
            .collect::<BTreeSet<_>>();
        let list =
            abbreviate(partitions(topics).filter(|(name, _)| damaged.contains(name)).filter_map(|(name, it)| {
                let absent: Vec<_> =
                    it.replicas.iter().filter(|id| fenced.contains(id) || self.unresponsive.contains(id)).collect();
                (!absent.is_empty()).then(|| format!("{name} (for {})", brokers(absent)))
            }));
        (!list.is_empty()).then(|| format!("repairs that may wait: {list}"))
    }

    /// A test of whether the replicas on the given brokers may have the only intact copy of some records: another replica
    /// is damaged, incomplete or unresponsive, and no intact one is in sync.
    pub fn last_copy(&self) -> impl Fn(&TopicPartition, &PartitionDescription, &[i32]) -> bool {
        let lacking = self
            .conditions
            .iter()
            .filter(|it| matches!(it.condition(), Some(Condition::Damaged | Condition::Incomplete)));
        let lacking = lacking.map(|it| (it.partition.clone(), it.broker)).collect::<BTreeSet<_>>();
        move |name, partition, leaving| {
            let may_lack = |id: &i32| self.unresponsive.contains(id) || lacking.contains(&(name.clone(), *id));
            let stays = |id: &&i32| !leaving.contains(id);
            partition.replicas.iter().any(|id| leaving.contains(id))
                && partition.replicas.iter().filter(stays).any(may_lack)
                && partition.in_sync.iter().filter(stays).all(may_lack)
        }
    }

    /// The brokers with a hung disk. A request that locks their logs would hang too.
    pub fn stalled(&self) -> Vec<i32> {
        let stalled = self.conditions.iter().filter(|it| it.condition() == Some(Condition::Stalled));
        Vec::from_iter(stalled.map(|it| it.broker).collect::<BTreeSet<_>>())
    }

    /// A test of whether a replica's broker responds, and reports no unhealthy condition for it.
    pub fn soundness(&self) -> impl Fn(&TopicPartition, i32) -> bool {
        let unhealthy = self.conditions.iter().filter(|it| it.impact() == Impact::Unhealthy);
        let unhealthy = unhealthy.map(|it| (it.partition.clone(), it.broker)).collect::<BTreeSet<_>>();
        move |partition, broker| {
            !self.unresponsive.contains(&broker) && !unhealthy.contains(&(partition.clone(), broker))
        }
    }
}
