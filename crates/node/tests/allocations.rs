//! Allocation counts per request on a warmed-up broker. The tests also check that records are not copied into separate
//! allocations, and that clients leak no memory. A change that adds allocations must update a number here.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "the nodes and their clients use real time")]
#![allow(unreachable_pub, reason = "a test has no public surface; `pub` says what a module offers to the others")]

mod allocations {
    pub mod admin;
    pub mod growth;
    pub mod replicated;
    pub mod waiting;
}
mod common;

use std::alloc::System;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::{Mutex, MutexGuard, PoisonError};

use milena_testkit::batch::{Batch, Codec, Record};
use milena_testkit::requests::{Fetch, Produce};
use milena_testkit::wire;
use serde_json::{Value, json};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

use common::requests::create_topic;
use common::{NO_CHECKPOINTS, NO_SYNCS, Node};

#[global_allocator]
static MEMORY: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Warm-up iterations, which are not measured.
const WARM_UP: usize = 50;
/// Measured rounds, and iterations per round. The minimum is used, because background threads allocate occasionally.
const ROUNDS: usize = 5;
const ITERATIONS: usize = 100;
const ALL_ITERATIONS: usize = WARM_UP + ROUNDS * ITERATIONS;
/// Maximum average size of an allocation, in bytes.
const MAX_BYTES: usize = 600;
/// A broker's heartbeat allocates some 40 times, and on a slow machine every round would have one.
const NO_HEARTBEATS: [&str; 2] = ["broker.heartbeat.interval.ms=600000", "broker.session.timeout.ms=3600000"];
const TIME: i64 = 1_700_000_000_000;

/// The allocation counters are process-wide, so tests run one at a time.
fn alone() -> MutexGuard<'static, ()> {
    static ALONE: Mutex<()> = Mutex::new(());
    ALONE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Id and epoch of a fetch outside of a session.
const NO_SESSION: (i32, i32) = (0, -1);

/// A node, and a connection to it that does not allocate.
struct Line {
    stream: TcpStream,
    reply: Vec<u8>,
    _node: Node,
    _alone: MutexGuard<'static, ()>,
}

impl Line {
    /// Connects to a new node that has the topic `t` with ten partitions.
    fn new() -> Self {
        let alone = alone();
        let node =
            Node::start_with(&[&["num.network.threads=1", NO_CHECKPOINTS, NO_SYNCS][..], &NO_HEARTBEATS].concat());
        create_topic(&mut node.client(), "t", 10, &[]);
        let stream = TcpStream::connect(node.address()).unwrap();
        stream.set_nodelay(true).unwrap();
        Self { stream, reply: vec![0; 4 << 20], _node: node, _alone: alone }
    }

    /// Sends all requests in one write, reads `responses` responses and returns the last.
    fn turn(&mut self, requests: &[u8], responses: usize) -> &[u8] {
        self.stream.write_all(requests).unwrap();
        receive(&mut self.stream, responses, &mut self.reply)
    }

    /// Asserts that an iteration with `responses` responses makes at most `limit` allocations, all small.
    fn costs(&mut self, what: &str, requests: &[u8], responses: usize, limit: usize) {
        self.series_costs(what, std::iter::repeat_n(requests, ALL_ITERATIONS), responses, limit);
    }

    /// Like [`Self::costs`], with different requests in each iteration.
    fn series_costs<'r>(
        &mut self,
        what: &str,
        mut requests: impl ExactSizeIterator<Item = &'r [u8]>,
        responses: usize,
        limit: usize,
    ) {
        assert_eq!(requests.len(), ALL_ITERATIONS);
        let mut last = (&[][..], 0);
        assert_allocations(what, limit, || {
            let request = requests.next().unwrap();
            last = (request, self.turn(request, responses).len());
        });
        // An error response would be cheap, so check that the request succeeded.
        wire::succeeded(last.0, &self.reply[..last.1]).unwrap();
    }
}

/// Runs [`ALL_ITERATIONS`] iterations, and asserts that one makes at most `limit` allocations, all small.
fn assert_allocations(what: &str, limit: usize, mut turn: impl FnMut()) {
    let mut budget = |count| (0..count).for_each(|_| turn());
    budget(WARM_UP);
    let rounds = (0..ROUNDS).map(|_| {
        let region = Region::new(MEMORY);
        budget(ITERATIONS);
        let used = region.change();
        (used.allocations + used.reallocations, used.bytes_allocated)
    });
    let (allocations, bytes) = rounds.min().unwrap();
    println!("{what}: {} allocations, {} bytes", allocations / ITERATIONS, bytes / ITERATIONS);
    assert!(allocations / ITERATIONS <= limit, "{what}: {} allocations a turn, not {limit}", allocations / ITERATIONS);
    // Index entries and background threads allocate a little occasionally.
    assert!(bytes / ITERATIONS <= MAX_BYTES * limit.max(1), "{what}: {} bytes a turn", bytes / ITERATIONS);
}

/// Reads `responses` responses and returns the last.
fn receive<'r>(stream: &mut TcpStream, responses: usize, reply: &'r mut [u8]) -> &'r [u8] {
    let mut len = 0;
    for _ in 0..responses {
        let mut prefix = [0; 4];
        stream.read_exact(&mut prefix).unwrap();
        len = u32::from_be_bytes(prefix) as usize;
        stream.read_exact(&mut reply[..len]).unwrap();
    }
    &reply[..len]
}

fn request(api: &str, version: i16, body: &Value) -> Vec<u8> {
    wire::framed(&wire::request(api, version, 1, Some("c"), body).unwrap())
}

/// One Produce request with a batch for each of the first `partitions` partitions.
fn produce(partitions: i32, batch: &[u8]) -> Vec<u8> {
    request("Produce", 9, &Produce::each("t", 0..partitions, batch).body())
}

/// A Fetch request for the first `partitions` partitions, each from `offset` on, that does not wait. `session` is its id and epoch.
fn fetch(partitions: i32, offset: i64, session: (i32, i32)) -> Vec<u8> {
    waiting_fetch(partitions, offset, session, 0, 0)
}

/// Like [`fetch`], but waits up to `wait_ms` for `bytes`.
fn waiting_fetch(partitions: i32, offset: i64, (id, epoch): (i32, i32), wait_ms: i32, bytes: usize) -> Vec<u8> {
    let fetch = Fetch::each("t", 0..partitions, offset).set("sessionId", id).set("sessionEpoch", epoch);
    let mut body = fetch.set("maxWaitMs", wait_ms).set("minBytes", bytes).set("maxBytes", 16 << 20).body();
    if partitions == 0 {
        body["topics"] = json!([]);
    }
    request("Fetch", 12, &body)
}

fn batch(records: i64, value: usize, codec: Codec) -> Vec<u8> {
    let record = |at| Record { value: Some(vec![b'v'; value]), ..Record::text(at, 0, "k", "") };
    Batch::new(TIME, (0..records).map(record).collect()).with(codec).build()
}

#[test]
fn a_produce_request_allocates_nothing() {
    let mut line = Line::new();
    let small = batch(1, 100, Codec::None);
    line.costs("a small request", &produce(1, &small), 1, 0);
    line.costs("64 small requests at once", &produce(1, &small).repeat(64), 64, 0);
    line.costs("a request for 10 partitions", &produce(10, &small), 1, 0);
    for codec in Codec::ALL {
        let thousand = produce(1, &batch(1000, 100, codec));
        line.costs(&format!("a request with 1,000 records, {}", codec.name()), &thousand, 1, 0);
    }
    line.costs("a request of 900 kB", &produce(1, &batch(9, 100_000, Codec::None)), 1, 0);
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn small_requests_of_many_connections_at_once_allocate_nothing() {
    let mut line = Line::new();
    let small = produce(1, &batch(1, 100, Codec::None));
    let mut streams: Vec<_> = (0..64).map(|_| TcpStream::connect(line.stream.peer_addr().unwrap()).unwrap()).collect();
    // The other requests arrive while the reactor validates these records, and are served in one round.
    let long = produce(1, &batch(5000, 1, Codec::None));
    let mut len = 0;
    assert_allocations("small requests of 64 connections", 0, || {
        line.stream.write_all(&long).unwrap();
        streams.iter_mut().for_each(|stream| stream.write_all(&small).unwrap());
        for stream in [&mut line.stream].into_iter().chain(&mut streams) {
            len = receive(stream, 1, &mut line.reply).len();
        }
    });
    wire::succeeded(&small, &line.reply[..len]).unwrap();
}

#[test]
fn an_immediate_fetch_allocates_nothing() {
    let mut line = Line::new();
    line.turn(&produce(9, &batch(1, 100, Codec::None)), 1);
    line.costs("a small fetch", &fetch(1, 0, NO_SESSION), 1, 0);
    line.costs("a fetch of 9 partitions", &fetch(9, 0, NO_SESSION), 1, 0);
    for (what, offset, limit) in [("nothing new", 1, 0), ("9 small batches", 0, 0)] {
        let started = wire::response("Fetch", 12, line.turn(&fetch(9, offset, (0, 0)), 1)).unwrap();
        let session = started.body["sessionId"].as_i64().unwrap() as i32;
        let polls: Vec<_> = (1..).map(|epoch| fetch(0, 0, (session, epoch))).take(ALL_ITERATIONS).collect();
        let what = format!("a poll of a session of 9 partitions with {what}");
        line.series_costs(&what, polls.iter().map(Vec::as_slice), 1, limit);
    }
    line.turn(&produce(1, &batch(9, 100_000, Codec::None)), 1);
    line.costs("a fetch of 900 kB", &fetch(1, 0, NO_SESSION), 1, 0);
}

#[test]
fn a_request_without_records_allocates_a_few_times() {
    let mut line = Line::new();
    let software = json!({"clientSoftwareName": "c", "clientSoftwareVersion": "1"});
    line.costs("ApiVersions", &request("ApiVersions", 4, &software), 1, 0);
    let body = json!({"topics": [{"name": "t"}], "allowAutoTopicCreation": false});
    line.costs("Metadata", &request("Metadata", 12, &body), 1, 6);
}
