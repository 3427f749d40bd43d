//! A replica whose files end early after a clean shutdown has all records again before it is in sync or leads.

use std::path::{Path, PathBuf};

use milena_client::Record;
use milena_client::admin::NewTopic;
use milena_io::{Disk, FileExt, OpenMode, SimDisk};
use milena_sim::{Simulation, run};

use crate::cluster::replicas::read;
use crate::topology::{Node, Quorum, Topology};
use crate::watcher::Watcher;
use crate::workload::client;

/// The preferred leader of all partitions.
const SHORT: Node = "node-1";
const OTHERS: [Node; 2] = ["node-2", "node-3"];
const RECORDS: i64 = 12;
const RECORDS_PER_SEGMENT: i64 = 4;

/// A topic, and what happens to its directory.
type Loss = (&'static str, fn(&SimDisk, &Path));

const LOSSES: [Loss; 10] = [
    ("half", |disk, dir| shorten(disk, &segment(dir, 8), |len| len / 2)),
    ("torn", |disk, dir| shorten(disk, &segment(dir, 8), |len| len - 1)),
    ("empty", |disk, dir| shorten(disk, &segment(dir, 8), |_| 0)),
    ("zeros", |disk, dir| {
        let file = disk.open(&segment(dir, 8), OpenMode::Write).unwrap();
        file.write_at(&[0; 4], file.len().unwrap() - 4).unwrap();
    }),
    ("torn-without-snapshot", |disk, dir| {
        shorten(disk, &segment(dir, 8), |len| len - 1);
        disk.remove_file(&segment(dir, RECORDS).with_extension("snapshot")).unwrap();
    }),
    ("rolled-half", |disk, dir| shorten(disk, &segment(dir, 4), |len| len / 2)),
    ("oldest-gone", |disk, dir| disk.remove_file(&segment(dir, 0)).unwrap()),
    ("rolled-gone", |disk, dir| disk.remove_file(&segment(dir, 4)).unwrap()),
    ("newest-gone", |disk, dir| disk.remove_file(&segment(dir, 8)).unwrap()),
    ("directory-gone", |disk, dir| disk.remove_dir_all(dir).unwrap()),
];

fn segment(dir: &Path, base_offset: i64) -> PathBuf {
    dir.join(format!("{base_offset:020}.log"))
}

fn shorten(disk: &SimDisk, path: &Path, len: fn(u64) -> u64) {
    let file = disk.open(path, OpenMode::Write).unwrap();
    file.truncate(len(file.len().unwrap())).unwrap();
}

/// Starts three brokers and a controller, and writes three segments to each topic.
fn start(sim: &mut Simulation, losses: &'static [Loss], min_isr: u32) -> Watcher {
    let topology = Topology::new(4, 3, 1, Quorum::Static);
    topology.start(sim, "log.dirs=/data\nlog.roll.ms=1000\nlog.retention.ms=-1\n");
    sim.block_on(async move |clients| {
        let client = client(&clients);
        let producer = client.producer().build().unwrap();
        for (name, _) in losses {
            let configs = vec![("min.insync.replicas".to_owned(), min_isr.to_string())];
            let topic = NewTopic { assignments: vec![vec![1, 2, 3]], configs, ..NewTopic::named(*name) };
            client.admin().create_topics(vec![topic], false).await.unwrap();
            for offset in 0..RECORDS {
                let record = Record::to(name).timestamp(offset / RECORDS_PER_SEGMENT * 2000 + offset).value("value");
                producer.send(&record).await.unwrap().await.unwrap();
            }
        }
    });
    Watcher::start(sim, topology.brokers)
}

fn restart_short(sim: &mut Simulation, losses: &[Loss]) {
    sim.stop_node(SHORT);
    for (topic, lose) in losses {
        lose(sim.disk(SHORT), Path::new(&format!("/data/{topic}-0")));
    }
    sim.start_node(SHORT);
    sim.await_running(SHORT);
}

fn assert_whole(sim: &mut Simulation, watcher: &Watcher, nodes: &[Node]) {
    for partition in watcher.await_full_isr(sim).keys() {
        for node in nodes {
            let batches = read(sim.disk(node), partition).batches;
            let intact = batches.iter().filter(|(_, batch)| batch.ends_with(b"value\0"));
            let offsets = Vec::from_iter(intact.map(|(offset, _)| *offset));
            assert_eq!(offsets, Vec::from_iter(0..RECORDS), "{partition:?} on {node}");
        }
    }
}

#[test]
fn a_short_replica_fetches_its_missing_records_before_it_is_in_sync() {
    run(0, |sim| {
        let watcher = start(sim, &LOSSES, 2);
        restart_short(sim, &LOSSES);
        assert_whole(sim, &watcher, &[SHORT]);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_short_replica_that_stopped_last_and_returns_first_is_not_elected() {
    for loss in LOSSES.chunks(1) {
        run(0, |sim| {
            let watcher = start(sim, loss, 2);
            OTHERS.iter().for_each(|node| sim.stop_node(node));
            restart_short(sim, loss);
            restart_short(sim, &[]);
            OTHERS.iter().for_each(|node| sim.start_node(node));
            assert_whole(sim, &watcher, &[SHORT]);
        });
    }
}

#[test]
fn a_short_replica_that_alone_is_eligible_erases_nothing_and_is_restored() {
    run(0, |sim| {
        let watcher = start(sim, &LOSSES, 1);
        OTHERS.iter().for_each(|node| sim.stop_node(node));
        restart_short(sim, &LOSSES);
        OTHERS.iter().for_each(|node| sim.start_node(node));
        assert_whole(sim, &watcher, &OTHERS);
        assert_whole(sim, &watcher, &[SHORT]);
    });
}
