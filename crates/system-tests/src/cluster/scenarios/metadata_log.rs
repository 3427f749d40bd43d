//! Voters whose metadata log does not simply continue in the leader's.

use anyhow::{Result, ensure};
use milena_testkit::cluster::Cluster;
use milena_testkit::history::{Anomaly, Violations};
use milena_testkit::wait::{poll, wait_for};

use super::stage::Stage;
use crate::cluster::quorum::{self, Marker};

/// A deposed leader truncates a record that no other voter has, and never acknowledges it.
pub(super) fn divergence(stage: &mut Stage<'_>) -> Result<String> {
    for (old, new) in stage.voter_pairs()? {
        let cluster = &mut stage.cluster;
        quorum::elect(cluster, old)?;
        let mut lost = quorum::hand_over(cluster, old, new, |cluster| {
            // A paused follower could still get the record, in the response to its last fetch.
            cluster.node_mut(new).kill()?;
            append_uncommitted(cluster, old)
        })?;
        ensure!(!lost.is_in_log(cluster, new)?, "the follower received the record");
        let violation = |anomaly, what| Violations(vec![(anomaly, format!("controller {old} {what} a lost record"))]);
        ensure!(lost.expect_acknowledged().is_err(), violation(Anomaly::LostWrite, "acknowledged"));
        Marker::commit(cluster)?.wait_until_applied(cluster, old)?;
        ensure!(!lost.is_in_log(cluster, old)?, violation(Anomaly::DivergentReplicas, "kept"));
        quorum::expect_identical_logs(cluster)?;
    }
    Ok(String::new())
}

/// Appends a record to the log of a leader whose followers are silent. Fails if it resigns first.
fn append_uncommitted(cluster: &Cluster, leader: i32) -> Result<Marker> {
    let marker = Marker::send(cluster, leader)?;
    wait_for("the append", || {
        ensure!(marker.is_in_log(cluster, leader)? || cluster.quorum_of(&[leader]).is_err(), "it is not in the log");
        Ok(())
    })?;
    ensure!(marker.is_in_log(cluster, leader)?, "controller {leader} did not append the record");
    Ok(marker)
}

/// A leader deletes the segments below a snapshot. A voter whose log ends in them continues from the snapshot.
pub(super) fn trimming(stage: &mut Stage<'_>) -> Result<String> {
    for (leader, follower) in stage.voter_pairs()? {
        let node = stage.stop(leader)?;
        node.set("metadata.log.segment.ms", "1000")?;
        node.set("metadata.max.retention.bytes", "1")?;
        node.start()?;
        stage.led_by(leader, |stage| {
            stage.stop(follower)?;
            let cluster = &mut stage.cluster;
            Marker::commit(cluster)?;
            let missed = cluster.wait_for_voters()?.high_watermark;
            // Kafka trims its log once a minute.
            let grow = || Marker::commit(cluster).and_then(|_| quorum::log_start(cluster.node(leader)));
            poll("the leader to trim its log", grow, |start| *start > missed)?;
            cluster.node_mut(follower).start()?;
            Marker::commit(cluster)?.wait_until_applied(cluster, follower)?;
            ensure!(quorum::log_start(cluster.node(follower))? > missed, "the follower kept its old segments");
            quorum::expect_identical_logs(cluster)
        })?;
    }
    Ok(String::new())
}
