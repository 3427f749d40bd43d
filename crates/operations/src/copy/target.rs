//! The topic that a copy writes: its size and its configs.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_client::admin::{ConfigChange, ConfigResource, NewTopic};
use milena_client::{Admin, Error, Target};
use milena_config::alter::Resource;
use milena_protocol::ErrorCode;
use tokio::time::{Instant, sleep};

use super::cursors::Log;
use super::source::{LATEST, Source, check_name, list_offsets, name_and_value};
use super::{CopyError, Result, failed, only, refuse};
use crate::{configs, time};

/// The configs during a run. Others could replace or reject the source's timestamps.
const KEEP_TIMESTAMPS: [(&str, &str); 3] = [
    ("message.timestamp.type", "CreateTime"),
    ("message.timestamp.before.max.ms", "9223372036854775807"),
    ("message.timestamp.after.max.ms", "9223372036854775807"),
];
/// How long a change may take to reach all brokers.
const METADATA_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const DEFAULT_MAX_MESSAGE_BYTES: usize = 1_048_588;

pub(super) struct TargetTopic<'a> {
    pub(super) admin: &'a Admin,
    pub(super) name: &'a str,
    /// `None` until it is created.
    pub(super) id: Option<String>,
    /// The high watermarks before this run.
    pub(super) ends: Vec<i64>,
    replicas: i16,
    /// Those of the user.
    overrides: BTreeMap<String, String>,
    /// The source's, with the overrides.
    wanted: BTreeMap<String, String>,
    /// Its own if it exists, with the overrides.
    effective: BTreeMap<String, String>,
}

impl<'a> TargetTopic<'a> {
    /// Describes the topic, or checks that it can be created. It leaves the `ends` at 0.
    pub(super) async fn plan(admin: &'a Admin, topic: &'a NewTopic, source: &Source) -> Result<Self> {
        let name = topic.name.as_str();
        check_name(name, false)?;
        let overrides = BTreeMap::from_iter(topic.configs.iter().cloned());
        let mut wanted = source.origin.configs.clone();
        wanted.extend(overrides.clone());

        let brokers = admin.describe_cluster().await.map_err(failed("describing", "the cluster"))?.brokers;
        let brokers = brokers.iter().filter(|broker| !broker.fenced).count();
        let replicas = source.origin.replicas.min(brokers.try_into().unwrap_or(i16::MAX));
        let mut target = Self {
            admin,
            name,
            id: None,
            ends: Vec::new(),
            replicas: topic.replication_factor.unwrap_or(replicas),
            overrides,
            effective: wanted.clone(),
            wanted,
        };

        match only(admin.describe_topics(&[name.to_owned()]).await) {
            Err(error) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => {
                let count = topic.partitions.unwrap_or(source.origin.partitions() as i32);
                target.create(count, true).await.map_err(failed("creating topic", name))?;
                target.ends = vec![0; count.max(1) as usize];
            }
            described => {
                let described = described.map_err(failed("topic", name))?;
                let count = described.partitions.len();
                if topic.partitions.is_some_and(|wanted| wanted as usize != count) {
                    refuse!("topic {name} exists with another number of partitions, {count}");
                }
                target.id = Some(described.id.to_string());
                target.ends = vec![0; count];

                let entries = only(admin.describe_configs(vec![ConfigResource::topic(name)], false).await);
                let entries = entries.map_err(failed("the configs of topic", name))?;
                target.effective = entries.iter().filter_map(name_and_value).chain(target.overrides.clone()).collect();
            }
        }
        target.check_retention(source)?;
        Ok(target)
    }

    fn check_retention(&self, source: &Source) -> Result<()> {
        let Log::Dump(file) = &source.log else { return Ok(()) };
        let Some(newest_ms) = file.contents.newest_ms.filter(|ms| *ms >= 0) else { return Ok(()) };
        let period = self.effective.get("retention.ms").and_then(|ms| ms.parse::<i64>().ok()).filter(|ms| *ms >= 0);
        let has_expired = period.is_some_and(|period| self.admin.now_ms() - newest_ms > period);
        if has_expired && self.has_policy("delete") && !self.overrides.contains_key("retention.ms") {
            refuse!(
                "the newest record is from {}, so the retention of topic {} could delete all at once; pass -c \
                 retention.ms=-1, or another period",
                time::format(newest_ms),
                self.name
            );
        }
        Ok(())
    }

    pub(super) fn has_policy(&self, word: &str) -> bool {
        self.effective.get("cleanup.policy").is_some_and(|policy| policy.contains(word))
    }

    pub(super) fn max_message_bytes(&self) -> usize {
        self.effective.get("max.message.bytes").and_then(|it| it.parse().ok()).unwrap_or(DEFAULT_MAX_MESSAGE_BYTES)
    }

    pub(super) async fn read_ends(&mut self) -> Result<()> {
        self.ends = list_offsets(self.admin, self.name, self.ends.len(), LATEST, false).await?;
        Ok(())
    }

    async fn create(&self, partitions: i32, validate_only: bool) -> Result<(), Error> {
        let topic = NewTopic {
            partitions: Some(partitions),
            replication_factor: Some(self.replicas),
            configs: keeping_timestamps(&self.wanted).into_iter().collect(),
            ..NewTopic::named(self.name)
        };
        match only(self.admin.create_topics(vec![topic], validate_only).await) {
            // An earlier attempt may have created it. `open` checks that it is empty.
            Err(error) if error.code() == Some(ErrorCode::TOPIC_ALREADY_EXISTS) => Ok(()),
            created => created.map(drop),
        }
    }

    /// Creates the topic or changes its configs, so that it keeps timestamps. Returns its id.
    pub(super) async fn open(&mut self) -> Result<String> {
        let name = self.name;
        if self.id.is_some() {
            let changes = keeping_timestamps(&self.overrides).into_iter();
            self.alter(changes.map(|(key, value)| ConfigChange::Set(key, value)).collect()).await?;
        } else {
            self.create(self.ends.len() as i32, false).await.map_err(failed("creating topic", name))?;
        }

        let deadline = Instant::now() + METADATA_TIMEOUT;
        while !self.leaders_keep_timestamps().await.map_err(failed("the configs of topic", name))? {
            if Instant::now() > deadline {
                return Err(failed("waiting for the leaders of topic", name)(ErrorCode::LEADER_NOT_AVAILABLE.into()));
            }
            sleep(POLL_INTERVAL).await;
        }

        if let Some(id) = &self.id {
            return Ok(id.clone());
        }
        let created = self.admin.client().topic(name, false).await.map_err(failed("topic", name))?;
        self.read_ends().await?;
        if created.partitions.len() != self.ends.len() || self.ends.iter().any(|end| *end > 0) {
            return Err(CopyError::Concurrent(name.to_owned()));
        }
        Ok(created.id.to_string())
    }

    /// A broker learns of a change after the controller has responded.
    async fn leaders_keep_timestamps(&self) -> Result<bool, Error> {
        let topic = match self.admin.client().topic(self.name, false).await {
            Err(error) if error.is_retriable() => return Ok(false),
            topic => topic?,
        };
        let by_leader = BTreeMap::from_iter(topic.partitions.iter().map(|it| (it.leader, it.index)));

        let keys = KEEP_TIMESTAMPS.map(|(key, _)| key);
        for partition in by_leader.into_values() {
            let leader = Target::Leader(self.name, partition);
            let described =
                configs::describe(self.admin, leader, Resource::Topic, &[self.name.to_owned()], &keys).await?;
            let has = |(key, value): &(&str, &str)| {
                described.get(self.name).and_then(|configs| configs.get(*key)).is_some_and(|it| it == value)
            };
            if !KEEP_TIMESTAMPS.iter().all(has) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Gives the topic the source's rules for timestamps.
    pub(super) async fn close(&self) -> Result<()> {
        let change = |(key, _): (&str, &str)| match self.wanted.get(key) {
            Some(value) => ConfigChange::Set(key.to_owned(), value.clone()),
            None => ConfigChange::Delete(key.to_owned()),
        };
        self.alter(KEEP_TIMESTAMPS.map(change).into()).await
    }

    async fn alter(&self, changes: Vec<ConfigChange>) -> Result<()> {
        let outcomes = self.admin.alter_configs(vec![(ConfigResource::topic(self.name), changes)], false).await;
        only(outcomes).map_err(failed("changing the configs of topic", self.name))
    }
}

fn keeping_timestamps(configs: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    configs.clone().into_iter().chain(KEEP_TIMESTAMPS.map(|(key, value)| (key.to_owned(), value.to_owned()))).collect()
}
