//! Reads the replicas of a partition from the brokers' log directories.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use milena_testkit::batch::Stored;
use milena_testkit::cluster::{Cluster, wait_for};
use milena_testkit::server::Server;

/// The attribute bit of a batch that holds a transaction marker.
const CONTROL_BATCH: i16 = 1 << 5;

/// The contents of one replica's segments.
#[derive(Debug, Clone)]
pub(super) struct ReplicaLog {
    pub(super) broker: i32,
    pub(super) bytes: Vec<u8>,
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
    pub(super) fn records(&self) -> Result<Vec<(i64, String)>> {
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

/// The directory of a broker's current replica, in whichever log directory it is.
pub(super) fn partition_dir(broker: &Server, topic: &str, partition: usize) -> Option<PathBuf> {
    broker.log_dirs().into_iter().map(|dir| dir.join(format!("{topic}-{partition}"))).find(|dir| dir.exists())
}

/// The files with this extension, sorted by name.
pub(super) fn files(dir: &Path, extension: &str) -> Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    paths.retain(|path| path.extension().is_some_and(|found| found == extension));
    paths.sort();
    Ok(paths)
}
