//! Many partitions, segments and connections: memory and file descriptors stay bounded.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use milena_testkit::batch::{Batch, Record, Stored};
use milena_testkit::client::RawClient;
use milena_testkit::requests::Produce;
use milena_testkit::wait::wait_until;
use serde_json::json;

use crate::common::child::Process;
use crate::common::requests::{create_topic, fetch_all, produce};
use crate::common::{TempDir, format_directory};

const PARTITIONS: i32 = 1_000;
const VALUE: usize = 100_000;

#[test]
fn a_fetch_of_a_thousand_partitions_takes_little_memory() {
    let dir = TempDir::with_prefix("milena-scale-").unwrap();
    let data = dir.path().join("data");
    format_directory(&data);
    let process = Process::start(&data);
    let mut client = process.client();
    create_topic(&mut client, "t", PARTITIONS, &[]);
    let record = Record { value: Some(vec![b'v'; VALUE]), ..Record::text(0, 0, "k", "") };
    let batch = Batch::new(1_700_000_000_000, vec![record]).build();
    for chunk in (0..PARTITIONS).collect::<Vec<_>>().chunks(100) {
        Produce::each("t", chunk.iter().copied(), &batch).call(&mut client, 9).unwrap();
    }
    let before = process.memory("VmHWM");
    let partitions: Vec<_> =
        (0..PARTITIONS).map(|index| json!({"partition": index, "partitionMaxBytes": 1 << 20})).collect();
    let topics = json!([{"topic": "t", "partitions": partitions}]);
    let body = json!({"maxWaitMs": 0, "minBytes": 0, "maxBytes": i32::MAX, "topics": topics});
    let response = client.call("Fetch", 12, &body).unwrap();
    let responses = response["responses"][0]["partitions"].as_array().unwrap();
    let bytes = |text: &str| STANDARD.decode(text).unwrap();
    let full = responses.iter().filter(|a| !Stored::split(&bytes(a["records"].as_str().unwrap())).unwrap().is_empty());
    let full = full.count();
    assert!(responses.len() == PARTITIONS as usize && full > 500, "{} answers, {full} with records", responses.len());
    let after = process.memory("VmHWM");
    println!("{full} full, {before} before, {after} after");
    assert!(after < before + (16 << 20), "{before} bytes before, {after} after");
}

const OPEN_FILES: u32 = 128;

/// Appends a batch that is large enough for `sendfile`, with a timestamp late enough to roll a new segment.
fn produce_segment(client: &mut RawClient, partition: i32, number: i64) {
    let record = Record { value: Some(vec![b'v'; 40_000]), ..Record::text(0, 0, "k", "") };
    let response = produce(client, "t", partition, &Batch::new(1_700_000_000_000 + 10 * number, vec![record]).build());
    assert_eq!(
        (response["errorCode"].as_i64(), response["baseOffset"].as_i64()),
        (Some(0), Some(number)),
        "{response}"
    );
}

#[test]
fn partitions_and_segments_outnumber_the_limit_of_open_files() {
    let dir = TempDir::with_prefix("milena-files-").unwrap();
    let data = dir.path().join("data");
    format_directory(&data);
    let process = Process::start_with_open_files(&data, OPEN_FILES);
    let mut client = process.client();
    create_topic(&mut client, "t", 150, &[("segment.ms", "1"), ("retention.ms", "-1")]);
    (1..150).for_each(|partition| produce_segment(&mut client, partition, 0));
    (0..150).for_each(|number| produce_segment(&mut client, 0, number));
    process.kill();
    let process = Process::start_with_open_files(&data, OPEN_FILES);
    let mut client = process.client();
    assert_eq!(Stored::split(&fetch_all(&mut client, "t", 0)).unwrap().len(), 150);
    let partitions: Vec<_> = (0..150).map(|index| json!({"partition": index, "partitionMaxBytes": 1 << 20})).collect();
    let body = json!({"maxBytes": i32::MAX, "topics": [{"topic": "t", "partitions": partitions}]});
    let response = client.call("Fetch", 12, &body).unwrap();
    let responses = response["responses"][0]["partitions"].as_array().unwrap();
    assert_eq!(responses.iter().filter(|it| it["records"].as_str().unwrap().len() > 40_000).count(), 150);
}

#[test]
fn connections_beyond_the_limit_of_open_files_are_closed_and_writes_continue() {
    let dir = TempDir::with_prefix("milena-files-").unwrap();
    let data = dir.path().join("data");
    format_directory(&data);
    let process = Process::start_with_open_files(&data, OPEN_FILES);
    let mut client = process.client();
    create_topic(&mut client, "t", 100, &[("segment.ms", "1"), ("retention.ms", "-1"), ("flush.messages", "1")]);
    let served = |mut client: RawClient| client.call("ApiVersions", 0, &json!({})).is_ok().then_some(client);
    let idle: Vec<_> = (0..OPEN_FILES).filter_map(|_| served(process.client())).collect();
    assert_eq!(idle.len(), 71, "the limit less the reserve, less the first connection");
    (0..5).for_each(|number| produce_segment(&mut client, 0, number));
    create_topic(&mut client, "u", 1, &[]);
    drop(idle);
    wait_until("a free connection", || served(process.client()).is_some());
}
