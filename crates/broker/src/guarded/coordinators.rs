//! The coordinators. A request needs the proof for its group or transactional id. One that a handler builds itself also
//! passes its engine's [`AccessRules`].

use std::sync::Arc;

use milena_acl::{Authorized, Caller, kind};
use milena_api::Guarded;
use milena_coordinator::group::{DescriptionUpdate, GroupError, Groups, check_join};
use milena_coordinator::share::ShareKey;
use milena_coordinator::transaction::{Producer, Reply, Request, Transactions};
use milena_coordinator::{Page, partition_for};
use milena_log::{VerificationGuard, VerificationStart};
use milena_metadata::Topic;
use milena_protocol::ErrorCode;
use milena_protocol::messages::JoinGroupRequest;
use milena_replica::partition::Partition;
use milena_types::Offset;

use super::GuardedMetadata;
use super::rules::AccessRules;
use crate::coordinators::{
    Coordinator, CoordinatorResponse, Coordinators, GROUPS_TOPIC, GroupProtocol, PersisterResponse,
    TransactionSupportedOperation, Verification, VerificationRequest,
};
use crate::failover::Successors;

/// Batches written by a coordinator have no sequence number.
const NO_SEQUENCE: i32 = -1;

/// All coordinators of this broker.
pub(crate) struct GuardedCoordinators {
    all: Arc<Coordinators>,
    metadata: GuardedMetadata,
}

impl Guarded for GuardedCoordinators {}

impl GuardedCoordinators {
    pub(crate) fn new(all: Arc<Coordinators>, metadata: GuardedMetadata) -> Arc<Self> {
        Arc::new(Self { all, metadata })
    }

    pub(crate) fn groups(&self) -> GuardedCoordinator<'_, Groups> {
        GuardedCoordinator { coordinator: self.all.groups(), metadata: &self.metadata }
    }

    pub(crate) fn transactions(&self) -> GuardedCoordinator<'_, Transactions> {
        GuardedCoordinator { coordinator: self.all.transactions(), metadata: &self.metadata }
    }

    /// Its methods take partitions, which only an authorized lookup gives.
    pub(crate) fn successors(&self) -> &Successors {
        self.all.successors()
    }

    /// See [`Coordinators::is_enabled`].
    pub(crate) fn is_enabled(&self, protocol: GroupProtocol) -> bool {
        self.all.is_enabled(protocol)
    }

    /// See [`Coordinators::next_producer_id`].
    pub(crate) async fn next_producer_id(&self, _: Authorized<'_, kind::ProducerId>) -> Result<i64, ErrorCode> {
        self.all.next_producer_id().await
    }

    /// See [`Coordinators::verify`].
    pub(crate) fn verify<'p>(
        &self,
        id: &Authorized<'_, kind::TransactionalId>,
        producer: Producer,
        support: TransactionSupportedOperation,
        partitions: impl IntoIterator<Item = &'p Partition>,
    ) -> Verification {
        let partitions: Vec<_> = partitions.into_iter().map(|it| ((&*it.topic.name).into(), it.index)).collect();
        self.all.verify(&VerificationRequest { id: id.name(), producer, support }, &partitions)
    }

    /// Adds a group's partition to a transaction.
    pub(crate) fn add_offsets(
        &self,
        id: &Authorized<'_, kind::TransactionalId>,
        producer: Producer,
        group: &Authorized<'_, kind::Group>,
    ) -> CoordinatorResponse<Reply> {
        let once_created = || partition_for(group.name(), self.metadata.config().offsets_topic_num_partitions());
        let partition = self.all.groups().partition_of(group.name()).unwrap_or_else(once_created);
        let (id, partitions) = (id.name(), &[(GROUPS_TOPIC.into(), partition)]);
        self.all.transactions().request(id, Request::Add { id, producer, partitions, client_version: 0 })
    }

    /// Returns the verification guard if a transaction starts in a group's partition. The transaction coordinator must
    /// confirm that the partition was added.
    pub(crate) async fn verify_offsets(
        &self,
        id: &Authorized<'_, kind::TransactionalId>,
        producer: Producer,
        support: TransactionSupportedOperation,
        group: &Authorized<'_, kind::Group>,
    ) -> Result<Option<VerificationGuard>, ErrorCode> {
        let partition = self.all.groups().partition(group.name()).ok_or(ErrorCode::NOT_COORDINATOR)?;
        let is_implicit = support == TransactionSupportedOperation::Implicit;
        if !is_implicit && !self.metadata.config().transaction_partition_verification_enable() {
            return Ok(None);
        }
        let start = VerificationStart {
            producer_id: producer.id,
            epoch: producer.epoch,
            base_sequence: NO_SEQUENCE,
            epoch_bumps: is_implicit,
            now_ms: self.all.now_ms(),
        };
        let guard = partition.begin_verification(&start).map_err(|_| ErrorCode::INVALID_PRODUCER_EPOCH)?;
        let Some(guard) = guard else { return Ok(None) };
        let verified = self.verify(id, producer, support, [&*partition]).get().await;
        match verified.into_iter().find(|error| *error != ErrorCode::NONE) {
            Some(error) => Err(support.offset_commit_error(error)),
            None => Ok(Some(guard)),
        }
    }

    /// Starts to read the state of a share partition, without its batches.
    pub(crate) fn share_summary(
        &self,
        group: &Authorized<'_, kind::Group>,
        topic: &Topic,
        partition: i32,
    ) -> PersisterResponse {
        self.all.persister().summary(ShareKey { group: group.name().into(), topic: topic.id, partition })
    }

    /// See [`Coordinators::end_offset`].
    pub(crate) fn end_offset(&self, topic: &Topic, index: i32) -> CoordinatorResponse<Offset> {
        self.all.end_offset(topic, index)
    }
}

/// The group or the transaction coordinator.
pub(crate) struct GuardedCoordinator<'c, E: AccessRules> {
    coordinator: &'c Coordinator<E>,
    metadata: &'c GuardedMetadata,
}

impl<E: AccessRules> GuardedCoordinator<'_, E> {
    /// Sends a client's request to the engine that owns `key`. Fails with TOPIC_AUTHORIZATION_FAILED if it names a denied
    /// topic, so an API with a result for each topic has to remove those first.
    ///
    /// # Panics
    /// When the request is not about `key`.
    pub(crate) fn request(
        &self,
        key: &Authorized<'_, E::Key>,
        request: E::Request<'_>,
    ) -> CoordinatorResponse<E::Reply> {
        self.request_verified(key, request, None)
    }

    /// Like [`request`](Self::request), with a verification guard for a request that begins a transaction in the
    /// partition.
    pub(crate) fn request_verified(
        &self,
        key: &Authorized<'_, E::Key>,
        request: E::Request<'_>,
        guard: Option<VerificationGuard>,
    ) -> CoordinatorResponse<E::Reply> {
        assert_eq!(E::key(&request), Some(key.name()), "the proof is for another resource");
        let caller = key.caller();
        if caller.is_restricted()
            && let Err(denial) = E::check_topics(&request, caller, self.metadata)
        {
            return CoordinatorResponse::Now(Err(denial));
        }
        self.coordinator.request_verified(key.name(), request, guard).filtered(caller, E::visible)
    }

    /// Lists the keys of every hosted engine that `caller` may describe. `page` takes a page from a reply.
    pub(crate) async fn list<T>(
        &self,
        caller: &Caller,
        filter: E::ListFilter,
        page: impl Fn(E::Reply) -> Option<Page<T>>,
    ) -> Result<Vec<T>, ErrorCode> {
        let filter = Arc::new(filter);
        let request = |from| E::listing(Arc::clone(&filter), from);
        let visible = |reply| page(if caller.is_restricted() { E::visible(reply, caller) } else { reply });

        let mut all = Vec::new();
        for listed in self.coordinator.list(request, visible).await {
            match listed {
                // The partition has moved to another broker.
                Err(ErrorCode::NOT_COORDINATOR) => {}
                listed => all.extend(listed?),
            }
        }
        Ok(all)
    }
}

// These validations are here because the engine's settings include the metadata of all topics.
impl GuardedCoordinator<'_, Groups> {
    pub(crate) fn check_join(&self, request: &JoinGroupRequest<'_>, client_id: &str) -> Result<(), ErrorCode> {
        check_join(request, client_id, &self.coordinator.settings())
    }

    pub(crate) fn check_description(&self, update: &DescriptionUpdate<'_>) -> Result<(), GroupError> {
        update.check(&*self.coordinator.settings().metadata)
    }
}

#[cfg(test)]
mod tests;
