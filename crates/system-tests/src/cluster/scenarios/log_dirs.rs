//! Brokers with two log directories.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use milena_testkit::wait::wait_for;
use serde_json::json;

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
        wait_for("the other replica to lead", || {
            // A new high watermark makes the broker write a checkpoint.
            replicas[1].produce(&stage.cluster, "during", 1, LONG_TIMEOUT_MS)?;
            let states = stage.cluster.partitions(topic)?;
            ensure!(states[1].leader == 1 && states[1].isr == [1], "{states:?}");
            Ok(())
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
    wait_for("the move to start", || {
        let response = stage.cluster.node(broker).client()?.call("AlterReplicaLogDirs", 2, &json!({"dirs": dirs}))?;
        ensure!(response["results"][0]["partitions"][0]["errorCode"] == 0, "{response}");
        Ok(dir.join(format!("{topic}-{partition}")))
    })
}

pub(super) fn wait_for_move(destination: &Path) -> Result<()> {
    wait_for("the move between log directories", || {
        ensure!(destination.exists(), "{} is missing", destination.display());
        Ok(())
    })
}
