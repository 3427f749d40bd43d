//! The cluster of one accident, and the steps that work on both Kafka and Milena.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use milena_testkit::batch::{Batch, Record};
use milena_testkit::cluster::{CONTROLLER_ID, Cluster, Quorum};
use milena_testkit::server::{Kind, Options};
use milena_testkit::system;
use milena_testkit::wait::{poll, wait_for};
use serde_json::Value;

use super::records::{self, Records};
use crate::cluster::logs;
use crate::cluster::requests::{Replica, TIMESTAMP, serving_leaders};
use crate::small_disk::SmallDisk;
use crate::tools::java::{ToolOutput, run_output};

/// The topic of an accident that needs only one.
pub(super) const TOPIC: &str = "orders";
pub(super) const ALL: &[i32] = &[1, 2, 3];
/// The records of one [`Site::write`].
pub(super) const STEP: usize = 5;

#[derive(Clone, Copy)]
pub(super) enum Roles {
    /// Three nodes with both roles.
    Combined,
    /// Two brokers and one controller.
    Separate,
}

/// A cluster whose topics have one partition each.
pub(super) struct Site {
    pub(super) cluster: Cluster,
    /// The disks that must outlive the nodes.
    pub(super) disks: Vec<SmallDisk>,
    /// Milena's binary, whose commands also operate Kafka.
    pub(super) binary: PathBuf,
    topics: BTreeSet<String>,
    /// The acknowledged records that Milena must serve in the end.
    to_serve: Records,
    /// Those that it may have in `*.cut` files instead.
    to_keep: Records,
    writes: i64,
}

impl Site {
    pub(super) fn new(node: Options, binary: &Path, roles: Roles) -> Result<Self> {
        let node = node.set("auto.create.topics.enable", "false").set("log.segment.delete.delay.ms", "100");
        let cluster = match roles {
            Roles::Combined => Cluster::with_quorum(Quorum::Static, Vec::new(), vec![node; 3])?,
            Roles::Separate => Cluster::start(node.clone(), vec![node; 2])?,
        };
        Ok(Self {
            cluster,
            disks: Vec::new(),
            binary: binary.to_owned(),
            topics: BTreeSet::new(),
            to_serve: Records::new(),
            to_keep: Records::new(),
            writes: 0,
        })
    }

    pub(super) fn is_milena(&self) -> bool {
        matches!(self.cluster.node(1).kind(), Kind::Milena(_))
    }

    /// Creates a topic in which each write starts a segment, and writes to it.
    pub(super) fn create(&mut self, topic: &str, replicas: &[i32], configs: &[(&str, &str)]) -> Result<Records> {
        let min_isr = if replicas.len() > 2 { "2" } else { "1" };
        let common = [("retention.ms", "-1"), ("segment.ms", "100"), ("min.insync.replicas", min_isr)];
        self.cluster.create_topic(topic, &[replicas], &[configs, &common].concat())?;
        self.topics.insert(topic.to_owned());
        self.write(topic)
    }

    /// Writes [`STEP`] batches of one record with acks=all.
    pub(super) fn write(&mut self, topic: &str) -> Result<Records> {
        self.write_value(topic, "value")
    }

    pub(super) fn write_value(&mut self, topic: &str, value: &str) -> Result<Records> {
        let leader = serving_leaders(&self.cluster, topic)?[0];
        self.writes += 1;
        let keys: Records = (0..STEP).map(|index| format!("{topic}/{}/{index}", self.writes)).collect();
        for key in &keys {
            let batch = Batch::new(TIMESTAMP + self.writes * 1000, vec![Record::text(0, 0, key, value)]);
            leader.write_batch(&self.cluster, &batch)?;
        }
        self.to_serve.extend(keys.clone());
        Ok(keys)
    }

    /// Accepts the loss of these records, unless Kafka serves them.
    pub(super) fn allow_loss(&mut self, records: &Records) {
        self.to_serve = &self.to_serve - records;
        self.to_keep = &self.to_keep - records;
    }

    /// Accepts these records in `*.cut` files.
    pub(super) fn allow_cut(&mut self, records: &Records) {
        self.allow_loss(records);
        self.to_keep.extend(records.clone());
    }

    pub(super) fn partition_dir(&self, broker: i32, topic: &str) -> PathBuf {
        self.cluster.node(broker).data_dir().join(format!("{topic}-0"))
    }

    pub(super) fn stop(&mut self, id: i32) -> Result<()> {
        self.cluster.node_mut(id).stop()?;
        self.cluster.wait_for_brokers()
    }

    /// Starts nodes together, and waits until they respond.
    pub(super) fn start(&mut self, ids: &[i32]) -> Result<()> {
        ids.iter().try_for_each(|id| self.cluster.node_mut(*id).launch())?;
        ids.iter().try_for_each(|id| self.cluster.node_mut(*id).wait_until_ready())
    }

    /// Restarts a node on a small disk of its own, and returns the path of that.
    pub(super) fn move_to_small_disk(&mut self, id: i32) -> Result<PathBuf> {
        let disk = SmallDisk::mount()?;
        let path = disk.path();
        self.disks.push(disk);
        self.stop(id)?;
        let dir = self.cluster.node(id).data_dir();
        system::run(Command::new("mv").arg(&dir).arg(&path))?;
        std::os::unix::fs::symlink(path.join("data"), &dir)?;
        self.start(&[id])?;
        self.settle().map(|()| path)
    }

    pub(super) fn restart(&mut self, id: i32) -> Result<()> {
        self.stop(id)?;
        self.start(&[id])?;
        self.settle()
    }

    /// Waits until each topic is served, and exactly its running replicas are in sync.
    pub(super) fn settle(&self) -> Result<()> {
        self.cluster.wait_for_brokers()?;
        for topic in &self.topics {
            self.cluster.wait_for_partitions(topic, "an ISR of the running replicas", |_, state| {
                state.replicas.iter().all(|id| state.isr.contains(id) == self.cluster.node(*id).is_running())
            })?;
            serving_leaders(&self.cluster, topic)?;
        }
        Ok(())
    }

    /// Makes the first of these replicas the leader.
    pub(super) fn reorder(&self, topic: &str, replicas: &[i32]) -> Result<()> {
        self.cluster.reassign(topic, 0, Some(replicas))?;
        self.cluster.wait_for_partitions(topic, "the new order", |_, state| state.replicas == replicas)?;
        self.cluster.wait_for_preferred_leaders(topic).map(drop)
    }

    /// Runs one of Milena's commands.
    pub(super) fn try_run(&self, line: &str) -> Result<ToolOutput> {
        run_output(Command::new(&self.binary).args(line.split(' ')).args([
            "--timeout",
            "60",
            "-b",
            &self.cluster.bootstrap(),
        ]))
    }

    /// Runs a command that must succeed, and returns its output.
    pub(super) fn run(&self, line: &str) -> Result<String> {
        let output = self.try_run(line)?;
        ensure!(output.code == 0, "{line}: {output:?}");
        Ok(output.out)
    }

    /// The JSON output of a command, whatever its exit code.
    pub(super) fn json(&self, line: &str) -> Result<Value> {
        let output = self.try_run(&format!("{line} -o json"))?;
        serde_json::from_str(&output.out).with_context(|| format!("{line}: {output:?}"))
    }

    /// Gives up on the stopped brokers.
    pub(super) fn recover(&self) -> Result<()> {
        self.cluster.wait_for_brokers()?;
        let is_planned = |plan: &Value| {
            plan["partitions"]
                .as_array()
                .is_some_and(|all| all.iter().all(|it| it["candidate"].is_i64() && it["error"].is_null()))
        };
        poll("a candidate for each election", || self.json("cluster recover"), is_planned)?;
        self.run("cluster recover --execute")?;
        self.settle()
    }

    /// On Milena, waits until `cluster health` reports this condition of a replica of [`TOPIC`], with `text` in its detail.
    pub(super) fn expect_condition(&self, broker: i32, kind: &str, text: &str) -> Result<()> {
        if !self.is_milena() {
            return Ok(());
        }
        wait_for(&format!("the condition {kind} on broker {broker}"), || {
            let health = self.json("cluster health")?;
            let all = health["conditions"].as_array().into_iter().flatten();
            let mut found = all.filter(|it| it["topic"] == TOPIC && it["broker"] == broker && it["kind"] == kind);
            ensure!(found.any(|it| it["detail"].to_string().contains(text)), "{health}");
            Ok(())
        })
    }

    /// The records of whichever brokers act as leaders.
    pub(super) fn served(&self) -> Records {
        let brokers =
            self.cluster.node_ids().into_iter().filter(|id| *id < CONTROLLER_ID && self.cluster.node(*id).is_running());
        let replicas =
            brokers.flat_map(|broker| self.topics.iter().map(move |topic| Replica { broker, topic, partition: 0 }));
        replicas.flat_map(|replica| records::served_by(&self.cluster, replica).unwrap_or_default()).collect()
    }

    /// Checks that no record is missing, that the replicas are identical, and that no node has panicked.
    pub(super) fn expect_no_harm(&self) -> Result<()> {
        self.settle()?;
        let served = wait_for("the acknowledged records", || {
            let served = self.served();
            ensure!(self.to_serve.is_subset(&served), "{:?} are not served", &self.to_serve - &served);
            Ok(served)
        })?;
        let destroyed = &(&self.to_keep - &served) - &records::in_cut_files(&self.cluster)?;
        ensure!(destroyed.is_empty(), "{destroyed:?} are neither served nor in a *.cut file");
        for topic in &self.topics {
            wait_for(&format!("identical replicas of {topic}"), || logs::expect_identical(&self.cluster, topic, 0))?;
        }
        for id in self.cluster.node_ids() {
            ensure!(!self.cluster.node(id).log().contains("panicked"), "node {id} has panicked");
        }
        Ok(())
    }
}
