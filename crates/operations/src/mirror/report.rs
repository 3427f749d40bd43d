//! The state of mirrors, from a tagged field of DescribeLogDirs.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use milena_client::{Admin, Error, Target, check};
use milena_config::Overrides;
use milena_config::mirror::{Mirror, Origin, State, TopicMirror, halts};
use milena_protocol::messages::describe_log_dirs_request::{DescribeLogDirsRequest, MirrorQuery};
use milena_protocol::messages::describe_log_dirs_response as wire;
use milena_protocol::{ErrorCode, Uuid};

use super::notices::{self, Notice};

/// A broker may be down and not fenced yet.
const BROKER_TIMEOUT: Duration = Duration::from_secs(5);

/// The mirrors of a cluster. It is empty for Kafka and for older Milena brokers.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// Whether any broker has mirroring.
    pub is_supported: bool,
    /// The clock of the broker with the newest metadata.
    pub now_ms: i64,
    /// By name.
    pub mirrors: BTreeMap<String, MirrorReport>,
    /// The frozen, copied and promoted topics, by name.
    pub topics: BTreeMap<String, TopicReport>,
    /// The registered nodes that have no mirroring.
    pub unsupported_nodes: Vec<i32>,
    /// How far the metadata of each responding broker reaches.
    pub metadata_offsets: BTreeMap<i32, i64>,
    /// The unfenced brokers that were skipped or did not respond.
    pub unresponsive: Vec<i32>,
}

/// One mirror.
#[derive(Debug, Clone, Default)]
pub struct MirrorReport {
    /// Without secrets.
    pub settings: Mirror,
    /// The same as text, by [`key`](super::key).
    pub keys: Overrides,
    /// The source's address, if the brokers' own files give it.
    pub configured_address: Option<String>,
    /// Why brokers cannot read the source, by broker.
    pub source_problems: BTreeMap<i32, String>,
    /// `None` if the broker that copies topics, configs and offsets has not reported.
    pub sync: Option<SyncReport>,
}

/// The copying of everything but records.
#[derive(Debug, Clone, Default)]
pub struct SyncReport {
    /// The clock that this report's times, and those of each [`TopicSync`], are from.
    pub now_ms: i64,
    /// The records and group offsets that the source had at this time are here.
    pub complete_as_of_ms: Option<i64>,
    /// Why that time does not advance.
    pub held_back_by: Option<String>,
    /// The number of copied groups.
    pub groups: i32,
    /// The number of copied ACLs.
    pub acls: i32,
    /// The resources that are not copied.
    pub notices: Vec<Notice>,
}

/// A frozen, copied or promoted topic.
#[derive(Debug, Clone)]
pub struct TopicReport {
    /// Its name.
    pub name: String,
    /// Its id in this cluster.
    pub id: Uuid,
    /// Who may append.
    pub state: State,
    /// `None` for a frozen topic that was never copied.
    pub origin: Option<Origin>,
    /// Its state, halts and cuts as the metadata has them.
    pub keys: Overrides,
    /// By index.
    pub partitions: Vec<PartitionReport>,
    /// The readings of the source's offsets.
    pub sync: TopicSync,
}

/// A topic's part of a [`SyncReport`].
#[derive(Debug, Clone, Default)]
pub struct TopicSync {
    /// As for the mirror, but with all partitions of this topic.
    pub complete_as_of_ms: Option<i64>,
    /// Since when the source has had the same end offsets and no open transaction.
    pub quiet_since_ms: Option<i64>,
    /// The partitions that grow at the source.
    pub growing: Vec<i32>,
    /// The partitions with an open transaction at the source.
    pub in_transaction: Vec<i32>,
    /// The offsets that the source has beyond the promotion offsets.
    pub stranded_offsets: Option<i64>,
}

/// A partition, according to the metadata and its leader.
#[derive(Debug, Clone, Default)]
pub struct PartitionReport {
    /// Why it has halted.
    pub halt: Option<String>,
    /// `None` if no leader has reported it.
    pub leader: Option<i32>,
    /// That leader's epoch.
    pub leader_epoch: Option<i32>,
    /// The high watermark here.
    pub end: Option<i64>,
    /// The source's last known high watermark.
    pub source_end: Option<i64>,
    /// Whether the last fetch has confirmed `source_end`.
    pub is_current: bool,
    /// Copied by this leader.
    pub bytes: i64,
    /// The offsets that the source no longer had, counted by this leader.
    pub skipped_offsets: i64,
    /// The offsets below the log start that the source has within their retention. `None` if the leader cannot tell.
    pub missing_offsets: Option<i64>,
    /// Why the last fetch or append has failed.
    pub problem: Option<String>,
    /// The producer id and the first offset of each.
    pub open_transactions: Vec<(i64, i64)>,
    /// Whether the markers of a promotion are committed.
    pub is_sealed: bool,
}

impl Report {
    /// Asks all unfenced brokers at the same time. The partitions of one that fails have an unknown lag.
    ///
    /// # Errors
    /// No broker responds, or the user may not describe the cluster.
    pub async fn read(admin: &Admin) -> Result<Self, Error> {
        let query = MirrorQuery { include_metadata: true, include_partitions: true, ..Default::default() };
        ask_brokers(admin, query, |reports, unresponsive| Self { unresponsive, ..Self::merge(reports) }).await
    }

    /// Asks one broker for the settings, states and halts.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    pub async fn read_metadata(admin: &Admin) -> Result<Self, Error> {
        let request = request(MirrorQuery { include_metadata: true, ..Default::default() });
        let read = admin.client().call(Target::Any, &request).versions(2..).read(|response| {
            check(response.error_code, None)?;
            Ok(response.mirrors.as_ref().map(Self::from_metadata).unwrap_or_default())
        });
        match read.await {
            Err(Error::UnsupportedVersion { .. }) => Ok(Self::default()),
            other => other,
        }
    }

    /// The topics that a mirror copies or has copied.
    pub fn topics_of<'a>(&'a self, mirror: &'a MirrorReport) -> impl Iterator<Item = &'a TopicReport> + Clone {
        let Mirror { name, cluster_id, .. } = &mirror.settings;
        let is_own = move |origin: &Origin| origin.mirror == *name && origin.cluster_id == *cluster_id;
        self.topics.values().filter(move |topic| topic.origin.as_ref().is_some_and(is_own))
    }

    /// The lag of a mirror's copied topics. `None` if it has none, or if that of any partition is unknown.
    pub fn lag_of(&self, mirror: &MirrorReport) -> Option<i64> {
        total(self.topics_of(mirror).filter(|topic| topic.state.is_mirrored()).map(TopicReport::lag))
    }

    /// One word for a mirror: `paused`, `halted`, `unreachable`, `empty`, or the state of its least advanced topic.
    pub fn state_of(&self, mirror: &MirrorReport) -> &'static str {
        Self::state_among(mirror, self.topics_of(mirror))
    }

    /// The same word for only the topics without a halt. It is `halted` if all have one.
    pub fn state_without_halts(&self, mirror: &MirrorReport) -> &'static str {
        let running = self.topics_of(mirror).filter(|topic| topic.halts().next().is_none());
        if running.clone().next().is_none() { self.state_of(mirror) } else { Self::state_among(mirror, running) }
    }

    fn state_among<'a>(mirror: &MirrorReport, topics: impl Iterator<Item = &'a TopicReport> + Clone) -> &'static str {
        let state = |topic: &TopicReport| if topic.state == State::Frozen { State::Promoted } else { topic.state };
        match topics.clone().map(state).min().or(mirror.settings.is_promoted.then_some(State::Promoted)) {
            Some(state) if !state.is_mirrored() => state.name(),
            _ if mirror.settings.is_paused => "paused",
            _ if topics.flat_map(TopicReport::halts).next().is_some() => "halted",
            _ if !mirror.source_problems.is_empty() => "unreachable",
            state => state.map_or("empty", State::name),
        }
    }

    fn merge(reports: &[(i32, wire::MirrorReport<'_>)]) -> Self {
        let newest = reports.iter().map(|(_, report)| report).max_by_key(|report| report.metadata_offset);
        let mut merged = newest.map(Self::from_metadata).unwrap_or_default();
        for (broker, report) in reports {
            merged.metadata_offsets.insert(*broker, report.metadata_offset);
            for status in &report.mirrors {
                merged.add_status(*broker, report.now_ms, status);
            }
        }
        merged
    }

    fn from_metadata(report: &wire::MirrorReport<'_>) -> Self {
        let mut mirrors = BTreeMap::<String, MirrorReport>::new();
        for entry in &report.settings {
            let Some((name, setting)) = Mirror::split_key(&entry.name) else { continue };
            let mirror = mirrors.entry(name.to_owned()).or_default();
            name.clone_into(&mut mirror.settings.name);
            mirror.settings.set(setting, &entry.value);
            mirror.keys.insert(setting.to_owned(), entry.value.to_string());
        }
        let topic = |topic: &wire::MirrorTopic<'_>| {
            let keys =
                topic.keys.iter().map(|key| (key.name.to_string(), key.value.to_string())).collect::<BTreeMap<_, _>>();
            let partitions = usize::try_from(topic.partitions).ok()?;
            Some((topic.name.to_string(), TopicReport::new(&topic.name, topic.topic_id, partitions, keys)?))
        };
        Self {
            is_supported: true,
            now_ms: report.now_ms,
            mirrors,
            topics: report.topics.iter().filter_map(topic).collect(),
            unsupported_nodes: report.unsupported_nodes.to_vec(),
            ..Self::default()
        }
    }

    fn add_status(&mut self, broker: i32, now_ms: i64, status: &wire::MirrorStatus<'_>) {
        let Some(mirror) = self.mirrors.get_mut(&*status.name) else { return };
        mirror.configured_address = mirror.configured_address.take().or(text(&status.configured_address));
        mirror.source_problems.extend(text(&status.source_problem).map(|problem| (broker, problem)));
        let is_own = |topic: &&mut TopicReport| topic.origin.as_ref().is_some_and(|it| *it.mirror == *status.name);
        for copied in &status.topics {
            let Some(topic) = self.topics.get_mut(&*copied.name).filter(is_own) else { continue };
            for reported in &copied.partitions {
                if let Some(partition) = topic.partition_mut(reported.partition) {
                    partition.update(broker, reported);
                }
            }
        }
        // During a handover two brokers report. The one with the lower id comes first, and keeps the job.
        let Some(sync) = status.sync.as_ref().filter(|_| mirror.sync.is_none()) else { return };
        mirror.sync = Some(SyncReport::new(now_ms, sync));
        for synced in &sync.topics {
            let Some(topic) = self.topics.get_mut(&*synced.name).filter(is_own) else { continue };
            topic.sync = TopicSync {
                complete_as_of_ms: known(synced.complete_as_of_ms),
                quiet_since_ms: known(synced.quiet_since_ms),
                growing: synced.growing.to_vec(),
                in_transaction: synced.in_transaction.to_vec(),
                stranded_offsets: known(synced.stranded_offsets),
            };
        }
    }
}

impl MirrorReport {
    /// The address that the brokers connect to.
    pub fn address(&self) -> &str {
        self.configured_address.as_deref().unwrap_or(&self.settings.bootstrap_servers)
    }

    /// A sentence for each broker that cannot read the source.
    pub fn problems(&self) -> impl Iterator<Item = String> {
        self.source_problems
            .iter()
            .map(|(broker, problem)| format!("broker {broker} cannot read the source: {problem}"))
    }

    /// A sentence, if the copying of ACLs and group configs has halted.
    pub fn emptied_source(&self) -> Option<&'static str> {
        (self.settings.is_source_emptied && !self.settings.is_promoted).then_some(
            "the source was emptied: it had none of the copied topics, so its ACLs and group configs are not copied until \
             a `rejoin`, and the earlier copies stay",
        )
    }

    /// The notices as lines for a reader: the first few of each kind, and the number of the others.
    pub fn notice_lines(&self, is_shown: impl Fn(&Notice) -> bool) -> Vec<String> {
        notices::lines(&Vec::from_iter(self.notices().iter().filter(|notice| is_shown(notice))))
    }

    /// The resources that are not copied.
    pub fn notices(&self) -> &[Notice] {
        self.sync.as_ref().map_or(&[], |sync| &sync.notices)
    }
}

impl SyncReport {
    fn new(now_ms: i64, sync: &wire::SyncStatus<'_>) -> Self {
        let notice = |notice: &wire::SyncNotice<'_>| Notice {
            kind: notice.kind.to_string(),
            resource: notice.resource.to_string(),
            detail: notice.detail.to_string(),
        };
        Self {
            now_ms,
            complete_as_of_ms: known(sync.complete_as_of_ms),
            held_back_by: text(&sync.held_back_by),
            groups: sync.groups,
            acls: sync.acls,
            notices: sync.notices.iter().map(notice).collect(),
        }
    }

    /// The age of "complete as of".
    pub fn age_ms(&self) -> Option<i64> {
        Some(self.now_ms.saturating_sub(self.complete_as_of_ms?).max(0))
    }
}

impl TopicReport {
    /// A topic that no leader has reported. `None` if `keys` has no state.
    pub fn new(name: &str, id: Uuid, partitions: usize, keys: Overrides) -> Option<Self> {
        let TopicMirror { state, origin } = TopicMirror::of(&keys)?;
        let halts = halts(&keys).collect::<BTreeMap<_, _>>();
        let partition = |index| PartitionReport { halt: halts.get(&index).map(|&it| it.into()), ..Default::default() };
        let partitions = (0..).take(partitions).map(partition).collect();
        Some(Self { name: name.to_owned(), id, state, origin, keys, partitions, sync: TopicSync::default() })
    }

    /// `None` if the topic is not copied, or the lag of any partition is unknown.
    pub fn lag(&self) -> Option<i64> {
        total(self.partitions.iter().map(PartitionReport::lag)).filter(|_| self.state.is_mirrored())
    }

    /// The lag behind the source's last known end offsets. The source may have grown since.
    pub fn last_known_lag(&self) -> Option<i64> {
        total(self.partitions.iter().map(PartitionReport::last_known_lag)).filter(|_| self.state.is_mirrored())
    }

    /// A sentence, if the copy lacks old records that it should have.
    pub fn missing_history(&self) -> Option<String> {
        let name = &self.name;
        let missing: i64 = self.partitions.iter().filter_map(|partition| partition.missing_offsets).sum();
        (missing > 0 && self.state.is_mirrored()).then(|| {
            format!(
                "topic {name} lacks {missing} offsets that the source still retains; `rejoin --topic {name}` copies \
                 those partitions anew, and with --keep-history does without them"
            )
        })
    }

    /// The halted partitions, with the reasons.
    pub fn halts(&self) -> impl Iterator<Item = (i32, &str)> {
        (0..).zip(&self.partitions).filter_map(|(index, partition)| Some((index, partition.halt.as_deref()?)))
    }

    fn partition_mut(&mut self, index: i32) -> Option<&mut PartitionReport> {
        self.partitions.get_mut(usize::try_from(index).ok()?)
    }
}

impl PartitionReport {
    /// The offsets that are left to copy. `None` unless the source has just confirmed its end.
    pub fn lag(&self) -> Option<i64> {
        self.last_known_lag().filter(|_| self.is_current)
    }

    /// The lag behind the source's last known end. The offsets of a halted partition cannot be compared.
    pub fn last_known_lag(&self) -> Option<i64> {
        Some((self.source_end? - self.end?).max(0)).filter(|_| self.halt.is_none())
    }

    fn update(&mut self, broker: i32, reported: &wire::CopiedPartition<'_>) {
        if self.leader_epoch > Some(reported.leader_epoch) {
            return;
        }
        *self = Self {
            halt: self.halt.take(),
            leader: Some(broker),
            leader_epoch: Some(reported.leader_epoch),
            end: known(reported.high_watermark),
            source_end: known(reported.source_end_offset),
            is_current: reported.is_current,
            bytes: reported.bytes,
            skipped_offsets: reported.skipped_offsets,
            missing_offsets: known(reported.missing_offsets),
            problem: text(&reported.problem),
            open_transactions: reported.open_transactions.iter().map(|it| (it.producer_id, it.first_offset)).collect(),
            is_sealed: reported.is_sealed,
        };
    }
}

/// Passes the reports of the unfenced brokers to `read`, by id, with the brokers that did not respond.
pub(super) async fn ask_brokers<T>(
    admin: &Admin,
    query: MirrorQuery<'_>,
    read: impl FnOnce(&[(i32, wire::MirrorReport<'_>)], Vec<i32>) -> T,
) -> Result<T, Error> {
    let mut brokers: Vec<i32> = admin.describe_cluster().await?.brokers.iter().map(|broker| broker.id).collect();
    brokers.sort_unstable();
    let (mut unresponsive, asked): (Vec<i32>, Vec<i32>) = brokers.into_iter().partition(|&id| admin.skips(id));
    let request = request(query);
    let limited = admin.within(BROKER_TIMEOUT);
    let calls: Vec<_> = asked
        .iter()
        .map(|&id| limited.client().call(Target::Broker(id), &request).versions(2..).once().reply())
        .collect();
    let replies = join_all(calls).await;
    let mut reports = Vec::new();
    let mut failures = Vec::new();
    for (&broker, reply) in asked.iter().zip(&replies) {
        let response = reply.as_ref().map_err(Error::clone).and_then(|reply| reply.decode());
        match response.and_then(|response| check(response.error_code, None).map(|()| response.mirrors)) {
            Ok(report) => reports.extend(report.map(|report| (broker, report))),
            Err(Error::UnsupportedVersion { .. }) => {}
            Err(error) => {
                unresponsive.push(broker);
                failures.push(error);
            }
        }
    }
    if failures.len() == asked.len() {
        return Err(failures.pop().unwrap_or_else(|| ErrorCode::BROKER_NOT_AVAILABLE.into()));
    }
    Ok(read(&reports, unresponsive))
}

fn request(query: MirrorQuery<'_>) -> DescribeLogDirsRequest<'_> {
    DescribeLogDirsRequest { topics: Some(Vec::new()), mirrors: Some(query), ..Default::default() }
}

fn total(lags: impl Iterator<Item = Option<i64>>) -> Option<i64> {
    lags.reduce(|sum, lag| Some(sum?.saturating_add(lag?))).flatten()
}

fn known(value: i64) -> Option<i64> {
    (value >= 0).then_some(value)
}

fn text(value: &str) -> Option<String> {
    (!value.is_empty()).then(|| value.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A broker that has topic `t` in `state`, and leads one of its two partitions. Its id is also its lag and its times.
    fn broker(
        id: i32,
        metadata_offset: i64,
        state: &str,
        partition: i32,
        leader_epoch: i32,
    ) -> (i32, wire::MirrorReport<'static>) {
        let key = wire::TopicKey {
            name: "milena.mirror".into(),
            value: format!("{state} mirror=m foreign=0..1 cluster=c").into(),
        };
        let led = wire::CopiedPartition {
            partition,
            leader_epoch,
            source_end_offset: id.into(),
            is_current: true,
            ..Default::default()
        };
        let synced = wire::SyncedTopic { name: "t".into(), complete_as_of_ms: id.into(), ..Default::default() };
        let status = wire::MirrorStatus {
            name: "m".into(),
            topics: vec![wire::CopiedTopic { name: "t".into(), partitions: vec![led] }],
            sync: Some(wire::SyncStatus { topics: vec![synced], ..Default::default() }),
            ..Default::default()
        };
        let report = wire::MirrorReport {
            now_ms: id.into(),
            metadata_offset,
            settings: vec![wire::MirrorKey { name: "milena.mirror.m.source.cluster.id".into(), value: "c".into() }],
            topics: vec![wire::MirrorTopic { name: "t".into(), topic_id: Uuid::ONE, partitions: 2, keys: vec![key] }],
            mirrors: vec![status],
            ..Default::default()
        };
        (id, report)
    }

    #[test]
    fn the_newest_metadata_and_leaders_win_and_a_missing_leader_makes_the_lag_unknown() {
        let brokers = [
            broker(1, 7, "copying", 0, 1),
            broker(2, 9, "following", 0, 3),
            broker(4, 8, "copying", 0, 2),
            broker(8, 8, "copying", 1, 1),
        ];
        for (responding, lag) in [(4, Some(2 + 8)), (3, None)] {
            let report = Report::merge(&brokers[..responding]);
            let mirror = &report.mirrors["m"];
            assert_eq!(report.state_of(mirror), "following");
            assert_eq!(report.lag_of(mirror), lag);
            // Both times must be from one clock.
            assert_eq!(
                [mirror.sync.as_ref().map(|it| it.now_ms), report.topics["t"].sync.complete_as_of_ms],
                [Some(1); 2]
            );
        }
    }
}
