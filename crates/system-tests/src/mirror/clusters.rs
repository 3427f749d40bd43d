//! Kafka clusters as sources, whose brokers stop and whose leaders change.

use anyhow::{Context, Result, ensure};
use milena_testkit::cluster::{CONTROLLER_ID, Cluster};
use milena_testkit::server::Options;
use milena_testkit::wait::wait_for;
use serde_json::json;

use super::lab::Lab;
use super::records::{GROUP_KEY, Log, TRANSACTION_KEY, batch, find_coordinator};
use super::site::Site;
use crate::security::responses::{error, items};

/// The only broker of the source whose address the mirror is given.
const BOOTSTRAP: i32 = 1;
const PARTITIONS: [i32; 3] = [0, 1, 2];
const UNCLEAN_ELECTION: i8 = 1;

/// The source or the target: brokers under one controller.
struct Side<'a> {
    lab: &'a Lab,
    cluster: Cluster,
}

impl<'a> Side<'a> {
    fn start(lab: &'a Lab, name: &str, options: &Options, brokers: i32) -> Result<Self> {
        let node = |id: i32| options.clone().dir(&lab.dir.join(format!("{name}-{id}")));
        let cluster = Cluster::start(node(CONTROLLER_ID), (1..=brokers).map(node).collect())?;
        Ok(Self { lab, cluster })
    }

    fn broker(&self, id: i32) -> Site<'a> {
        Site { lab: self.lab, addr: self.cluster.node(id).addr() }
    }

    /// A partition at its current leader.
    fn log(&self, topic: &'a str, partition: i32) -> Result<Log<'a>> {
        let runs = |id: i32| id >= 0 && self.cluster.node(id).is_running();
        let states = self.cluster.wait_for_partitions(topic, "a leader that runs", |_, state| runs(state.leader))?;
        let state = states.get(usize::try_from(partition)?).context("no such partition")?;
        let log = Log { site: self.broker(state.leader), topic, partition };
        log.await_leader()?;
        Ok(log)
    }

    /// Gives each partition to another of its replicas.
    fn move_leaders(&self, topic: &str) -> Result<()> {
        let before = self.cluster.wait_for_preferred_leaders(topic)?;
        for (partition, state) in (0..).zip(&before) {
            let mut replicas = state.replicas.clone();
            replicas.rotate_left(1);
            self.cluster.reassign(topic, partition, Some(&replicas))?;
        }

        let is_preferred = |index: usize, id: i32| before[index].replicas[1] == id;
        self.cluster
            .wait_for_partitions(topic, "the new order", |index, state| is_preferred(index, state.replicas[0]))?;
        self.cluster.wait_for_preferred_leaders(topic).map(drop)
    }

    fn stop(&mut self, id: i32) -> Result<()> {
        self.cluster.node_mut(id).stop()?;
        self.cluster.wait_for_brokers()
    }

    fn restart(&mut self, id: i32) -> Result<()> {
        self.cluster.node_mut(id).start()?;
        self.cluster.wait_for_brokers()
    }
}

pub(super) fn leaders_move_and_the_bootstrap_broker_stops(lab: &Lab) -> Result<()> {
    let mut source = Side::start(lab, "source", &lab.kafka("source")?, 3)?;
    let mut target = Side::start(lab, "target", &lab.milena("target").set("default.replication.factor", "2"), 2)?;
    source.cluster.create_topic("orders", &[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]], &[("min.insync.replicas", "2")])?;
    target.broker(1).mirror(source.broker(BOOTSTRAP).addr)?;
    expect_progress(&source, &target, "first")?;

    // The record and the marker of this transaction have different leaders.
    let coordinator = source.broker(find_coordinator(source.broker(BOOTSTRAP), TRANSACTION_KEY, "aborted")?);
    let mut transaction = source.log("orders", 0)?.begin_with(coordinator, "aborted")?;
    source.move_leaders("orders")?;
    transaction.log = source.log("orders", 0)?;
    transaction.end(false)?;
    expect_progress(&source, &target, "source-leaders-moved")?;

    source.stop(BOOTSTRAP)?;
    expect_progress(&source, &target, "bootstrap-stopped")?;

    target.move_leaders("orders")?;
    expect_progress(&source, &target, "target-leaders-moved")?;

    // Afterwards, no process of the target has ever reached the bootstrap broker.
    for id in [1, 2] {
        target.stop(id)?;
        target.restart(id)?;
        target.cluster.wait_for_preferred_leaders("orders")?;
    }
    expect_progress(&source, &target, "target-restarted")?;

    let operator = target.broker(1);
    let verified = operator.run(&format!("mirror verify old --from {}", source.broker(2).addr))?;
    ensure!(verified.contains("no difference"), "{verified}");
    operator.run("mirror promote old --execute")?;
    for partition in PARTITIONS {
        let end = source.log("orders", partition)?.offsets()?.end;
        let offset = target.log("orders", partition)?.write("promoted")?;
        ensure!(offset == end, "orders-{partition} continues at {offset}, and the source ends at {end}");
    }

    let values = operator.values("orders")?;
    ensure!(values.len() == 6 * PARTITIONS.len() && !values.contains(&"aborted".to_owned()), "orders has {values:?}");
    Ok(())
}

/// The target follows a record in each partition, a new topic and a group's offset, all named after the step.
fn expect_progress<'a>(source: &Side<'a>, target: &Side<'a>, step: &'a str) -> Result<()> {
    let follow = || {
        for partition in PARTITIONS {
            source.log("orders", partition)?.write(step)?;
        }
        source.cluster.create_topic(step, &[&[2, 3]], &[])?;
        source.log(step, 0)?.write("a b")?;
        source.broker(2).run(&format!("group reset {step} --topic {step} --to 1 --execute"))?;

        for partition in PARTITIONS {
            await_copy(source.log("orders", partition)?, target)?;
        }
        await_copy(source.log(step, 0)?, target)?;
        let operator = target.broker(1);
        operator.await_complete()?;
        // A coordinator that has moved may still be loading.
        wait_for("the group", || {
            target.broker(find_coordinator(operator, GROUP_KEY, step)?).expect_offset(step, step, 1)
        })?;

        let mirror = operator.describe("old")?;
        ensure!(items(&mirror["partitions"]).iter().all(|it| it["halt"].is_null()), "a halt in {mirror}");
        Ok(())
    };
    follow().with_context(|| {
        let shown = target.broker(1).run("mirror describe old").unwrap_or_else(|error| format!("{error:#}"));
        format!("at the step {step}, with\n{shown}")
    })
}

/// Waits until the target's leader has the same records.
fn await_copy<'a>(original: Log<'a>, target: &Side<'a>) -> Result<()> {
    let Log { topic, partition, .. } = original;
    wait_for(&format!("the copy of {topic}-{partition}"), || original.expect_copy(target.log(topic, partition)?.site))
}

/// A topic, the records that only its old leader gets, and those that its new leader gets at the same offsets.
const DIVERGED: [(&str, &[&str], &[&str]); 3] = [
    ("shorter", &["lost"], &[]),
    ("replaced", &["lost"], &["other", "later"]),
    // A producer's retry has the same offset and timestamp, so only the leader epochs show this divergence.
    ("retried", &["lost", "retry"], &["other", "retry", "later"]),
];
/// It has an unclean election too, which loses nothing.
const INTACT: &str = "intact";

pub(super) fn an_unclean_election_halts(lab: &Lab) -> Result<()> {
    let mut source = Side::start(lab, "source", &lab.kafka("source")?, 2)?;
    let (mut server, target) = lab.start(lab.milena("target"))?;
    let topics = Vec::from_iter(DIVERGED.map(|(topic, ..)| topic).into_iter().chain([INTACT]));
    for topic in &topics {
        source.cluster.create_topic(topic, &[&[1, 2]], &[])?;
        source.log(topic, 0)?.write("common")?;
    }
    target.run(&format!("mirror create old --from {} --execute", source.cluster.bootstrap()))?;

    let retry = batch("retry")?;
    let write = |log: Log<'_>, word: &str| if word == "retry" { log.append(&retry, None) } else { log.write(word) };
    source.stop(2)?;
    for (topic, lost, _) in DIVERGED {
        for word in lost {
            write(source.log(topic, 0)?, word)?;
        }
    }
    for topic in &topics {
        source.log(topic, 0)?.await_copy(target)?;
    }

    // A target that runs would see each new leader's log while it is still shorter than the copy.
    server.stop()?;
    source.stop(1)?;
    source.restart(2)?;
    let partitions = Vec::from_iter(topics.iter().map(|topic| json!({"topic": topic, "partitions": [0]})));
    let election = json!({"electionType": UNCLEAN_ELECTION, "topicPartitions": partitions, "timeoutMs": 60_000});
    let response = source.cluster.call("ElectLeaders", 2, &election)?;
    ensure!(error(&response) == "NONE", "{response}");
    for (topic, _, replacements) in DIVERGED {
        for word in replacements {
            write(source.log(topic, 0)?, word)?;
        }
    }
    source.log(INTACT, 0)?.write("later")?;
    server.start()?;

    source.log(INTACT, 0)?.await_copy(target)?;
    for (topic, lost, _) in DIVERGED {
        target.await_halt(topic)?;
        target.expect_values(topic, &format!("common {}", lost.join(" ")))?;
    }
    let intact = target.partition(INTACT)?;
    ensure!(intact["halt"].is_null(), "{intact}");
    Ok(())
}
