//! Numbered records and committed offsets, and the check of how many have survived.

use std::fs::{self, File};
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use milena_testkit::batch::{Batch, Record};
use milena_testkit::client::RawClient;
use milena_testkit::cluster::Cluster;
use milena_testkit::wait::wait_for;
use serde_json::json;

use crate::cluster::logs;
use crate::cluster::requests::{Replica, TIMESTAMP, serving_leaders};
use crate::cluster::scenarios::stage::Stage;

pub(super) const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// Each broker leads one partition.
pub(super) const SPREAD: &[&[i32]] = &[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]];
pub(super) const MIN_ISR: (&str, &str) = ("min.insync.replicas", "2");
/// With this config, each [`Ledger::append`] starts a segment, because its timestamps are a second later.
pub(super) const SHORT_SEGMENTS: (&str, &str) = ("segment.ms", "100");
/// The records that one [`Ledger::append`] adds to each partition.
pub(super) const STEP: i64 = 5;

/// A topic whose partitions hold the same records, and a group of the same name that has committed their count.
pub(super) struct Ledger {
    pub(super) topic: String,
    /// The acknowledged records of each partition.
    pub(super) count: i64,
}

/// The end of a broker's replicas at an earlier time.
pub(super) struct SyncPoint {
    /// The [`Ledger::count`] of that time.
    pub(super) count: i64,
    segment_sizes: Vec<(PathBuf, u64)>,
}

impl SyncPoint {
    /// Removes the later records and offset commits from the files, as if the disk had ignored its flushes.
    pub(super) fn lose_tail(&self) -> Result<()> {
        for (path, size) in &self.segment_sizes {
            File::options().write(true).open(path)?.set_len(*size)?;

            // Without its tag, the journal does not restore them.
            for entry in fs::read_dir(path.parent().context("a segment has a directory")?)? {
                let entry = entry?;
                if entry.file_name().to_string_lossy().starts_with("journal-") {
                    fs::remove_file(entry.path())?;
                }
            }
        }
        Ok(())
    }
}

/// The key and value of the record at this offset.
pub(super) fn value(offset: i64) -> String {
    format!("record-{offset:04}")
}

impl Ledger {
    /// Creates the scenario's topic, and appends the first records.
    pub(super) fn create(stage: &Stage<'_>, replicas: &[&[i32]], configs: &[(&str, &str)]) -> Result<Self> {
        // The partitions of a new topic must have the same replication factor.
        let factor = replicas.iter().map(|ids| ids.len()).min().context("no partition")?;
        stage.create_topic(&stage.topic, &Vec::from_iter(replicas.iter().map(|ids| &ids[..factor])), configs)?;
        stage.move_to(&stage.topic, replicas)?;
        let mut ledger = Self { topic: stage.topic.clone(), count: 0 };
        ledger.append(&stage.cluster)?;
        Ok(ledger)
    }

    /// Writes to each partition with acks=all, and commits the new count.
    pub(super) fn append(&mut self, cluster: &Cluster) -> Result<()> {
        serving_leaders(cluster, &self.topic)?.into_iter().try_for_each(|leader| self.write(cluster, leader))?;
        self.count += STEP;
        let (mut coordinator, _) = wait_for("the coordinator", || committed_offset(cluster, &self.topic))?;
        let partitions = json!([{"partitionIndex": 0, "committedOffset": self.count}]);
        let body = json!({"groupId": self.topic, "topics": [{"name": self.topic, "partitions": partitions}]});
        let response = coordinator.call("OffsetCommit", 8, &body)?;
        ensure!(response["topics"][0]["partitions"][0]["errorCode"] == 0, "OffsetCommit: {response}");
        Ok(())
    }

    fn write(&self, cluster: &Cluster, leader: Replica<'_>) -> Result<()> {
        for offset in self.count..self.count + STEP {
            let record = Record::text(0, 0, &value(offset), &value(offset));
            let written = leader.write_batch(cluster, &Batch::new(TIMESTAMP + offset / STEP * 1000, vec![record]))?;
            ensure!(written == offset, "{leader:?} continues at offset {written} instead of {offset}");
        }
        Ok(())
    }

    pub(super) fn sync_point(&self, cluster: &Cluster, broker: i32) -> Result<SyncPoint> {
        let mut segment_sizes = Vec::new();
        for topic in [&self.topic, OFFSETS_TOPIC] {
            let partitions = 0..logs::settled(cluster, topic)?.len();
            for dir in partitions.filter_map(|index| logs::partition_dir(cluster.node(broker), topic, index)) {
                let segment = logs::files(&dir, "log")?.pop().context("a log has a segment")?;
                let size = segment.metadata()?.len();
                segment_sizes.push((segment, size));
            }
        }
        Ok(SyncPoint { count: self.count, segment_sizes })
    }

    /// Waits until the leaders serve the first `count` records, and the coordinator an offset that is at least as high.
    /// Returns the number of records in each partition, followed by that offset.
    pub(super) fn expect_served(&self, cluster: &Cluster, count: i64) -> Result<Vec<i64>> {
        wait_for(&format!("{count} records in each partition, and their committed offset"), || {
            let mut counts = Vec::new();
            for (partition, state) in cluster.partitions(&self.topic)?.iter().enumerate() {
                ensure!(state.leader > 0, "partition {partition} is {state:?}");
                let table = Replica { broker: state.leader, topic: &self.topic, partition }.table(cluster)?;
                let intact = (0..).take_while(|offset| table.get(&value(*offset)) == Some(&value(*offset)));
                counts.push(intact.count() as i64);
            }
            counts.push(committed_offset(cluster, &self.topic)?.1);
            ensure!(counts.iter().all(|found| *found >= count), "found {counts:?}");
            Ok(counts)
        })
    }

    /// Starts the stopped nodes, and waits until all replicas are in sync and identical, and have the first `count` records.
    /// The summary names any loss beyond those.
    pub(super) fn expect_recovery(&self, stage: &mut Stage<'_>, count: i64) -> Result<String> {
        stage.restore()?;
        for topic in [&self.topic, OFFSETS_TOPIC] {
            wait_for("identical replicas", || stage.expect_identical_replicas(topic, 0))?;
        }
        let counts = self.expect_served(&stage.cluster, count)?;
        stage.milena(&["cluster", "health", "--wait", "120"], 0)?;
        let is_complete = counts.iter().all(|found| *found == self.count);
        Ok(if is_complete { String::new() } else { format!("kept {counts:?} of {}", self.count) })
    }
}

/// A connection to the coordinator of a ledger's group, and its offset or -1. The first call creates [`OFFSETS_TOPIC`].
pub(super) fn committed_offset(cluster: &Cluster, name: &str) -> Result<(RawClient, i64)> {
    let found = cluster.call("FindCoordinator", 3, &json!({"key": name}))?;
    let id = found["nodeId"].as_i64().filter(|_| found["errorCode"] == 0).with_context(|| found.to_string())?;
    let mut client = cluster.node(id as i32).client()?;
    let body = json!({"groups": [{"groupId": name, "topics": [{"name": name, "partitionIndexes": [0]}]}]});
    let group = client.call("OffsetFetch", 8, &body)?["groups"][0].take();
    let offset = group["topics"][0]["partitions"][0]["committedOffset"].as_i64().filter(|_| group["errorCode"] == 0);
    Ok((client, offset.with_context(|| format!("OffsetFetch: {group}"))?))
}
