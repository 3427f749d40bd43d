//! Ten minutes in which topics, groups, producers and connections come and go, and a coordinator keeps moving. The
//! cluster holds the same data after each round, so no node may need ever more of anything.

use std::time::{Duration, Instant, SystemTime};
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use milena_testkit::batch::Batch;
use milena_testkit::client::RawClient;
use milena_testkit::cluster::{Cluster, Quorum};
use milena_testkit::requests::{Produce, fetch_all};
use milena_testkit::server::{Options, Server};
use milena_testkit::wait::poll;
use milena_testkit::{ports, ready, scrape};
use serde_json::{Value, json};

use crate::{Part, Test};

const NODES: [i32; 3] = [1, 2, 3];
const ROUNDS: usize = 50;
/// The threads of a pool exit after ten idle seconds, so each round gets new ones.
const ROUND_TIME: Duration = Duration::from_secs(12);
/// The first and the last rounds that are compared. Each node is the coordinator in two of them.
const COMPARED_ROUNDS: usize = 2 * NODES.len();
const TOPICS_PER_ROUND: usize = 8;

const OFFSETS: &str = "__consumer_offsets";
/// Each of these groups has an offset for each partition of a topic that stays.
const LASTING_GROUPS: usize = 1000;
const LASTING_PARTITIONS: usize = 50;

/// Something that a node uses.
struct Resource {
    name: &'static str,
    /// Gets the node and its metrics.
    measure: fn(&Server, &str) -> Option<f64>,
    /// Limit on the use in the last rounds, relative to the first.
    max_growth: f64,
}

const RESOURCES: [Resource; 5] = [
    Resource { name: "KiB of memory", measure: |node, _| anonymous_kib(node), max_growth: 1.5 },
    Resource { name: "open files", measure: |_, metrics| scrape::sum(metrics, "process_open_fds"), max_growth: 1.2 },
    Resource {
        name: "entries in the log directory",
        measure: |node, _| Some(fs::read_dir(node.data_dir()).ok()?.count() as f64),
        max_growth: 1.2,
    },
    Resource { name: "threads", measure: |_, metrics| scrape::sum(metrics, "process_threads"), max_growth: 1.3 },
    Resource {
        name: "series",
        measure: |_, metrics| Some(metrics.lines().filter(|line| !line.starts_with('#')).count() as f64),
        max_growth: 1.1,
    },
];

pub(crate) fn tests() -> Vec<Test> {
    vec![Test::new("churn", Part::Clusters, &[], run)]
}

fn run(milena: &Options) -> Result<()> {
    let addresses = NODES.map(|_| format!("127.0.0.1:{}", ports::free()));
    let cluster = start(milena, &addresses)?;

    let mut samples = NODES.map(|_| RESOURCES.map(|_| Vec::new()));
    for round in 0..ROUNDS {
        let started = Instant::now();
        let mut replicas = NODES;
        replicas.rotate_left(round % NODES.len());
        move_coordinator(&cluster, &replicas)?;
        for index in 0..TOPICS_PER_ROUND {
            use_once(&cluster, &format!("churn-{round}-{index}"), &replicas)?;
        }
        thread::sleep(ROUND_TIME.saturating_sub(started.elapsed()));

        for ((id, address), samples) in NODES.into_iter().zip(&addresses).zip(&mut samples) {
            let (_, metrics) = scrape::get(address, "/metrics")?;
            for (resource, samples) in RESOURCES.iter().zip(samples) {
                samples.push((resource.measure)(cluster.node(id), &metrics).context(resource.name)?);
            }
        }
    }

    let mut results = Vec::new();
    for (id, samples) in NODES.into_iter().zip(&samples) {
        results.extend(RESOURCES.iter().zip(samples).map(|(resource, samples)| check(id, resource, samples)));
    }
    crate::expect_all(results)
}

/// Compares the rounds in which the node has the same role. Of two, the more favourable one counts, because a sample
/// may meet background work.
fn check(id: i32, resource: &Resource, samples: &[f64]) -> Result<()> {
    let name = resource.name;
    println!("node {id}, {name}: {samples:.0?}");

    for role in 0..NODES.len() {
        let from = |first| (first..first + COMPARED_ROUNDS).filter(|at| at % NODES.len() == role).map(|at| samples[at]);
        // Before that, some node has never been the coordinator.
        let early = from(NODES.len()).fold(0.0, f64::max);
        let late = from(ROUNDS - COMPARED_ROUNDS).fold(f64::MAX, f64::min);
        ensure!(late <= early * resource.max_growth, "node {id} has grown from {early} to {late} {name}");
    }
    Ok(())
}

/// The resident memory without mapped files, most of which is the binary.
fn anonymous_kib(node: &Server) -> Option<f64> {
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid()?)).ok()?;
    status.split_once("RssAnon:")?.1.split_whitespace().next()?.parse().ok()
}

fn start(milena: &Options, metrics_addresses: &[String]) -> Result<Cluster> {
    let options = milena.clone().set("offsets.topic.num.partitions", "1").set("log.segment.delete.delay.ms", "1000");
    let nodes = metrics_addresses.iter().map(|address| options.clone().set("milena.metrics.listener", address));
    let cluster = Cluster::with_quorum(Quorum::Dynamic, Vec::new(), nodes.collect())?;
    cluster.create_topic("lasting", &[&NODES[..1]; LASTING_PARTITIONS], &[])?;

    let find = || cluster.call("FindCoordinator", 3, &json!({"key": "any"}));
    poll("a coordinator", find, |response| response["errorCode"] == 0)?;
    // The first round moves it on.
    let mut coordinator = move_coordinator(&cluster, &[3, 1, 2])?;
    for index in 0..LASTING_GROUPS {
        commit(&mut coordinator, &format!("lasting-{index}"), "lasting", LASTING_PARTITIONS)?;
    }
    Ok(cluster)
}

/// Makes the first replica the coordinator of all groups, and connects to it.
fn move_coordinator(cluster: &Cluster, replicas: &[i32]) -> Result<RawClient> {
    cluster.reassign(OFFSETS, 0, Some(replicas))?;
    cluster.wait_for_partitions(OFFSETS, "the new order", |_, state| state.replicas == replicas)?;
    cluster.wait_for_preferred_leaders(OFFSETS)?;

    let mut client = cluster.node(replicas[0]).client()?;
    ready::group_coordinator(&mut client, "any")?;
    Ok(client)
}

/// Creates, uses and deletes a topic and a group of this name. The first replica must be the coordinator.
fn use_once(cluster: &Cluster, name: &str, replicas: &[i32]) -> Result<()> {
    cluster.create_topic(name, &[replicas], &[])?;
    let mut client = cluster.node(replicas[0]).client()?;
    ready::leader(&mut client, name, [0])?;

    let producer = ready::producer(&mut client, 4, &json!({"transactionalId": null}))?;
    let producer_id = producer["producerId"].as_i64().context("no producer id")?;
    let now_ms = SystemTime::UNIX_EPOCH.elapsed()?.as_millis() as i64;
    let batch = Batch { producer_id, producer_epoch: 0, base_sequence: 0, ..Batch::of(1000, now_ms) };
    expect_success(&Produce::new(name, 0, &batch.build()).call(&mut client, 9)?)?;
    fetch_all(&mut client, name, 0)?;
    commit(&mut client, name, name, 1)?;

    expect_success(&client.call("DeleteGroups", 2, &json!({"groupsNames": [name]}))?["results"][0])?;
    expect_success(
        &client.call("DeleteTopics", 5, &json!({"topicNames": [name], "timeoutMs": 30_000}))?["responses"][0],
    )
}

fn commit(coordinator: &mut RawClient, group: &str, topic: &str, partitions: usize) -> Result<()> {
    let partitions: Value =
        (0..partitions).map(|index| json!({"partitionIndex": index, "committedOffset": 1})).collect();
    let request = json!({"groupId": group, "topics": [{"name": topic, "partitions": partitions}]});
    expect_success(&coordinator.call("OffsetCommit", 8, &request)?["topics"][0]["partitions"][0])
}

fn expect_success(result: &Value) -> Result<()> {
    ensure!(result["errorCode"] == 0, "{result}");
    Ok(())
}
