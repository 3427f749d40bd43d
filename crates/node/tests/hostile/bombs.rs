//! Small batches that are enormous when decompressed.

use std::io::Write;
use std::time::Duration;

use milena_testkit::batch::{Batch, Codec, varint};
use milena_testkit::requests::Produce;
use milena_testkit::wire;
use serde_json::{Value, json};

use super::amplify::forget_most_memory;
use crate::common::Node;
use crate::common::requests::{create_topic, produce};
use crate::{alone, memory};

/// Bytes of the only record's value, all zero.
const LARGE: usize = 400 << 20;
/// Memory limit for validating these batches.
const LITTLE: u64 = 64 << 20;
/// A timeout that only a hang reaches. These requests take seconds of CPU time in a debug build.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The records of a batch with one record of `large` bytes, written piece by piece.
fn write_record(large: usize, out: &mut impl Write) {
    // Attributes, deltas, a null key, the value's length; after the value no headers.
    let mut before = vec![0, 0, 0, 1];
    varint(large as i64, &mut before);
    let mut length = Vec::new();
    varint((before.len() + large + 1) as i64, &mut length);
    out.write_all(&length).unwrap();
    out.write_all(&before).unwrap();
    let zeros = vec![0; 1 << 20];
    (0..large >> 20).for_each(|_| out.write_all(&zeros).unwrap());
    out.write_all(&[0]).unwrap();
}

fn bomb(codec: Codec, large: usize) -> Vec<u8> {
    let payload = match codec {
        Codec::Gzip => {
            let mut writer = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
            write_record(large, &mut writer);
            writer.finish().unwrap()
        }
        _ => {
            let mut writer = zstd::Encoder::new(Vec::new(), 1).unwrap();
            write_record(large, &mut writer);
            writer.finish().unwrap()
        }
    };
    let batch = Batch { payload: Some(payload), ..Batch::of(1, 1_700_000_000_000).with(codec) };
    batch.build()
}

#[test]
fn a_decompression_bomb_takes_little_memory() {
    let _alone = alone();
    let node = Node::start();
    let mut client = node.client();
    client.timeout = TIMEOUT;
    create_topic(&mut client, "t", 1, &[]);
    for codec in [Codec::Zstd, Codec::Gzip] {
        let batch = bomb(codec, LARGE);
        assert!(batch.len() < 1 << 20, "{} bytes", batch.len());
        let before = memory("VmHWM");
        let response = produce(&mut client, "t", 0, &batch);
        let after = memory("VmHWM");
        println!("{codec:?} {} bytes: {response}, {} KiB more", batch.len(), (after - before) >> 10);
        assert!(after < before + LITTLE, "{codec:?}: {before} bytes before, {after} after");
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_request_of_many_bombs_takes_little_time() {
    let _alone = alone();
    let node = Node::start();
    let mut client = node.client();
    create_topic(&mut client, "t", 40, &[]);
    let body = Produce::each("t", 0..40, &bomb(Codec::Zstd, 100 << 20)).body();
    let response = client.call("Produce", 9, &body).unwrap();
    let errors: Vec<&Value> =
        (0..40).map(|at| &response["responses"][0]["partitionResponses"][at]["errorCode"]).collect();
    // Which two succeed is unspecified.
    assert_eq!(errors.iter().filter(|error| **error == 0).count(), 2, "{errors:?}");
    assert_eq!(errors.iter().filter(|error| **error == 10).count(), 38, "{errors:?}");
    let small = Batch::of(1, 1_700_000_000_000).with(Codec::Zstd).build();
    assert_eq!(produce(&mut client, "t", 0, &small)["errorCode"], 0);
}

/// Many batches, each with ten thousand records whose timestamps are in the future.
#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn lists_of_rejected_records_take_little_memory() {
    let _alone = alone();
    let node = Node::start();
    let mut client = node.client();
    client.timeout = TIMEOUT;
    create_topic(&mut client, "t", 500, &[]);
    let future = 4_000_000_000_000;
    let body = Produce::each("t", 0..500, &Batch::of(10_000, future).with(Codec::Zstd).build()).body();
    forget_most_memory();
    let before = memory("VmRSS");
    let response = client.call("Produce", 9, &body).unwrap();
    let limit = memory("VmHWM");
    let parts = response["responses"][0]["partitionResponses"].as_array().unwrap();
    assert!(parts.iter().all(|part| part["errorCode"] == 32), "{parts:?}");
    let listed: usize = parts.iter().map(|part| part["recordErrors"].as_array().unwrap().len()).sum();
    assert_eq!(listed, 10_000);
    assert!(limit < before + 4 * LITTLE, "{before} bytes before, {limit} after");
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn requests_that_take_long_together_are_all_stored_and_nothing_overtakes_them() {
    let _alone = alone();
    let node = Node::start();
    let mut client = node.client();
    client.timeout = TIMEOUT;
    create_topic(&mut client, "t", 1, &[]);
    let framed = |api, body: Value| wire::framed(&wire::request(api, 7, 1, None, &body).unwrap());
    let produce = |batch: Vec<u8>| framed("Produce", Produce::new("t", 0, &batch).body());
    let (long, short) = (produce(bomb(Codec::Zstd, 100 << 20)), produce(Batch::of(1, 1_700_000_000_000).build()));
    // The Metadata request keeps the last Produce from being processed together with the others.
    client.send_bytes(&[long.repeat(3), framed("Metadata", json!({})), short].concat()).unwrap();
    let responses =
        ["Produce", "Produce", "Produce", "Metadata", "Produce"].map(|api| client.receive(api, 7, 1).unwrap());
    let offsets = [0, 1, 2, 4].map(|at| responses[at]["responses"][0]["partitionResponses"][0]["baseOffset"].clone());
    assert_eq!(offsets, [0, 1, 2, 3]);
}
