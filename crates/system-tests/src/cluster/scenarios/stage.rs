//! The running cluster and the steps that scenarios share.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use milena_testkit::cluster::{CONTROLLER_ID, Cluster};
use milena_testkit::server::{Kind, Server};
use serde_json::Value;

use super::Plan;
use crate::cluster::requests::Replica;
use crate::cluster::{logs, quorum};

pub(super) struct Stage<'a> {
    pub(super) cluster: Cluster,
    pub(super) plan: &'a Plan<'a>,
    /// A topic name that only the running scenario uses.
    pub(super) topic: String,
}

impl Stage<'_> {
    /// Creates a topic that keeps its records, and waits until each partition's first replica serves it.
    pub(super) fn create_topic(&self, topic: &str, replicas: &[&[i32]], configs: &[(&str, &str)]) -> Result<()> {
        self.cluster.create_topic(topic, replicas, &[configs, &[("retention.ms", "-1")]].concat())?;
        self.wait_for_leaders(topic)
    }

    /// Waits until all replicas are in sync and each partition's first replica serves it.
    pub(super) fn wait_for_leaders(&self, topic: &str) -> Result<()> {
        for (partition, state) in self.cluster.wait_for_preferred_leaders(topic)?.iter().enumerate() {
            Replica { broker: state.leader, topic, partition }.wait_until_served(&self.cluster)?;
        }
        Ok(())
    }

    /// Moves each partition to these replicas, and makes the first one its leader.
    pub(super) fn move_to(&self, topic: &str, replicas: &[&[i32]]) -> Result<()> {
        for (partition, replicas) in (0..).zip(replicas) {
            self.cluster.reassign(topic, partition, Some(replicas))?;
        }
        self.cluster
            .wait_for_partitions(topic, "the new replicas", |index, state| state.replicas == replicas[index])?;
        self.wait_for_leaders(topic)
    }

    /// As [`Self::move_to`], with the same replicas for all partitions, once their ISRs are full.
    pub(super) fn move_all_to(&self, topic: &str, replicas: &[i32]) -> Result<()> {
        let partitions = self.cluster.wait_for_partitions(topic, "a full ISR", |_, state| state.is_in_sync())?;
        self.move_to(topic, &vec![replicas; partitions.len()])
    }

    /// Checks that the replicas of each partition hold the same batches from this offset on.
    pub(super) fn expect_identical_replicas(&self, topic: &str, from: i64) -> Result<()> {
        logs::expect_identical(&self.cluster, topic, from)
    }

    /// Sends the same request to two replicas, and returns the response if both give the same.
    pub(super) fn compare(
        &self,
        what: &str,
        replicas: [Replica<'_>; 2],
        mut request: impl FnMut(&Replica<'_>) -> Result<Value>,
    ) -> Result<Value> {
        let [first, second] = replicas.map(|replica| request(&replica).context(what.to_owned()));
        let (first, second) = (first?, second?);
        let [one, other] = replicas.map(|replica| self.cluster.node(replica.broker).kind().name());
        ensure!(first == second, "{what}:\n  {one}: {first}\n  {other}: {second}");
        Ok(first)
    }

    /// Makes a voter the active controller and runs `step`. It must stay so during the step.
    pub(super) fn led_by<T>(&mut self, leader: i32, step: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let epoch = quorum::elect(&mut self.cluster, leader)?.epoch;
        let name = self.cluster.node(leader).kind().name();
        let value = step(self).with_context(|| format!("with {name} as the leader"))?;
        let state = self.cluster.wait_for_quorum("a leader", |_| true)?;
        ensure!(state.epoch == epoch, "the quorum had an unplanned election after epoch {epoch}: {state:?}");
        Ok(value)
    }

    /// Controllers 100 and 101 as leader and follower, and the reverse. The order saves an election if possible.
    pub(super) fn voter_pairs(&self) -> Result<[(i32, i32); 2]> {
        let mut pairs = [(CONTROLLER_ID, CONTROLLER_ID + 1), (CONTROLLER_ID + 1, CONTROLLER_ID)];
        if self.cluster.wait_for_voters()?.leader == pairs[1].0 {
            pairs.reverse();
        }
        Ok(pairs)
    }

    /// Stops a node in a controlled shutdown.
    pub(super) fn stop(&mut self, id: i32) -> Result<&mut Server> {
        let node = self.cluster.node_mut(id);
        let status = node.stop()?;
        // A JVM reports the signal that stopped it.
        ensure!(status.success() || matches!(node.kind(), Kind::Kafka(_)), "{status}:\n{}", node.log_tail(10));
        Ok(node)
    }

    /// Runs one of Milena's commands, which must exit with `code`, and returns its JSON output.
    pub(super) fn milena(&self, arguments: &[&str], code: i32) -> Result<Value> {
        let Kind::Milena(binary) = &self.plan.kinds.milena else { unreachable!("it is the binary under test") };
        let output =
            Command::new(binary).args(arguments).args(["-o", "json", "-b", &self.cluster.bootstrap()]).output()?;
        let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        ensure!(output.status.code() == Some(code), "{arguments:?} ended with {}: {stdout}{stderr}", output.status);
        serde_json::from_str(&stdout).with_context(|| format!("{arguments:?}: {stdout}{stderr}"))
    }

    /// Describes the nodes that have exited by themselves.
    pub(super) fn crashes(&mut self) -> Vec<String> {
        let crashed = self.cluster.nodes_mut().filter_map(|node| {
            let status = node.exit_status().ok()??;
            Some(format!("{} on {} ended with {status}:\n{}", node.kind().name(), node.addr(), node.log_tail(10)))
        });
        crashed.collect()
    }

    /// The first panic in each node's log.
    pub(super) fn panics(&self) -> Vec<String> {
        let panic = |id| {
            let log = self.cluster.node(id).log();
            let lines: Vec<_> = log.lines().skip_while(|line| !line.contains("panicked")).take(2).collect();
            (!lines.is_empty()).then(|| format!("node {id}: {}", lines.join(" ")))
        };
        self.cluster.node_ids().into_iter().filter_map(panic).collect()
    }

    /// Brings back the cluster that the run started with.
    pub(super) fn restore(&mut self) -> Result<()> {
        for (id, implementation) in self.plan.layout.nodes() {
            let (node, kind) = (self.cluster.node_mut(id), &self.plan.kinds.kind(implementation));
            if node.pid().is_some() && node.kind() != kind {
                node.kill()?;
            }
            if node.pid().is_some() {
                node.resume()?;
            } else {
                node.set_kind(kind.clone());
                node.launch()?;
            }
        }
        self.cluster.nodes_mut().try_for_each(|node| node.wait_until_ready())?;
        let state = self.cluster.wait_for_voters()?;
        for id in self.cluster.controller_ids().into_iter().filter(|id| state.voter(*id).is_none()) {
            quorum::add_voter(&self.cluster, id)?;
        }
        self.cluster.wait_for_voters()?;
        self.cluster.wait_for_brokers()
    }
}

/// Partition 0 on broker 1 and partition 1 on broker 2.
pub(super) fn leaders(topic: &str) -> [Replica<'_>; 2] {
    [Replica { broker: 1, topic, partition: 0 }, Replica { broker: 2, topic, partition: 1 }]
}

/// Checks that a response has these fields.
pub(super) fn expect(response: &Value, fields: &Value) -> Result<()> {
    let mut expected = fields.as_object().context("the fields are an object")?.iter();
    ensure!(expected.all(|(name, value)| response[name] == *value), "expected {fields} in {response}");
    Ok(())
}
