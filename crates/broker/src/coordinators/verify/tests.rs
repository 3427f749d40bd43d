use milena_log::VerificationStart;
use milena_peers::sender::MAX_QUEUED;
use milena_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResult, AddPartitionsToTxnTopicResult,
};
use milena_protocol::messages::{AddPartitionsToTxnRequest, AddPartitionsToTxnResponse};
use milena_records::BatchBuilder;
use milena_replica::testing::partitions::settings;

use super::TransactionSupportedOperation::{Abortable, Implicit, Plain};
use super::*;
use crate::coordinators::testing::{ReceivedRequest, T, TRANSACTIONS, TestCluster, elect, of_t, producer, set_isr};

const NONE: ErrorCode = ErrorCode::NONE;
const CONCURRENT: ErrorCode = ErrorCode::CONCURRENT_TRANSACTIONS;

/// Verifies partitions of `t` for a producer in epoch 1.
fn verify(cluster: &TestCluster, id: &str, support: TransactionSupportedOperation, partitions: &[i32]) -> Verification {
    cluster.coordinators.verify(&VerificationRequest { id, producer: producer(id, 1), support }, &of_t(partitions))
}

/// The id, `verify_only` and the partitions of each transaction.
fn transactions(request: &ReceivedRequest) -> Vec<(String, bool, Vec<i32>)> {
    let all = request.decode::<AddPartitionsToTxnRequest<'_>>().transactions.into_iter();
    all.map(|one| (one.transactional_id.into(), one.verify_only, one.topics[0].partitions.to_vec())).collect()
}

/// Responds with an error for each partition index, in reverse order.
fn respond(request: ReceivedRequest, error: impl Fn(i32) -> ErrorCode) {
    let result = |(id, _, indexes): (String, bool, Vec<i32>)| {
        let partition =
            |at| AddPartitionsToTxnPartitionResult { partition_index: at, partition_error_code: error(at).0 };
        let results_by_partition = indexes.into_iter().rev().map(partition).collect();
        let topic_results = vec![AddPartitionsToTxnTopicResult { name: "t".into(), results_by_partition }];
        AddPartitionsToTxnResult { transactional_id: id.into(), topic_results }
    };
    let results_by_transaction = transactions(&request).into_iter().rev().map(result).collect();
    request.respond(&AddPartitionsToTxnResponse { results_by_transaction, ..Default::default() });
}

#[test]
fn a_coordinators_transactions_share_a_request_that_has_each_id_once() {
    TestCluster::run(async |mut cluster| {
        let started = Instant::now();
        let first = verify(&cluster, "a", Abortable, &[0, 4]);
        let (again, other) = (verify(&cluster, "a", Abortable, &[4]), verify(&cluster, "c", Implicit, &[0]));
        let request = cluster.request_to(2).await;
        assert_eq!(transactions(&request), [("a".into(), true, vec![0, 4]), ("c".into(), false, vec![0])]);
        respond(request, |index| if index == 0 { NONE } else { ErrorCode::TRANSACTION_ABORTABLE });
        assert_eq!((first.get().await, other.get().await), (vec![NONE, ErrorCode::TRANSACTION_ABORTABLE], vec![NONE]));
        respond(cluster.request_to(2).await, |_| NONE);
        assert_eq!((again.get().await, started.elapsed()), (vec![NONE], Duration::ZERO));
    });
}

#[test]
fn a_partition_is_not_verified_without_its_result() {
    TestCluster::run(async |mut cluster| {
        let denied = ErrorCode::CLUSTER_AUTHORIZATION_FAILED;
        for (top_level, expected) in [(NONE, ErrorCode::NETWORK_EXCEPTION), (denied, ErrorCode::INVALID_TXN_STATE)] {
            let verification = verify(&cluster, "a", Abortable, &[0]);
            let response = AddPartitionsToTxnResponse { error_code: top_level.0, ..Default::default() };
            cluster.request_to(2).await.respond(&response);
            assert_eq!(verification.get().await, [expected]);
        }
        let verification = verify(&cluster, "a", Abortable, &[0]);
        drop(cluster.request_to(2).await);
        assert_eq!(verification.get().await, [ErrorCode::NETWORK_EXCEPTION]);
        cluster.apply(&[elect(TRANSACTIONS, 1, -1)]);
        assert_eq!(verify(&cluster, "a", Abortable, &[0]).get().await, [ErrorCode::COORDINATOR_NOT_AVAILABLE]);
    });
}

#[test]
fn a_silent_coordinator_fills_only_its_own_queue_and_fails_it_after_the_request_timeout() {
    TestCluster::run(async |mut cluster| {
        let (first, started) = (verify(&cluster, "a", Abortable, &[0]), Instant::now());
        let _silent = cluster.request_to(2).await;
        let mut queued: Vec<_> = (0..=MAX_QUEUED).map(|_| verify(&cluster, "c", Abortable, &[0])).collect();
        assert_eq!(queued.pop().unwrap().get().await, [ErrorCode::NETWORK_EXCEPTION]);
        cluster.commit("b", &[0]).await;
        assert_eq!(
            (verify(&cluster, "b", Implicit, &[0]).get().await, started.elapsed()),
            (vec![NONE], Duration::ZERO)
        );
        for verification in [first, queued.pop().unwrap()] {
            assert_eq!(verification.get().await, [ErrorCode::NETWORK_EXCEPTION]);
        }
        assert_eq!(started.elapsed().as_secs(), 30);
    });
}

#[test]
fn only_an_implicit_add_is_retried_after_concurrent_transactions_and_only_for_a_while() {
    TestCluster::run(async |mut cluster| {
        let cases =
            [(Abortable, vec![CONCURRENT]), (Implicit, vec![CONCURRENT, NONE]), (Implicit, vec![CONCURRENT; 6])];
        for (support, errors) in cases {
            let verification = tokio::spawn(verify(&cluster, "a", support, &[0]).get());
            for error in &errors {
                respond(cluster.request_to(2).await, |_| *error);
            }
            assert_eq!(verification.await.unwrap().last(), errors.last());
            assert!(cluster.stays_quiet().await);
        }
    });
}

#[test]
fn a_batch_that_overtakes_the_previous_transactions_marker_is_appended_without_a_backoff() {
    TestCluster::run(async |cluster| {
        let (partition, started, next) = (cluster.partition(T, 4), Instant::now(), producer("b", 1));
        let start =
            VerificationStart { producer_id: next.id, epoch: 1, base_sequence: 0, epoch_bumps: true, now_ms: 0 };
        let guard = partition.begin_verification(&start).unwrap();
        cluster.commit("b", &[4]).await;
        let verification = verify(&cluster, "b", Implicit, &[4]);
        assert!(matches!(verification, Verification::Later(_)));
        cluster.apply(&[set_isr(T, 4, &[1])]);
        assert_eq!((verification.get().await, started.elapsed()), (vec![NONE], Duration::ZERO));

        let mut builder = BatchBuilder::new().producer(next.id, next.epoch, 0).transactional(true);
        builder.push(0, None, Some(b"value"), &[]);
        let (appended, _) = partition.append_as_leader(&mut [&mut builder.build().unwrap()], &[guard], 0).unwrap();
        assert_eq!(appended.rejected.len(), 0);
    });
}

#[test]
fn a_coordinator_under_min_isr_is_not_available_and_keeps_its_state() {
    TestCluster::run(async |cluster| {
        cluster.commit("b", &[0]).await;
        cluster.apply(&[set_isr(TRANSACTIONS, 0, &[1])]);
        let partition = cluster.partition(TRANSACTIONS, 0);
        partition.set_settings(settings(&[("min.insync.replicas", "2")]));
        assert_eq!(verify(&cluster, "b", Implicit, &[0]).get().await, [ErrorCode::COORDINATOR_NOT_AVAILABLE]);
        assert_eq!(cluster.describe("b").await, Ok(("CompleteCommit".into(), vec![])));
        partition.set_settings(settings(&[]));
        assert_eq!(verify(&cluster, "b", Implicit, &[0]).get().await, [NONE]);
    });
}

#[test]
fn errors_are_mapped_to_codes_that_the_client_supports() {
    let listed = |error| [Plain, Abortable, Implicit].map(|support| support.produce_error(error));
    let (abortable, concurrent) = (ErrorCode::TRANSACTION_ABORTABLE, ErrorCode::CONCURRENT_TRANSACTIONS);
    let retry = ErrorCode::NOT_ENOUGH_REPLICAS;
    assert_eq!(listed(abortable), [ErrorCode::INVALID_TXN_STATE, abortable, abortable]);
    assert_eq!(listed(concurrent), [retry, retry, concurrent]);
    assert_eq!(listed(ErrorCode::NOT_COORDINATOR), [retry; 3]);
    assert_eq!(listed(ErrorCode::NETWORK_EXCEPTION), [retry; 3]);
    assert_eq!(listed(ErrorCode::PRODUCER_FENCED), [ErrorCode::INVALID_PRODUCER_EPOCH; 3]);
    assert_eq!(listed(ErrorCode::INVALID_PRODUCER_ID_MAPPING), [ErrorCode::INVALID_PRODUCER_ID_MAPPING; 3]);
}

#[test]
fn an_offset_commit_gets_errors_that_its_client_retries() {
    let listed = |error| [Plain, Implicit].map(|support| support.offset_commit_error(error));
    let concurrent = ErrorCode::CONCURRENT_TRANSACTIONS;
    assert_eq!(listed(concurrent), [ErrorCode::COORDINATOR_NOT_AVAILABLE, concurrent]);
    assert_eq!(listed(ErrorCode::NETWORK_EXCEPTION), [ErrorCode::COORDINATOR_LOAD_IN_PROGRESS; 2]);
    assert_eq!(listed(ErrorCode::PRODUCER_FENCED), [ErrorCode::INVALID_PRODUCER_EPOCH; 2]);
}
