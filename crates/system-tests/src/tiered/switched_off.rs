//! Apache Kafka reads all records of a tiered topic after Milena has run on its directories with tiering switched off.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use milena_testkit::batch::{Batch, Stored};
use milena_testkit::cluster::Cluster;
use milena_testkit::oracle;
use milena_testkit::requests::{Fetch, Produce, create_topic, fetch_all};
use milena_testkit::server::{Kind, Options, Server};
use milena_testkit::wait::wait_for;
use serde_json::json;

use super::stores::{self, ENABLE, METADATA_TOPIC};
use super::topic::{EARLIEST, EARLIEST_LOCAL, LATEST, OFFSET_OUT_OF_RANGE};
use crate::storage::now;

const TOPIC: &str = "tiered";
/// Each batch rolls a segment, and Kafka keeps only the active one locally.
const TOPIC_CONFIGS: [(&str, &str); 3] =
    [("remote.storage.enable", "true"), ("segment.ms", "1"), ("local.retention.bytes", "1")];
const BATCHES: i64 = 4;

/// One node is handed to Milena and back, once with a clean shutdown and once with a kill.
pub(super) fn single_node(milena: &Options) -> Result<()> {
    let libs = &oracle::jars()?;
    let store = tempfile::tempdir()?;
    let kafka = kafka(libs, store.path(), 1)?;
    let mut server = kafka.clone().log_dirs(2).start()?;
    create_topic(&mut server.client()?, TOPIC, 1, &TOPIC_CONFIGS)?;
    for is_killed in [false, true] {
        let local_start = produce(&server)?;
        await_tiered(&server, local_start)?;
        server.stop()?;
        start_as(&mut server, milena)?;
        produce(&server)?;
        ensure!(list_offset(&server, EARLIEST)? == local_start, "a consumer does not start at the local records");
        let remote = Fetch::new(TOPIC, 0, 0).call(&mut server.client()?, 12)?;
        ensure!(remote["errorCode"] == OFFSET_OUT_OF_RANGE, "{remote}");
        if is_killed {
            move_to_other_directory(&server)?;
            server.kill()?;
        } else {
            server.stop()?;
        }
        start_as(&mut server, &kafka)?;
        check_whole(&server)?;
    }
    Ok(())
}

/// Milena follows and leads a Kafka broker, which also rebuilds its replica from the remote tier under that leader.
pub(super) fn cluster(milena: &Options) -> Result<()> {
    let libs = &oracle::jars()?;
    let store = tempfile::tempdir()?;
    let kafka = kafka(libs, store.path(), 2)?;
    let mut cluster = Cluster::start(kafka.clone(), vec![kafka.clone(); 2])?;
    cluster.create_topic(TOPIC, &[&[1, 2]], &TOPIC_CONFIGS)?;
    let local_start = produce(cluster.node(1))?;
    await_tiered(cluster.node(2), local_start)?;
    stop_when_in_sync(&mut cluster, 2)?;
    start_as(cluster.node_mut(2), milena)?;
    produce(cluster.node(1))?;

    stop_when_in_sync(&mut cluster, 1)?;
    produce(cluster.node(2))?;
    fs::remove_dir_all(cluster.node(1).data_dir().join(format!("{TOPIC}-0")))?;
    cluster.node_mut(1).start()?;
    stop_when_in_sync(&mut cluster, 2)?;
    check_whole(cluster.node(1)).context("the follower of Milena")?;

    start_as(cluster.node_mut(2), &kafka)?;
    stop_when_in_sync(&mut cluster, 1)?;
    check_whole(cluster.node(2)).context("the directory of Milena")?;
    Ok(())
}

fn kafka(libs: &Path, store: &Path, brokers: usize) -> Result<Options> {
    stores::directory(Options::new(Kind::Kafka(libs.to_owned())), store, brokers)
}

fn start_as(server: &mut Server, options: &Options) -> Result<()> {
    server.set_kind(options.kind().clone());
    server.set(ENABLE, &matches!(options.kind(), Kind::Kafka(_)).to_string())?;
    server.start()
}

fn stop_when_in_sync(cluster: &mut Cluster, id: i32) -> Result<()> {
    for topic in [TOPIC, METADATA_TOPIC] {
        cluster.wait_for_partitions(topic, "a full ISR", |_, partition| partition.is_in_sync())?;
    }
    cluster.node_mut(id).stop().map(drop)
}

/// Any replica reports its local start, and only the leader the other offsets.
fn list_offset(server: &Server, timestamp: i64) -> Result<i64> {
    let topics = json!([{"name": TOPIC, "partitions": [{"partitionIndex": 0, "timestamp": timestamp}]}]);
    let body = json!({"replicaId": if timestamp == EARLIEST_LOCAL { -2 } else { -1 }, "topics": topics});
    let response = server.client()?.call("ListOffsets", 8, &body)?;
    let offset = response["topics"][0]["partitions"][0]["offset"].as_i64();
    offset.filter(|offset| *offset >= 0).with_context(|| response.to_string())
}

fn await_end(server: &Server) -> Result<i64> {
    wait_for("the leader", || list_offset(server, LATEST))
}

/// Writes batches of one record, and returns the last offset.
fn produce(server: &Server) -> Result<i64> {
    let end = await_end(server)?;
    for offset in end..end + BATCHES {
        let batch = Batch::of(1, now()? - 600_000 + offset * 1000).build();
        let response = Produce::new(TOPIC, 0, &batch).call(&mut server.client()?, 9)?;
        ensure!(response["baseOffset"] == offset, "{response}");
    }
    Ok(end + BATCHES - 1)
}

/// Waits until only the `last` record is local.
fn await_tiered(server: &Server, last: i64) -> Result<()> {
    wait_for("the deletion of the copied segments", || {
        let local_start = list_offset(server, EARLIEST_LOCAL)?;
        ensure!(local_start == last, "the local log starts at {local_start}");
        Ok(())
    })
}

fn move_to_other_directory(server: &Server) -> Result<()> {
    let has_log = |dir: &Path| dir.join(format!("{TOPIC}-0")).exists();
    let target = server.log_dirs().into_iter().find(|dir| !has_log(dir)).context("a second directory")?;
    let dirs = json!([{"path": target, "topics": [{"name": TOPIC, "partitions": [0]}]}]);
    let response = server.client()?.call("AlterReplicaLogDirs", 2, &json!({"dirs": dirs}))?;
    wait_for("the move", || has_log(&target).then_some(()).with_context(|| response.to_string()))
}

fn check_whole(server: &Server) -> Result<()> {
    let end = await_end(server)?;
    // Remote reads fail until Kafka has replayed its metadata topic.
    let bytes = wait_for("the remote records", || fetch_all(&mut server.client()?, TOPIC, 0))?;
    let offsets = Vec::from_iter(Stored::split(&bytes)?.iter().map(Stored::base_offset));
    ensure!(offsets.iter().copied().eq(0..end), "Kafka reads {offsets:?} of {end} records");
    Ok(())
}
