//! Machines that go silent or limp. The scenarios check the cause of each failover in the nodes' logs, and only report its
//! duration. Each gets a new cluster, because the nodes remember a broker's earlier trouble.

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use milena_testkit::client::{Event, RawClient};
use milena_testkit::cluster::{Cluster, EarlyStep, PartitionState};
use milena_testkit::server::Kind;
use milena_testkit::server::process::Process;
use milena_testkit::wait::poll;
use serde_json::json;

use self::Fault::{Inbound, Limp, Outbound, Pause, Unplugged};
use self::Role::{Follower, Leader};
use self::Victim::{Broker, Controller, Kafka};
use super::stage::{Stage, expect};
use super::{ALL, Group, Plan, Scenario};
use crate::cluster::Implementation;
use crate::cluster::network::CLIENTS;
use crate::cluster::requests::Replica;
use crate::cluster::workload::{INTERNAL_TOPICS, Timeouts, Workload};

/// The name that selects all of these scenarios that fit the cluster.
pub(crate) const MACHINES: &str = "machines";

/// For [`wait_for_probes`].
pub(super) const LOG_LEVELS: &str = "info,milena_broker::failover::probes=debug";

/// Kafka's defaults, in place of the test kit's timeouts. The scenarios of a follower have a longer session, so that no early
/// fencing can overtake the leader's step.
pub(super) fn settings(scenario: &str) -> [(&'static str, &'static str); 5] {
    [
        ("broker.session.timeout.ms", if scenario.ends_with("-follower") { "20000" } else { "9000" }),
        ("broker.heartbeat.interval.ms", "2000"),
        ("replica.lag.time.max.ms", "30000"),
        ("controller.quorum.fetch.timeout.ms", "2000"),
        ("controller.quorum.election.timeout.ms", "1000"),
    ]
}

const fn scenario(name: &'static str, run: fn(&mut Stage) -> Result<String>) -> Scenario {
    Scenario { name, run }
}

pub(super) const GROUPS: &[Group] = &[
    Group {
        needs: "three brokers on loopback, of which the first two are Milena",
        fits: |plan| {
            matches!(plan.layout.brokers, [Implementation::Milena, Implementation::Milena, _])
                && (plan.shape().0 == 1 || is_combined_milena(plan))
                && plan.network.is_none()
        },
        scenarios: &[
            scenario("paused-follower", |stage| run(stage, Pause, Broker, Follower, Timeouts::Default)),
            scenario("paused-leader", |stage| run(stage, Pause, Broker, Leader, Timeouts::Manual)),
        ],
    },
    Group {
        needs: "one controller-only node, and Kafka as the last of three brokers",
        fits: |plan| plan.shape().0 == 1 && matches!(plan.layout.brokers, [_, _, Implementation::Kafka]),
        scenarios: &[scenario("paused-kafka", |stage| run(stage, Pause, Kafka, Leader, Timeouts::Short))],
    },
    Group {
        needs: "three combined Milena nodes on loopback",
        fits: |plan| is_combined_milena(plan) && plan.network.is_none(),
        scenarios: &[
            scenario("silent-follower", silent_follower),
            scenario("silent-leader", silent_leader),
            scenario("silent-coordinator", silent_coordinator),
            scenario("paused-controller", |stage| run(stage, Pause, Controller, Leader, Timeouts::Manual)),
            scenario("paused-controller-follower", |stage| run(stage, Pause, Controller, Follower, Timeouts::Manual)),
            scenario("default-clients", |stage| run(stage, Pause, Broker, Leader, Timeouts::Default)),
            scenario("limping-follower", |stage| run(stage, Limp, Broker, Follower, Timeouts::Default)),
            scenario("limping-leader", |stage| run(stage, Limp, Broker, Leader, Timeouts::Default)),
        ],
    },
    Group {
        needs: "three combined Milena nodes in namespaces",
        fits: |plan| is_combined_milena(plan) && plan.network.is_some(),
        scenarios: &[
            scenario("unplugged-follower", |stage| run(stage, Unplugged, Broker, Follower, Timeouts::Default)),
            scenario("unplugged-leader", |stage| run(stage, Unplugged, Broker, Leader, Timeouts::Manual)),
            scenario("unplugged-controller", |stage| run(stage, Unplugged, Controller, Leader, Timeouts::Manual)),
            scenario("deaf-follower", |stage| run(stage, Inbound, Broker, Follower, Timeouts::Manual)),
            scenario("mute-leader", |stage| run(stage, Outbound, Broker, Leader, Timeouts::Manual)),
            scenario("deaf-controller", |stage| run(stage, Inbound, Controller, Leader, Timeouts::Manual)),
        ],
    },
];

fn is_combined_milena(plan: &Plan<'_>) -> bool {
    plan.shape() == (0, 3) && plan.layout.is_all_milena()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// SIGSTOP. The kernel still accepts connections and bytes.
    Pause,
    /// All of its packets are lost.
    Unplugged,
    /// The packets to it are lost.
    Inbound,
    /// The packets from it are lost.
    Outbound,
    Limp,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Victim {
    /// A Milena broker that is not the active controller.
    Broker,
    /// The active controller.
    Controller,
    /// Broker 3.
    Kafka,
}

/// The victim's role in all partitions, including those of the coordinators.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Follower,
    Leader,
}

/// The ids of the victim, of a broker that is not the active controller, and of the third broker.
fn choose(cluster: &Cluster, victim: Victim) -> Result<[i32; 3]> {
    let controller = cluster.wait_for_voters()?.leader;
    let mut ids = [1, 2, 3];
    ids.sort_by_key(|id| *id == controller);
    if victim != Broker {
        ids.rotate_right(1);
    }
    Ok(ids)
}

/// Waits until the Milena brokers have reached each other, which can take a heartbeat after their start. A broker that
/// was never reached gives no evidence, and is not replaced early.
fn wait_for_probes(stage: &Stage<'_>) -> Result<()> {
    // Kafka's controller names no peers.
    if matches!(stage.plan.layout.controllers, [Implementation::Kafka]) {
        return Ok(());
    }

    let brokers = ALL.iter().filter(|id| matches!(stage.cluster.node(**id).kind(), Kind::Milena(_)));
    for prober in brokers.clone() {
        for peer in brokers.clone().filter(|peer| *peer != prober) {
            let has_reached = || Ok(stage.cluster.node(*prober).log().contains(&format!("Reached broker {peer},")));
            poll(&format!("broker {prober} to reach broker {peer}"), has_reached, |has| *has)?;
        }
    }
    Ok(())
}

/// Creates a partition with these replicas, writes to it and pauses the victim.
fn write_and_pause(stage: &mut Stage<'_>, replicas: [i32; 3], victim: i32) -> Result<()> {
    stage.create_topic(&stage.topic, &[&replicas], &[("min.insync.replicas", "2")])?;
    Replica { broker: replicas[0], topic: &stage.topic, partition: 0 }.write(&stage.cluster, "before")?;
    wait_for_probes(stage)?;
    stage.cluster.node_mut(victim).pause()
}

/// A restarted broker returns to the ISR without a delay.
fn restart(stage: &mut Stage<'_>, victim: i32) -> Result<String> {
    stage.cluster.node_mut(victim).kill()?;
    stage.restore()?;
    stage.expect_identical_replicas(&stage.topic, 0).map(|()| String::new())
}

/// A write completes without a paused follower.
fn silent_follower(stage: &mut Stage<'_>) -> Result<String> {
    let [victim, leader, controller] = choose(&stage.cluster, Broker)?;
    write_and_pause(stage, [leader, controller, victim], victim)?;
    Replica { broker: leader, topic: &stage.topic, partition: 0 }.write(&stage.cluster, "during")?;
    expect_step(&stage.cluster, &[EarlyStep::Silent], victim)?;
    restart(stage, victim)
}

/// A paused leader is fenced, and Milena's client finds its successor without a timeout.
fn silent_leader(stage: &mut Stage<'_>) -> Result<String> {
    let replicas @ [victim, ..] = choose(&stage.cluster, Broker)?;
    write_and_pause(stage, replicas, victim)?;
    let Kind::Milena(binary) = &stage.plan.kinds.milena else { unreachable!("it is the binary under test") };
    let mut command = Command::new(binary);
    command.args(["produce", &stage.topic, "-b", &stage.cluster.bootstrap()]);
    command.args([
        "-X",
        "socket.connection.setup.timeout.ms=600000",
        "-X",
        "socket.connection.setup.timeout.max.ms=600000",
    ]);
    let mut producer = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::null()))?;
    writeln!(producer.child().stdin.take().context("its input is piped")?, "during")?;
    ensure!(producer.wait()?.success(), "the producer did not reach the new leader");
    expect_step(&stage.cluster, &[EarlyStep::Fenced], victim)?;
    restart(stage, victim)
}

/// A coordinator that wakes after its replacement gives no offsets, in the way that each client retries.
fn silent_coordinator(stage: &mut Stage<'_>) -> Result<String> {
    let replicas @ [victim, witness, _] = choose(&stage.cluster, Broker)?;
    stage.create_topic("__consumer_offsets", &[&replicas], &[("cleanup.policy", "compact")])?;
    let connect = |software: &str| -> Result<RawClient> {
        let mut client = RawClient::connect(stage.cluster.node(victim).addr())?;
        client.call("ApiVersions", 3, &json!({"clientSoftwareName": software, "clientSoftwareVersion": "1"}))?;
        milena_testkit::ready::group_coordinator(&mut client, "g")?;
        Ok(client)
    };
    let mut java = connect("apache-kafka-java")?;
    let mut librdkafka = connect("librdkafka")?;

    let correlation = during(stage, Pause, victim, |cluster| {
        let describe = || PartitionState::all(cluster.node(witness), "__consumer_offsets");
        poll("the failover", describe, |states| states[0].leader != victim)?;
        let request = json!({"groupId": "g", "topics": null});
        librdkafka.send("OffsetFetch", 7, &request)?;
        java.send("OffsetFetch", 7, &request)
    })?;

    expect(&java.receive("OffsetFetch", 7, correlation)?, &json!({"errorCode": 16}))?;
    ensure!(matches!(librdkafka.reaction()?, Event::Closed), "librdkafka got a response");
    stage.restore().map(|()| String::new())
}

/// Real clients go on without the victim, which returns after the fault.
fn run(stage: &mut Stage<'_>, fault: Fault, kind: Victim, role: Role, timeouts: Timeouts) -> Result<String> {
    let tested = &stage.plan.kinds.milena;
    let mut workload =
        Workload::start(&stage.cluster, tested, stage.plan.programs()?, &stage.topic, "consumer", timeouts)?;
    let [victim, witness, third] = choose(&stage.cluster, kind)?;
    let replicas = if role == Leader { [victim, witness, third] } else { [witness, third, victim] };
    for topic in INTERNAL_TOPICS.into_iter().chain([workload.topic()]) {
        stage.move_all_to(topic, &replicas)?;
    }
    workload.wait_for_progress("before the fault")?;

    let times = during(stage, fault, victim, |cluster| {
        let started = Instant::now();
        let is_left = |state: &PartitionState| match role {
            Follower => !state.isr.contains(&victim),
            Leader => [witness, third].contains(&state.leader),
        };
        let describe = || PartitionState::all(cluster.node(witness), workload.topic());
        poll("the failover", describe, |states| states.iter().all(is_left))?;
        let failover = started.elapsed();
        // These clients would wait for minutes. The deposed leader returns first, and responds to their old requests.
        if matches!((fault, role, timeouts), (Pause, Leader, Timeouts::Default)) {
            return Ok(format!("the cluster took {failover:.1?}"));
        }
        workload.wait_for_progress("during the fault")?;
        Ok(format!("the cluster took {failover:.1?}, {} {:.1?}", workload.slowest_client(), started.elapsed()))
    })?;
    expect_cause(stage, fault, role, victim)?;
    stage.restore()?;
    stage.cluster.wait_for_partitions(&stage.topic, "the victim's return", |_, state| state.is_in_sync())?;
    workload.wait_for_progress("after the fault")?;
    Ok(format!("{times}; {}", workload.finish(&stage.cluster)?))
}

fn during<T>(stage: &mut Stage<'_>, fault: Fault, victim: i32, work: impl FnOnce(&Cluster) -> Result<T>) -> Result<T> {
    wait_for_probes(stage)?;

    match fault {
        Pause => {
            stage.cluster.node_mut(victim).pause()?;
            let result = work(&stage.cluster);
            stage.cluster.node_mut(victim).resume().and(result)
        }
        Limp => {
            let _limp = stage.cluster.node(victim).limp()?;
            work(&stage.cluster)
        }
        Unplugged | Inbound | Outbound => {
            let network = stage.plan.network.context("the nodes run in namespaces")?;
            for host in ALL.iter().copied().filter(|id| *id != victim).chain([CLIENTS]) {
                if fault != Outbound {
                    network.cut(host, victim)?;
                }
                if fault != Inbound {
                    network.cut(victim, host)?;
                }
            }
            let result = work(&stage.cluster);
            network.heal().and(result)
        }
    }
}

fn expect_cause(stage: &Stage<'_>, fault: Fault, role: Role, victim: i32) -> Result<()> {
    let cluster = &stage.cluster;
    if matches!(stage.plan.layout.controllers, [Implementation::Kafka]) {
        let taken = EarlyStep::ALL.into_iter().find(|step| cluster.count_early(*step, ALL) > 0);
        ensure!(taken.is_none(), "a broker took the step {taken:?} under a Kafka controller");
        return Ok(());
    }
    if matches!(cluster.node(victim).kind(), Kind::Kafka(_)) {
        ensure!(cluster.count_early(EarlyStep::Fenced, &[victim]) == 0, "a Kafka broker was fenced early");
        return Ok(());
    }
    // On a busy machine, a limping process may miss its turns, and is then silent.
    let steps: &[EarlyStep] = match (fault, role) {
        (Limp, Follower) => &[EarlyStep::Slow, EarlyStep::Silent],
        (Limp, Leader) => &[EarlyStep::Demoted, EarlyStep::Fenced],
        (_, Follower) => &[EarlyStep::Silent],
        (_, Leader) => &[EarlyStep::Fenced],
    };
    expect_step(cluster, steps, victim)
}

fn expect_step(cluster: &Cluster, any_of: &[EarlyStep], victim: i32) -> Result<()> {
    let is_logged = || Ok(any_of.iter().any(|step| cluster.count_early(*step, &[victim]) > 0));
    poll(&format!("a node to log one of {any_of:?} for broker {victim}"), is_logged, |is| *is).map(drop)
}
