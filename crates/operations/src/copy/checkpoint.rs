//! The progress of a copy, stored as the offsets of the group `milena-copy.TARGET`. The offsets are the target's ends. Their
//! metadata, joined in the order of the partitions, is a JSON document with the rest.

use milena_client::admin::CommittedOffset;
use milena_client::{Admin, TopicPartition};
use milena_protocol::ErrorCode;
use milena_records::crc32c;
use milena_records::layout::REGISTRY_PRODUCER_ID;
use serde::{Deserialize, Serialize};

use super::placement::Partitioner;
use super::{CopyError, Result, failed, refuse};
use crate::groups::CHECKPOINT_PREFIX;

/// No count of records has more digits.
const MAX_COUNT: i64 = 999_999_999_999_999;

/// The source's records before `positions` are those of the target before `offsets`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    pub(super) source_id: String,
    pub(super) target_id: String,
    /// The hash of the options that select and change records.
    pub(super) options: u32,
    pub(super) partitioner: Option<Partitioner>,
    /// The target has every tombstone that it needs from before this time.
    pub(super) since_ms: i64,
    /// By partition of the source. The merge runs to `ends`, even if the source has grown.
    pub(super) starts: Vec<i64>,
    pub(super) positions: Vec<i64>,
    pub(super) ends: Vec<i64>,
    pub(super) groups: Vec<GroupProgress>,
    pub(super) epoch: Epoch,
    /// By partition of the target.
    #[serde(skip)]
    pub(super) offsets: Vec<i64>,
}

/// The epoch of the copy's producer. It stays 0 unless a topic is compacted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Epoch {
    pub(super) number: i16,
    /// The target's offsets at which its sequences are 0. Empty in the first epoch.
    pub(super) starts: Vec<i64>,
}

impl Epoch {
    pub(super) fn sequence(&self, partition: usize, offset: i64) -> i32 {
        ((offset - self.starts.get(partition).unwrap_or(&0)) & i64::from(i32::MAX)) as i32
    }
}

/// Where a group continues in the target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct GroupProgress {
    /// The hash of its id and its offsets in the source.
    pub(super) hash: u32,
    /// By partition of the target, once an unread record has been copied there.
    pub(super) first_unread: Vec<Option<i64>>,
    /// The records after those that it has read already.
    pub(super) repeats: u64,
}

impl Checkpoint {
    /// It is derived and not allocated, so that two first runs agree on it. Controllers allocate far lower ids.
    pub(super) fn producer_id(&self) -> i64 {
        let identity = format!("{} {} {}", self.source_id, self.target_id, self.options);
        REGISTRY_PRODUCER_ID + 1 + i64::from(crc32c(identity.as_bytes()))
    }

    /// `None` if the topic with this id has none. One of a deleted topic can outlive it for a moment.
    pub(super) async fn read(admin: &Admin, topic: &str, topic_id: &str) -> Result<Option<Self>> {
        let group = format!("{CHECKPOINT_PREFIX}{topic}");
        let mut committed = admin.committed_offsets(&group).await.map_err(failed("group", &group))?;
        committed.retain(|(partition, _)| &*partition.topic == topic);
        if committed.is_empty() {
            return Ok(None);
        }

        let text = String::from_iter(committed.iter().map(|(_, it)| it.metadata.as_str()));
        let Ok(checkpoint) = serde_json::from_str::<Self>(&text) else {
            refuse!("group {group} does not hold the checkpoint of a copy; delete topic {topic} to start again");
        };
        let offsets = committed.iter().map(|(_, it)| it.offset).collect();
        Ok(Some(Self { offsets, ..checkpoint }).filter(|it| it.target_id == topic_id))
    }

    /// Commits all partitions in one request, which is atomic.
    pub(super) async fn write(&self, admin: &Admin, topic: &str) -> Result<()> {
        let mut offsets = Vec::new();
        for ((partition, offset), metadata) in (0..).zip(&self.offsets).zip(self.pieces()) {
            let committed = CommittedOffset { metadata, ..CommittedOffset::at(*offset) };
            offsets.push((TopicPartition::new(topic, partition), committed));
        }

        let group = format!("{CHECKPOINT_PREFIX}{topic}");
        match commit(admin, &group, &offsets).await {
            Err(CopyError::Cluster { source, .. }) if source.code() == Some(ErrorCode::OFFSET_METADATA_TOO_LARGE) => {
                let size = offsets[0].1.metadata.len();
                refuse!("the checkpoint needs offset.metadata.max.bytes={size} on the brokers, or more partitions")
            }
            outcome => outcome,
        }
    }

    /// The pieces are padded to the size of the last checkpoint before `ends`, so the broker rejects the first one or none.
    /// They have one length, so it rejects all of them or none.
    fn pieces(&self) -> Vec<String> {
        let mut largest = Self { positions: self.ends.clone(), ..self.clone() };
        for group in &mut largest.groups {
            group.first_unread.fill(Some(MAX_COUNT));
            group.repeats = MAX_COUNT.cast_unsigned();
        }
        let encode = |checkpoint: &Self| serde_json::to_string(checkpoint).expect("it has no map");
        let mut text = encode(self);
        let length = encode(&largest).len().max(text.len()).div_ceil(self.offsets.len());

        text += &" ".repeat(length * self.offsets.len() - text.len());
        (0..self.offsets.len()).map(|index| text[index * length..][..length].to_owned()).collect()
    }
}

pub(super) async fn commit(admin: &Admin, group: &str, offsets: &[(TopicPartition, CommittedOffset)]) -> Result<()> {
    let outcomes = admin.alter_offsets(group, offsets).await;
    let outcome = outcomes.and_then(|all| all.into_iter().try_for_each(|(_, outcome)| outcome));
    outcome.map_err(failed("group", group))
}
