//! Volumes that producers or other processes fill. A node that exits fails the run.

use std::path::Path;
use std::time::Duration;

use milena_client::admin::{ConfigChange, ConfigResource, NewTopic};
use milena_client::{Admin, Client, CommittedOffset, Error, Producer, Record, TopicPartition};
use milena_io::{Disk, SimDisk};
use milena_operations::recovery::Reports;
use milena_protocol::messages::FetchRequest;
use milena_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use milena_rpc::Peer;
use milena_sim::{ClientFactory, Crash, PORT, Simulation, run};

use crate::topology::{NODES, Quorum, Topology, id, node};

const SECOND: Duration = Duration::from_secs(1);
const FLOOR: u64 = 64 << 10;
const VALUE: &[u8] = &[7; 8000];
/// The numbers of nodes, brokers and controllers.
type Layout = (usize, usize, usize);
const SINGLE: Layout = (1, 1, 1);
const COMBINED: Layout = (3, 3, 3);
const SEPARATE: Layout = (4, 2, 2);

/// Runs a test with the topic `t`, which all brokers have and the first leads. It has one record.
fn with_cluster(layout: Layout, properties: &str, test: impl FnOnce(&mut Simulation, Topology) + Send) {
    run(0, |sim| {
        let (nodes, brokers, controllers) = layout;
        let topology = Topology::new(nodes, brokers, controllers, Quorum::Static);
        let properties = format!(
            "log.dirs=/data
            milena.log.min.free.bytes={FLOOR}
            offsets.topic.num.partitions=1
            offsets.topic.replication.factor={brokers}
            transaction.state.log.num.partitions=1
            transaction.state.log.replication.factor={brokers}
            {properties}"
        );
        topology.start(sim, &properties);
        create(sim, "t", vec![topology.brokers.iter().map(|it| id(it)).collect()]);
        write(sim, "t").unwrap();
        test(sim, topology);
    });
}

fn admin<T: 'static>(sim: &mut Simulation, call: impl AsyncFnOnce(Admin) -> T + 'static) -> T {
    sim.block_on(async move |clients| call(clients.build(Client::builder()).admin()).await)
}

fn create(sim: &mut Simulation, name: &'static str, assignments: Vec<Vec<i32>>) {
    let topic = NewTopic { assignments, ..NewTopic::named(name) };
    admin(sim, async |admin| admin.create_topics(vec![topic], false).await).unwrap().remove(0).1.unwrap();
}

fn delete(sim: &mut Simulation) {
    admin(sim, async |admin| admin.delete_topics(&["t".into()]).await).unwrap().remove(0).1.unwrap();
}

/// It gives up long before `file.delete.delay.ms` or the first regular run of retention.
fn producer(clients: &ClientFactory) -> Producer {
    let timeouts = [("request.timeout.ms", "2000"), ("delivery.timeout.ms", "8000")];
    clients
        .build(Client::builder().properties(timeouts).unwrap())
        .producer()
        .properties(timeouts)
        .unwrap()
        .build()
        .unwrap()
}

fn write(sim: &mut Simulation, topic: &'static str) -> Result<(), Error> {
    sim.block_on(async move |clients| producer(&clients).send(&Record::to(topic).value(VALUE)).await?.await.map(drop))
}

/// Writes to the partitions in turn until a record expires, and returns the bytes before it.
fn write_until_full(sim: &mut Simulation, topic: &'static str, partitions: u64) -> u64 {
    sim.block_on(async move |clients| {
        let producer = producer(&clients);
        for count in 0..1000 {
            let record = Record::to(topic).partition((count % partitions) as i32).value(VALUE);
            if let Err(error) = producer.send(&record).await.unwrap().await {
                assert!(format!("{error:?}").contains("milena.log.min.free.bytes"), "{error:?}");
                return count * VALUE.len() as u64;
            }
        }
        panic!("no write was rejected");
    })
}

/// Resizes a volume, which is how another process's files appear.
fn leave_free(disk: &SimDisk, root: &str, bytes: u64) {
    disk.set_capacity(Path::new(root), disk.used_bytes(Path::new(root)) + bytes);
}

/// The leader of `t`, and the size of its ISR.
fn leadership(sim: &mut Simulation) -> (i32, usize) {
    let topic = admin(sim, async |admin| admin.describe_topics(&["t".into()]).await).unwrap().remove(0).1.unwrap();
    (topic.partitions[0].leader.unwrap(), topic.partitions[0].in_sync.len())
}

/// The bytes of `t` that a consumer with `read_committed` gets.
fn read(sim: &mut Simulation) -> usize {
    let (leader, _) = leadership(sim);
    sim.block_on(async move |clients| {
        let partitions = vec![FetchPartition { partition_max_bytes: 1 << 20, ..Default::default() }];
        let topics = vec![FetchTopic { topic: "t".into(), partitions, ..Default::default() }];
        let request = FetchRequest { topics, isolation_level: 1, ..Default::default() };
        let mut peer = Peer::new(clients.connector(), "test".to_owned(), SECOND);
        let response = peer.call(node(leader), PORT, &request, 12).await.unwrap();
        response.decode().unwrap().responses[0].partitions[0].records.map_or(0, |records| records.bytes().len())
    })
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_producer_that_fills_all_volumes_stops_only_producers_until_records_are_deleted() {
    let delete_records = |sim: &mut Simulation| {
        admin(sim, async |it| it.delete_records(vec![(TopicPartition::new("t", 0), -1)]).await).remove(0).1.unwrap();
    };
    let shorten_retention = |sim: &mut Simulation| {
        let changes = vec![(ConfigResource::topic("t"), vec![ConfigChange::Set("retention.ms".into(), "1".into())])];
        admin(sim, async |admin| admin.alter_configs(changes, false).await).unwrap().remove(0).1.unwrap();
    };
    for layout in [SINGLE, COMBINED] {
        for remedy in [delete, delete_records, shorten_retention] {
            with_cluster(layout, "", |sim, Topology { brokers, .. }| {
                brokers.iter().for_each(|node| leave_free(sim.disk(node), "/", 4 * FLOOR));
                let written = write_until_full(sim, "t", 1);
                assert_eq!(leadership(sim), (1, brokers.len()));
                assert!(read(sim) as u64 > written);
                let space = admin(sim, async |admin| Reports::read(&admin, &[1]).await).spaces.remove(0);
                assert_eq!((&*space.path, space.is_full, &*space.growing[0].0), ("/data", true, "t"));
                let offsets = [(TopicPartition::new("t", 0), CommittedOffset::at(1))];
                admin(sim, async move |admin| admin.alter_offsets("new", &offsets).await).unwrap().remove(0).1.unwrap();
                create(sim, "other", vec![vec![1]]);
                remedy(sim);
                write(sim, "other").unwrap();
                assert!(brokers.iter().all(|node| sim.disk(node).overflows().is_empty()));
            });
        }
    }
}

#[test]
fn space_that_many_partitions_have_reserved_goes_to_records() {
    with_cluster(SINGLE, "", |sim, _| {
        create(sim, "wide", vec![vec![1]; 12]);
        leave_free(sim.disk("node-1"), "/", 16 * FLOOR);
        let written = write_until_full(sim, "wide", 12);
        assert!((29 * FLOOR / 2..15 * FLOOR).contains(&written), "{written}");
        assert!(sim.disk("node-1").overflows().is_empty());
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_full_leader_or_follower_leaves_the_writes_to_the_others_and_returns() {
    for (full, free, after) in
        [(1, 0, (2, 2)), (1, FLOOR - 1, (2, 2)), (3, 0, (1, 2)), (3, FLOOR / 2, (1, 2)), (3, FLOOR - 1, (1, 3))]
    {
        with_cluster(COMBINED, "", |sim, _| {
            leave_free(sim.disk(node(full)), "/", free);
            sim.run_for(SECOND);
            write(sim, "t").unwrap();
            sim.run_for(3 * SECOND);
            assert_eq!(leadership(sim), after, "{free} bytes on broker {full}");
            leave_free(sim.disk(node(full)), "/", 10 * FLOOR);
            sim.run_for(5 * SECOND);
            assert_eq!(leadership(sim).1, 3);
        });
    }
}

#[test]
fn the_leadership_passes_a_second_full_replica() {
    with_cluster(COMBINED, "", |sim, _| {
        NODES[..2].iter().for_each(|node| leave_free(sim.disk(node), "/", FLOOR - 1));
        sim.run_for(10 * SECOND);
        write(sim, "t").unwrap();
        assert_eq!(leadership(sim).0, 3);
    });
}

#[test]
fn an_open_transaction_commits_after_other_processes_have_filled_all_volumes() {
    with_cluster(COMBINED, "", |sim, topology| {
        let disks = Vec::from_iter(topology.brokers.iter().map(|node| sim.disk(node).clone()));
        sim.block_on(async move |clients| {
            let producer = clients.build(Client::builder()).producer().transactional_id("x").build().unwrap();
            let transaction = producer.begin().await.unwrap();
            transaction.send(&Record::to("t").value(VALUE)).await.unwrap().await.unwrap();
            disks.iter().for_each(|disk| leave_free(disk, "/", 0));
            tokio::time::sleep(3 * SECOND).await;
            transaction.commit().await.unwrap();
        });
        sim.run_for(3 * SECOND);
        assert_eq!((leadership(sim).1, read(sim) / VALUE.len()), (3, 2));
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn nodes_start_on_volumes_without_a_free_byte_and_serve_reads_and_deletions() {
    let apart = ("metadata.log.dir=/metadata", &["/data", "/metadata"][..]);
    let shared = ("log.dirs=/data,/more", &["/"][..]);
    for (layout, (properties, volumes)) in [(SINGLE, shared), (COMBINED, ("", &["/"])), (SEPARATE, apart)] {
        for is_killed in [false, true] {
            with_cluster(layout, properties, |sim, topology| {
                for node in topology.nodes {
                    if is_killed {
                        sim.crash_node_now(node, Crash::Kill)
                    } else {
                        sim.stop_node(node)
                    }
                    volumes.iter().for_each(|root| leave_free(sim.disk(node), root, 0));
                }
                topology.nodes.iter().for_each(|node| sim.start_node(node));
                topology.nodes.iter().for_each(|node| sim.await_running(node));
                sim.run_for(5 * SECOND);
                assert_eq!(read(sim) / VALUE.len(), 1);
                delete(sim);
                sim.run_for(3 * SECOND);
                for node in topology.brokers {
                    let entries = sim.disk(node).list(Path::new("/data")).unwrap();
                    assert!(entries.iter().all(|entry| !entry.name.starts_with("t-0")), "{node}: {entries:?}");
                }
            });
        }
    }
}
