//! Counts the client's allocations. Sending or receiving a record allocates nothing per record. A batch or a response
//! costs a few allocations, and a large response reuses a buffer. A change that adds allocations must update the limits
//! here.
#![allow(unreachable_pub, reason = "a test exports nothing")]
#![allow(clippy::disallowed_methods, reason = "the fake broker runs on its own threads")]

use std::alloc::System;
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Mutex, MutexGuard, PoisonError};

use milena_client::protocol::framing::encode_response;
use milena_client::protocol::messages::api_versions_response::ApiVersion;
use milena_client::protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use milena_client::protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use milena_client::protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use milena_client::protocol::messages::{
    ApiVersionsResponse, FetchResponse, InitProducerIdResponse, MetadataResponse, ProduceResponse,
};
use milena_client::protocol::{ApiKey, Message, Records, Structs, Uuid, Writer, apis};
use milena_client::{Client, Compression, Consumer, Producer, Record, SeekTo, TopicPartition};
use milena_records::{BatchBuilder, Compressor};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

#[global_allocator]
static MEMORY: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const TOPIC: &str = "t";
const TOPIC_ID: Uuid = Uuid::from_bytes([1; 16]);
/// The number of measurements. The minimum is used, because reusable buffers grow occasionally.
const ROUNDS: usize = 5;

/// Serializes the tests, because allocations are counted for the whole process.
static SERIAL: Mutex<()> = Mutex::new(());

/// A fake broker with one fixed response per API, which it repeats without allocating. Only the offsets of fetched
/// records advance.
struct Broker {
    port: u16,
    _serial: MutexGuard<'static, ()>,
}

impl Broker {
    /// Each fetch returns `batch`, which has `records` records.
    fn start(batch: Vec<u8>, records: i64) -> Self {
        let guard = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
        milena_testkit::wait::arm_watchdog();

        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let batch = batch.clone();
                std::thread::spawn(move || serve(stream, port, &batch, records));
            }
        });
        Self { port, _serial: guard }
    }

    fn client(&self) -> Client {
        Client::builder().bootstrap_servers(&format!("127.0.0.1:{}", self.port)).build().unwrap()
    }
}

/// Serves a connection until it is closed.
fn serve(mut stream: TcpStream, port: u16, batch: &[u8], records: i64) -> Option<()> {
    stream.set_nodelay(true).ok()?;
    let mut request = vec![0; 1 << 20];
    let mut responses: BTreeMap<ApiKey, Vec<u8>> = BTreeMap::new();
    let (mut offset, mut batch_at) = (0_i64, 0);
    loop {
        let mut size = [0; 4];
        stream.read_exact(&mut size).ok()?;
        stream.read_exact(&mut request[..u32::from_be_bytes(size) as usize]).ok()?;
        let number = |at: usize| i16::from_be_bytes([request[at], request[at + 1]]);
        let (api, version) = (ApiKey(number(0)), number(2));
        let response = responses.entry(api).or_insert_with(|| encoded(api, version, port, batch));
        response[4..8].copy_from_slice(&request[4..8]);
        if api == ApiKey::FETCH {
            if batch_at == 0 {
                batch_at = response.windows(batch.len()).position(|part| part == batch).unwrap();
            }
            response[batch_at..batch_at + 8].copy_from_slice(&offset.to_be_bytes());
            offset += records;
        }
        stream.write_all(response).ok()?;
    }
}

fn encoded(api: ApiKey, version: i16, port: u16, batch: &[u8]) -> Vec<u8> {
    fn response_frame<'a>(version: i16, response: &impl Message<'a>) -> Vec<u8> {
        let mut writer = Writer::new();
        encode_response(&mut writer, 0, version, response).unwrap();
        writer.into_bytes()
    }
    match api {
        ApiKey::API_VERSIONS => {
            let api = |info: &milena_client::protocol::ApiInfo| ApiVersion {
                api_key: info.key.0,
                min_version: info.min,
                max_version: info.stable_max(),
            };
            response_frame(version, &ApiVersionsResponse { api_keys: apis().map(api).collect(), ..Default::default() })
        }
        ApiKey::METADATA => response_frame(version, &metadata(port)),
        ApiKey::INIT_PRODUCER_ID => {
            response_frame(version, &InitProducerIdResponse { producer_id: 7, ..Default::default() })
        }
        ApiKey::PRODUCE => {
            let partition_responses = vec![PartitionProduceResponse::default()];
            let topic = TopicProduceResponse { name: TOPIC.into(), topic_id: TOPIC_ID, partition_responses };
            response_frame(version, &ProduceResponse { responses: vec![topic], ..Default::default() })
        }
        ApiKey::FETCH => {
            let records = Some(Records::Bytes(batch));
            let partitions = vec![PartitionData { high_watermark: i64::MAX, records, ..Default::default() }];
            let topic = FetchableTopicResponse { topic: TOPIC.into(), topic_id: TOPIC_ID, partitions };
            response_frame(version, &FetchResponse { responses: vec![topic], ..Default::default() })
        }
        other => panic!("{other} is not served"),
    }
}

fn metadata(port: u16) -> MetadataResponse<'static> {
    let partition = MetadataResponsePartition { leader_id: 1, ..Default::default() };
    let topic = MetadataResponseTopic {
        name: Some(TOPIC.into()),
        topic_id: TOPIC_ID,
        partitions: Structs::Items(vec![partition]),
        ..Default::default()
    };
    let broker =
        MetadataResponseBroker { node_id: 1, host: "127.0.0.1".into(), port: port.into(), ..Default::default() };
    MetadataResponse { brokers: vec![broker], topics: vec![topic], controller_id: 1, ..Default::default() }
}

/// Asserts that one turn costs at most `max` allocations and bytes. Each call of `run_round` runs `rounds` turns.
async fn assert_allocations(what: &str, rounds: usize, max: (usize, usize), mut run_round: impl AsyncFnMut()) {
    run_round().await;
    let mut min = (usize::MAX, usize::MAX);
    for _ in 0..ROUNDS {
        let region = Region::new(MEMORY);
        run_round().await;
        let used = region.change();
        min.0 = min.0.min((used.allocations + used.reallocations) / rounds);
        min.1 = min.1.min(used.bytes_allocated / rounds);
    }
    println!("{what}: {} allocations, {} bytes", min.0, min.1);
    assert!(min.0 <= max.0, "{what}: {} allocations per round; the limit is {}", min.0, max.0);
    assert!(min.1 <= max.1, "{what}: {} bytes per round; the limit is {}", min.1, max.1);
}

/// Batches sent per round, without compression.
const BATCHES: usize = 50;
const BATCH_SIZE: usize = 16 << 10;

async fn send(producer: &Producer, value: &[u8]) {
    // The per-record overhead in a batch is less than 10 bytes here.
    for _ in 0..BATCHES * BATCH_SIZE / (value.len() + 10) {
        producer.send(&Record::to(TOPIC).value(value)).await.unwrap();
    }
    producer.flush().await;
}

#[tokio::test]
async fn sending_allocates_per_batch_and_not_per_record() {
    let broker = Broker::start(Vec::new(), 0);
    for (codec, max) in [(Compression::None, (32, 24 << 10)), (Compression::Lz4, (12, 40 << 10))] {
        // Send only full batches.
        let settings = [("linger.ms", "60000"), ("batch.size", "16384")];
        let builder = broker.client().producer().properties(settings).unwrap().compression(codec);
        let producer = builder.build().unwrap();
        for size in [10, 100, 1000] {
            let value = vec![b'v'; size];
            let what = format!("16 KiB of records of {size} bytes, {}", codec.name());
            assert_allocations(&what, BATCHES, max, async || send(&producer, &value).await).await;
        }
    }
}

fn batch(records: i64, size: usize, codec: Compression) -> Vec<u8> {
    let mut builder = BatchBuilder::new().compression(codec, codec.default_level());
    for number in 0..records {
        builder.push(number, None, Some(&vec![b'v'; size]), &[]);
    }
    builder.take(&mut Compressor::new()).unwrap()
}

async fn receive(consumer: &mut Consumer, records: usize) {
    let mut seen = 0;
    while seen < records {
        seen += consumer.recv().await.unwrap().iter().filter(|record| record.value.is_some()).count();
    }
}

#[tokio::test]
async fn receiving_allocates_per_response_and_not_per_record() {
    const RESPONSES: usize = 30;
    for (records, size, codec) in [
        (1, 100, Compression::None),
        (1000, 100, Compression::None),
        (1000, 1000, Compression::None),
        (1000, 1000, Compression::Lz4),
    ] {
        let broker = Broker::start(batch(records, size, codec), records);
        let mut consumer = broker.client().consumer().build().unwrap();
        let partition = TopicPartition::new(TOPIC, 0);
        consumer.assign([partition.clone()]);
        consumer.seek(&partition, SeekTo::Offset(0)).unwrap();
        let what = format!("a response with {records} records of {size} bytes, {}", codec.name());
        let all = RESPONSES * records as usize;
        assert_allocations(&what, RESPONSES, (24, 4096), async || receive(&mut consumer, all).await).await;
    }
}
