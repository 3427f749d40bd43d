//! The report on mirrors in a DescribeLogDirs response.

use std::sync::Arc;

use milena_config::mirror::{self, Checkpoint, Mirror, TopicMirror, key};
use milena_metadata::{Image, Topic, nodes_without_mirroring};
use milena_protocol::extended::describe_log_dirs_request::MirrorQuery;
use milena_protocol::extended::describe_log_dirs_response::{
    MirrorKey, MirrorReport, MirrorStatus, MirrorTopic, TopicKey,
};

use super::Mirrors;
use crate::context::configured_properties;
use crate::host::Host;
use crate::status::Status;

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
                sync: syncs_since.and_then(|_| status.sync.lock().clone()),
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
