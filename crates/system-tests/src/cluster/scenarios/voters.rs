//! Changes of the voter set (KIP-853), with each implementation as the leader and the other as the changed voter.

use anyhow::{Result, ensure};
use milena_testkit::cluster::{CONTROLLER_ID, Cluster};
use milena_testkit::wait::wait_for;
use serde_json::json;

use super::stage::{Stage, expect};
use crate::cluster::quorum::{self, Marker};

/// A follower, and then the leader, is removed, follows as an observer, and is added again.
pub(super) fn changes(stage: &mut Stage<'_>) -> Result<String> {
    for (leader, follower) in stage.voter_pairs()? {
        stage.led_by(leader, |stage| remove_and_add(&stage.cluster, follower))?;
        remove_and_add(&stage.cluster, leader)?;
    }
    Ok(String::new())
}

fn remove_and_add(cluster: &Cluster, id: i32) -> Result<()> {
    quorum::remove_voter(cluster, id)?;
    Marker::commit(cluster)?.wait_until_applied(cluster, id)?;
    quorum::add_voter(cluster, id)?;
    wait_for_directory(cluster, id)
}

/// Waits until the voter set names the controller's current directory.
fn wait_for_directory(cluster: &Cluster, id: i32) -> Result<()> {
    let directory_id = cluster.node(id).directory_id()?;
    cluster.wait_for_quorum(&format!("voter {id} with the directory {directory_id}"), |state| {
        state.voter(id).is_some_and(|voter| voter.directory_id == directory_id)
    })?;
    Ok(())
}

/// A controller with a new disk starts from the leader's snapshot, removes its old voter and adds itself.
pub(super) fn auto_join(stage: &mut Stage<'_>) -> Result<String> {
    for (leader, follower) in stage.voter_pairs()? {
        stage.led_by(leader, |Stage { cluster, .. }| {
            quorum::force_snapshot(cluster)?;
            let marker = Marker::commit(cluster)?;
            let node = cluster.node_mut(follower);
            node.kill()?;
            node.replace_disks(&["--no-initial-controllers"])?;
            node.set("controller.quorum.auto.join.enable", "true")?;
            node.start()?;
            wait_for_directory(cluster, follower)?;
            marker.wait_until_applied(cluster, follower)?;
            ensure!(quorum::log_start(cluster.node(follower))? > 0, "voter {follower} fetched no snapshot");
            Ok(())
        })?;
    }
    Ok(String::new())
}

/// A voter that restarts with another advertised listener updates the voter set.
pub(super) fn update(stage: &mut Stage<'_>) -> Result<String> {
    for (leader, follower) in stage.voter_pairs()? {
        stage.led_by(leader, |stage| {
            let old = stage.cluster.wait_for_voters()?.voter(follower).and_then(|voter| voter.host.clone());
            let host = if old.as_deref() == Some("localhost") { "127.0.0.1" } else { "localhost" };
            let node = stage.stop(follower)?;
            node.set("advertised.listeners", &format!("CONTROLLER://{host}:{}", node.addr().port()))?;
            node.start()?;
            stage.cluster.wait_for_quorum("the voter's new listener", |state| {
                state.voter(follower).is_some_and(|voter| voter.host.as_deref() == Some(host))
            })
        })?;
    }
    Ok(String::new())
}

/// Controller 100 upgrades a static quorum to `kraft.version` 1. The nodes then restart without static voters, and the
/// voter set can change.
pub(super) fn upgrade(stage: &mut Stage<'_>) -> Result<String> {
    let cluster = &mut stage.cluster;
    quorum::elect(cluster, CONTROLLER_ID)?;
    let update = |validate_only: bool| {
        let updates = json!([{"feature": "kraft.version", "maxVersionLevel": 1}]);
        let body = json!({"timeoutMs": 10_000, "featureUpdates": updates, "validateOnly": validate_only});
        expect(&cluster.controller_client(CONTROLLER_ID)?.call("UpdateFeatures", 2, &body)?, &json!({"errorCode": 0}))
    };
    // The leader rejects it until each voter has sent UpdateRaftVoter with its directory id.
    wait_for("the voters to be ready for the upgrade", || update(true))?;
    update(false)?;
    cluster.controller_ids().into_iter().try_for_each(|id| wait_for_directory(cluster, id))?;
    let (ids, bootstrap) = (cluster.node_ids(), cluster.bootstrap_controllers());
    // Kafka publishes the new level with the next metadata record.
    Marker::commit(cluster)?;
    ids.iter().try_for_each(|id| wait_for_upgraded_level(cluster, *id))?;
    for id in ids {
        let node = stage.stop(id)?;
        node.set("controller.quorum.voters", "")?;
        node.set("controller.quorum.bootstrap.servers", &bootstrap)?;
        node.start()?;
        wait_for_upgraded_level(&stage.cluster, id)?;
    }
    remove_and_add(&stage.cluster, CONTROLLER_ID)?;
    Ok(String::new())
}

fn wait_for_upgraded_level(cluster: &Cluster, id: i32) -> Result<()> {
    let body = json!({"clientSoftwareName": "test", "clientSoftwareVersion": "1"});
    wait_for(&format!("kraft.version 1 on node {id}"), || {
        let features = cluster.node(id).client()?.call("ApiVersions", 4, &body)?["finalizedFeatures"].take();
        let kraft = features.as_array().into_iter().flatten().find(|feature| feature["name"] == "kraft.version");
        ensure!(kraft.is_some_and(|feature| feature["maxVersionLevel"] == 1), "{features}");
        Ok(())
    })
}
