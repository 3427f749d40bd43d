//! The content of a backup. It has no credentials, delegation tokens or broker settings, which may be secret.

use std::collections::{BTreeMap, BTreeSet};

use milena_config::{BrokerConfig, TopicConfig, mirror};
use milena_metadata::{ConfigMap, ConfigResourceType, Image, QuotaEntity, QuotaValues, Topic, is_internal};
use milena_protocol::Uuid;
use serde::{Deserialize, Serialize};

use super::{LeftBehind, Loss};
use crate::history::History;
use crate::ownership::Claim;
use crate::rehearsal::is_rehearsed;
use crate::{catalog, document};

/// The metadata and the offsets of a cluster. A field that an older release did not write has its default.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Backup {
    /// From its key, once it is read.
    #[serde(skip)]
    pub number: u64,
    /// The cluster's [incarnation](crate::ownership::incarnation).
    #[serde(with = "document::uuid")]
    pub incarnation: Uuid,
    /// The cluster's id.
    pub cluster_id: String,
    /// When the backup began, in milliseconds since the Unix epoch.
    pub time_ms: i64,
    /// The last offset of the metadata log that it reflects.
    pub metadata_offset: i64,
    /// The time until the next one.
    pub interval_ms: i64,
    /// Whether the segments have the layout of `LocalTieredStorage` instead of Aiven's.
    pub is_local_tiered_storage: bool,
    /// Whether a broker failed to report offsets, so that some are those of an earlier backup.
    pub has_stale_offsets: bool,
    /// The first producer id that was not allocated.
    pub next_producer_id: i64,
    /// The defaults of the topic configs that decide which records are deleted.
    pub topic_defaults: ConfigMap,
    /// By name, without the internal and the rehearsed topics.
    pub topics: BTreeMap<String, TopicBackup>,
    /// By group id.
    pub group_configs: BTreeMap<String, ConfigMap>,
    /// All ACLs.
    pub acls: Vec<AclBackup>,
    /// All client quotas.
    pub quotas: Vec<(QuotaEntity, QuotaValues)>,
    /// The names of the SCRAM users.
    pub users: BTreeSet<String>,
    /// The other state that it does not carry. `None` in the backup of an earlier release.
    pub left_behind: Option<LeftBehind>,
    /// The untiered topics in which each consumer group has offsets. They are read only while a topic is tiered.
    pub untiered_inputs: BTreeMap<String, BTreeSet<String>>,
    /// The copy of `_schemas`, if that topic exists.
    pub registry: Option<RegistryBackup>,
    /// How far the logs of the coordinators reached when all offsets were last read, by topic and partition.
    pub coordinator_ends: BTreeMap<String, BTreeMap<i32, CommittedEnd>>,
    /// The same for the last read of each coordinator, also if others failed. `None` in the backup of an earlier release.
    pub coordinator_reads: Option<BTreeMap<String, BTreeMap<i32, CommittedEnd>>>,
    /// The times at which the cluster has lost offsets or schemas that earlier backups have, oldest first.
    pub losses: Vec<Loss>,
}

/// The high watermark of a partition, and whose it was.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittedEnd {
    /// The topic id.
    #[serde(with = "document::uuid")]
    pub topic_id: Uuid,
    /// The epoch of the leader.
    pub leader_epoch: i32,
    /// The high watermark.
    pub offset: i64,
}

/// Names the object with the records of `_schemas`. Backups share it until the topic changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegistryBackup {
    /// The last part of the object's key.
    pub object: String,
    /// Identifies the end of the log that was copied.
    pub log_end: String,
    /// When it was written, in milliseconds since the Unix epoch.
    #[serde(default)]
    pub time_ms: i64,
}

/// The key, the value, the timestamp and the offset of a record of `_schemas`.
pub type SchemaRecord = (String, Option<String>, i64, i64);

/// A topic in a [`Backup`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicBackup {
    /// The topic id.
    #[serde(with = "document::uuid")]
    pub id: Uuid,
    /// The value of `remote.storage.enable`. Other topics have no offsets in a backup.
    pub is_tiered: bool,
    /// The replication factor of its first partition, after any reassignment.
    pub replication_factor: usize,
    /// The highest of its partitions.
    pub leader_epoch: i32,
    /// Its overrides.
    pub configs: ConfigMap,
    /// One for each partition.
    pub log_start_offsets: Vec<i64>,
    /// By partition. A Kafka leader reports none.
    pub recovery_points: BTreeMap<i32, RecoveryPointBackup>,
    /// By partition, from the last leader that has reported one.
    pub histories: BTreeMap<i32, History>,
    /// The leader epoch of each partition when the groups' offsets were read.
    pub offset_epochs: Vec<i32>,
    /// The same for each group whose offsets are those of an earlier backup, or of a shutdown snapshot.
    pub stale_offset_epochs: BTreeMap<String, Vec<i32>>,
    /// By kind and group id.
    pub groups: BTreeMap<GroupKind, BTreeMap<String, GroupOffsets>>,
    /// Its last claim, in case the store loses that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claim: Option<Claim>,
}

/// How far a partition reached at a backup, in the store and in its cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryPointBackup {
    /// The store had the log up to this offset.
    pub offset: i64,
    /// The end of the committed records.
    pub high_watermark: i64,
    /// The epoch of the leader which has reported these.
    pub leader_epoch: i32,
}

/// How a group stores its offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GroupKind {
    /// A classic, consumer or Streams group commits them.
    Consumer,
    /// A share group has start offsets.
    Share,
}

/// An offset and its metadata, by partition.
pub type GroupOffsets = BTreeMap<i32, (i64, String)>;

/// An ACL, with the codes of the protocol.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields of `Acl`")]
pub struct AclBackup {
    pub resource_type: i8,
    pub resource_name: String,
    pub pattern_type: i8,
    pub principal: String,
    pub host: String,
    pub operation: i8,
    pub permission_type: i8,
}

impl Backup {
    /// The metadata of `image` with the offsets of `previous`, which stay until a broker reports newer ones.
    pub fn new(image: &Image, config: &BrokerConfig, mut previous: Self) -> Self {
        let topics = image.topics().iter().filter(|topic| !is_internal(&topic.name) && *topic.name != *catalog::TOPIC);
        let topics = topics.filter(|topic| !is_rehearsed(topic.id)).map(|topic| {
            let previous = previous.topics.remove(&*topic.name);
            (topic.name.to_string(), TopicBackup::new(image, topic, previous))
        });
        let groups = image.configs().iter().filter(|(resource, _)| resource.kind == ConfigResourceType::GROUP);
        let acls = image.acls().iter().map(|(_, acl)| AclBackup {
            resource_type: acl.resource_type,
            resource_name: acl.resource_name.clone(),
            pattern_type: acl.pattern_type,
            principal: acl.principal.clone(),
            host: acl.host.clone(),
            operation: acl.operation,
            permission_type: acl.permission_type,
        });
        Self {
            next_producer_id: image.next_producer_id(),
            topic_defaults: topic_defaults(config),
            topics: topics.collect(),
            group_configs: groups.map(|(group, configs)| (group.name.clone(), ConfigMap::clone(configs))).collect(),
            acls: acls.collect(),
            quotas: image.client_quotas().iter().map(|(entity, it)| (entity.clone(), QuotaValues::clone(it))).collect(),
            users: image.scram().iter().map(|(_, user, _)| user.to_owned()).collect(),
            left_behind: Some(LeftBehind::new(image, config)),
            untiered_inputs: previous.untiered_inputs,
            registry: previous.registry,
            coordinator_ends: previous.coordinator_ends,
            coordinator_reads: Some(previous.coordinator_reads.unwrap_or_default()),
            losses: previous.losses,
            ..Self::default()
        }
    }

    /// Notes which of the topics that a group has offsets in are not tiered.
    pub(crate) fn set_untiered_inputs<'t>(&mut self, group: &str, topics: impl Iterator<Item = &'t String>) {
        let untiered = topics.filter(|name| self.topics.get(*name).is_some_and(|topic| !topic.is_tiered));
        let untiered = untiered.cloned().collect::<BTreeSet<_>>();
        if untiered.is_empty() {
            self.untiered_inputs.remove(group);
        } else {
            self.untiered_inputs.insert(group.to_owned(), untiered);
        }
    }

    /// By topic id.
    pub fn claims(&self) -> impl Iterator<Item = (Uuid, &Claim)> {
        self.topics.values().filter_map(|topic| Some((topic.id, topic.claim.as_ref()?)))
    }
}

impl TopicBackup {
    fn new(image: &Image, topic: &Topic, previous: Option<Self>) -> Self {
        let configs = image.configs().topic(&topic.name).map(|it| mirror::without_keys(it)).unwrap_or_default();
        let is_tiered = is_tiered(image, &topic.name);
        let mut previous = previous.filter(|previous| is_tiered && previous.id == topic.id).unwrap_or_default();
        previous.log_start_offsets.resize(topic.partitions.len(), 0);
        Self {
            id: topic.id,
            is_tiered,
            replication_factor: topic.partition(0).map_or(1, |it| it.replicas.len() - it.removing_replicas.len()),
            leader_epoch: topic.partitions.iter().map(|partition| partition.leader_epoch.0).max().unwrap_or(0),
            configs,
            ..previous
        }
    }

    /// Call it after the offsets of the groups in `fresh` were read.
    pub(crate) fn update_offset_epochs(&mut self, topic: &Topic, fresh: &BTreeSet<String>) {
        let stale = self.group_offsets().map(|(_, id, _)| id).filter(|id| !fresh.contains(*id));
        self.stale_offset_epochs = stale.map(|id| (id.clone(), self.offset_epochs_of(id).to_vec())).collect();
        self.offset_epochs = topic.partitions.iter().map(|partition| partition.leader_epoch.0).collect();
    }

    /// The leader epoch of each partition when a group's offsets were read. The group had read no record of a later epoch,
    /// although such records may have lower offsets after a loss. Empty in the backup of an earlier release.
    pub fn offset_epochs_of(&self, group: &str) -> &[i32] {
        self.stale_offset_epochs.get(group).unwrap_or(&self.offset_epochs)
    }

    /// The start offsets of each share group.
    pub fn share_groups(&self) -> impl Iterator<Item = (&String, &GroupOffsets)> {
        self.groups.get(&GroupKind::Share).into_iter().flatten()
    }

    /// The offsets of each group.
    pub fn group_offsets(&self) -> impl Iterator<Item = (GroupKind, &String, &GroupOffsets)> {
        self.groups.iter().flat_map(|(kind, groups)| groups.iter().map(|(id, offsets)| (*kind, id, offsets)))
    }
}

pub(crate) fn is_tiered(image: &Image, topic: &str) -> bool {
    let value = image.configs().topic(topic).and_then(|configs| configs.get("remote.storage.enable"));
    value.is_some_and(|it| it.trim().eq_ignore_ascii_case("true"))
}

fn topic_defaults(config: &BrokerConfig) -> ConfigMap {
    let defaults = TopicConfig::new(config, &ConfigMap::new());
    let policy = defaults.cleanup_policy;
    let policies: Vec<_> =
        policy.compact.then_some("compact").into_iter().chain(policy.delete.then_some("delete")).collect();
    ConfigMap::from([
        ("cleanup.policy".to_owned(), policies.join(",")),
        ("retention.bytes".to_owned(), defaults.retention_bytes.to_string()),
        ("retention.ms".to_owned(), defaults.retention_ms.to_string()),
    ])
}
