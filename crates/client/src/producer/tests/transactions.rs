//! Transactions against the same fake broker, which is also the coordinator. The committed records must match the
//! commits that the producer reports.

use std::time::Duration;

use fastrand::Rng;
use milena_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopicResult,
};
use milena_protocol::messages::api_versions_response::FinalizedFeatureKey;
use milena_protocol::messages::find_coordinator_response::Coordinator as Found;
use milena_protocol::messages::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, ApiVersionsResponse, EndTxnRequest, EndTxnResponse,
    FindCoordinatorRequest, FindCoordinatorResponse, InitProducerIdResponse,
};
use milena_protocol::{ApiKey, ErrorCode};
use milena_records::Batch;

use rustc_hash::FxHashSet;

use super::{FakeBroker, Fault, PARTITIONS, TOPIC, client, versions};
use crate::test_peer::{Peer, ReceivedRequest};
use crate::{Error, Producer, Record};

/// The state of the only producer, with its pending and committed records.
#[derive(Debug, Default)]
pub(super) struct Coordinator {
    version_2: bool,
    /// Whether InitProducerId has only the versions of Kafka 2.1.
    is_old: bool,
    epoch: i16,
    open: bool,
    /// Whether the last transaction committed.
    committed_last: Option<bool>,
    added: FxHashSet<i32>,
    pub(super) pending: Vec<u32>,
    committed: Vec<u32>,
}

impl Coordinator {
    /// Whether a batch may be appended.
    pub(super) fn check(&mut self, partition: i32, batch: &Batch<'_>) -> Result<(), ErrorCode> {
        assert!(batch.is_transactional());
        if batch.producer_epoch() != self.epoch {
            return Err(ErrorCode::INVALID_PRODUCER_EPOCH);
        }
        if self.version_2 {
            self.open = true;
            return Ok(());
        }
        assert!(self.open && self.added.contains(&partition), "partition {partition} is not a part of a transaction");
        Ok(())
    }

    fn finish(&mut self, commit: bool) {
        let pending = std::mem::take(&mut self.pending);
        if commit {
            self.committed.extend(pending);
        }
        (self.open, self.committed_last) = (false, Some(commit));
        self.added.clear();
    }

    fn end(&mut self, request: &EndTxnRequest<'_>) -> EndTxnResponse {
        let reported = |error_code, epoch| EndTxnResponse {
            error_code,
            producer_id: if epoch < 0 { -1 } else { 7 },
            producer_epoch: epoch,
            ..Default::default()
        };
        let retried = !self.open && self.committed_last == Some(request.committed);
        let before = if self.version_2 { self.epoch - 1 } else { self.epoch };
        if retried && request.producer_epoch == before {
            return reported(0, if self.version_2 { self.epoch } else { -1 });
        }
        if request.producer_epoch != self.epoch {
            return reported(ErrorCode::PRODUCER_FENCED.0, -1);
        }
        if !self.open && (request.committed || !self.version_2) {
            return reported(ErrorCode::INVALID_TXN_STATE.0, -1);
        }
        self.finish(request.committed);
        if self.version_2 {
            self.epoch += 1;
        }
        reported(0, if self.version_2 { self.epoch } else { -1 })
    }
}

impl FakeBroker {
    /// Handles every request but Produce. Returns `false` to close the connection.
    pub(super) async fn coordinate(&self, id: i32, received: &ReceivedRequest, peer: &mut Peer) -> bool {
        let fault = match received.api {
            ApiKey::API_VERSIONS | ApiKey::METADATA | ApiKey::FIND_COORDINATOR => Fault::None,
            _ => self.fault(),
        };
        if fault == Fault::RequestLost {
            return false;
        }
        let rejected = matches!(fault, Fault::Rejected(_) | Fault::Moved).then_some(ErrorCode::CONCURRENT_TRANSACTIONS);
        let code = rejected.map_or(0, |code| code.0);
        let lost = fault == Fault::ResponseLost;
        match received.api {
            ApiKey::API_VERSIONS => peer.respond(received.id, received.version, &self.features()).await,
            ApiKey::METADATA => peer.respond(received.id, received.version, &self.metadata()).await,
            ApiKey::FIND_COORDINATOR => peer.respond(received.id, received.version, &found(received, id)).await,
            ApiKey::INIT_PRODUCER_ID => {
                let epoch = self.init(rejected.is_none());
                let response = InitProducerIdResponse {
                    error_code: code,
                    producer_id: 7,
                    producer_epoch: epoch,
                    ..Default::default()
                };
                if !lost {
                    peer.respond(received.id, received.version, &response).await;
                }
            }
            ApiKey::ADD_PARTITIONS_TO_TXN => {
                let response = self.add(received, code);
                if !lost {
                    peer.respond(received.id, received.version, &response).await;
                }
            }
            ApiKey::END_TXN => {
                let request: EndTxnRequest<'_> = received.body();
                let response = match rejected {
                    Some(code) => EndTxnResponse { error_code: code.0, ..Default::default() },
                    None => self.0.lock().coordinator.as_mut().unwrap().end(&request),
                };
                if !lost {
                    peer.respond(received.id, received.version, &response).await;
                }
            }
            other => panic!("{other} is not served"),
        }
        !lost
    }

    fn features(&self) -> ApiVersionsResponse<'static> {
        let mut versions = versions();
        if self.0.lock().coordinator.as_ref().unwrap().is_old {
            versions.api_keys.iter_mut().find(|api| api.api_key == ApiKey::INIT_PRODUCER_ID.0).unwrap().max_version = 1;
        }
        let level = if self.0.lock().coordinator.as_ref().unwrap().version_2 { 2 } else { 1 };
        let feature = FinalizedFeatureKey {
            name: "transaction.version".into(),
            max_version_level: level,
            min_version_level: level,
        };
        ApiVersionsResponse { finalized_features: vec![feature], ..versions }
    }

    /// Bumps the epoch, which aborts an open transaction.
    fn init(&self, succeeds: bool) -> i16 {
        let mut state = self.0.lock();
        let coordinator = state.coordinator.as_mut().unwrap();
        if succeeds {
            coordinator.finish(false);
            (coordinator.committed_last, coordinator.epoch) = (None, coordinator.epoch + 1);
        }
        coordinator.epoch
    }

    fn add(&self, received: &ReceivedRequest, error_code: i16) -> AddPartitionsToTxnResponse<'static> {
        let request: AddPartitionsToTxnRequest<'_> = received.body();
        let mut state = self.0.lock();
        let coordinator = state.coordinator.as_mut().unwrap();
        assert!(!coordinator.version_2);
        assert_eq!(request.v3_and_below_producer_epoch, coordinator.epoch);
        let partitions = request.v3_and_below_topics.iter().flat_map(|topic| topic.partitions.iter().copied());
        let results = partitions.map(|partition_index| {
            if error_code == 0 {
                coordinator.open = true;
                coordinator.added.insert(partition_index);
            }
            AddPartitionsToTxnPartitionResult { partition_index, partition_error_code: error_code }
        });
        let results_by_partition = results.collect();
        let topic = AddPartitionsToTxnTopicResult { name: TOPIC.into(), results_by_partition };
        AddPartitionsToTxnResponse { results_by_topic_v3_and_below: vec![topic], ..Default::default() }
    }
}

fn found(received: &ReceivedRequest, id: i32) -> FindCoordinatorResponse<'static> {
    let request: FindCoordinatorRequest<'_> = received.body();
    let key = request.coordinator_keys[0].to_string().into();
    let found = Found { key, node_id: id, host: "pipe".into(), port: id, ..Default::default() };
    FindCoordinatorResponse { coordinators: vec![found], ..Default::default() }
}

/// Runs one transaction with the given numbers. Returns whether the producer reports it as committed.
async fn transact(producer: &Producer, numbers: std::ops::Range<u32>, random: &mut Rng) -> bool {
    let transaction = producer.begin().await.unwrap();
    for number in numbers {
        let value = number.to_string();
        let record = Record::to(TOPIC).partition(random.i32(0..PARTITIONS)).value(&value);
        match transaction.send(&record).await {
            Ok(_) | Err(Error::Transaction { fatal: false, .. }) => {}
            Err(error) => panic!("{error}"),
        }
        if random.u32(..5) == 0 {
            tokio::time::sleep(Duration::from_millis(random.u64(..20))).await;
        }
    }
    match random.u32(..6) {
        0 => drop(transaction),
        1 => transaction.abort().await.unwrap(),
        _ => match transaction.commit().await {
            Ok(()) => return true,
            Err(Error::Transaction { fatal: false, .. }) => {}
            Err(error) => panic!("{error}"),
        },
    }
    false
}

async fn run(seed: u64, coordinator: Coordinator) {
    let broker = FakeBroker::new(seed, seed as u32 % 40, usize::MAX);
    broker.0.lock().coordinator = Some(coordinator);
    // Non-retriable errors make transactions fail.
    broker.0.lock().fatal_faults = true;
    let builder = client(&broker).producer().transactional_id("id").batch_size(100);
    let producer = builder.build().unwrap();
    let mut random = Rng::with_seed(seed);
    let mut expected = Vec::new();
    for round in 0..20 {
        let numbers = round * 10..round * 10 + random.u32(..10);
        if transact(&producer, numbers.clone(), &mut random).await {
            expected.extend(numbers);
        }
    }
    producer.close(Duration::from_secs(60)).await;
    let mut committed = broker.0.lock().coordinator.as_ref().unwrap().committed.clone();
    committed.sort_unstable();
    assert_eq!(committed, expected, "seed {seed}");
    assert!(!committed.is_empty(), "seed {seed}");
}

#[tokio::test(start_paused = true)]
async fn reported_commits_match_the_log_despite_faults() {
    for seed in 0..40 * milena_testkit::rounds() {
        run(seed, Coordinator { version_2: true, ..Default::default() }).await;
    }
}

#[tokio::test(start_paused = true)]
async fn reported_commits_match_the_log_with_transaction_version_1() {
    for seed in 0..40 * milena_testkit::rounds() {
        run(seed, Coordinator::default()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_producer_continues_after_a_failed_transaction_on_kafka_2_1() {
    for seed in 35..40 {
        run(seed, Coordinator { is_old: true, ..Default::default() }).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_expires_in_flight_aborts_its_transaction_even_if_it_is_written() {
    let seconds = Duration::from_secs;
    for version_2 in [true, false] {
        let broker = FakeBroker::new(0, 0, usize::MAX);
        broker.0.lock().coordinator = Some(Coordinator { version_2, ..Default::default() });
        broker.0.lock().produce_delay = seconds(20);
        let builder = client(&broker).producer().transactional_id("id").batch_size(1);
        let producer = builder.delivery_timeout(seconds(35)).build().unwrap();
        let committed = || broker.0.lock().coordinator.as_ref().unwrap().committed.clone();
        let record = |value: &'static str| Record::to(TOPIC).partition(0).value(value);

        // The second batch waits for the first, so it is in flight from 20 s to 40 s.
        let transaction = producer.begin().await.unwrap();
        let first = transaction.send(&record("1")).await.unwrap();
        let second = transaction.send(&record("2")).await.unwrap();
        first.await.unwrap();
        assert!(matches!(second.await, Err(Error::Timeout { .. })));
        let result = transaction.commit().await;
        assert!(matches!(result, Err(Error::Transaction { fatal: false, .. })), "{result:?}");
        assert_eq!((broker.values(0), committed()), (vec![1, 2], vec![]));

        let transaction = producer.begin().await.unwrap();
        transaction.send(&record("3")).await.unwrap();
        transaction.commit().await.unwrap();
        assert_eq!(committed(), [3]);
    }
}
