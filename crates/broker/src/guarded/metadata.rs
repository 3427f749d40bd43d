//! The cluster's metadata. Handlers get a `Topic` only here, so code that takes one needs no further proof.

use std::sync::Arc;

use arc_swap::Guard;
use milena_acl::{Authorized, Caller, Operation, ResourceType, kind};
use milena_api::Guarded;
use milena_config::BrokerConfig;
use milena_coordinator::partition_for;
use milena_metadata::{Cluster, ConfigMap, ConfigResource, DelegationToken, Features, Image, SCHEMAS_TOPIC, Topic};
use milena_peers::metadata_cache::{MetadataCache, NodeIdentity, Published};
use milena_protocol::{EncodeError, ErrorCode, Uuid};
use milena_types::{BrokerId, Offset};

use crate::coordinators::{GROUPS_TOPIC, SHARE_TOPIC, TRANSACTIONS_TOPIC};
use crate::schema_lookup::SchemaLookup;

/// The cluster's metadata and the broker's settings.
#[derive(Clone)]
pub(crate) struct GuardedMetadata(Arc<MetadataCache>);

impl Guarded for GuardedMetadata {}

impl GuardedMetadata {
    pub(crate) fn new(metadata: Arc<MetadataCache>) -> Self {
        Self(metadata)
    }

    pub(crate) fn node(&self) -> &NodeIdentity {
        &self.0.node
    }

    pub(crate) fn config(&self) -> Guard<Arc<BrokerConfig>> {
        self.0.config()
    }

    pub(crate) fn controller_policies(&self) -> Option<Arc<milena_config::Overrides>> {
        self.0.controller_policies()
    }

    pub(crate) fn image<'c>(&self, caller: &'c Caller) -> GuardedImage<'c> {
        GuardedImage { image: self.0.image(), caller }
    }

    /// See [`MetadataCache::routing_image`].
    pub(crate) fn routing_image<'c>(&self, caller: &'c Caller) -> GuardedImage<'c> {
        GuardedImage { image: self.0.routing_image(), caller }
    }

    /// The id of `_schemas` if it belongs to the registry on this node. A client without the right to `operation` is left
    /// to the controller's check.
    pub(crate) fn protected_topic(
        &self,
        registry: Option<&dyn SchemaLookup>,
        caller: &Caller,
        operation: Operation,
    ) -> Option<Uuid> {
        // Without a registry that protects even its own topic, no right is checked and no denial logged.
        let registry = registry.filter(|it| it.protects_topic(true))?;
        let image = self.0.image();
        let topic = image.topics().get(SCHEMAS_TOPIC).filter(|topic| topic.partitions.len() == 1)?;
        // The registry creates it with this config, which a broker sees before it has read the first record.
        let is_own = image.configs().topic(SCHEMAS_TOPIC).is_some_and(|it| it.contains_key("flush.messages"));
        let is_allowed = caller.may(operation, ResourceType::Topic, SCHEMAS_TOPIC)
            || (operation == Operation::Delete && caller.may_on_cluster(operation));
        (is_allowed && registry.protects_topic(is_own)).then_some(topic.id)
    }

    /// Waits until a topic that the controller has created is visible. The zero id matches any. This returns nothing
    /// and checks nothing, because Create does not imply Describe.
    pub(crate) async fn await_topic(&self, name: &str, id: Uuid) {
        self.0.wait_until(|image| image.topics().get(name).is_some_and(|it| [it.id, Uuid::ZERO].contains(&id))).await;
    }

    /// Waits until a delegation token that the controller has created is visible.
    pub(crate) async fn await_token(&self, id: &str) {
        self.0.wait_until(|image| image.delegation_tokens().get(id).is_some()).await;
    }

    /// Waits until all metadata records below `end` are visible.
    pub(crate) async fn await_offset(&self, end: Offset) {
        self.0.wait_until(|image| image.provenance().end_offset() >= end).await;
    }

    #[cfg(test)]
    pub(crate) fn unguarded(&self) -> &MetadataCache {
        &self.0
    }
}

/// A snapshot of the metadata for one client.
pub struct GuardedImage<'c> {
    image: Guard<Arc<Published>>,
    pub(crate) caller: &'c Caller,
}

impl<'c> GuardedImage<'c> {
    /// Guards a controller's image.
    pub fn new(image: Image, caller: &'c Caller) -> Self {
        Self { image: Guard::from_inner(Arc::new(Published::new(image, 0))), caller }
    }

    #[cfg(test)]
    pub(crate) fn all(image: &Image) -> Self {
        Self::new(image.clone(), &Caller::UNRESTRICTED)
    }

    /// The brokers, which every client may see.
    pub(crate) fn cluster(&self) -> &Cluster {
        self.image.cluster()
    }

    /// The feature levels, which every client may see.
    pub(crate) fn features(&self) -> &Features {
        self.image.features()
    }

    /// Fails with TOPIC_AUTHORIZATION_FAILED or UNKNOWN_TOPIC_OR_PARTITION.
    pub(crate) fn topic(&self, operation: Operation, name: &str) -> Result<&Arc<Topic>, ErrorCode> {
        self.caller.topic(operation, name)?;
        self.image.topics().get(name).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
    }

    /// Whether all partitions of a topic have the [raised minimum](Image::raises_min_isr).
    pub(crate) fn raises_min_isr(&self, topic: &Topic) -> bool {
        topic.partitions.iter().all(|it| self.image.raises_min_isr(&topic.name, &it.replicas, &it.adding_replicas))
    }

    /// Fails with UNKNOWN_TOPIC_ID or TOPIC_AUTHORIZATION_FAILED.
    pub(crate) fn topic_by_id(&self, operation: Operation, id: Uuid) -> Result<&Arc<Topic>, ErrorCode> {
        let topic = self.image.topics().get_by_id(id).ok_or(ErrorCode::UNKNOWN_TOPIC_ID)?;
        self.caller.topic(operation, &topic.name).map(|_| topic)
    }

    /// The number of topics. Like the next two, it checks no rights, and only serves to estimate a request's cost.
    pub(crate) fn topic_count(&self) -> usize {
        self.image.topics().len()
    }

    /// The number of partitions of each topic.
    pub(crate) fn partition_counts(&self) -> impl Iterator<Item = usize> {
        self.image.topics().iter().map(|topic| topic.partitions.len())
    }

    /// The number of partitions of the topic with this id, or else with this name.
    pub(crate) fn partition_count(&self, name: Option<&str>, id: Uuid) -> usize {
        let topics = self.image.topics();
        let topic = if id == Uuid::ZERO { name.and_then(|name| topics.get(name)) } else { topics.get_by_id(id) };
        topic.map_or(0, |topic| topic.partitions.len())
    }

    /// The topics that the client may describe, by name, starting at `from`.
    pub(crate) fn visible_topics<'i>(&'i self, from: &'i str) -> impl Iterator<Item = &'i Arc<Topic>> {
        self.image.topics().iter_from(from).filter(|topic| self.caller.may_describe_topic(&topic.name))
    }

    /// The delegation tokens that name the client's `principal`, or that an ACL lets it describe.
    pub(crate) fn visible_tokens(&self, principal: String) -> impl Iterator<Item = (&str, &Arc<DelegationToken>)> {
        self.image.delegation_tokens().iter().filter(move |(id, token)| {
            token.principals().any(|named| named == principal)
                || self.caller.may(Operation::Describe, ResourceType::DelegationToken, id)
                || self.caller.may(Operation::DescribeTokens, ResourceType::User, &token.owner)
        })
    }

    /// Whether a coordinator's topic exists.
    pub(crate) fn has_internal_topic(&self, name: &'static str) -> bool {
        self.image.topics().get(name).is_some()
    }

    /// The leader of the internal partition that a key belongs to.
    pub(crate) fn coordinator(&self, key: &CoordinatorKey<'_>) -> Option<BrokerId> {
        let (topic, key) = match key {
            CoordinatorKey::Group(id) => (GROUPS_TOPIC, id.name()),
            CoordinatorKey::Transaction(id) => (TRANSACTIONS_TOPIC, id.name()),
            CoordinatorKey::SharePartition { key, .. } => (SHARE_TOPIC, *key),
        };
        let topic = self.image.topics().get(topic)?;
        topic.partition(partition_for(key, i32::try_from(topic.partitions.len()).ok()?))?.leader
    }

    /// The overrides of a resource. Fails with its `AUTHORIZATION_FAILED` code.
    pub(crate) fn configs(
        &self,
        operation: Operation,
        resource: &ConfigResource,
    ) -> Result<Option<&ConfigMap>, ErrorCode> {
        resource.kind.authorize(self.caller, operation, &resource.name)?;
        Ok(self.image.configs().get(resource).map(|overrides| &**overrides))
    }

    /// See [`Published::encoded_partitions`].
    pub(crate) fn encoded_partitions(
        &self,
        topic: &Topic,
        listener: &Arc<str>,
        version: i16,
        encode: impl FnOnce() -> Result<Arc<[u8]>, EncodeError>,
    ) -> Result<Arc<[u8]>, EncodeError> {
        self.image.encoded_partitions(topic, listener, version, encode)
    }
}

/// A key whose coordinator a client may look for.
pub(crate) enum CoordinatorKey<'k> {
    Group(Authorized<'k, kind::Group>),
    Transaction(Authorized<'k, kind::TransactionalId>),
    SharePartition { key: &'k str, _broker: Authorized<'k, kind::Cluster> },
}
