//! Unclean elections, and nodes that return to earlier copies of their disks.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use milena_client::Record;
use milena_client::admin::NewTopic;
use milena_io::{Disk, FileExt, OpenMode};
use milena_protocol::messages::{DescribeLogDirsRequest, ElectLeadersRequest};
use milena_records::batches;
use milena_rpc::Peer;
use milena_sim::{Backup, Crash, PORT, Simulation, run};

use crate::cluster::replicas::read;
use crate::topology::{NODES, Quorum, Topology, node};
use crate::watcher::Watcher;
use crate::workload::client;

/// Longer than a broker's session, and than the interval of the high watermark's checkpoint.
const A_WHILE: Duration = Duration::from_secs(12);
/// The batches of each [`write`].
const BATCHES: usize = 3;

/// Three brokers, and the topic `t` with the records of the writer `a`.
fn start(sim: &mut Simulation, nodes: usize, controllers: usize, quorum: Quorum) {
    Topology::new(nodes, 3, controllers, quorum).start(sim, "log.dirs=/data\n");
    create(sim, "t");
    write(sim, "a");
    sim.run_for(Duration::from_secs(1));
}

fn create(sim: &mut Simulation, name: &'static str) {
    sim.block_on(async move |clients| {
        let topic = NewTopic { assignments: vec![vec![1, 2, 3]], ..NewTopic::named(name) };
        client(&clients).admin().create_topics(vec![topic], false).await.unwrap();
    });
}

/// A new producer writes its name, which is one letter.
fn write(sim: &mut Simulation, writer: &'static str) {
    sim.block_on(async move |clients| {
        let producer = client(&clients).producer().build().unwrap();
        for _ in 0..BATCHES {
            producer.send(&Record::to("t").value(writer)).await.unwrap().await.unwrap();
        }
    });
}

fn kill(sim: &mut Simulation, ids: &[i32]) {
    ids.iter().for_each(|id| sim.crash_node_now(node(*id), Crash::Kill));
}

fn restart(sim: &mut Simulation, ids: &[i32]) {
    ids.iter().for_each(|id| sim.start_node(node(*id)));
    ids.iter().for_each(|id| sim.await_running(node(*id)));
}

/// Restarts a node cleanly, and lets it catch up.
fn bounce(sim: &mut Simulation, id: i32) {
    sim.stop_node(node(id));
    restart(sim, &[id]);
    sim.run_for(Duration::from_secs(3));
}

fn elect_uncleanly(sim: &mut Simulation, asked: i32) {
    sim.block_on(async move |clients| {
        let request = ElectLeadersRequest { election_type: 1, topic_partitions: None, timeout_ms: 1000 };
        Peer::new(clients.connector(), "test".to_owned(), A_WHILE).call(node(asked), PORT, &request, 2).await.unwrap();
    });
}

fn conditions(sim: &mut Simulation, broker: i32) -> Vec<String> {
    sim.block_on(async move |clients| {
        let request = DescribeLogDirsRequest { topics: Some(Vec::new()), include_recovery: true, ..Default::default() };
        let mut peer = Peer::new(clients.connector(), "test".to_owned(), A_WHILE);
        let response = peer.call(node(broker), PORT, &request, 4).await.unwrap();
        response.decode().unwrap().conditions.iter().flatten().map(|it| it.kind.to_string()).collect()
    })
}

fn move_metadata_away(sim: &Simulation, id: i32) {
    for name in ["__cluster_metadata-0", "metadata-log-checkpoint"] {
        sim.disk(node(id)).rename(&Path::new("/data").join(name), &Path::new("/").join(name)).unwrap();
    }
}

fn await_exit(sim: &mut Simulation, id: i32, remedy: &str) {
    sim.run_until("the node exits", |sim| sim.is_down(node(id)));
    let error = sim.exit_error(node(id)).unwrap();
    assert!(error.contains(remedy), "{error}");
}

/// The writer of each batch. Only the count of the headers follows a record's value.
fn writers(bytes: &[u8]) -> String {
    batches(bytes).map(Result::unwrap).map(|batch| char::from(batch.bytes()[batch.size() - 2])).collect()
}

fn names(sim: &Simulation, id: i32, dir: &str, suffix: &str) -> BTreeSet<String> {
    let entries = sim.disk(node(id)).list(Path::new(dir)).unwrap();
    entries.into_iter().filter(|it| it.name.ends_with(suffix)).map(|it| format!("{dir}/{}", it.name)).collect()
}

fn kept(sim: &Simulation, id: i32) -> String {
    let open = |path: &String| sim.disk(node(id)).open(Path::new(path), OpenMode::Read).unwrap();
    names(sim, id, "/data/t-0", ".cut").iter().map(|path| writers(&open(path).read_all(u64::MAX).unwrap())).collect()
}

/// Waits for a full ISR, and checks that the replicas are identical and that no epoch or producer id was used again.
fn agreed(sim: &mut Simulation) -> String {
    Watcher::start(sim, &NODES[..3]).await_full_isr(sim);
    let logs = [1, 2, 3].map(|id| read(sim.disk(node(id)), &("t".to_owned(), 0)).batches.into_values().flatten());
    let [log, second, third] = logs.map(Vec::from_iter);
    assert!(log == second && log == third, "{:?}", [log, second, third].map(|log| writers(&log)));
    let all = || batches(&log).map(Result::unwrap);
    assert!(all().is_sorted_by_key(|batch| batch.partition_leader_epoch()));
    assert_eq!(BTreeSet::from_iter(all().map(|batch| batch.producer_id())).len() * BATCHES, all().count());
    writers(&log)
}

#[test]
fn a_replica_that_returns_long_after_an_unclean_election_keeps_its_tail() {
    run(0, |sim| {
        start(sim, 4, 1, Quorum::Static);
        sim.stop_node(node(3));
        write(sim, "b");
        kill(sim, &[1, 2]);
        restart(sim, &[3]);
        sim.run_for(A_WHILE);
        elect_uncleanly(sim, 3);
        restart(sim, &[2]);
        write(sim, "c");
        [3, 2, 4].into_iter().for_each(|id| bounce(sim, id));
        restart(sim, &[1]);
        assert_eq!(agreed(sim), "aaaccc");
        assert_eq!([1, 2].map(|id| kept(sim, id)), ["bbb"; 2]);
        assert_eq!(conditions(sim, 1), ["kept"]);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn snapshots_that_are_seconds_apart_start_in_any_order_with_the_records_of_the_newest() {
    let orders: [(&[i32], &[i32]); 5] =
        [(&[1, 2], &[3]), (&[1, 3], &[2]), (&[3, 2], &[1]), (&[4, 5, 1], &[2, 6, 3]), (&[4, 6, 3], &[5, 1, 2])];
    for (seed, (first, later)) in (0..).zip(orders) {
        for quorum in [Quorum::Static, Quorum::Dynamic] {
            run(seed, |sim| {
                let nodes = first.len() + later.len();
                start(sim, nodes, 3, quorum);
                let mut backups = Vec::new();
                for (index, writer) in ["b", "c", "d"].into_iter().enumerate() {
                    write(sim, writer);
                    sim.run_for(Duration::from_secs(2));
                    backups.extend(NODES[index..nodes].iter().step_by(3).map(|it| (it, Backup::of(sim.disk(it)))));
                }
                backups.iter().for_each(|(node, backup)| sim.restore_node(node, backup));
                restart(sim, first);
                sim.run_for(A_WHILE);
                later.iter().for_each(|id| restart(sim, &[*id]));
                write(sim, "e");
                assert_eq!(agreed(sim), "aaabbbcccdddeee");
            });
        }
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn backups_of_nodes_that_were_stopped_in_turn_start_with_the_records_of_the_newest() {
    run(0, |sim| {
        start(sim, 3, 3, Quorum::Static);
        let backups = [(1, "b"), (2, "c"), (3, "d")].map(|(id, writer)| {
            write(sim, writer);
            sim.stop_node(node(id));
            let backup = Backup::of(sim.disk(node(id)));
            restart(sim, &[id]);
            sim.run_for(A_WHILE);
            backup
        });
        NODES.iter().zip(&backups).for_each(|(node, backup)| sim.restore_node(node, backup));
        restart(sim, &[1, 2]);
        sim.run_for(A_WHILE);
        restart(sim, &[3]);
        assert_eq!(agreed(sim), "aaabbbcccddd");
    });
}

#[derive(Clone, Copy, PartialEq)]
enum Brokers {
    Running,
    Stopped,
    WithoutMetadata,
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn restored_controllers_lose_no_record_although_a_stale_replica_starts_first() {
    use Brokers::*;
    for (controllers, brokers) in [(&[4][..], Running), (&[4], Stopped), (&[4], WithoutMetadata), (&[4, 5, 6], Running)]
    {
        run(0, |sim| {
            start(sim, 3 + controllers.len(), controllers.len(), Quorum::Static);
            let backups = Vec::from_iter(controllers.iter().map(|id| Backup::of(sim.disk(node(*id)))));
            create(sim, "later");
            [4, 1, 4, 2, 1].into_iter().for_each(|id| bounce(sim, id));
            sim.stop_node(node(3));
            write(sim, "b");
            for id in [1, 2] {
                if brokers == Running { sim.allow_exits(node(id)) } else { sim.stop_node(node(id)) }
            }
            controllers.iter().zip(&backups).for_each(|(id, backup)| sim.restore_node(node(*id), backup));
            restart(sim, controllers);
            match brokers {
                Running => (1..=2).for_each(|id| await_exit(sim, id, "start this node again")),
                WithoutMetadata => (1..=3).for_each(|id| move_metadata_away(sim, id)),
                Stopped => {}
            }
            restart(sim, &[3]);
            sim.run_for(A_WHILE);
            restart(sim, &[1, 2]);
            write(sim, "c");
            assert_eq!(agreed(sim), "aaabbbccc");
            assert_eq!([1, 2, 3].map(|id| names(sim, id, "/data", "-stray").len()), [1; 3]);
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_node_that_outlasts_the_rollback_of_a_majority_keeps_what_differs() {
    for (bounces, creates_topic) in [(0, false), (1, true), (4, false)] {
        run(0, |sim| {
            start(sim, 3, 3, Quorum::Static);
            let backups = [1, 2].map(|id| Backup::of(sim.disk(node(id))));
            (0..bounces).for_each(|round| bounce(sim, 1 + round % 2));
            if creates_topic {
                create(sim, "later");
            }
            write(sim, "b");
            sim.run_for(A_WHILE);
            kill(sim, &[3]);
            NODES.iter().zip(&backups).for_each(|(node, backup)| sim.restore_node(node, backup));
            restart(sim, &[1, 2]);
            sim.run_for(A_WHILE);
            elect_uncleanly(sim, 1);
            write(sim, "c");
            if creates_topic {
                sim.allow_exits(node(3));
                sim.start_node(node(3));
                await_exit(sim, 3, "move its __cluster_metadata-0");
                move_metadata_away(sim, 3);
            }
            restart(sim, &[3]);
            assert_eq!((agreed(sim), kept(sim, 3)), ("aaaccc".to_owned(), "bbb".to_owned()));
            assert_eq!(conditions(sim, 3), ["lost", "kept"]);
        });
    }
}

#[test]
fn records_of_an_epoch_that_was_issued_twice_are_compared() {
    run(0, |sim| {
        start(sim, 4, 1, Quorum::Static);
        [3, 2, 1, 4].into_iter().for_each(|id| sim.stop_node(node(id)));
        let backups = [1, 2, 4].map(|id| (node(id), Backup::of(sim.disk(node(id)))));
        restart(sim, &[4, 1]);
        restart(sim, &[2, 3]);
        write(sim, "b");
        sim.run_for(A_WHILE);
        kill(sim, &[3]);
        backups.iter().for_each(|(node, backup)| sim.restore_node(node, backup));
        restart(sim, &[4, 1]);
        restart(sim, &[2]);
        write(sim, "c");
        move_metadata_away(sim, 3);
        restart(sim, &[3]);
        assert_eq!((agreed(sim), kept(sim, 3)), ("aaaccc".to_owned(), "bbb".to_owned()));
    });
}
