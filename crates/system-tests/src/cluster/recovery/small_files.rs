//! Node 1 starts with wrong but well-formed values in the files that have no checksum. Each value has a topic with three
//! replicas and a topic with one.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use milena_testkit::wait::wait_for;

use self::Edit::{Checkpoint, Epoch, Index, TopicId};
use super::damage;
use super::records::Records;
use super::site::{ALL, Site};
use crate::cluster::logs;

#[derive(Clone, Copy)]
enum Edit {
    /// Adds to the epoch and to the start offset in the last entry of `leader-epoch-checkpoint`.
    Epoch(i64, i64),
    /// Sets the offset in a checkpoint of the log directory.
    Checkpoint(&'static str, usize),
    /// Replaces the id in `partition.metadata`.
    TopicId,
    /// Flips the lowest bit of a byte in the first index with this extension.
    Index(&'static str, usize),
}

const LOG_START: &str = "log-start-offset-checkpoint";

/// The topic's name, its cleanup policy, and the wrong value. Each log ends at offset 15.
const EDITS: [(&str, &str, Edit); 15] = [
    ("epoch-early", "compact", Epoch(0, -1)),
    ("epoch-late", "compact", Epoch(0, 1)),
    ("epoch-high", "delete", Epoch(4, 0)),
    ("start-inside", "delete", Checkpoint(LOG_START, 7)),
    ("start-beyond", "delete", Checkpoint(LOG_START, 95)),
    ("watermark-low", "delete", Checkpoint("replication-offset-checkpoint", 1)),
    ("watermark-beyond", "delete", Checkpoint("replication-offset-checkpoint", 95)),
    ("recovery-low", "delete", Checkpoint("recovery-point-offset-checkpoint", 1)),
    ("recovery-beyond", "delete", Checkpoint("recovery-point-offset-checkpoint", 95)),
    ("cleaner-inside", "compact", Checkpoint("cleaner-offset-checkpoint", 12)),
    ("cleaner-beyond", "compact", Checkpoint("cleaner-offset-checkpoint", 95)),
    ("topic-id", "delete", TopicId),
    ("index-offset", "delete", Index("index", 11)),
    ("index-position", "delete", Index("index", 7)),
    ("time-index", "delete", Index("timeindex", 2)),
];

const CANARY: &str = "canary";

/// The node shuts down cleanly, and returns as a follower.
pub(super) fn on_stopped_follower(site: &mut Site) -> Result<()> {
    run(site, |site| site.stop(1).map(|()| &ALL[..1]))
}

/// All nodes are killed while node 1 leads, so it recovers its logs and takes part in their elections.
pub(super) fn on_killed_leader(site: &mut Site) -> Result<()> {
    run(site, |site| site.cluster.kill_all().map(|()| ALL))
}

/// `stop` returns the nodes that it has stopped.
fn run(site: &mut Site, stop: fn(&mut Site) -> Result<&'static [i32]>) -> Result<()> {
    let canary = site.create(CANARY, ALL, &[])?;
    site.write(CANARY)?;
    let cases = prepare(site)?;
    let stopped = stop(site)?;
    for (topic, edit) in &cases {
        edit.apply(&site.partition_dir(1, topic), topic).with_context(|| topic.clone())?;
    }
    site.start(stopped)?;
    site.settle()?;
    if site.is_milena() {
        wait_for_scrubber(site, &canary)?;
        let health = site.json("cluster health --wait 120")?;
        ensure!(health["healthy"] == true && health["records_lost"] == false, "{health}");
    }
    for (topic, _) in &cases {
        site.cluster.wait_for_preferred_leaders(topic)?;
        site.write(topic)?;
    }
    Ok(())
}

/// Gives each topic three segments in two leader epochs, and node 1 as its leader.
fn prepare(site: &mut Site) -> Result<Vec<(String, Edit)>> {
    let mut cases = Vec::new();
    for (name, policy, edit) in EDITS {
        for (topic, replicas) in [(name.to_owned(), ALL), (format!("{name}-sole"), &[1])] {
            site.create(&topic, replicas, &[("cleanup.policy", policy), ("index.interval.bytes", "1")])?;
            cases.push((topic, edit));
        }
    }
    site.restart(1)?;
    for (topic, _) in &cases {
        site.cluster.wait_for_preferred_leaders(topic)?;
        site.write(topic)?;
        site.write(topic)?;
    }
    Ok(cases)
}

/// Node 1 has checked all its logs once it has found and repaired the same batch twice.
fn wait_for_scrubber(site: &Site, canary: &Records) -> Result<()> {
    for _ in 0..2 {
        damage::corrupt(site, &[1], CANARY, canary)?;
        wait_for("the scrubber", || logs::expect_identical(&site.cluster, CANARY, 0))?;
    }
    Ok(())
}

impl Edit {
    fn apply(self, dir: &Path, topic: &str) -> Result<()> {
        match self {
            Epoch(epochs, offsets) => {
                let path = dir.join("leader-epoch-checkpoint");
                let text = fs::read_to_string(&path)?;
                let (rest, entry) = text.trim_end().rsplit_once('\n').context("no header")?;
                let (epoch, start) = entry.split_once(' ').context("no entry")?;
                fs::write(
                    path,
                    format!("{rest}\n{} {}\n", epoch.parse::<i64>()? + epochs, start.parse::<i64>()? + offsets),
                )?;
            }
            Checkpoint(name, offset) => set_checkpoint(&dir.with_file_name(name), topic, offset)?,
            TopicId => {
                let path = dir.join("partition.metadata");
                let mut bytes = fs::read(&path)?;
                let letter = bytes.iter_mut().nth_back(10).context("no id")?;
                *letter = if *letter == b'B' { b'C' } else { b'B' };
                fs::write(path, bytes)?;
            }
            Index(extension, position) => {
                let path = dir.join(format!("{:020}.{extension}", 0));
                let mut bytes = fs::read(&path)?;
                *bytes.get_mut(position).context("the index is too short")? ^= 1;
                fs::write(path, bytes)?;
            }
        }
        Ok(())
    }
}

/// Sets the offset of a topic's partition in a checkpoint file, which need not exist.
pub(super) fn set_checkpoint(path: &Path, topic: &str, offset: usize) -> Result<()> {
    let text = fs::read_to_string(path).unwrap_or_default();
    let entry = format!("{topic} 0 {offset}");
    let others = text.lines().skip(2).filter(|line| line.split(' ').next() != Some(topic));
    let entries: Vec<_> = others.chain([entry.as_str()]).collect();
    Ok(fs::write(path, format!("0\n{}\n{}\n", entries.len(), entries.join("\n")))?)
}
