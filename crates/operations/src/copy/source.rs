//! A topic or a dump that is copied: its description, and a sample of its records.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use futures_util::future::try_join_all;
use milena_client::admin::{ConfigEntry, ConfigResource, ConfigSource, TopicDescription};
use milena_client::{Admin, Target, check};
use milena_config::mirror::{COPIED_CONFIGS, DELETE_RETENTION};
use milena_protocol::ErrorCode;
use milena_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use milena_records::crc32c;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::cursors::{Cursors, Log};
use super::file::DumpFile;
use super::schema_ids::Part;
use super::{Result, distance, failed, groups, only, refuse};
use crate::configs::{extends_tombstones, is_managed};
use crate::position::Position;
use crate::{SCHEMAS_TOPIC, is_internal, throttle};

/// The timestamps with which ListOffsets names the end and the start of a log.
pub(super) const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
/// The records of each partition in a sample.
const SAMPLE_RECORDS: i64 = 100;
const EXTENDED_TOMBSTONE_MS: i64 = 14 * 24 * 3_600_000;

/// The records and the groups to copy.
#[derive(Debug, Clone, Default)]
pub struct Selection {
    /// The first position in each partition.
    pub from: Option<Position>,
    /// The position before which each partition ends.
    pub until: Option<Position>,
    /// The two as the user wrote them. A time such as `1h` is another position in each run.
    pub text: String,
    /// The partitions and offsets of records to leave out.
    pub except: BTreeSet<(i32, i64)>,
    /// The groups whose offsets come along.
    pub groups: Vec<String>,
}

/// A topic at the time at which it was read. It is the header of a dump, so a field never changes its meaning.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The topic's name.
    pub topic: String,
    pub(super) topic_id: String,
    pub(super) read_ms: i64,
    pub(super) replicas: i16,
    pub(super) configs: BTreeMap<String, String>,
    /// How long tombstones stay, if the topic is compacted.
    pub(super) tombstone_ms: Option<i64>,
    /// The selected offsets, by partition.
    pub(super) starts: Vec<i64>,
    pub(super) ends: Vec<i64>,
    /// The hash of the options that select records.
    pub(super) selection: u32,
    /// The parts of the records whose schema ids are translated. The caller sets them.
    pub schema_parts: BTreeSet<Part>,
    /// The committed offsets by group and partition, with 0 for none.
    pub(super) groups: BTreeMap<String, Vec<i64>>,
}

impl Origin {
    /// The number of partitions.
    pub fn partitions(&self) -> usize {
        self.ends.len()
    }

    /// The number of selected offsets.
    pub fn offsets(&self) -> u64 {
        distance(&self.starts, &self.ends)
    }

    /// Refuses to continue a copy from `since_ms` if that could keep a key which the source has deleted.
    pub(super) fn check_tombstones(&self, since_ms: i64, remedy: &str) -> Result<()> {
        if self.tombstone_ms.is_some_and(|period| self.read_ms.saturating_sub(since_ms) > period) {
            refuse!("tombstones of topic {} may have expired since the earlier run; {remedy}", self.topic);
        }
        Ok(())
    }
}

/// Facts about some records of each partition.
#[derive(Debug, Default)]
pub struct Sample {
    /// The keys with their partitions.
    pub(super) keys: BTreeSet<(Vec<u8>, usize)>,
    /// The parts that seem to name a schema.
    pub schema_parts: BTreeSet<Part>,
}

/// A topic or a dump.
pub struct Source {
    /// Its description.
    pub origin: Origin,
    pub(super) log: Log,
    /// The first offsets that can be read.
    pub(super) log_starts: Vec<i64>,
    except: BTreeSet<(i32, i64)>,
    /// Whether the selection may end before the log does.
    pub(super) has_until: bool,
}

impl Source {
    /// Describes a topic, up to its current last stable offsets.
    ///
    /// # Errors
    /// The topic is internal or unavailable, or a group cannot be moved.
    pub async fn topic(admin: &Admin, name: &str, selection: Selection) -> Result<Self> {
        let described = only(admin.describe_topics(&[name.to_owned()]).await).map_err(failed("topic", name))?;
        check_name(name, described.internal)?;
        let count = described.partitions.len();
        let read_ms = admin.now_ms();

        let log_starts = list_offsets(admin, name, count, EARLIEST, false).await?;
        let stable = list_offsets(admin, name, count, LATEST, true).await?;
        let resolve = async |position| {
            let offsets = match position {
                Position::Earliest => log_starts.clone(),
                Position::Latest => stable.clone(),
                Position::Offset(offset) => vec![offset; count],
                Position::Time(ms) => list_offsets(admin, name, count, ms, true).await?,
            };
            let clamp = |at: usize| offsets[at].min(stable[at]).max(log_starts[at]);
            Result::<_>::Ok(Vec::from_iter((0..count).map(clamp)))
        };
        let ends = resolve(selection.until.unwrap_or(Position::Latest)).await?;
        let starts = resolve(selection.from.unwrap_or(Position::Earliest)).await?;
        let starts = starts.iter().zip(&ends).map(|(start, end)| *start.min(end)).collect();

        let mut offsets = BTreeMap::new();
        for group in &selection.groups {
            offsets.insert(group.clone(), groups::read(admin, group, name, count).await?);
        }

        let entries = only(admin.describe_configs(vec![ConfigResource::topic(name)], false).await);
        let entries = entries.map_err(failed("the configs of topic", name))?;
        let replicas = described.partitions.iter().map(|it| it.replicas.len()).min().unwrap_or(1);
        let excepted = selection.except.iter().map(|(partition, offset)| format!(" {partition}:{offset}"));
        let origin = Origin {
            topic: name.to_owned(),
            topic_id: described.id.to_string(),
            read_ms,
            replicas: replicas as i16,
            configs: entries.iter().filter(|it| is_copied(it)).filter_map(name_and_value).collect(),
            tombstone_ms: tombstone_ms(admin, &described, &entries).await,
            starts,
            ends,
            selection: crc32c((selection.text + &String::from_iter(excepted)).as_bytes()),
            schema_parts: BTreeSet::new(),
            groups: offsets,
        };
        let log = Log::Topic { admin: admin.clone(), name: name.to_owned() };
        Ok(Self { origin, log, log_starts, except: selection.except, has_until: selection.until.is_some() })
    }

    /// Opens a dump, and checks it whole. `progress` gets the number of further bytes that were checked.
    ///
    /// # Errors
    /// The file is unreadable, cut, damaged or of a later version.
    pub fn dump(path: &Path, progress: &mut dyn FnMut(u64)) -> Result<Self> {
        let (origin, file) = DumpFile::open(path, progress)?;
        Ok(Self {
            log_starts: origin.starts.clone(),
            origin,
            log: Log::Dump(Box::new(file)),
            except: BTreeSet::new(),
            has_until: false,
        })
    }

    /// The schemas in a dump.
    pub fn schemas(&self) -> &[Value] {
        match &self.log {
            Log::Dump(file) => &file.contents.schemas,
            Log::Topic { .. } => &[],
        }
    }

    /// Reads the last records of each partition, because earlier ones may precede a change of the partition count.
    ///
    /// # Errors
    /// A partition cannot be read.
    pub async fn sample(&self) -> Result<Sample> {
        let Origin { starts, ends, .. } = &self.origin;
        let mut sample = Sample::default();
        let mut cursors = self.cursors(ends, ends);
        for (partition, (&start, &end)) in starts.iter().zip(ends).enumerate() {
            cursors.seek(partition, start.max(end - SAMPLE_RECORDS)..end);
            if cursors.peek(partition).await?.is_none() {
                cursors.seek(partition, start..end);
            }

            for _ in 0..SAMPLE_RECORDS {
                let Some(entry) = cursors.take(partition).await? else { break };
                sample.keys.extend(entry.key.as_ref().map(|key| (key.to_vec(), partition)));
                sample.schema_parts.extend(Part::BOTH.into_iter().filter(|part| part.id(&entry).is_some()));
            }
            cursors.seek(partition, end..end);
        }
        Ok(sample)
    }

    /// The offsets that a topic now has after the selected ones, such as those behind an open transaction.
    ///
    /// # Errors
    /// A partition is unavailable.
    pub async fn remaining(&self) -> Result<u64> {
        self.remaining_after(&self.origin.ends).await
    }

    pub(super) async fn remaining_after(&self, positions: &[i64]) -> Result<u64> {
        let Log::Topic { admin, name } = &self.log else { return Ok(0) };
        let ends = list_offsets(admin, name, self.origin.partitions(), LATEST, false).await?;
        Ok(distance(positions, &ends))
    }

    pub(super) fn cursors(&self, starts: &[i64], ends: &[i64]) -> Cursors<'_> {
        Cursors::new(&self.log, &self.except, starts, ends)
    }

    /// Refuses to continue at `positions` if the records there are gone.
    pub(super) fn check_retained(&self, positions: &[i64], remedy: &str) -> Result<()> {
        for (partition, (position, start)) in positions.iter().zip(&self.log_starts).enumerate() {
            if position < start {
                let topic = &self.origin.topic;
                refuse!("{topic}-{partition} now starts at offset {start}, but was copied up to {position}; {remedy}");
            }
        }
        Ok(())
    }
}

pub(super) fn check_name(topic: &str, is_marked: bool) -> Result<()> {
    if is_internal(topic, is_marked) || is_kafkas(topic) {
        refuse!("topic {topic} is internal, and belongs to its cluster");
    }
    if topic == SCHEMAS_TOPIC {
        refuse!("topic {topic} belongs to a schema registry; use `milena schema export` and `import`");
    }
    Ok(())
}

fn is_kafkas(topic: &str) -> bool {
    ["__consumer_offsets", "__transaction_state", "__share_group_state", "__cluster_metadata"].contains(&topic)
}

pub(super) fn name_and_value(entry: &ConfigEntry) -> Option<(String, String)> {
    Some((entry.name.clone(), entry.value.clone()?))
}

fn is_copied(entry: &ConfigEntry) -> bool {
    let name = entry.name.as_str();
    if entry.source == ConfigSource::DynamicTopic {
        return !name.starts_with("remote.") && !throttle::REPLICAS.contains(&name) && !is_managed(name);
    }
    // Without this config, Milena keeps tombstones for longer than the default says.
    COPIED_CONFIGS.contains(&name) && !(name == DELETE_RETENTION && entry.is_default())
}

async fn tombstone_ms(admin: &Admin, topic: &TopicDescription, entries: &[ConfigEntry]) -> Option<i64> {
    let value = |name| entries.iter().find(|it| it.name == name)?.value.as_deref();
    value("cleanup.policy").filter(|policy| policy.contains("compact"))?;
    if extends_tombstones(admin, topic, entries, &mut BTreeMap::new()).await {
        return Some(EXTENDED_TOMBSTONE_MS);
    }
    Some(value(DELETE_RETENTION).and_then(|ms| ms.parse().ok()).unwrap_or(0))
}

/// The offset of `timestamp` in each partition, or `i64::MAX` without a later record.
pub(super) async fn list_offsets(
    admin: &Admin,
    topic: &str,
    count: usize,
    timestamp: i64,
    is_committed: bool,
) -> Result<Vec<i64>> {
    let list = async |partition_index| {
        let partitions = vec![ListOffsetsPartition { partition_index, timestamp, ..Default::default() }];
        let request = ListOffsetsRequest {
            replica_id: -1,
            isolation_level: is_committed.into(),
            topics: vec![ListOffsetsTopic { name: topic.into(), partitions }],
            timeout_ms: 30_000,
            ..Default::default()
        };
        let call = admin.client().call(Target::Leader(topic, partition_index), &request).versions(2..);
        let read = call.read(|response| {
            let found = response.topics.first().and_then(|topic| topic.partitions.first());
            let found = found.ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
            check(found.error_code, None)?;
            Ok(if found.offset < 0 { i64::MAX } else { found.offset })
        });
        read.await
    };
    try_join_all((0..count as i32).map(list)).await.map_err(failed("the offsets of topic", topic))
}
