//! The report on mirrors in a DescribeLogDirs response. Only here does the state become its structs, with -1 for none.

use std::sync::Arc;

use milena_config::mirror::{self, Checkpoint, Mirror, TopicMirror, key};
use milena_metadata::{Image, Topic, nodes_without_mirroring};
use milena_protocol::messages::describe_log_dirs_request::MirrorQuery;
use milena_protocol::messages::describe_log_dirs_response::{
    CopiedPartition, CopiedTopic, MirrorKey, MirrorReport, MirrorStatus, MirrorTopic, OpenTransaction, SyncNotice,
    SyncStatus, SyncedTopic, TopicKey,
};
use milena_types::Offset;

use super::Mirrors;
use crate::context::configured_properties;
use crate::host::Host;
use crate::status::{Assignment, Problem, Status, SyncState, by_topic};

/// A mirror's status, and since when this broker runs its sync task.
pub(super) type Listed = (Arc<Status>, Option<i64>);

impl Mirrors {
    pub(super) fn list(&self) -> Option<(Arc<Host>, Vec<Listed>)> {
        let running = self.0.lock();
        let running = running.as_ref()?;
        let listed = running.mirrors.values().map(|it| (Arc::clone(&it.status), it.sync.as_ref().map(|sync| sync.1)));
        Some((Arc::clone(&running.host), listed.collect()))
    }

    /// Answers a query, without any secret. It may read files and wait for logs.
    pub fn report(&self, query: &MirrorQuery<'_>) -> Option<MirrorReport<'static>> {
        let (host, listed) = self.list()?;
        let is_wanted = |name: &str| query.name.is_empty() || query.name == name;
        let image = Arc::clone(&host.metadata.image());
        let mut report = MirrorReport {
            now_ms: host.env.now_ms(),
            metadata_offset: image.provenance().end_offset().0,
            ..Default::default()
        };
        for (status, syncs_since) in listed.iter().filter(|(status, _)| is_wanted(&status.mirror().name)) {
            report.mirrors.push(MirrorStatus {
                source_problem: status.source_problem().unwrap_or_default().into(),
                topics: if query.include_partitions { status.copied_topics() } else { Vec::new() },
                sync: syncs_since.and_then(|_| status.sync.lock().as_ref().map(sync_status)),
                ..configured(&host, &status.mirror().name).unwrap_or_else(|| named(&status.mirror().name))
            });
        }
        if report.mirrors.is_empty() {
            // `create` must know whether the brokers' own files have the login.
            report.mirrors.extend(configured(&host, &query.name));
        }
        if query.include_metadata {
            report.settings = settings(&image, is_wanted);
            report.topics = image.topics().iter().filter_map(|it| topic(&image, it, is_wanted)).collect();
            report.unsupported_nodes = nodes_without_mirroring(&image).into_iter().map(|id| id.0).collect();
        }
        Some(report)
    }
}

impl Status {
    /// The report on the partitions. It takes the lock of each log with an open transaction.
    pub(crate) fn copied_topics(&self) -> Vec<CopiedTopic<'static>> {
        let mut assigned = self.assigned();
        assigned.retain(|assignment| assignment.is_leading());
        let topics = by_topic(&assigned).map(|(name, assignments)| CopiedTopic {
            name: name.to_owned().into(),
            partitions: assignments.iter().map(|assignment| assignment.report()).collect(),
        });
        topics.collect()
    }
}

impl Assignment {
    fn report(&self) -> CopiedPartition<'static> {
        let partition = &self.partition;
        let last_stable = partition.last_stable_offset();
        let open =
            if last_stable < partition.log_end_offset() { partition.mirror().open_transactions() } else { Vec::new() };
        let open = open.into_iter().map(|(producer_id, first)| OpenTransaction { producer_id, first_offset: first.0 });
        let missing_offsets = self.missing_offsets().unwrap_or(-1);
        let progress = self.progress.lock();
        CopiedPartition {
            partition: partition.index,
            leader_epoch: self.epoch.0,
            last_stable_offset: last_stable.0,
            high_watermark: partition.high_watermark().0,
            log_end_offset: partition.log_end_offset().0,
            source_end_offset: Offset::to_wire(progress.source_end),
            is_current: progress.is_current,
            bytes: progress.bytes,
            skipped_offsets: progress.skipped_offsets,
            problem: progress.problem.as_ref().map_or("", Problem::text).to_owned().into(),
            open_transactions: open.collect(),
            missing_offsets,
            is_sealed: progress.seal.is_some_and(|ticket| partition.commit_status(ticket) == Some(Ok(()))),
        }
    }
}

fn sync_status(state: &SyncState) -> SyncStatus<'static> {
    let notices = state.notices.iter().map(|notice| SyncNotice {
        kind: notice.kind.name().into(),
        resource: notice.resource.clone().into(),
        detail: notice.detail.clone().into(),
    });
    let topics = state.topics.iter().map(|topic| SyncedTopic {
        name: topic.name.clone().into(),
        complete_as_of_ms: topic.complete_as_of_ms.unwrap_or(-1),
        quiet_since_ms: topic.quiet_since_ms.unwrap_or(-1),
        growing: topic.growing.clone().into(),
        in_transaction: topic.in_transaction.clone().into(),
        stranded_offsets: topic.stranded_offsets.unwrap_or(-1),
    });
    SyncStatus {
        complete_as_of_ms: state.complete_as_of_ms.unwrap_or(-1),
        held_back_by: state.held_back_by.clone().unwrap_or_default().into(),
        groups: state.groups.try_into().unwrap_or(i32::MAX),
        acls: state.acls.try_into().unwrap_or(i32::MAX),
        notices: notices.collect(),
        topics: topics.collect(),
    }
}

fn named(name: &str) -> MirrorStatus<'static> {
    MirrorStatus { name: name.to_owned().into(), ..Default::default() }
}

/// What the broker's own file for this mirror says, if there is one.
fn configured(host: &Host, name: &str) -> Option<MirrorStatus<'static>> {
    Some(match configured_properties(&host.metadata.config(), name).transpose()? {
        Ok(properties) => match properties.into_iter().rfind(|(name, _)| name == key::BOOTSTRAP_SERVERS) {
            Some((_, address)) => MirrorStatus { configured_address: address.trim().to_owned().into(), ..named(name) },
            None => MirrorStatus {
                source_problem: "the broker's client.config lacks bootstrap.servers".into(),
                ..named(name)
            },
        },
        Err(error) => MirrorStatus { source_problem: error.to_string().into(), ..named(name) },
    })
}

fn settings(image: &Image, is_wanted: impl Fn(&str) -> bool) -> Vec<MirrorKey<'static>> {
    let is_users = |setting: &str| !Mirror::is_secret(setting) && !Mirror::is_bookkeeping(setting);
    let is_shown = |key| Mirror::split_key(key).is_some_and(|(name, setting)| is_wanted(name) && is_users(setting));
    let shown = image.configs().cluster().into_iter().flatten().filter(|&(key, _)| is_shown(key));
    shown.map(|(name, value)| MirrorKey { name: name.clone().into(), value: value.clone().into() }).collect()
}

fn topic(image: &Image, topic: &Topic, is_wanted: impl Fn(&str) -> bool) -> Option<MirrorTopic<'static>> {
    let configs = image.configs().topic(&topic.name)?;
    let TopicMirror { state, origin } = TopicMirror::of(configs)?;
    // Only a rejoin reads the checkpoints, and only those of a topic that is no longer copied.
    let is_shown = |name: &str| !state.is_mirrored() || Checkpoint::partition_of(name).is_none();
    let keys = configs.iter().filter(|(name, _)| mirror::is_key(name) && is_shown(name));
    is_wanted(origin.as_ref().map_or("", |origin| &origin.mirror)).then(|| MirrorTopic {
        name: topic.name.to_string().into(),
        topic_id: topic.id,
        partitions: i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX),
        keys: keys.map(|(name, value)| TopicKey { name: name.clone().into(), value: value.clone().into() }).collect(),
    })
}
