//! A broker gives up the partitions that it can't serve, and returns to them by itself.

use std::path::Path;
use std::time::Duration;

use milena_client::admin::NewTopic;
use milena_client::{Client, Record};
use milena_io::{Disk, Fault, FaultKind, StepKind};
use milena_protocol::messages::MetadataRequest;
use milena_rpc::Peer;
use milena_sim::{Crash, LinkFault, PORT, Simulation, run};

use crate::cluster::replicas::read;
use crate::topology::{Node, Quorum, Topology, active_controller};

const BROKERS: [Node; 3] = ["node-1", "node-2", "node-3"];
const SECOND: Duration = Duration::from_secs(1);
/// No follower leaves the ISR for its lag.
const PROPERTIES: &str =
    "log.dirs=/data\nmetadata.log.dir=/metadata\nmilena.log.stall.timeout.ms=4000\nreplica.lag.time.max.ms=600000\n";

/// Runs a test on three brokers and a controller. Broker 1 leads the topic `t`, which has one record.
fn with_cluster(properties: &str, test: impl FnOnce(&mut Simulation) + Send) {
    run(0, |sim| {
        Topology::new(4, 3, 1, Quorum::Static).start(sim, &format!("{PROPERTIES}{properties}"));
        create(sim, "t");
        assert!(write(sim, "t"));
        test(sim);
    });
}

fn create(sim: &mut Simulation, name: &'static str) {
    sim.block_on(async move |clients| {
        let topic = NewTopic { assignments: vec![vec![1, 2, 3]], ..NewTopic::named(name) };
        clients.build(Client::builder()).admin().create_topics(vec![topic], false).await.unwrap();
    });
}

/// Whether a record is acknowledged within 30 s.
fn write(sim: &mut Simulation, topic: &'static str) -> bool {
    sim.block_on(async move |clients| {
        let timeouts = [("request.timeout.ms", "2000"), ("delivery.timeout.ms", "30000")];
        let producer = clients
            .build(Client::builder().properties(timeouts).unwrap())
            .producer()
            .properties(timeouts)
            .unwrap()
            .build()
            .unwrap();
        producer.send(&Record::to(topic).value("value")).await.unwrap().await.is_ok()
    })
}

/// Waits until broker 2 reports a leader and an ISR of this size, and returns the leader.
fn await_isr(sim: &mut Simulation, name: &'static str, size: usize) -> i32 {
    sim.block_on(async move |clients| {
        let mut peer = Peer::new(clients.connector(), "test".to_owned(), SECOND);
        let request = MetadataRequest { topics: None, ..Default::default() };
        loop {
            tokio::time::sleep(SECOND).await;
            let response = peer.call("node-2", PORT, &request, 12).await.unwrap();
            let topics = response.decode().unwrap().topics;
            let partition = &topics.iter().find(|topic| topic.name.as_deref() == Some(name)).unwrap().partitions[0];
            if partition.leader_id >= 0 && partition.isr_nodes.len() == size {
                return partition.leader_id;
            }
        }
    })
}

fn assert_whole(sim: &mut Simulation, topic: &'static str, records: usize) {
    await_isr(sim, topic, 3);
    assert_eq!(BROKERS.map(|node| read(sim.disk(node), &(topic.to_owned(), 0)).batches.len()), [records; 3]);
}

fn fail(sim: &Simulation, node: Node, kind: FaultKind, on: StepKind, path: &str) {
    sim.disk(node).fail(Fault { kind, on, path_contains: path.to_owned(), times: u64::MAX });
}

fn fill(sim: &Simulation, node: Node) {
    fail(sim, node, FaultKind::NoSpace, StepKind::Write, "/data/");
}

fn start(sim: &mut Simulation, node: Node) {
    sim.start_node(node);
    sim.await_running(node);
}

#[test]
fn a_leader_or_follower_with_a_hung_fsync_leaves_the_isr_until_it_returns() {
    for node in ["node-1", "node-3"] {
        with_cluster("", |sim| {
            sim.hang_fsyncs(node, Some("t-0"));
            assert!(write(sim, "t"));
            await_isr(sim, "t", 2);
            sim.hang_fsyncs(node, None);
            assert_whole(sim, "t", 2);
        });
    }
}

#[test]
fn a_replica_that_was_given_up_returns_after_a_restart() {
    with_cluster("", |sim| {
        sim.hang_fsyncs("node-1", Some(""));
        assert!(write(sim, "t"));
        sim.crash_node_now("node-1", Crash::Kill);
        start(sim, "node-1");
        assert_whole(sim, "t", 2);
    });
}

#[test]
fn a_stall_of_all_disks_ends_by_itself() {
    with_cluster("", |sim| {
        BROKERS.iter().for_each(|node| sim.hang_fsyncs(node, Some("")));
        assert!(!write(sim, "t"));
        await_isr(sim, "t", 1);
        BROKERS.iter().for_each(|node| sim.hang_fsyncs(node, None));
        assert!(write(sim, "t"));
        await_isr(sim, "t", 3);
    });
}

#[test]
fn a_replica_that_was_given_up_is_elected_when_its_successor_fails() {
    with_cluster("", |sim| {
        sim.stop_node("node-1");
        sim.hang_fsyncs("node-2", Some(""));
        assert!(!write(sim, "t"));
        assert_eq!(await_isr(sim, "t", 1), 3);
        sim.crash_node_now("node-3", Crash::PowerLoss);
        sim.run_for(15 * SECOND);
        sim.hang_fsyncs("node-2", None);
        assert_eq!(await_isr(sim, "t", 1), 2);
    });
}

#[test]
fn a_pause_of_the_process_during_an_fsync_is_no_stall() {
    // With the default session, the pause alone would move the leadership.
    with_cluster("broker.session.timeout.ms=9001", |sim| {
        sim.hang_fsyncs("node-1", Some(""));
        sim.spawn("producer", async |clients| {
            let producer = clients.build(Client::builder()).producer().build().unwrap();
            producer.send(&Record::to("t").value("value")).await.unwrap().await.unwrap();
        });
        for (is_suspended, seconds) in [(false, 1), (true, 5), (false, 1)] {
            sim.set_suspended("node-1", is_suspended);
            sim.run_for(seconds * SECOND);
        }
        sim.hang_fsyncs("node-1", None);
        assert_eq!(await_isr(sim, "t", 3), 1);
    });
}

#[test]
fn a_full_follower_leaves_the_isr_until_there_is_space() {
    with_cluster("", |sim| {
        fill(sim, "node-3");
        assert!(write(sim, "t"));
        sim.disk("node-3").clear_faults();
        assert_whole(sim, "t", 2);
    });
}

#[test]
fn a_new_partition_whose_leader_is_full_gets_another() {
    with_cluster("", |sim| {
        fill(sim, "node-1");
        create(sim, "new");
        assert!(write(sim, "new"));
        sim.disk("node-1").clear_faults();
        assert_whole(sim, "new", 1);
    });
}

#[test]
fn a_broker_starts_with_a_full_disk_and_catches_up_when_there_is_space() {
    with_cluster("log.index.interval.bytes=1\nlog.roll.ms=1", |sim| {
        (0..2).for_each(|_| assert!(write(sim, "t")));
        sim.crash_node_now("node-1", Crash::Kill);
        create(sim, "new");
        fill(sim, "node-1");
        start(sim, "node-1");
        assert!(write(sim, "t") && write(sim, "new"));
        sim.run_for(3 * SECOND);
        sim.disk("node-1").clear_faults();
        assert_whole(sim, "t", 4);
        assert_whole(sim, "new", 1);
        assert_eq!(directories(sim, "node-1"), ["new-0", "t-0"]);
    });
}

#[test]
fn a_new_replica_avoids_a_full_or_failed_directory() {
    with_cluster("log.dirs=/data,/other", |sim| {
        sim.stop_node("node-3");
        fail(sim, "node-1", FaultKind::NoSpace, StepKind::Write, "/other/");
        create(sim, "new");
        fail(sim, "node-3", FaultKind::Io, StepKind::Read, "/other/");
        start(sim, "node-3");
        assert_eq!(await_isr(sim, "new", 3), 1);
        sim.disk("node-3").clear_faults();
    });
}

#[test]
fn a_broker_registers_with_the_next_controller_if_the_disk_of_the_active_one_fails() {
    run(0, |sim| {
        Topology::new(4, 3, 3, Quorum::Static).start(sim, &format!("{PROPERTIES}metadata.max.idle.interval.ms=0"));
        sim.stop_node("node-1");
        let fault = Fault { kind: FaultKind::Io, on: StepKind::Write, path_contains: "/metadata/".into(), times: 1 };
        sim.fail_disk(active_controller(sim), fault);
        sim.start_node("node-1");
        sim.await_running("node-1");
    });
}

#[test]
fn a_leader_that_its_followers_cannot_reach_resigns() {
    with_cluster("replica.lag.time.max.ms=3000", |sim| {
        BROKERS[1..].iter().for_each(|node| sim.disturb_link(node, "node-1", LinkFault::Hold));
        assert!(write(sim, "t"));
        sim.repair_links();
        assert_whole(sim, "t", 2);
    });
}

fn directories(sim: &Simulation, node: Node) -> Vec<String> {
    let entries = sim.disk(node).list(Path::new("/data")).unwrap();
    entries.into_iter().filter(|entry| entry.is_dir && !entry.name.starts_with("__")).map(|entry| entry.name).collect()
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn topics_that_were_deleted_while_a_broker_was_down_leave_its_disk() {
    let short_log =
        "metadata.log.max.snapshot.interval.ms=2000\nmetadata.log.segment.ms=1000\nmetadata.max.retention.bytes=1";
    for properties in ["", short_log] {
        run(0, |sim| {
            // The only voter would keep its whole log.
            Topology::new(4, 3, 3, Quorum::Static).start(sim, &format!("log.dirs=/data\n{properties}"));
            create(sim, "t");
            assert!(write(sim, "t"));
            create(sim, "gone");
            await_isr(sim, "gone", 3);
            sim.stop_node("node-3");
            sim.disk("node-3").create_dir(Path::new("/data/unknown-0")).unwrap();
            sim.block_on(async |clients| {
                clients.build(Client::builder()).admin().delete_topics(&["t".into(), "gone".into()]).await.unwrap();
            });
            create(sim, "t");
            sim.run_for(8 * SECOND);
            let offsets = |node| read(sim.disk(node), &("__cluster_metadata".to_owned(), 0)).batches.into_keys();
            let needs_snapshot = offsets("node-4").min().is_none_or(|start| Some(start) > offsets("node-3").max());
            assert_eq!(needs_snapshot, properties == short_log);
            start(sim, "node-3");
            sim.run_for(2 * SECOND);
            assert_whole(sim, "t", 0);
            let left = directories(sim, "node-3");
            assert!(matches!(&left[..], [t, stray] if t == "t-0" && stray.starts_with("unknown-0.")), "{left:?}");
        });
    }
}

fn fill_the_controllers_disk(sim: &mut Simulation) {
    let path_contains = "__cluster_metadata".to_owned();
    sim.fail_disk("node-4", Fault { kind: FaultKind::NoSpace, on: StepKind::Write, path_contains, times: u64::MAX });
}

#[test]
fn a_broker_starts_once_the_controller_can_write_again() {
    with_cluster("", |sim| {
        sim.stop_node("node-1");
        fill_the_controllers_disk(sim);
        sim.start_node("node-1");
        sim.run_for(5 * SECOND);
        sim.disk("node-4").clear_faults();
        sim.await_running("node-1");
        assert_whole(sim, "t", 1);
    });
}

#[test]
fn a_broker_stops_cleanly_while_the_controller_can_not_write() {
    with_cluster("", |sim| {
        fill_the_controllers_disk(sim);
        sim.stop_node("node-1");
        assert!(sim.disk("node-1").read_durable(Path::new("/data/.kafka_cleanshutdown")).is_some());
    });
}
