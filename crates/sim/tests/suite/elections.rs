//! Elections after all three nodes have crashed.

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use milena_client::Record;
use milena_client::admin::NewTopic;
use milena_io::{Disk, FileExt, OpenMode};
use milena_protocol::messages::{DescribeLogDirsRequest, ElectLeadersRequest, MetadataRequest};
use milena_rpc::Peer;
use milena_sim::{ClientFactory, Crash, PORT, Simulation, run};

use crate::cluster::NO_SYNCS;
use crate::cluster::replicas::read;
use crate::topology::{NODES, Node, Quorum, Topology, node};
use crate::watcher::Watcher;
use crate::workload::client;

const RECORDS: i64 = 10;
const SEGMENT: &str = "/data/t-0/00000000000000000000.log";
/// Longer than a broker's session, and than the interval of the high watermark's checkpoint.
const A_WHILE: Duration = Duration::from_secs(12);

fn start(sim: &mut Simulation, replicas: &'static [i32], min_isr: u32) {
    start_in(sim, Topology::new(3, 3, 3, Quorum::Static), replicas, min_isr);
}

fn start_in(sim: &mut Simulation, topology: Topology, replicas: &'static [i32], min_isr: u32) {
    // The journal would restore the records that these tests take.
    topology.start(sim, &format!("log.dirs=/data\n{NO_SYNCS}"));
    sim.block_on(async move |clients| {
        let configs = vec![("min.insync.replicas".to_owned(), min_isr.to_string())];
        let topic = NewTopic { assignments: vec![replicas.to_vec()], configs, ..NewTopic::named("t") };
        client(&clients).admin().create_topics(vec![topic], false).await.unwrap();
    });
    write(sim, 0..RECORDS);
    sim.run_for(Duration::from_secs(1));
}

fn write(sim: &mut Simulation, offsets: Range<i64>) {
    sim.block_on(async move |clients| {
        let producer = client(&clients).producer().build().unwrap();
        for offset in offsets {
            assert_eq!(
                producer.send(&Record::to("t").value("value")).await.unwrap().await.unwrap().offset,
                Some(offset)
            );
        }
    });
}

/// A power loss that leaves this many records.
fn lose_power(sim: &mut Simulation, node: Node, records: i64) {
    sim.disk(node).sync_file_system(Path::new("/")).unwrap();
    sim.crash_node_now(node, Crash::PowerLoss);
    let file = sim.disk(node).open(Path::new(SEGMENT), OpenMode::Write).unwrap();
    file.truncate(file.len().unwrap() / RECORDS as u64 * records as u64).unwrap();
}

fn restart(sim: &mut Simulation, ids: &[i32]) {
    ids.iter().for_each(|id| sim.start_node(node(*id)));
    ids.iter().for_each(|id| sim.await_running(node(*id)));
}

fn peer(clients: &ClientFactory) -> Peer {
    Peer::new(clients.connector(), "test".to_owned(), A_WHILE)
}

fn leader_after(sim: &mut Simulation, wait: Duration, asked: i32) -> i32 {
    sim.run_for(wait);
    sim.block_on(async move |clients| {
        let request = MetadataRequest { topics: None, ..Default::default() };
        let mut peer = peer(&clients);
        let response = peer.call(node(asked), PORT, &request, 12).await.unwrap();
        response.decode().unwrap().topics[0].partitions[0].leader_id
    })
}

/// The conditions of a broker's replica, and the state of its election.
fn status(sim: &mut Simulation, broker: i32) -> Vec<String> {
    sim.block_on(async move |clients| {
        let request = DescribeLogDirsRequest { topics: Some(Vec::new()), include_recovery: true, ..Default::default() };
        let mut peer = peer(&clients);
        let response = peer.call(node(broker), PORT, &request, 4).await.unwrap();
        let response = response.decode().unwrap();
        let elections = response.leaderless.iter().map(|log| format!("{} waits for {:?}", log.best, log.awaited));
        response.conditions.iter().flatten().map(|it| it.kind.to_string()).chain(elections).collect()
    })
}

fn assert_records(sim: &mut Simulation, records: i64) {
    for partition in Watcher::start(sim, &NODES[..3]).await_full_isr(sim).keys() {
        for node in &NODES[..3] {
            assert_eq!(Vec::from_iter(read(sim.disk(node), partition).batches.into_keys()), Vec::from_iter(0..records));
        }
    }
}

#[test]
fn any_two_nodes_that_return_after_a_kill_wait_only_for_the_lease_of_an_absent_leader() {
    let combined = Topology::new(3, 3, 3, Quorum::Static);
    let separate = Topology::new(4, 3, 1, Quorum::Static);
    for (topology, returning, min_isr) in
        [(combined, [1, 2], 1), (combined, [2, 3], 1), (combined, [3, 1], 2), (separate, [2, 3], 1)]
    {
        run(0, |sim| {
            start_in(sim, topology, &[1, 2, 3], min_isr);
            NODES[..3].iter().for_each(|node| sim.crash_node_now(node, Crash::Kill));
            restart(sim, &returning);

            // To a new controller, an absent leader may only be cut off.
            let awaits_lease = topology.controllers.len() == 3 && !returning.contains(&1);
            let leader = leader_after(sim, Duration::from_millis(500), returning[0]);
            assert_eq!(returning.contains(&leader), !awaits_lease);
            if awaits_lease {
                assert!(returning.contains(&leader_after(sim, Duration::from_millis(1500), returning[0])));
            }
            write(sim, RECORDS..RECORDS + 1);
        });
    }
}

#[test]
fn two_nodes_that_lost_power_wait_for_the_third_also_after_further_restarts() {
    run(0, |sim| {
        start(sim, &[1, 2, 3], 2);
        [4, 6, RECORDS].into_iter().zip(NODES).for_each(|(records, node)| lose_power(sim, node, records));
        restart(sim, &[1, 2]);
        sim.stop_node(node(1));
        sim.crash_node_now(node(2), Crash::Kill);
        restart(sim, &[1, 2]);
        assert_eq!(leader_after(sim, A_WHILE, 1), -1);
        assert_eq!(status(sim, 1), ["2 waits for [3]"]);
        restart(sim, &[3]);
        assert_records(sim, RECORDS);
    });
}

#[test]
fn a_node_that_lost_its_end_and_returns_last_is_repaired() {
    run(0, |sim| {
        start(sim, &[1, 2, 3], 2);
        sim.run_for(A_WHILE);
        [5, RECORDS, RECORDS].into_iter().zip(NODES).for_each(|(records, node)| lose_power(sim, node, records));
        restart(sim, &[2, 3]);
        sim.run_for(A_WHILE);
        restart(sim, &[1]);
        assert_records(sim, RECORDS);
        assert_eq!(status(sim, 1), ["repaired"]);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_node_that_is_gone_for_good_is_awaited_only_if_it_has_records_that_the_others_lost() {
    for (replicas, records, leader) in [(&[1, 2, 3][..], RECORDS, 1), (&[1, 3], RECORDS, 1), (&[1, 3], 5, -1)] {
        run(0, |sim| {
            start(sim, replicas, 1);
            sim.crash_node_now(node(3), Crash::Kill);
            sim.run_for(A_WHILE);
            lose_power(sim, node(1), records);
            sim.crash_node_now(node(2), Crash::PowerLoss);
            restart(sim, &[1, 2]);
            assert_eq!(leader_after(sim, A_WHILE, 1), leader);
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn committed_records_that_an_operators_election_has_lost_are_reported_and_kept() {
    run(0, |sim| {
        start(sim, &[1, 2, 3], 2);
        sim.run_for(A_WHILE);
        [4, 6, RECORDS].into_iter().zip(NODES).for_each(|(records, node)| lose_power(sim, node, records));
        restart(sim, &[1, 2]);
        sim.run_for(A_WHILE);
        assert_eq!(status(sim, 2), ["incomplete", "2 waits for [3]"]);
        sim.block_on(async |clients| {
            let request = ElectLeadersRequest { election_type: 1, topic_partitions: None, timeout_ms: 1000 };
            peer(&clients).call(node(1), PORT, &request, 2).await.unwrap();
        });
        restart(sim, &[3]);
        assert_records(sim, 6);
        assert_eq!([2, 3].map(|broker| status(sim, broker)), [["lost", "unclean-election"], ["lost", "kept"]]);

        let cut = Path::new("/data/t-0/00000000000000000006.log.1.cut");
        let kept = sim.disk(node(3)).open(cut, OpenMode::Read).unwrap().read_all(u64::MAX).unwrap();
        assert!(milena_records::batches(&kept).map(|batch| batch.unwrap().base_offset()).eq(6..RECORDS));
        sim.stop_node(node(3));
        restart(sim, &[3]);
        sim.run_for(A_WHILE);
        assert_eq!(status(sim, 3), ["lost", "kept"]);
        sim.disk(node(3)).remove_file(cut).unwrap();
        sim.run_for(A_WHILE);
        assert_eq!(status(sim, 3), [""; 0]);
    });
}

#[test]
fn a_replica_is_no_longer_eligible_once_another_may_commit_alone() {
    run(0, |sim| {
        start_in(sim, Topology::new(4, 3, 1, Quorum::Static), &[1, 2], 1);
        NODES[..2].iter().for_each(|node| sim.set_suspended(node, true));
        assert_eq!(leader_after(sim, A_WHILE, 3), -1);
        sim.set_suspended(node(1), false);
        assert_eq!(leader_after(sim, A_WHILE, 3), 1);
        sim.stop_node(node(1));
        sim.set_suspended(node(2), false);
        assert_eq!(leader_after(sim, A_WHILE, 3), -1);
    });
}
