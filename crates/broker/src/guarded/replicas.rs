//! This broker's partitions. Handlers get a `Partition` only here, so code that takes one needs no further proof.

use std::sync::Arc;

use arc_swap::Guard;
use milena_acl::{Authorized, Caller, Operation, kind};
use milena_api::Guarded;
use milena_metadata::Topic;
use milena_protocol::{ErrorCode, Uuid};
use milena_replica::replicas::{HostedTopic, Replicas, Topics};
use milena_types::{BrokerId, LeaderEpoch};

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

    /// All topics with the proof of ClusterAction, and otherwise none.
    #[inline]
    pub(crate) fn for_follower(&self, broker: Option<&Authorized<'_, kind::Cluster>>) -> GuardedTopics<'static> {
        let scope = if broker.is_some() { Scope::All } else { Scope::Nothing };
        GuardedTopics { topics: self.0.topics(), scope }
    }

    /// The leader that a local replica knows, for the hint that follows an authorized request to a wrong broker.
    pub(crate) fn leader_and_epoch(&self, topic: &Topic, index: i32) -> Option<(Option<BrokerId>, LeaderEpoch)> {
        Some(self.0.topics().by_id(topic.id)?.partition(index)?.leader_and_epoch())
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
