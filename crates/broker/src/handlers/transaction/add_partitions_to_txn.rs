//! AddPartitionsToTxn. v1: throttle time. v2: PRODUCER_FENCED. v3: flexible. v4: several transactions, and verification
//! without adding; for brokers. v5: TRANSACTION_ABORTABLE.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_acl::{Authorized, Caller, Operation, kind};
use milena_coordinator::transaction::{Producer, Reply as TransactionReply, Request};
use milena_protocol::messages::AddPartitionsToTxnRequest;
use milena_protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use milena_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResponse, AddPartitionsToTxnResult,
    AddPartitionsToTxnTopicResult,
};
use milena_protocol::{ApiKey, ErrorCode, Str};

use super::end_txn::{FIRST_FENCED_VERSION, fenced};
use crate::coordinators::{CoordinatorResponse, partition_errors};
use crate::guarded::{GuardedCoordinators, GuardedImage, GuardedMetadata};
use milena_api::ListenerKind;
use milena_api::frame;
use milena_api::{Api, Cost, Handler, HandlerFuture, Pool};
use milena_api::{OwnedRequest, YieldBudget};
use milena_metadata::is_internal;

type State = (Arc<GuardedCoordinators>, GuardedMetadata);

/// Adds partitions to a transaction, or verifies that they are part of it.
pub(in crate::handlers) const API: Api<State> = Api::per_resource(
    ApiKey::ADD_PARTITIONS_TO_TXN,
    0..=5,
    ListenerKind::Broker,
    Cost::Counted(Pool::Request, |call, _| call.size_in_indexes()),
    Handler::Later(handle),
);

/// First version that brokers use. Clients use the earlier ones.
const FIRST_BROKER_VERSION: i16 = 4;
/// Transaction version used when a broker adds partitions.
const BROKERS_ADD: i16 = 2;

/// One transaction of the request.
struct Requested<'r> {
    id: &'r str,
    producer: Producer,
    verify_only: bool,
    topics: &'r [AddPartitionsToTxnTopic<'r>],
}

/// A transaction that was passed to its coordinator, or rejected before.
struct Submitted<'r> {
    requested: Requested<'r>,
    /// The partitions, sorted and without duplicates.
    partitions: BTreeSet<(&'r str, i32)>,
    is_in_request_order: bool,
    response: CoordinatorResponse<TransactionReply>,
}

fn handle(request: OwnedRequest, state: State) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let requested: AddPartitionsToTxnRequest<'_> = call.request()?;
        let version = call.header.version;
        let mut response = AddPartitionsToTxnResponse::default();
        if version < FIRST_BROKER_VERSION {
            let one = Requested {
                id: &requested.v3_and_below_transactional_id,
                producer: Producer {
                    id: requested.v3_and_below_producer_id,
                    epoch: requested.v3_and_below_producer_epoch,
                },
                verify_only: false,
                topics: &requested.v3_and_below_topics,
            };
            response.results_by_topic_v3_and_below =
                submit(one, version, &call.session.caller, &state).results(version).await;
        } else {
            match call.session.caller.as_broker() {
                Ok(broker) => {
                    response.results_by_transaction = serve_all(&requested.transactions, version, broker, &state).await
                }
                Err(error) => response.error_code = error.0,
            }
        }
        frame(|out| call.respond(out, &response))
    })
}

/// Serves a broker's request. All transactions are submitted before the first wait, so that their records are
/// replicated together.
async fn serve_all<'r>(
    transactions: &'r [AddPartitionsToTxnTransaction<'r>],
    version: i16,
    broker: &Caller,
    state: &State,
) -> Vec<AddPartitionsToTxnResult<'r>> {
    let mut budget = YieldBudget::default();
    let mut submitted = Vec::with_capacity(transactions.len());
    for transaction in transactions {
        budget.tick().await;
        let one = Requested {
            id: &transaction.transactional_id,
            producer: Producer { id: transaction.producer_id, epoch: transaction.producer_epoch },
            verify_only: transaction.verify_only,
            topics: &transaction.topics,
        };
        submitted.push(submit(one, version, broker, state));
    }
    let mut results = Vec::with_capacity(submitted.len());
    for one in submitted {
        budget.tick().await;
        let transactional_id = one.requested.id.into();
        results.push(AddPartitionsToTxnResult { transactional_id, topic_results: one.results(version).await });
    }
    results
}

/// If one partition can't be added, none is.
fn submit<'r>(
    requested: Requested<'r>,
    version: i16,
    caller: &Caller,
    (coordinators, metadata): &State,
) -> Submitted<'r> {
    let all =
        requested.topics.iter().flat_map(|topic| topic.partitions.iter().map(|partition| (&*topic.name, *partition)));
    let unique: BTreeSet<(&'r str, i32)> = all.collect();
    let partitions: Vec<(Str<'r>, i32)> = unique.iter().map(|(topic, at)| ((*topic).into(), *at)).collect();
    let id = caller.transactional_id(Operation::Write, requested.id);
    let rejected = id.as_ref().ok().and_then(|_| rejected(&partitions, version, &metadata.image(caller)));
    let is_in_request_order = rejected.is_none() && !requested.verify_only;
    let response = match (id, rejected) {
        (Err(error), _) => CoordinatorResponse::Now(Err(error)),
        (_, Some(errors)) => CoordinatorResponse::Now(Ok(TransactionReply::Verified(errors))),
        _ if requested.id.is_empty() => CoordinatorResponse::Now(Err(ErrorCode::INVALID_REQUEST)),
        (Ok(id), None) => send(&id, &requested, &partitions, version, coordinators),
    };
    Submitted { requested, partitions: unique, is_in_request_order, response }
}

impl<'r> Submitted<'r> {
    /// The result of an add mirrors the request's layout. Verifications and rejected partitions are listed once per
    /// partition.
    async fn results(self, version: i16) -> Vec<AddPartitionsToTxnTopicResult<'r>> {
        let errors = partition_errors(self.response.get().await, self.partitions.len());
        let errors = errors.into_iter().map(|error| fenced(error, version, FIRST_FENCED_VERSION));
        let results: BTreeMap<(&'r str, i32), ErrorCode> = self.partitions.into_iter().zip(errors).collect();
        if self.is_in_request_order { in_request_order(&self.requested, &results) } else { once_each(&results) }
    }
}

fn result(partition_index: i32, error: ErrorCode) -> AddPartitionsToTxnPartitionResult {
    AddPartitionsToTxnPartitionResult { partition_index, partition_error_code: error.0 }
}

/// Results in request order, including duplicates and topics without partitions.
fn in_request_order<'r>(
    requested: &Requested<'r>,
    results: &BTreeMap<(&str, i32), ErrorCode>,
) -> Vec<AddPartitionsToTxnTopicResult<'r>> {
    let of = |topic: &str, index: i32| result(index, results.get(&(topic, index)).copied().unwrap_or(ErrorCode::NONE));
    let topic = |topic: &'r AddPartitionsToTxnTopic<'r>| AddPartitionsToTxnTopicResult {
        name: topic.name.as_ref().into(),
        results_by_partition: topic.partitions.iter().map(|index| of(&topic.name, *index)).collect(),
    };
    requested.topics.iter().map(topic).collect()
}

fn once_each<'r>(results: &BTreeMap<(&'r str, i32), ErrorCode>) -> Vec<AddPartitionsToTxnTopicResult<'r>> {
    let mut topics: Vec<AddPartitionsToTxnTopicResult<'r>> = Vec::new();
    for ((name, index), error) in results {
        let result = result(*index, *error);
        match topics.last_mut().filter(|last| last.name == *name) {
            Some(last) => last.results_by_partition.push(result),
            None => {
                topics.push(AddPartitionsToTxnTopicResult { name: (*name).into(), results_by_partition: vec![result] })
            }
        }
    }
    topics
}

/// Per-partition errors if any partition may not be added. Clients may not add internal topics.
fn rejected(partitions: &[(Str<'_>, i32)], version: i16, image: &GuardedImage<'_>) -> Option<Vec<ErrorCode>> {
    let check = |(topic, partition): &(Str<'_>, i32)| {
        if version < FIRST_BROKER_VERSION && is_internal(topic) {
            Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED)
        } else {
            let topic = image.topic(Operation::Write, topic);
            topic.and_then(|topic| topic.partition(*partition).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)).err()
        }
    };
    let errors: Vec<Option<ErrorCode>> = partitions.iter().map(check).collect();
    let any = errors.iter().any(Option::is_some);
    any.then(|| errors.into_iter().map(|error| error.unwrap_or(ErrorCode::OPERATION_NOT_ATTEMPTED)).collect())
}

fn send(
    authorized: &Authorized<'_, kind::TransactionalId>,
    requested: &Requested<'_>,
    partitions: &[(Str<'_>, i32)],
    version: i16,
    coordinators: &GuardedCoordinators,
) -> CoordinatorResponse<TransactionReply> {
    let (id, producer) = (requested.id, requested.producer);
    let request = if requested.verify_only {
        Request::Verify { id, producer, partitions }
    } else {
        let client_version = if version >= FIRST_BROKER_VERSION { BROKERS_ADD } else { 0 };
        Request::Add { id, producer, partitions, client_version }
    };
    coordinators.transactions().request(authorized, request)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinators::testing::{TRANSACTIONS, TestCluster, producer, set_isr};

    #[test]
    fn the_transactions_of_a_brokers_request_are_replicated_together() {
        TestCluster::run(async |cluster| {
            for id in ["b", "d"] {
                cluster.init(id).await.unwrap();
            }
            cluster.apply(&[set_isr(TRANSACTIONS, 0, &[1, 2])]);
            let transactions = ["b", "a", "d"].map(|id| AddPartitionsToTxnTransaction {
                transactional_id: id.into(),
                producer_id: producer(id, 0).id,
                topics: vec![AddPartitionsToTxnTopic { name: "t".into(), partitions: vec![1].into() }],
                ..Default::default()
            });
            let metadata = GuardedMetadata::new(Arc::clone(&cluster.metadata));
            let state = (GuardedCoordinators::new(Arc::clone(&cluster.coordinators), metadata.clone()), metadata);
            let (results, ()) = tokio::join!(biased; serve_all(&transactions, 5, &Caller::UNRESTRICTED, &state), async {
                let partition = cluster.partition(TRANSACTIONS, 0);
                assert_eq!(partition.log().log_end_offset(), partition.high_watermark() + 2);
                cluster.apply(&[set_isr(TRANSACTIONS, 0, &[1])]);
            });
            let errors = results.iter().map(|one| one.topic_results[0].results_by_partition[0].partition_error_code);
            assert_eq!(errors.collect::<Vec<_>>(), [0, ErrorCode::NOT_COORDINATOR.0, 0]);
        });
    }
}
