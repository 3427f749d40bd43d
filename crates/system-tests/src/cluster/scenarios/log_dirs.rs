//! Brokers with two log directories.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use milena_testkit::wait::{poll, wait_for};
use serde_json::{Value, json};

use super::stage::Stage;
use crate::cluster::requests::{LONG_TIMEOUT_MS, Replica};

/// When a directory fails, the controller moves the leadership of the partitions in it, and of no other. It knows them
/// from the broker's AssignReplicasToDirs requests.
pub(super) fn failure(stage: &mut Stage<'_>) -> Result<String> {
    let topic = &stage.topic.clone();
    stage.create_topic(topic, &[&[2, 1], &[2, 1]], &[])?;
    let replicas = [0, 1].map(|partition| Replica { broker: 2, topic, partition });
    // The first directory holds the metadata log, without which the broker exits.
    let dirs = stage.cluster.node(2).log_dirs();
    for (replica, dir) in replicas.into_iter().zip(&dirs) {
        replica.write(&stage.cluster, "before")?;
        wait_for_move(&start_move(stage, replica, dir)?)?;
    }
    let (failing, aside) = (&dirs[1], dirs[1].with_extension("aside"));
    fs::rename(failing, &aside)?;
    let failed_over = fs::write(failing, "not a directory").map_err(Into::into).and_then(|()| {
        // A new high watermark makes the broker write a checkpoint.
        replicas[1].produce(&stage.cluster, "during", 1, LONG_TIMEOUT_MS)?;
        stage.cluster.wait_for_partitions(topic, "the other replica to lead", |index, state| {
            index == 0 || (state.leader == 1 && state.isr == [1])
        })?;
        replicas[0].write(&stage.cluster, "in the healthy directory")
    });
    let stopped = stage.cluster.node_mut(2).stop();
    fs::remove_file(failing)?;
    fs::rename(&aside, failing)?;
    failed_over.and(stopped)?;
    stage.restore()?;
    stage.expect_identical_replicas(topic, 0)?;
    Ok(String::new())
}

/// Starts to move a replica to one of its broker's log directories. Returns the partition directory that it will have.
pub(super) fn start_move(stage: &Stage<'_>, replica: Replica<'_>, dir: &Path) -> Result<PathBuf> {
    let Replica { broker, topic, partition } = replica;
    let dirs = json!([{"path": dir, "topics": [{"name": topic, "partitions": [partition]}]}]);
    let mut client = stage.cluster.node(broker).client()?;
    let describe = json!({"topics": [{"topic": topic, "partitions": [partition]}]});
    let is_online = |response: &Value| {
        response["results"].as_array().into_iter().flatten().any(|dir| dir["topics"][0]["partitions"][0].is_object())
    };
    poll("the replica", || client.call("DescribeLogDirs", 4, &describe), is_online)?;
    let response = client.call("AlterReplicaLogDirs", 2, &json!({"dirs": dirs}))?;
    ensure!(response["results"][0]["partitions"][0]["errorCode"] == 0, "{response}");
    Ok(dir.join(format!("{topic}-{partition}")))
}

pub(super) fn wait_for_move(destination: &Path) -> Result<()> {
    wait_for("the move between log directories", || {
        ensure!(destination.exists(), "{} is missing", destination.display());
        Ok(())
    })
}
