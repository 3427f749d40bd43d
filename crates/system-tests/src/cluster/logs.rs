//! Reads the replicas of a partition from the brokers' log directories, and compares them.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use milena_testkit::batch::Stored;
use milena_testkit::cluster::Cluster;
use milena_testkit::history::{self, Anomaly, Entry, Position, RecordId, Records, Violation};
use milena_testkit::server::Server;
use milena_testkit::wait::wait_for;

use super::requests::Replica;

/// The attribute bit of a batch that holds a transaction marker.
const CONTROL_BATCH: i16 = 1 << 5;

/// The contents of one replica's segments.
#[derive(Debug, Clone)]
pub(crate) struct ReplicaLog {
    pub(crate) broker: i32,
    pub(crate) bytes: Vec<u8>,
}

impl ReplicaLog {
    pub(super) fn read(cluster: &Cluster, broker: i32, topic: &str, partition: usize) -> Result<Self> {
        let dir = partition_dir(cluster.node(broker), topic, partition);
        let dir = dir.with_context(|| format!("broker {broker} has no directory for {topic}-{partition}"))?;
        let segments = files(&dir, "log")?.into_iter().map(fs::read).collect::<Result<Vec<_>, _>>()?;
        Ok(Self { broker, bytes: segments.concat() })
    }

    pub(super) fn batches(&self) -> Result<Vec<Stored<'_>>> {
        Stored::split(&self.bytes)
    }

    /// The offset and value of each record, without transaction markers.
    pub(crate) fn records(&self) -> Result<Vec<(i64, String)>> {
        let mut records = Vec::new();
        for batch in self.batches()?.iter().filter(|batch| batch.attributes() & CONTROL_BATCH == 0) {
            for record in batch.records()? {
                let value = record["v"].as_str().unwrap_or_default().to_owned();
                records.push((record["o"].as_i64().context("a record has an offset")?, value));
            }
        }
        Ok(records)
    }

    fn last_offset(&self) -> Result<Option<i64>> {
        Ok(self.batches()?.last().map(|batch| batch.base_offset() + i64::from(batch.last_offset_delta())))
    }
}

/// Waits until all replicas of a topic are in sync and end at the same offset. Returns the replicas of each partition.
pub(super) fn settled(cluster: &Cluster, topic: &str) -> Result<Vec<Vec<ReplicaLog>>> {
    cluster.wait_for_partitions(topic, "a full ISR", |_, state| state.is_in_sync())?;
    wait_for(&format!("the replicas of {topic} to reach the same offset"), || {
        let mut partitions = Vec::new();
        for (index, state) in cluster.partitions(topic)?.iter().enumerate() {
            ensure!(state.is_in_sync(), "partition {index} is {state:?}");
            let logs = state.replicas.iter().map(|broker| ReplicaLog::read(cluster, *broker, topic, index));
            let logs = logs.collect::<Result<Vec<_>>>()?;
            let ends = logs.iter().map(ReplicaLog::last_offset).collect::<Result<Vec<_>>>()?;
            ensure!(
                ends.iter().all(|end| *end == ends[0]),
                "partition {index} ends at {ends:?} on {:?}",
                state.replicas
            );
            partitions.push(logs);
        }
        Ok(partitions)
    })
}

/// All violations in the history of a topic, and between its replicas.
pub(super) fn check_history(cluster: &Cluster, topic: &str, history: &[Entry]) -> Result<Vec<Violation>> {
    check_logs(&settled(cluster, topic)?, history)
}

/// As [`check_history`], with the replicas of each partition given.
pub(crate) fn check_logs(partitions: &[Vec<ReplicaLog>], history: &[Entry]) -> Result<Vec<Violation>> {
    let mut records = Records::new();
    for (partition, replicas) in partitions.iter().enumerate() {
        for (offset, value) in replicas[0].records()? {
            records.insert(Position { partition, offset }, RecordId::parse(&value)?);
        }
    }
    Ok([check_replicas(partitions, 0)?, history::check(history, &records)].concat())
}

/// Checks that the replicas of each partition hold the same batches from this offset on.
pub(crate) fn expect_identical(cluster: &Cluster, topic: &str, from: i64) -> Result<()> {
    history::expect_none(check_replicas(&settled(cluster, topic)?, from)?)
}

/// Compares the replicas of each partition byte for byte, from the batch at offset `from` on.
pub(super) fn check_replicas(partitions: &[Vec<ReplicaLog>], from: i64) -> Result<Vec<Violation>> {
    fn batches(log: &ReplicaLog, from: i64) -> Result<BTreeSet<(i64, &[u8])>> {
        let all = log.batches()?.into_iter().map(|batch| (batch.base_offset(), batch.bytes()));
        Ok(all.filter(|(offset, _)| *offset >= from).collect())
    }
    let mut violations = Vec::new();
    for (partition, replicas) in partitions.iter().enumerate() {
        let first = &replicas[0];
        for other in &replicas[1..] {
            if let Some((offset, _)) = batches(first, from)?.symmetric_difference(&batches(other, from)?).next() {
                let position = Position { partition, offset: *offset };
                let detail = format!("brokers {} and {} differ at {position}", first.broker, other.broker);
                violations.push((Anomaly::DivergentReplicas, detail));
            }
        }
    }
    Ok(violations)
}

/// The directory of a broker's current replica, in whichever log directory it is.
pub(crate) fn partition_dir(broker: &Server, topic: &str, partition: usize) -> Option<PathBuf> {
    broker.log_dirs().into_iter().map(|dir| dir.join(format!("{topic}-{partition}"))).find(|dir| dir.exists())
}

/// Flips a bit of this text in a replica's segments.
pub(super) fn flip_bit(cluster: &Cluster, replica: Replica<'_>, text: &str) -> Result<()> {
    let dir = partition_dir(cluster.node(replica.broker), replica.topic, replica.partition);
    for path in files(&dir.context("no replica")?, "log")? {
        let bytes = fs::read(&path)?;
        if let Some(at) = bytes.windows(text.len()).position(|window| window == text.as_bytes()) {
            return Ok(File::options().write(true).open(path)?.write_all_at(&[bytes[at] ^ 1], at as u64)?);
        }
    }
    bail!("{replica:?} does not hold {text}")
}

/// The files with this extension, sorted by name.
pub(crate) fn files(dir: &Path, extension: &str) -> Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    paths.retain(|path| path.extension().is_some_and(|found| found == extension));
    paths.sort();
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use milena_testkit::batch::{Batch, Record};

    use super::*;

    fn replica(broker: i32, values: &[&str], leader_epoch: i32) -> ReplicaLog {
        let batch = |(base_offset, value): (i64, &&str)| {
            Batch { base_offset, leader_epoch, ..Batch::new(0, vec![Record::text(0, 0, "", value)]) }.build()
        };
        ReplicaLog { broker, bytes: (0..).zip(values).flat_map(batch).collect() }
    }

    #[test]
    fn replicas_must_hold_the_same_bytes() {
        let check = |other| check_replicas(&[vec![replica(1, &["a", "b"], 0), other]], 0).unwrap();
        assert_eq!(check(replica(2, &["a", "b"], 0)), []);
        for other in [replica(2, &["a"], 0), replica(2, &["a", "b"], 1), replica(2, &["a", "b", "c"], 0)] {
            assert!(matches!(check(other)[..], [(Anomaly::DivergentReplicas, _)]));
        }
    }
}
