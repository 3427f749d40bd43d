//! A node with default settings in a cgroup of 128 MiB.

mod cgroup;

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, Result, anyhow, ensure};
use milena_testkit::batch::{Batch, Codec, Record};
use milena_testkit::client::{Event, RawClient};
use milena_testkit::objects::{ObjectServer, S3_KEY, S3_SECRET};
use milena_testkit::requests::{Produce, create_topic};
use milena_testkit::server::{Options, Server};
use milena_testkit::tool::Tool;
use milena_testkit::wait::poll;
use milena_testkit::{ready, system, wire};
use serde_json::json;

use crate::storage::binary;
use crate::tiered::stores;
use crate::tiered::topic::{EARLIEST_LOCAL, Topic};
use crate::{Part, Test, expect_all};
use cgroup::Cgroup;

const MIB: usize = 1 << 20;
const BUDGET: &str = "the memory limit is 128 MiB";
const KEYS: i64 = 6_000_000;
/// The keys of the active segment are not compacted, and it has fewer than this.
const MAX_ACTIVE_KEYS: i64 = 100_000;
/// Each has one consumer, and together they have more records than the limit.
const HISTORIES: [&str; 4] = ["history-a", "history-b", "history-c", "history-d"];
const HISTORY_RECORDS: i64 = 600;
const BURST_CONNECTIONS: i32 = 200;
const BURST_REQUESTS: usize = 3;
const BURST_PARTITIONS: i32 = 4;
/// A segment has several parts of an upload.
const TIERED: [(&str, &str); 3] =
    [("remote.storage.enable", "true"), ("segment.bytes", "25000000"), ("local.retention.ms", "1")];

pub(crate) fn tests() -> Vec<Test> {
    vec![
        Test::new("memory/loads", Part::Clusters, &[Tool::Minio], survives_all_loads_at_once),
        Test::new("memory/large-requests", Part::Clusters, &[], serves_or_rejects_large_requests),
        Test::new("memory/largest-requests", Part::Clusters, &[], serves_larger_requests_if_the_setting_asks),
        Test::new("memory/large-batches", Part::Clusters, &[], survives_a_batch_that_it_cannot_hold),
        Test::new("memory/wide-requests", Part::Clusters, &[], refuses_requests_that_multiply),
        Test::new("memory/budget", Part::Clusters, &[], reports_its_budget),
    ]
}

/// Runs `test` on a node in the cgroup, which the kernel must not kill.
fn with_limited_node(options: Options, test: impl FnOnce(&Server) -> Result<()>) -> Result<()> {
    let cgroup = Cgroup::create(128 << 20)?;
    let wrapper = cgroup.wrapper();
    let credentials = [format!("AWS_ACCESS_KEY_ID={S3_KEY}"), format!("AWS_SECRET_ACCESS_KEY={S3_SECRET}")];
    let words = wrapper.iter().map(String::as_str).chain(["env", "-i"]).chain(credentials.iter().map(String::as_str));
    let server = options.under(&Vec::from_iter(words)).start()?;

    let outcome = test(&server).with_context(|| server.log_tail(30));
    ensure!(cgroup.kills()? == 0, "the kernel has killed the node for memory");
    outcome
}

fn survives_all_loads_at_once(options: &Options) -> Result<()> {
    let binary = binary(options)?;
    let s3 = ObjectServer::s3()?;
    with_limited_node(stores::s3(options.clone(), s3.addr()).set("log.cleaner.backoff.ms", "250"), |server| {
        let addr = server.addr();
        let client = &mut server.client()?;
        create_topic(client, "burst", BURST_PARTITIONS, &TIERED)?;
        create_topic(client, "state", 1, &[("segment.bytes", "1048576"), ("min.cleanable.dirty.ratio", "0")])?;
        milena(binary, &format!("perf produce state -n {KEYS} -s 2 --keys {KEYS} -b {addr}"))?;
        for name in HISTORIES {
            create_topic(client, name, 1, &TIERED)?;
            milena(binary, &format!("perf produce {name} -n {HISTORY_RECORDS} -s 100000 -b {addr}"))?;
        }
        for name in HISTORIES {
            let topic = Topic::open(addr, name)?;
            poll("the local segments to go", || topic.offset(EARLIEST_LOCAL), |start| *start > HISTORY_RECORDS / 2)?;
        }

        Topic::open(addr, "state")?.configure(&[("cleanup.policy", "compact")])?;
        thread::scope(|scope| {
            let mut loads = Vec::from_iter(HISTORIES.map(|name| scope.spawn(move || backfill(binary, addr, name))));
            loads.push(scope.spawn(|| burst(addr)));
            expect_all(loads.into_iter().map(joined).collect())
        })?;
        await_compaction(server)
    })
}

fn backfill(binary: &Path, addr: SocketAddr, topic: &str) -> Result<()> {
    let report = milena(binary, &format!("perf consume {topic} --timeout 2m -o json -b {addr}"))?;
    let report: serde_json::Value = serde_json::from_str(&report)?;
    ensure!(report["records"] == HISTORY_RECORDS, "the backfill of {topic} has read {report}");
    Ok(())
}

/// All connections send at once, and every request must succeed without a retry.
fn burst(addr: SocketAddr) -> Result<()> {
    ready::leader(&mut RawClient::connect(addr)?, "burst", 0..BURST_PARTITIONS)?;
    let requests: Vec<_> =
        (0..BURST_PARTITIONS).map(|partition| request("burst", partition, MIB - 70)).collect::<Result<_>>()?;
    let clients: Vec<_> = (0..BURST_CONNECTIONS).map(|_| connect(addr)).collect::<Result<_>>()?;

    thread::scope(|scope| {
        let senders = Vec::from_iter(clients.into_iter().zip(requests.iter().cycle()).map(|(mut client, request)| {
            scope.spawn(move || (0..BURST_REQUESTS).try_for_each(|_| produce(&mut client, request)))
        }));
        expect_all(senders.into_iter().map(joined).collect())
    })
}

/// Waits for each pass of the cleaner, until it has seen all keys.
fn await_compaction(server: &Server) -> Result<()> {
    let cleaned_to = || {
        // This fails at once if the node is gone.
        server.client()?;
        let checkpoint = fs::read_to_string(server.data_dir().join("cleaner-offset-checkpoint")).unwrap_or_default();
        Ok(checkpoint.lines().find_map(|line| line.strip_prefix("state 0 ")).unwrap_or("0").parse::<i64>()?)
    };

    let mut offset = 0;
    while offset < KEYS - MAX_ACTIVE_KEYS {
        offset = poll("a pass of the cleaner", cleaned_to, |cleaned| *cleaned > offset)?;
    }
    Ok(())
}

fn serves_or_rejects_large_requests(options: &Options) -> Result<()> {
    with_limited_node(options.clone(), |server| check_large_requests(server, 15 * MIB, 15 * MIB, 17 * MIB))
}

fn serves_larger_requests_if_the_setting_asks(options: &Options) -> Result<()> {
    let options = options.clone().set("socket.request.max.bytes", "50331648");
    with_limited_node(options, |server| check_large_requests(server, 24 * MIB, 47 * MIB, 65 * MIB))
}

fn check_large_requests(server: &Server, large: usize, largest: usize, too_large: usize) -> Result<()> {
    create_topic(&mut server.client()?, "large", 1, &[("max.message.bytes", "104857600")])?;
    ready::leader(&mut server.client()?, "large", [0])?;

    // Each is larger than the whole request memory.
    let large = request("large", 0, large)?;
    let addr = server.addr();
    thread::scope(|scope| {
        let senders = [(); 4].map(|()| scope.spawn(|| produce(&mut connect(addr)?, &large)));
        expect_all(senders.map(joined).into())
    })?;

    // The largest one fits only if the memory of the others was returned.
    let mut client = connect(addr)?;
    let largest = request("large", 0, largest)?;
    (0..3).try_for_each(|_| produce(&mut client, &largest))?;

    expect_closed(&mut client, &u32::try_from(too_large)?.to_be_bytes())
}

/// A topic that is not compacted takes a batch that decompresses to more than the limit.
fn survives_a_batch_that_it_cannot_hold(options: &Options) -> Result<()> {
    const RECORDS: i64 = 150;
    with_limited_node(options.clone().set("log.cleaner.backoff.ms", "250"), |server| {
        let client = &mut server.client()?;
        create_topic(client, "bulk", 1, &[("segment.ms", "60000"), ("min.cleanable.dirty.ratio", "0")])?;
        ready::leader(client, "bulk", [0])?;

        let start_ms = i64::try_from(std::time::UNIX_EPOCH.elapsed()?.as_millis())? - 600_000;
        let value = "x".repeat(MIB);
        let records = (0..RECORDS).map(|at| Record::text(at, at, &at.to_string(), &value)).collect();
        let bulk = Batch::new(start_ms, records).with(Codec::Zstd).build();
        let bulk = wire::framed(&wire::request("Produce", 12, 1, None, &Produce::new("bulk", 0, &bulk).body())?);
        produce(&mut connect(server.addr())?, &bulk)?;

        let topic = Topic::open(server.addr(), "bulk")?;
        let found = topic.offset(start_ms + RECORDS - 1)?;
        ensure!(found == RECORDS - 1, "the search by time has found offset {found}");

        // The later record begins a segment, so that the cleaner reaches the batch.
        produce(&mut connect(server.addr())?, &request("bulk", 0, 1)?)?;
        topic.configure(&[("cleanup.policy", "compact")])?;
        await_log(server, "the node's memory limit allows")
    })
}

/// Each request has a few MiB, and would take far more than the limit to decode or to answer.
fn refuses_requests_that_multiply(options: &Options) -> Result<()> {
    with_limited_node(options.clone(), |server| {
        let topics = Vec::from_iter((0..900_000).map(|number| json!({"name": format!("{number:x}")})));
        let metadata = json!({"topics": topics, "allowAutoTopicCreation": false});
        let resources = vec![json!({"resourceType": 4, "resourceName": "1", "configurationKeys": null}); 3_000];

        for (api, version, body) in [("Metadata", 9, metadata), ("DescribeConfigs", 4, json!({"resources": resources}))]
        {
            expect_closed(&mut connect(server.addr())?, &wire::framed(&wire::request(api, version, 1, None, &body)?))?;
        }
        await_log(server, "items that the node's memory limit allows")
    })
}

fn expect_closed(client: &mut RawClient, request: &[u8]) -> Result<()> {
    client.send_bytes(request)?;
    let event = client.next_event(client.timeout)?;
    ensure!(matches!(event, Event::Closed), "a request that cannot fit was not rejected");
    Ok(())
}

fn reports_its_budget(options: &Options) -> Result<()> {
    const WARNING: &str = "too low: with log.cleaner.dedupe.buffer.size=128 MiB";
    let binary = binary(options)?;
    with_limited_node(options.clone(), |server| {
        let addr = server.addr();
        let doctors = [format!("doctor -b {addr}"), format!("doctor --config {}", server.config().display())];
        await_log(server, BUDGET)?;
        for doctor in &doctors {
            let report = milena(binary, doctor)?;
            ensure!(report.contains(BUDGET) && !report.contains("too low"), "{doctor}: {report}");
        }

        milena(binary, &format!("config set broker 1 log.cleaner.dedupe.buffer.size=134217728 -b {addr}"))?;
        await_log(server, WARNING)?;
        for doctor in &doctors {
            poll(doctor, || milena(binary, doctor), |report| report.contains(WARNING))?;
        }
        Ok(())
    })
}

fn milena(binary: &Path, line: &str) -> Result<String> {
    system::output(Command::new(binary).args(line.split(' ')))
}

fn await_log(server: &Server, text: &str) -> Result<()> {
    poll(text, || Ok(server.log().contains(text)), |is_logged| *is_logged).map(drop)
}

fn connect(addr: SocketAddr) -> Result<RawClient> {
    let mut client = RawClient::connect(addr)?;
    client.timeout = Duration::from_secs(120);
    Ok(client)
}

/// The frame of a Produce request with one value of this size.
fn request(topic: &str, partition: i32, value_bytes: usize) -> Result<Vec<u8>> {
    let now_ms = std::time::UNIX_EPOCH.elapsed()?.as_millis().try_into()?;
    let batch = Batch::new(now_ms, vec![Record::text(0, 0, "", &"x".repeat(value_bytes))]).build();
    Ok(wire::framed(&wire::request("Produce", 12, 1, None, &Produce::new(topic, partition, &batch).body())?))
}

fn produce(client: &mut RawClient, request: &[u8]) -> Result<()> {
    client.send_bytes(request)?;
    let response = client.receive("Produce", 12, 1)?;
    ensure!(response["responses"][0]["partitionResponses"][0]["errorCode"] == 0, "{response}");
    Ok(())
}

fn joined(thread: thread::ScopedJoinHandle<'_, Result<()>>) -> Result<()> {
    thread.join().map_err(|_| anyhow!("a load has panicked"))?
}
