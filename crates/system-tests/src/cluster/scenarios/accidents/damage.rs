//! Node 1's replicas are damaged or outdated, while the others are intact.

use std::fs;

use anyhow::{Context, Result, ensure};
use milena_testkit::batch::{Batch, Record};
use milena_testkit::cluster::Cluster;
use milena_testkit::server::Kind;
use milena_testkit::wait::wait_for;

use super::ledger::{self, Ledger, MIN_ISR, SHORT_SEGMENTS, STEP};
use crate::cluster::logs::{self, ReplicaLog, flip_bit};
use crate::cluster::requests::{Replica, TIMESTAMP, serving_leaders};
use crate::cluster::scenarios::ALL;
use crate::cluster::scenarios::stage::Stage;

fn three_segments(stage: &Stage<'_>, replicas: &[&[i32]]) -> Result<Ledger> {
    let mut ledger = Ledger::create(stage, replicas, &[MIN_ISR, SHORT_SEGMENTS])?;
    (0..2).try_for_each(|_| ledger.append(&stage.cluster))?;
    Ok(ledger)
}

/// A new follower meets a damaged batch of the leader, which repairs it from its only peer.
pub(super) fn flipped_bit(stage: &mut Stage<'_>) -> Result<String> {
    let ledger = three_segments(stage, &[&[1, 2], &[1, 3]])?;
    for leader in serving_leaders(&stage.cluster, &ledger.topic)? {
        flip_bit(&stage.cluster, leader, &ledger::value(STEP + 2))?;
        stage.cluster.reassign(leader.topic, leader.partition as i32, Some(ALL))?;
    }
    stage.cluster.wait_for_partitions(&ledger.topic, "the new replicas", |_, state| state.replicas == ALL)?;
    expect_repaired(stage, ledger)
}

/// Each Milena replica is damaged in another batch of one segment, which no client or follower reads.
pub(super) fn scrubber(stage: &mut Stage<'_>) -> Result<String> {
    let ledger = three_segments(stage, &[ALL])?;
    for &broker in ALL.iter().filter(|id| matches!(stage.cluster.node(**id).kind(), Kind::Milena(_))) {
        let replica = Replica { broker, topic: &ledger.topic, partition: 0 };
        flip_bit(&stage.cluster, replica, &ledger::value(broker.into()))?;
    }
    expect_repaired(stage, ledger)
}

/// During a clean stop, three replicas each lose another of their segments, and a fourth its directory.
pub(super) fn lost_segment(stage: &mut Stage<'_>) -> Result<String> {
    let ledger = three_segments(stage, &[ALL, &[1, 3, 2], ALL, &[1, 3, 2]])?;
    let node = &*stage.stop(1)?;
    let dir = |partition| logs::partition_dir(node, &ledger.topic, partition).context("no replica");
    for partition in 0..3 {
        let segment = dir(partition)?.join(format!("{:020}", partition as i64 * STEP));
        ["log", "index", "timeindex"].iter().try_for_each(|kind| fs::remove_file(segment.with_extension(kind)))?;
    }
    fs::remove_dir_all(dir(3)?)?;
    expect_repaired(stage, ledger)
}

/// Node 1 must get the bytes of the other replicas, and then serve and continue them as the leader.
fn expect_repaired(stage: &mut Stage<'_>, mut ledger: Ledger) -> Result<String> {
    ledger.expect_recovery(stage, ledger.count)?;
    stage.wait_for_leaders(&ledger.topic)?;
    ledger.append(&stage.cluster)?;
    ledger.expect_recovery(stage, ledger.count)
}

/// A key is deleted while node 1 is away for longer than `delete.retention.ms`. It stays deleted when that node leads.
pub(super) fn deleted_key(stage: &mut Stage<'_>) -> Result<String> {
    let topic = &stage.topic.clone();
    let configs = [("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0"), ("delete.retention.ms", "1")];
    stage.create_topic(topic, &[ALL, &[1, 3, 2]], &[&configs[..], &[SHORT_SEGMENTS]].concat())?;
    let mut timestamp = TIMESTAMP;
    let mut write = |cluster: &Cluster, key, value: Option<&str>| {
        timestamp += 1000;
        let batch = Batch::new(timestamp, vec![Record { value: value.map(Into::into), ..Record::text(0, 0, key, "") }]);
        serving_leaders(cluster, topic)?.iter().try_for_each(|leader| leader.write_batch(cluster, &batch).map(drop))
    };
    write(&stage.cluster, "kept", Some("old"))?;
    write(&stage.cluster, "deleted", Some("old"))?;
    stage.stop(1)?;
    write(&stage.cluster, "deleted", None)?;
    // From the third on, each record needs another compaction. The second compaction may remove a tombstone.
    for _ in 0..5 {
        write(&stage.cluster, "other", Some("filler"))?;
        wait_for_compaction(&stage.cluster, topic)?;
    }
    stage.restore()?;
    stage.wait_for_leaders(topic)?;
    for leader in serving_leaders(&stage.cluster, topic)? {
        // Reads get a retriable error while a replica copies its log afresh. And one that takes longer than
        // `delete.retention.ms` gets the value but not the tombstone if compaction removes both between two fetches.
        let table = wait_for("two equal reads", || {
            let table = leader.table(&stage.cluster)?;
            ensure!(leader.table(&stage.cluster)? == table, "compaction has overtaken a read");
            Ok(table)
        })?;
        ensure!(table.keys().eq(["kept", "other"]), "{leader:?} serves {table:?}");
    }
    Ok(String::new())
}

/// Waits until each leader has at most one filler besides that in its active segment.
fn wait_for_compaction(cluster: &Cluster, topic: &str) -> Result<()> {
    serving_leaders(cluster, topic)?.iter().try_for_each(|leader| {
        wait_for("compaction", || {
            let records = ReplicaLog::read(cluster, leader.broker, topic, leader.partition)?.records()?;
            ensure!(records.iter().filter(|(_, value)| value == "filler").count() <= 2, "{leader:?} has {records:?}");
            Ok(())
        })
    })
}
