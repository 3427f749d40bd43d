//! The metadata for the APIs that authorize each resource. Their handlers get a topic, a config or a token only as a
//! proof of the sender's permission to change it, and [`GuardedRecords`] takes no change without one.
//!
//! By name, permission is checked before existence, so that a client learns nothing about a topic that it may not see.

mod mirrored;
mod records;

use milena_acl::{Caller, Operation, ResourceType};
use milena_config::BrokerConfig;
use milena_config::mirror::TopicMirror;
use milena_metadata::{
    ApiError, Broker, Cluster, ConfigMap, ConfigResource, ConfigResourceType, DelegationToken, Features, Image, Topic,
};
use milena_protocol::messages::create_topics_request::RestoredTopic;
use milena_protocol::{ErrorCode, Uuid};
use milena_security::sasl::TokenSecret;
use milena_types::BrokerId;

use crate::mutations::MutationQuota;
use crate::policies::{ConfigChecks, PartitionBudget, PartitionTotals};
use crate::reports::BrokerReports;
use crate::request::{Sender, principal_text};
use crate::view::View;
use crate::work::Work;
pub(crate) use records::GuardedRecords;

/// A [`View`] for one client.
#[derive(Clone, Copy)]
pub(crate) struct GuardedView<'a> {
    image: &'a Image,
    voters: &'a [BrokerId],
    pub(crate) config: &'a BrokerConfig,
    totals: &'a PartitionTotals,
    reports: &'a BrokerReports,
    pub(crate) work: &'a Work,
    sender: &'a Sender,
    quota: Option<&'a MutationQuota<'a>>,
}

impl<'a> GuardedView<'a> {
    pub(crate) fn new(view: View<'a>, sender: &'a Sender, quota: Option<&'a MutationQuota<'a>>) -> Self {
        let View { image, voters, config, totals, reports, work, .. } = view;
        Self { image, voters, config, totals, reports, work, sender, quota }
    }

    /// The nodes, which every client may see.
    pub(crate) fn cluster(&self) -> &'a Cluster {
        self.image.cluster()
    }

    /// Whether a broker may lead a new partition. One that refuses connections stays unfenced during its lease.
    pub(crate) fn is_available(&self, broker: &Broker) -> bool {
        broker.is_active() && !self.reports.failover.is_being_replaced(broker)
    }

    /// The voters that are about to register as brokers, as far as one can tell: the cluster is new, its nodes have both
    /// roles, and these have not registered in either.
    pub(crate) fn expected_brokers(&self) -> usize {
        let cluster = self.cluster();
        let is_forming = self.image.topics().is_empty()
            && self.config.is_broker()
            && self.features().metadata_version().supports_controller_registration();
        let is_expected = |id: &&BrokerId| cluster.broker(**id).is_none() && cluster.controller(**id).is_none();
        if is_forming { self.voters.iter().filter(is_expected).count() } else { 0 }
    }

    /// Whether a new partition with these replicas would have the raised minimum, unless its topic sets one.
    pub(crate) fn raises_min_isr(&self, name: &CreatableName<'_>, replicas: &[BrokerId]) -> bool {
        self.image.raises_min_isr(name.name, replicas, &[])
    }

    /// The feature levels, which every client may see.
    pub(crate) fn features(&self) -> &'a Features {
        self.image.features()
    }

    pub(crate) fn caller(&self) -> &'a Caller {
        &self.sender.caller
    }

    /// The type and the name of the sender's principal.
    pub(crate) fn principal(&self) -> (&'a str, &'a str) {
        self.sender.principal()
    }

    /// The state in which policies judge the configs of one request.
    pub(crate) fn config_checks(&self) -> ConfigChecks<'a> {
        ConfigChecks::new(self.image, self.config, self.reports, self.work)
    }

    /// The state in which policies judge the new partitions of one request.
    pub(crate) fn partition_budget(&self) -> PartitionBudget<'a> {
        PartitionBudget::new(self.config.policies(), self.totals)
    }

    /// Charges the partitions that are created or deleted for one topic. Fails with THROTTLING_QUOTA_EXCEEDED.
    pub(crate) fn charge(&self, partitions: usize) -> Result<(), ApiError> {
        let Some(quota) = self.quota else { return Ok(()) };
        quota.charge(partitions)
    }

    /// The throttle time after the charges so far.
    pub(crate) fn throttle_ms(&self) -> i32 {
        self.quota.map_or(0, |quota| quota.throttle_ms.get())
    }

    /// Fails with TOPIC_AUTHORIZATION_FAILED, or with CLUSTER_AUTHORIZATION_FAILED for a restored topic, whose id gives
    /// access to the remote records of any topic.
    pub(crate) fn creatable(
        &self,
        name: &'a str,
        restored: Option<&'a RestoredTopic<'a>>,
    ) -> Result<CreatableName<'a>, ErrorCode> {
        self.caller().cluster_or_topic(Operation::Create, name)?;
        if restored.is_some() && !self.caller().may_on_cluster(Operation::Alter) {
            return Err(ErrorCode::CLUSTER_AUTHORIZATION_FAILED);
        }
        Ok(CreatableName { image: self.image, name, restored, mirror: None })
    }

    /// `None` for an unknown topic. Fails with TOPIC_AUTHORIZATION_FAILED.
    pub(crate) fn alterable(&self, name: &str) -> Result<Option<AlterableTopic<'a>>, ErrorCode> {
        self.caller().topic(Operation::Alter, name)?;
        Ok(self.image.topics().get(name).map(|topic| AlterableTopic { image: self.image, topic }))
    }

    /// Fails with TOPIC_AUTHORIZATION_FAILED or UNKNOWN_TOPIC_OR_PARTITION. Describe is enough to learn that a topic
    /// does not exist.
    pub(crate) fn deletable(&self, name: &str) -> Result<DeletableTopic<'a>, ErrorCode> {
        let topic = match self.image.topics().get(name) {
            Some(topic) => Some(self.deletable_by_id(topic.id)?),
            None => None,
        };
        if !self.caller().may_on_cluster(Operation::Delete) {
            self.caller().topic(Operation::Describe, name)?;
        }
        topic.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
    }

    /// Fails with UNKNOWN_TOPIC_ID or TOPIC_AUTHORIZATION_FAILED.
    pub(crate) fn deletable_by_id(&self, id: Uuid) -> Result<DeletableTopic<'a>, ErrorCode> {
        let topic = self.image.topics().get_by_id(id).ok_or(ErrorCode::UNKNOWN_TOPIC_ID)?;
        self.caller().cluster_or_topic(Operation::Delete, &topic.name)?;
        Ok(DeletableTopic(topic))
    }

    /// The name of a topic, if the sender may describe it.
    pub(crate) fn visible_name(&self, id: Uuid) -> Option<&'a str> {
        Some(&*self.image.topics().get_by_id(id)?.name).filter(|name| self.caller().may_describe_topic(name))
    }

    /// Fails with the resource's `AUTHORIZATION_FAILED` code.
    pub(crate) fn alterable_configs(&self, resource: ConfigResource) -> Result<AlterableConfigs<'a>, ErrorCode> {
        resource.kind.authorize(self.caller(), Operation::AlterConfigs, &resource.name)?;
        Ok(AlterableConfigs { image: self.image, resource })
    }

    /// Fails with DELEGATION_TOKEN_AUTHORIZATION_FAILED. A token of the sender's own needs no ACL.
    pub(crate) fn creatable_token(&self, token: DelegationToken) -> Result<CreatableToken, ErrorCode> {
        if token.owner != principal_text(self.principal()) {
            self.caller().check(Operation::CreateTokens, ResourceType::User, &token.owner)?;
        }
        Ok(CreatableToken(token))
    }

    /// The expired tokens to remove so that the owner and the requester of a new one stay within their limit. Fails with
    /// POLICY_VIOLATION. The requester counts too, because it can choose any number of owners.
    pub(crate) fn displaced_tokens(
        &self,
        new: &CreatableToken,
        now_ms: i64,
    ) -> Result<Vec<RenewableToken<'a>>, ErrorCode> {
        let limit = self.config.milena_delegation_token_max_per_user().unsigned_abs() as usize;
        let mut displaced = Vec::new();
        for user in [&new.0.owner, &new.0.requester] {
            let held = self
                .work
                .scan(self.image.delegation_tokens().iter())
                .filter(|(_, it)| it.owner == *user || it.requester == *user);
            let (expired, valid): (Vec<_>, Vec<_>) = held.partition(|(_, token)| token.expires_at() < now_ms);

            if valid.len() >= limit {
                return Err(ErrorCode::POLICY_VIOLATION);
            }
            if valid.len() + expired.len() >= limit
                && let Some(&(id, token)) = expired.first()
            {
                displaced.push(RenewableToken(KnownToken { id, token }));
            }
        }

        // The owner and the requester may both have displaced the same token.
        displaced.dedup_by_key(|token| token.0.id);
        Ok(displaced)
    }

    /// The token whose HMAC the sender knows. Fails with DELEGATION_TOKEN_NOT_FOUND.
    pub(crate) fn token(&self, secret: &TokenSecret, hmac: &[u8]) -> Result<KnownToken<'a>, ErrorCode> {
        let found = self.work.scan(self.image.delegation_tokens().iter()).find(|(id, _)| secret.verifies(id, hmac));
        found.map(|(id, token)| KnownToken { id, token }).ok_or(ErrorCode::DELEGATION_TOKEN_NOT_FOUND)
    }

    /// Fails with DELEGATION_TOKEN_OWNER_MISMATCH. Neither the requester nor a super user may renew or expire a token.
    pub(crate) fn renewable(&self, known: KnownToken<'a>) -> Result<RenewableToken<'a>, ErrorCode> {
        let sender = principal_text(self.principal());
        if known.token.owner != sender && !known.token.renewers.contains(&sender) {
            return Err(ErrorCode::DELEGATION_TOKEN_OWNER_MISMATCH);
        }
        Ok(RenewableToken(known))
    }
}

/// Proof of the permission to create a topic with this name.
pub(crate) struct CreatableName<'a> {
    image: &'a Image,
    name: &'a str,
    restored: Option<&'a RestoredTopic<'a>>,
    mirror: Option<TopicMirror>,
}

impl CreatableName<'_> {
    /// Checks that a restored topic replaces no other, and leaves half of the leader epochs and producer ids unused.
    pub(crate) fn check_restored(&self) -> Result<(), ApiError> {
        let Some(&RestoredTopic { topic_id, leader_epoch, next_producer_id, .. }) = self.restored else {
            return Ok(());
        };

        let message = if topic_id.is_reserved() || self.image.topics().get_by_id(topic_id).is_some() {
            format!("Topic id {topic_id} is reserved or in use.")
        } else if !(0..i32::MAX / 2).contains(&leader_epoch) {
            format!("Leader epoch {leader_epoch} is out of range.")
        } else if !(0..i64::MAX / 2).contains(&next_producer_id) {
            format!("Producer id {next_producer_id} is out of range.")
        } else {
            return Ok(());
        };
        Err(ApiError::new(ErrorCode::INVALID_REQUEST, message))
    }

    pub(crate) fn is_mirrored(&self) -> bool {
        self.mirror.is_some()
    }

    /// Whether the bounds of policies apply. A mirror or a restore must reproduce the original topic, whatever
    /// they are.
    pub(crate) fn is_bounded(&self) -> bool {
        self.mirror.is_none() && self.restored.is_none()
    }

    pub(crate) fn is_taken(&self) -> bool {
        self.image.topics().get(self.name).is_some()
    }

    /// The topic whose name differs only in `.` and `_`. As in Kafka, it is shown without a permission on it.
    pub(crate) fn colliding(&self) -> Option<&str> {
        self.image.topics().colliding(self.name)
    }
}

/// Proof of the permission to add partitions to a topic.
#[derive(Clone, Copy)]
pub(crate) struct AlterableTopic<'a> {
    image: &'a Image,
    topic: &'a Topic,
}

impl<'a> AlterableTopic<'a> {
    pub(crate) fn topic(self) -> &'a Topic {
        self.topic
    }

    pub(crate) fn mirror(self) -> Option<TopicMirror> {
        TopicMirror::of(self.image.configs().topic(&self.topic.name)?)
    }
}

/// Proof of the permission to delete a topic.
#[derive(Clone, Copy)]
pub(crate) struct DeletableTopic<'a>(&'a Topic);

impl<'a> DeletableTopic<'a> {
    pub(crate) fn topic(self) -> &'a Topic {
        self.0
    }
}

/// Proof of the permission to alter the configs of a resource, which need not exist.
pub(crate) struct AlterableConfigs<'a> {
    image: &'a Image,
    resource: ConfigResource,
}

impl AlterableConfigs<'_> {
    pub(crate) fn resource(&self) -> &ConfigResource {
        &self.resource
    }

    pub(crate) fn overrides(&self) -> Option<&ConfigMap> {
        self.image.configs().get(&self.resource).map(|overrides| &**overrides)
    }

    pub(crate) fn is_existing_topic(&self) -> bool {
        self.resource.kind == ConfigResourceType::TOPIC && self.image.topics().get(&self.resource.name).is_some()
    }
}

/// Proof of the permission to create this token.
pub(crate) struct CreatableToken(DelegationToken);

/// A token whose HMAC the sender knows.
#[derive(Clone, Copy)]
pub(crate) struct KnownToken<'a> {
    id: &'a str,
    token: &'a DelegationToken,
}

impl KnownToken<'_> {
    /// In milliseconds since 1970.
    pub(crate) fn expires_at(self) -> i64 {
        self.token.expires_at()
    }
}

/// Proof of the permission to renew or expire a token, or to remove an expired one.
pub(crate) struct RenewableToken<'a>(KnownToken<'a>);
