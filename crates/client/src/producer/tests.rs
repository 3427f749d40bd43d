//! The producer against a fake broker that drops connections and rejects requests, driven by a seed. It checks
//! sequences as Apache Kafka does. Despite the faults, its log must have each record once and in order.

mod ambiguous;
mod distance;
mod independent;
mod transactions;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use milena_protocol::messages::api_versions_response::ApiVersion;
use milena_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use milena_protocol::messages::produce_response::{
    BatchIndexAndErrorMessage, PartitionProduceResponse, TopicProduceResponse,
};
use milena_protocol::messages::{
    ApiVersionsResponse, InitProducerIdResponse, MetadataResponse, ProduceRequest, ProduceResponse,
};
use milena_protocol::{ApiKey, ErrorCode, Structs, Uuid, apis};
use milena_records::{Batch, Decompressor};
use milena_rpc::{Connecting, Connector, plain_transport};
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::io::duplex;
use tokio::time::Instant;

use crate::metrics::recorded::RecordedMetrics;
use crate::test_peer::{Peer, ReceivedRequest, quick};
use crate::{Client, Compression, Partitioner, Record, Topic};

const PARTITIONS: i32 = 3;
const TOPIC: &str = "t";
/// How many batches per producer a broker retains for duplicate detection.
const CACHED_BATCHES: usize = 5;

/// A partition of the broker.
#[derive(Debug, Default)]
struct Log {
    values: Vec<u32>,
    epoch: i16,
    /// The first sequence, next sequence and base offset of the most recent batches.
    batches: VecDeque<(i32, i32, i64)>,
}

impl Log {
    /// Appends as a leader does, distinguishing duplicates from sequence gaps.
    fn append(&mut self, batch: &Batch<'_>, limit: usize) -> Result<i64, ErrorCode> {
        if batch.size() > limit {
            return Err(ErrorCode::MESSAGE_TOO_LARGE);
        }
        if batch.producer_epoch() < self.epoch {
            return Err(ErrorCode::INVALID_PRODUCER_EPOCH);
        }
        let (first, next) = (batch.base_sequence(), batch.last_sequence() + 1);
        if batch.producer_epoch() > self.epoch {
            self.batches.clear();
        }
        if let Some(known) = self.batches.iter().find(|known| (known.0, known.1) == (first, next)) {
            return Ok(known.2);
        }
        // A producer that is new to the partition may start at any sequence.
        if !self.values.is_empty() && first != self.batches.back().map_or(0, |last| last.1) {
            return Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
        }
        self.epoch = batch.producer_epoch();
        let offset = self.values.len() as i64;
        let mut decompressor = Decompressor::new(1 << 20);
        for record in batch.records(&mut decompressor).unwrap().map(Result::unwrap) {
            self.values.push(std::str::from_utf8(record.value.unwrap()).unwrap().parse().unwrap());
        }
        assert!(batch.has_producer_id(), "every batch has a producer id");
        self.batches.push_back((first, next, offset));
        if self.batches.len() > CACHED_BATCHES {
            self.batches.pop_front();
        }
        Ok(offset)
    }
}

/// The fault that the broker injects for a request.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    /// No fault.
    None,
    /// The connection closes before the request is processed.
    RequestLost,
    /// The request is processed, but the connection closes before the response.
    ResponseLost,
    /// Each of its partitions is rejected with this code.
    Rejected(ErrorCode),
    /// The partition's leader has just changed.
    Moved,
}

/// The number of brokers. They share their logs, but only a partition's leader accepts writes.
const BROKERS: i32 = 2;

#[derive(Debug)]
struct State {
    leaders: [i32; PARTITIONS as usize],
    logs: FxHashMap<i32, Log>,
    random: Rng,
    /// The percentage of requests that get a fault.
    fault_percent: u32,
    limit: usize,
    /// Set in tests with transactions.
    coordinator: Option<transactions::Coordinator>,
    /// Whether some batches are rejected with a non-retriable error.
    fatal_faults: bool,
    /// Returned for every batch that was appended.
    error_after_append: Option<ErrorCode>,
    /// The throttle time in Produce responses.
    throttle_time_ms: i32,
    /// The time from appending a batch to responding.
    produce_delay: Duration,
    /// The arrival times of the Produce requests.
    received: Vec<Instant>,
}

impl State {
    fn append(&mut self, partition: i32, batch: &Batch<'_>, limit: usize) -> Result<i64, ErrorCode> {
        let log = self.logs.entry(partition).or_default();
        let Some(coordinator) = &mut self.coordinator else { return log.append(batch, limit) };
        coordinator.check(partition, batch)?;
        let before = log.values.len();
        let offset = log.append(batch, limit)?;
        coordinator.pending.extend_from_slice(&log.values[before..]);
        Ok(offset)
    }
}

/// A broker; each connection is served by a task of its own.
#[derive(Debug, Clone)]
struct FakeBroker(Arc<Mutex<State>>);

impl Connector for FakeBroker {
    fn connect<'a>(&'a self, _: &'a str, port: u16) -> Connecting<'a> {
        let (ours, theirs) = duplex(1 << 16);
        tokio::spawn(self.clone().serve(i32::from(port), Peer(theirs)));
        Box::pin(async move { io::Result::Ok(plain_transport(ours)) })
    }
}

impl FakeBroker {
    fn new(seed: u64, fault_percent: u32, limit: usize) -> Self {
        milena_testkit::wait::arm_watchdog();

        let state = State {
            leaders: [1; PARTITIONS as usize],
            logs: FxHashMap::default(),
            random: Rng::with_seed(seed),
            fault_percent,
            limit,
            coordinator: None,
            fatal_faults: false,
            error_after_append: None,
            throttle_time_ms: 0,
            produce_delay: Duration::ZERO,
            received: Vec::new(),
        };
        Self(Arc::new(Mutex::new(state)))
    }

    fn values(&self, partition: i32) -> Vec<u32> {
        self.0.lock().logs.get(&partition).map(|log| log.values.clone()).unwrap_or_default()
    }

    /// Serves a connection to the broker with this id, which is its port too.
    async fn serve(self, id: i32, mut peer: Peer) {
        while let Some(received) = peer.try_next().await {
            if received.api != ApiKey::PRODUCE && self.0.lock().coordinator.is_some() {
                if self.coordinate(id, &received, &mut peer).await {
                    continue;
                }
                return;
            }
            match received.api {
                ApiKey::API_VERSIONS => peer.respond(received.id, received.version, &versions()).await,
                ApiKey::METADATA => peer.respond(received.id, received.version, &self.metadata()).await,
                ApiKey::INIT_PRODUCER_ID => {
                    let response = InitProducerIdResponse { producer_id: 7, ..Default::default() };
                    peer.respond(received.id, received.version, &response).await;
                }
                ApiKey::PRODUCE => {
                    let fault = self.fault();
                    if fault == Fault::RequestLost {
                        return;
                    }
                    let response = self.produce(id, &received, fault);
                    if fault == Fault::ResponseLost {
                        return;
                    }
                    let delay = self.0.lock().produce_delay;
                    if !delay.is_zero() {
                        tokio::time::sleep(delay).await;
                    }
                    peer.respond(received.id, received.version, &response).await;
                }
                other => panic!("{other} is not served"),
            }
        }
    }

    fn metadata(&self) -> MetadataResponse<'static> {
        metadata(&self.0.lock().leaders)
    }

    fn fault(&self) -> Fault {
        let mut state = self.0.lock();
        let fault_percent = state.fault_percent;
        if state.random.u32(..100) >= fault_percent {
            return Fault::None;
        }
        let fatal_faults = state.fatal_faults && state.random.u32(..8) == 0;
        match state.random.u32(..5) {
            _ if fatal_faults => Fault::Rejected(ErrorCode::INVALID_RECORD),
            0 => Fault::RequestLost,
            1 => Fault::ResponseLost,
            2 => Fault::Moved,
            3 => Fault::Rejected(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            _ => Fault::Rejected(ErrorCode::NOT_ENOUGH_REPLICAS),
        }
    }

    fn produce(&self, id: i32, received: &ReceivedRequest, fault: Fault) -> ProduceResponse<'static> {
        let request: ProduceRequest<'_> = received.body();
        let mut state = self.0.lock();
        let limit = state.limit;
        state.received.push(Instant::now());
        let throttle_time_ms = state.throttle_time_ms;
        let topic = &request.topic_data[0];
        let partition_responses = topic.partition_data.iter().map(|partition| {
            let batch = Batch::parse(partition.records.as_ref().unwrap().bytes()).unwrap();
            batch.verify_crc().unwrap();
            let leader = &mut state.leaders[partition.index as usize];
            if fault == Fault::Moved {
                *leader = *leader % BROKERS + 1;
            }
            let record_errors = independent::invalid_records(&batch);
            let appended = match fault {
                Fault::Rejected(code) => Err(code),
                _ if *leader != id => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
                _ if !record_errors.is_empty() => Err(ErrorCode::INVALID_RECORD),
                _ => state.append(partition.index, &batch, limit),
            };
            let error_code = appended.err().or(state.error_after_append).map_or(0, |code| code.0);
            PartitionProduceResponse {
                index: partition.index,
                error_code,
                base_offset: appended.unwrap_or(-1),
                record_errors: if appended == Err(ErrorCode::INVALID_RECORD) && state.random.u32(..4) > 0 {
                    record_errors
                } else {
                    Vec::new()
                },
                ..Default::default()
            }
        });
        let partition_responses = partition_responses.collect();
        let response = TopicProduceResponse { name: TOPIC.into(), topic_id: topic.topic_id, partition_responses };
        ProduceResponse { responses: vec![response], throttle_time_ms, ..Default::default() }
    }
}

fn versions() -> ApiVersionsResponse<'static> {
    let api_keys =
        apis().map(|info| ApiVersion { api_key: info.key.0, min_version: info.min, max_version: info.stable_max() });
    ApiVersionsResponse { api_keys: api_keys.collect(), ..Default::default() }
}

fn metadata(leaders: &[i32]) -> MetadataResponse<'static> {
    let partition = |(partition_index, leader_id): (i32, &i32)| MetadataResponsePartition {
        partition_index,
        leader_id: *leader_id,
        ..Default::default()
    };
    let topic = MetadataResponseTopic {
        name: Some(TOPIC.into()),
        topic_id: Uuid::from_bytes([1; 16]),
        partitions: Structs::Items((0..).zip(leaders).map(partition).collect()),
        ..Default::default()
    };
    let broker =
        |id| MetadataResponseBroker { node_id: id, host: "pipe".into(), port: id, rack: Some(format!("r{id}").into()) };
    MetadataResponse {
        brokers: (1..=BROKERS).map(broker).collect(),
        topics: vec![topic],
        controller_id: 1,
        ..Default::default()
    }
}

fn client(broker: &FakeBroker) -> Client {
    quick().build_over(Arc::new(broker.clone())).unwrap()
}

/// Sends numbers to random partitions with random pauses, then checks the reported offsets and the logs.
async fn send_numbers(broker: &FakeBroker, seed: u64, count: u32, codec: Compression) {
    let mut random = Rng::with_seed(seed);
    let producer = client(broker).producer().batch_size(200).compression(codec).build().unwrap();
    let mut sent = Vec::new();
    for number in 0..count {
        let partition = random.i32(0..PARTITIONS);
        let value = number.to_string();
        let record = Record::to(TOPIC).partition(partition).value(&value);
        sent.push((number, producer.send(&record).await.unwrap()));
        if random.u32(..20) == 0 {
            tokio::time::sleep(Duration::from_millis(random.u64(..10))).await;
        }
    }
    producer.flush().await;
    let mut reported = 0;
    for (number, delivery) in sent {
        let written = delivery.await.unwrap();
        let values = broker.values(written.partition);
        if let Some(offset) = written.offset {
            assert_eq!(values[offset as usize], number, "seed {seed}");
            reported += 1;
        }
    }
    assert_eq!(reported, count, "seed {seed}");
    let mut all = Vec::new();
    for partition in 0..PARTITIONS {
        let values = broker.values(partition);
        assert!(values.is_sorted(), "seed {seed}: partition {partition} is out of order: {values:?}");
        all.extend(values);
    }
    all.sort_unstable();
    assert_eq!(all, (0..count).collect::<Vec<_>>(), "seed {seed}");
}

#[tokio::test(start_paused = true)]
async fn each_record_is_written_once_and_in_order_despite_faults() {
    for seed in 0..60 * milena_testkit::rounds() {
        let broker = FakeBroker::new(seed, 20 + seed as u32 % 30, usize::MAX);
        send_numbers(&broker, seed, 300, Compression::None).await;
    }
}

#[tokio::test(start_paused = true)]
async fn split_batches_keep_their_order_despite_faults() {
    for seed in 0..60 * milena_testkit::rounds() {
        // The limit is about a third of a batch, and admits a batch of one record.
        let broker = FakeBroker::new(seed, seed as u32 % 30, 90);
        send_numbers(&broker, seed, 300, Compression::None).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_epoch_is_bumped_when_the_broker_loses_the_producer_state() {
    let broker = FakeBroker::new(1, 0, usize::MAX);
    let producer = client(&broker).producer().build().unwrap();
    let send = async |value: &str| {
        let record = Record::to(TOPIC).partition(0).value(value);
        producer.send(&record).await.unwrap().await.unwrap()
    };
    send("1").await;
    broker.0.lock().logs.get_mut(&0).unwrap().batches.clear();
    assert_eq!(send("2").await.offset, Some(1));
    assert_eq!(broker.0.lock().logs[&0].epoch, 1);
    send("3").await;
    assert_eq!(broker.values(0), [1, 2, 3]);
}

#[tokio::test(start_paused = true)]
#[ignore = "long; `cargo xtask test` runs it"]
async fn an_undeliverable_record_times_out_and_later_records_succeed() {
    let broker = FakeBroker::new(1, 100, usize::MAX);
    let long_timeout = client(&broker).producer().delivery_timeout(Duration::from_secs(40));
    let producer = long_timeout.build().unwrap();
    let started = Instant::now();
    let lost = producer.send(&Record::to(TOPIC).partition(0).value("1")).await.unwrap();
    assert!(matches!(lost.await, Err(crate::Error::Timeout { .. })));
    assert!(started.elapsed() < Duration::from_secs(41));
    broker.0.lock().fault_percent = 0;
    producer.send(&Record::to(TOPIC).partition(0).value("2")).await.unwrap().await.unwrap();
    assert!(broker.values(0).ends_with(&[2]));
}

#[tokio::test(start_paused = true)]
async fn close_fails_undeliverable_records_after_the_grace_period() {
    let broker = FakeBroker::new(1, 100, usize::MAX);
    let client = client(&broker);
    let producer = client.producer().build().unwrap();
    let lost = producer.send(&Record::to(TOPIC).partition(0).value("1")).await.unwrap();
    producer.close(Duration::from_secs(1)).await;
    assert!(matches!(lost.await, Err(crate::Error::Closed)));
    client.close(Duration::from_secs(1)).await;
}

#[tokio::test(start_paused = true)]
async fn a_tight_send_loop_does_not_starve_the_sender() {
    let broker = FakeBroker::new(1, 0, usize::MAX);
    let producer = client(&broker).producer().batch_size(200).build().unwrap();
    for _ in 0..5000 {
        producer.send(&Record::to(TOPIC).partition(0).value("1")).await.unwrap();
    }
    assert!(!broker.values(0).is_empty());
}

#[tokio::test(start_paused = true)]
async fn batches_wait_for_the_throttle_time() {
    let broker = FakeBroker::new(1, 0, usize::MAX);
    broker.0.lock().throttle_time_ms = 3000;
    let producer = client(&broker).producer().build().unwrap();
    for value in ["1", "2", "3"] {
        producer.send(&Record::to(TOPIC).partition(0).value(value)).await.unwrap().await.unwrap();
    }
    let received = broker.0.lock().received.clone();
    assert!(received.windows(2).all(|pair| pair[1] - pair[0] >= Duration::from_secs(3)), "{received:?}");
}

#[tokio::test(start_paused = true)]
async fn a_batch_is_ready_two_milliseconds_before_its_linger_ends_but_not_before_the_half() {
    for (linger, waits) in [(0, 0), (2, 1), (5, 3), (100, 98)] {
        let broker = FakeBroker::new(1, 0, usize::MAX);
        let producer = client(&broker).producer().linger(Duration::from_millis(linger)).build().unwrap();
        let record = Record::to(TOPIC).partition(0).value("1");
        producer.send(&record).await.unwrap().await.unwrap();
        let sent = Instant::now();
        producer.send(&record).await.unwrap().await.unwrap();
        assert_eq!(broker.0.lock().received[1] - sent, Duration::from_millis(waits), "linger.ms={linger}");
    }
}

/// A partitioner that always returns the same result.
#[derive(Debug)]
struct Always(Option<i32>);

impl Partitioner for Always {
    fn partition(&self, topic: &Topic, _: Option<&[u8]>, _: Option<&[u8]>) -> Option<i32> {
        assert_eq!(topic.partitions.len(), PARTITIONS as usize);
        self.0
    }
}

#[tokio::test(start_paused = true)]
async fn a_custom_partitioner_routes_records_without_a_partition() {
    let broker = FakeBroker::new(1, 0, usize::MAX);
    let producer = client(&broker).producer().partitioner(Always(Some(2))).build().unwrap();
    let record = Record::to(TOPIC).key("21").value("1");
    assert_eq!(producer.send(&record).await.unwrap().await.unwrap().partition, 2);
    assert_eq!(producer.send(&record.partition(1)).await.unwrap().await.unwrap().partition, 1);
    let producer = client(&broker).producer().partitioner(Always(Some(PARTITIONS))).build().unwrap();
    let rejected = producer.send(&record).await.unwrap_err();
    assert!(matches!(rejected, crate::Error::NoSuchPartition { partition: PARTITIONS, of: 3 }), "{rejected}");
    let producer = client(&broker).producer().partitioner(Always(None)).build().unwrap();
    producer.send(&record).await.unwrap().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn round_robin_takes_the_partitions_in_turn_whatever_the_key() {
    let broker = FakeBroker::new(1, 0, usize::MAX);
    let class = "org.apache.kafka.clients.producer.RoundRobinPartitioner";
    let producer = client(&broker).producer().set("partitioner.class", class).unwrap().build().unwrap();
    let mut partitions_used = Vec::new();
    for value in ["0", "1", "2", "3"] {
        let delivery = producer.send(&Record::to(TOPIC).key("21").value(value)).await.unwrap();
        partitions_used.push(delivery.partition().1);
    }
    assert_eq!(partitions_used, [0, 1, 2, 0]);
    assert!(client(&broker).producer().set("partitioner.class", "com.example.Mine").is_err());
}

#[tokio::test(start_paused = true)]
async fn the_key_selects_the_partition_unless_keys_are_ignored() {
    let broker = FakeBroker::new(1, 0, usize::MAX);
    for (ignored, indexes) in [("false", 1), ("true", 2)] {
        let settings = [("partitioner.ignore.keys", ignored), ("batch.size", "1"), ("linger.ms", "0")];
        let producer = client(&broker).producer().properties(settings).unwrap().build().unwrap();
        let mut partitions_used = std::collections::BTreeSet::new();
        for _ in 0..100 {
            let delivery = producer.send(&Record::to(TOPIC).key("21").value("1")).await.unwrap();
            partitions_used.insert(delivery.partition().1);
        }
        assert!((partitions_used.len() == 1) == (indexes == 1), "{ignored}: {partitions_used:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_producer_records_metrics() {
    let recorded = RecordedMetrics::default();
    let _guard = metrics::set_default_local_recorder(&recorded);
    let broker = FakeBroker::new(1, 0, usize::MAX);
    broker.0.lock().throttle_time_ms = 3000;
    let client = client(&broker);
    let producer = client.producer().buffer_memory(1000).build().unwrap();
    for value in ["1", "2", "3"] {
        producer.send(&Record::to(TOPIC).partition(0).value(value)).await.unwrap();
    }
    producer.flush().await;
    assert_eq!(recorded.values("kafka_producer_record_send_total"), [3.0]);
    assert_eq!(recorded.values("kafka_producer_records_per_request"), [3.0]);
    assert_eq!(recorded.values("kafka_producer_compression_rate"), [1.0]);
    assert_eq!(recorded.values("kafka_producer_produce_throttle_time_ms"), [3000.0]);
    assert_eq!(recorded.values("kafka_client_throttle_time_ms"), [3000.0]);
    assert_eq!(recorded.values("kafka_producer_buffer_available_bytes").last(), Some(&1000.0));
    assert_eq!(recorded.sum("kafka_client_request_total"), recorded.sum("kafka_client_response_total"));
    assert_eq!(
        recorded.values("kafka_client_request_latency_ms").len() as f64,
        recorded.sum("kafka_client_request_total")
    );
    let size = recorded.values("kafka_producer_batch_size")[0];
    assert!(recorded.sum("kafka_client_outgoing_byte_total") > size && size > 61.0, "{size}");

    broker.0.lock().fault_percent = 100;
    let lost = producer.send(&Record::to(TOPIC).partition(0).value("4")).await.unwrap();
    lost.await.unwrap_err();
    assert_eq!(recorded.sum("kafka_producer_record_error_total"), 1.0);
    // The last scheduled retry may not have been sent.
    let retried = recorded.sum("kafka_producer_record_retry_total");
    let sent = recorded.sum("kafka_producer_record_send_total") - 3.0;
    assert!(retried > 1.0 && (retried..=retried + 1.0).contains(&sent), "{sent} {retried}");
    producer.close(Duration::ZERO).await;
    client.close(Duration::ZERO).await;
    assert_eq!(
        recorded.sum("kafka_client_connection_creation_total"),
        recorded.sum("kafka_client_connection_close_total")
    );
}
