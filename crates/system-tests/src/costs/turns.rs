//! The requests whose cost is counted. The client waits for each response, so the counts are the same on every machine.

mod coordinators;

use std::cell::Cell;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use anyhow::Result;
use milena_testkit::batch::{Batch, Codec, Record};
use milena_testkit::cluster::Cluster;
use milena_testkit::requests::{Fetch, Produce};
use milena_testkit::server::{Options, Server};
use milena_testkit::wire;
use serde_json::{Value, json};

const WARM_UP: u64 = 50;
const PARTITIONS: i32 = 10;
/// Partitions of a replicated topic. Only the first gets records, so work for idle partitions raises the counts.
const REPLICATED_PARTITIONS: usize = 100;
const TIME: i64 = 1_700_000_000_000;
/// Bytes of a long value.
pub(super) const LONG: usize = 100_000;

/// Starts a measured server with these options, and any other nodes that its turns need.
pub(super) const FIXTURES: [fn(Options) -> Result<Fixture>; 3] = [single_node, cluster, coordinators::fixture];

/// Running nodes, and the turns that are measured on one of them.
pub(super) struct Fixture {
    nodes: Nodes,
    pub(super) turns: Vec<Turn>,
}

enum Nodes {
    Single(Box<Server>),
    Cluster(Cluster),
}

impl Fixture {
    /// The server whose cost is counted.
    pub(super) fn measured(&self) -> &Server {
        match &self.nodes {
            Nodes::Single(server) => server,
            Nodes::Cluster(cluster) => cluster.node(1),
        }
    }
}

/// The writes of the turn with this number. Each waits for the responses to the previous one.
type Script = Box<dyn Fn(i64) -> Result<Vec<Vec<u8>>>>;

/// Requests whose cost is counted together.
pub(super) struct Turn {
    pub(super) name: &'static str,
    /// The broker that gets the requests.
    addr: SocketAddr,
    script: Script,
    /// For each write.
    responses: usize,
    next: Cell<i64>,
}

impl Turn {
    fn scripted(name: &'static str, addr: SocketAddr, script: Script) -> Self {
        Self { name, addr, script, responses: 1, next: Cell::new(0) }
    }

    /// One write that is always the same.
    fn fixed(name: &'static str, addr: SocketAddr, requests: Vec<u8>, responses: usize) -> Self {
        Self { responses, ..Self::scripted(name, addr, Box::new(move |_| Ok(vec![requests.clone()]))) }
    }

    /// Sends the requests and reads the responses `times` times. Errors are cheap, so the last turn must succeed.
    pub(super) fn repeat(&self, stream: &mut TcpStream, times: u64) -> Result<()> {
        let mut response = Vec::new();
        for left in (0..times).rev() {
            for requests in (self.script)(self.next.replace(self.next.get() + 1))? {
                stream.write_all(&requests)?;
                for _ in 0..self.responses {
                    let mut prefix = [0; 4];
                    stream.read_exact(&mut prefix)?;
                    response.resize(u32::from_be_bytes(prefix) as usize, 0);
                    stream.read_exact(&mut response)?;
                }
                if left == 0 {
                    wire::succeeded(&requests, &response)?;
                }
            }
        }
        Ok(())
    }

    /// Opens a connection and runs the warm-up turns.
    pub(super) fn warmed_up(&self) -> Result<TcpStream> {
        let mut stream = TcpStream::connect(self.addr)?;
        stream.set_nodelay(true)?;
        self.repeat(&mut stream, WARM_UP)?;
        Ok(stream)
    }
}

/// The turns of a single node.
fn single_node_turns(addr: SocketAddr) -> Result<Vec<Turn>> {
    let (small, long) = (batch(1, 100), batch(1, LONG));
    let software = json!({"clientSoftwareName": "c", "clientSoftwareVersion": "1"});
    let turn = |name, requests, responses| Turn::fixed(name, addr, requests, responses);
    Ok(vec![
        turn("ApiVersions", request("ApiVersions", 4, &software)?, 1),
        turn("a small Produce request", produce("t", 1, &small)?, 1),
        turn("64 small Produce requests at once", produce("t", 1, &small)?.repeat(64), 64),
        turn("a Produce request for 10 partitions", produce("t", PARTITIONS, &small)?, 1),
        turn("a Produce request with 100 records", produce("t", 1, &batch(100, 100))?, 1),
        turn("a Produce request with 100 kB", produce("t", 1, &long)?, 1),
        turn("a fetch of small records", fetch(1)?, 1),
        turn("a fetch of 100 kB", fetch(2)?, 1),
    ])
}

fn request(api: &str, version: i16, body: &Value) -> Result<Vec<u8>> {
    Ok(wire::framed(&wire::request(api, version, 1, Some("c"), body)?))
}

/// A Produce request with a batch for each of the first `partitions` partitions of a topic.
fn produce(topic: &str, partitions: i32, batch: &[u8]) -> Result<Vec<u8>> {
    request("Produce", 9, &Produce::each(topic, 0..partitions, batch).body())
}

/// A fetch of the first batch of a topic of one partition: `1` has small batches, `2` long ones.
fn fetch(topic: u8) -> Result<Vec<u8>> {
    let fetch = Fetch::new(&topic.to_string(), 0, 0).set("maxBytes", 1).set_per_partition("partitionMaxBytes", 1);
    request("Fetch", 12, &fetch.body())
}

fn batch(records: i64, value: usize) -> Vec<u8> {
    let record = |at| Record { value: Some(vec![b'v'; value]), ..Record::text(at, 0, "k", "") };
    Batch::new(TIME, (0..records).map(record).collect()).with(Codec::None).build()
}

/// One reactor, and neither syncs nor background activity.
fn quiet(options: Options) -> Options {
    options
        .set("num.network.threads", "1")
        .set("log.initial.task.delay.ms", "3600000")
        .set("milena.log.flush.lag.ms", "0")
        .set("log.flush.interval.messages", &i64::MAX.to_string())
}

/// Starts a single node with the topics that its turns use.
fn single_node(options: Options) -> Result<Fixture> {
    let server = quiet(options).start()?;
    let mut client = server.client()?;
    for (name, partitions) in [("t", PARTITIONS), ("1", 1), ("2", 1)] {
        let topic = json!({"name": name, "numPartitions": partitions, "replicationFactor": 1});
        client.call("CreateTopics", 7, &json!({"topics": [topic]}))?;
    }
    for (name, value) in [("1", 100), ("2", LONG)] {
        Produce::new(name, 0, &batch(1, value)).call(&mut client, 9)?;
    }
    Ok(Fixture { turns: single_node_turns(server.addr())?, nodes: Nodes::Single(Box::new(server)) })
}

/// Starts a controller and two brokers. The measured broker leads one topic and follows another. With acks=all, each
/// turn is exactly one Produce request and one replica fetch.
fn cluster(measured: Options) -> Result<Fixture> {
    let other = Options::new(measured.kind().clone());
    let [controller, measured, other] = [other.clone(), measured, other].map(|options| {
        // No timeout may change the ISR or end a fetch while a slow, measured broker runs its turns.
        let options = quiet(options).set("broker.session.timeout.ms", "3600000");
        let options = options.set("milena.log.scrubber.bytes.per.second", "0");
        let options = options.set("broker.heartbeat.interval.ms", "1000");
        let options = options.set("replica.high.watermark.checkpoint.interval.ms", "3600000");
        options.set("replica.lag.time.max.ms", "3600000").set("replica.fetch.wait.max.ms", "10000")
    });
    let cluster = Cluster::start(controller, vec![measured, other])?;
    for (topic, replicas) in [("led-by-1", &[1, 2][..]), ("led-by-2", &[2, 1])] {
        cluster.create_topic(topic, &[replicas; REPLICATED_PARTITIONS], &[("min.insync.replicas", "2")])?;
    }
    let turn = |name, leader, value| -> Result<Turn> {
        let requests = produce(&format!("led-by-{leader}"), 1, &batch(1, value))?;
        Ok(Turn::fixed(name, cluster.node(leader).addr(), requests, 1))
    };
    let turns = vec![
        turn("a small replicated Produce request, on the leader", 1, 100)?,
        turn("a replicated Produce request with 100 kB, on the leader", 1, LONG)?,
        turn("a replica fetch of small records, on the follower", 2, 100)?,
        turn("a replica fetch of 100 kB, on the follower", 2, LONG)?,
    ];
    Ok(Fixture { nodes: Nodes::Cluster(cluster), turns })
}
