//! The partitions and the metadata as the handlers of per-resource APIs get them: every lookup asks the authorizer.
//!
//! By name, permission is checked before existence, so that a client learns nothing about a topic that it may not see. An
//! id has to be resolved first.

use std::sync::Arc;

use arc_swap::Guard;
use milena_acl::{Caller, Operation, ResourceType};
use milena_api::Guarded;
use milena_config::BrokerConfig;
use milena_metadata::{Cluster, ConfigMap, ConfigResource, DelegationToken, Image, Topic};
use milena_protocol::{EncodeError, ErrorCode, Uuid};
use milena_replica::replicas::{HostedTopic, Replicas, Topics};
use milena_types::{BrokerId, LeaderEpoch};

use crate::metadata_cache::{MetadataCache, NodeIdentity, Published};

/// This broker's partitions.
#[derive(Clone)]
pub(crate) struct GuardedReplicas(Arc<Replicas>);

impl Guarded for GuardedReplicas {}

impl GuardedReplicas {
    pub(crate) fn new(replicas: Arc<Replicas>) -> Self {
        Self(replicas)
    }

    /// The topics on which `caller` may perform `operation`.
    #[inline]
    pub(crate) fn topics<'c>(&self, caller: &'c Caller, operation: Operation) -> GuardedTopics<'c> {
        let scope = if caller.is_restricted() { Scope::Allowed(caller, operation) } else { Scope::All };
        GuardedTopics { topics: self.0.topics(), scope }
    }

    /// All topics if `caller` may act as a broker, and otherwise none.
    #[inline]
    pub(crate) fn for_follower(&self, caller: &Caller) -> GuardedTopics<'static> {
        let scope = if caller.cluster(Operation::ClusterAction).is_ok() { Scope::All } else { Scope::Nothing };
        GuardedTopics { topics: self.0.topics(), scope }
    }

    /// The leader that a local replica knows, for the hint that follows an authorized request to a wrong broker.
    pub(crate) fn leader_and_epoch(&self, topic: Uuid, index: i32) -> Option<(Option<BrokerId>, LeaderEpoch)> {
        Some(self.0.topics().by_id(topic)?.partition(index)?.leader_and_epoch())
    }

    #[cfg(test)]
    pub(crate) fn unguarded(&self) -> &Replicas {
        &self.0
    }
}

/// A snapshot of the hosted topics for one request.
pub(crate) struct GuardedTopics<'c> {
    topics: Guard<Arc<Topics>>,
    scope: Scope<'c>,
}

enum Scope<'c> {
    All,
    Allowed(&'c Caller, Operation),
    Nothing,
}

impl GuardedTopics<'_> {
    /// Whether a topic can be denied.
    #[inline]
    pub(crate) fn is_restricted(&self) -> bool {
        !matches!(self.scope, Scope::All)
    }

    /// Fails with TOPIC_AUTHORIZATION_FAILED.
    #[inline]
    pub(crate) fn check(&self, name: &str) -> Result<(), ErrorCode> {
        match self.scope {
            Scope::All => Ok(()),
            Scope::Allowed(caller, operation) => caller.topic(operation, name).map(drop),
            Scope::Nothing => Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED),
        }
    }

    /// Fails with TOPIC_AUTHORIZATION_FAILED or UNKNOWN_TOPIC_OR_PARTITION.
    #[inline]
    pub(crate) fn by_name(&self, name: &str) -> Result<&Arc<HostedTopic>, ErrorCode> {
        self.check(name)?;
        self.topics.by_name(name).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
    }

    /// Fails with UNKNOWN_TOPIC_ID or TOPIC_AUTHORIZATION_FAILED.
    #[inline]
    pub(crate) fn by_id(&self, id: Uuid) -> Result<&Arc<HostedTopic>, ErrorCode> {
        match (self.topics.by_id(id), &self.scope) {
            (Some(topic), _) => self.check(&topic.identity.name).map(|()| topic),
            (None, Scope::Nothing) => Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED),
            (None, _) => Err(ErrorCode::UNKNOWN_TOPIC_ID),
        }
    }

    #[cfg(test)]
    pub(crate) fn all(topics: &Topics) -> Self {
        Self { topics: Guard::from_inner(Arc::new(topics.clone())), scope: Scope::All }
    }
}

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

    pub(crate) fn image<'c>(&self, caller: &'c Caller) -> GuardedImage<'c> {
        GuardedImage { image: self.0.image(), caller }
    }
}

/// A snapshot of the metadata for one client.
pub(crate) struct GuardedImage<'c> {
    image: Guard<Arc<Published>>,
    pub caller: &'c Caller,
}

impl<'c> GuardedImage<'c> {
    pub(crate) fn new(image: Image, caller: &'c Caller) -> Self {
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

    /// Fails with TOPIC_AUTHORIZATION_FAILED or UNKNOWN_TOPIC_OR_PARTITION.
    pub(crate) fn topic(&self, operation: Operation, name: &str) -> Result<&Arc<Topic>, ErrorCode> {
        self.caller.topic(operation, name)?;
        self.image.topics().get(name).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
    }

    /// Fails with UNKNOWN_TOPIC_ID or TOPIC_AUTHORIZATION_FAILED.
    pub(crate) fn topic_by_id(&self, operation: Operation, id: Uuid) -> Result<&Arc<Topic>, ErrorCode> {
        let topic = self.image.topics().get_by_id(id).ok_or(ErrorCode::UNKNOWN_TOPIC_ID)?;
        self.caller.topic(operation, &topic.name).map(|_| topic)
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

    /// A coordinator's topic. Finding a coordinator needs rights on the key only.
    pub(crate) fn internal_topic(&self, name: &'static str) -> Option<&Arc<Topic>> {
        self.image.topics().get(name)
    }

    /// The overrides of a resource. Fails with its `AUTHORIZATION_FAILED` code.
    pub(crate) fn configs(&self, resource: &ConfigResource) -> Result<Option<&ConfigMap>, ErrorCode> {
        resource.kind.authorize(self.caller, Operation::DescribeConfigs, &resource.name)?;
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
