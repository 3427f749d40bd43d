//! A wrong value in a small file of one broker reaches no other replica, although that broker alone may lead.

use std::path::Path;
use std::time::Duration;

use milena_client::Record;
use milena_client::admin::NewTopic;
use milena_io::{Disk, FileExt, OpenMode, SimDisk};
use milena_sim::{Crash, Simulation, run};

use crate::cluster::replicas::read;
use crate::topology::{Node, Quorum, Topology};
use crate::watcher::Watcher;
use crate::workload::client;

const NODES: [Node; 3] = ["node-1", "node-2", "node-3"];
const SETTINGS: &str = "log.dirs=/data\nlog.roll.ms=1000\nlog.retention.ms=-1\nlog.initial.task.delay.ms=0\n\
                        log.retention.check.interval.ms=500\nlog.cleaner.backoff.ms=200\n";

/// A file, the text before the wrong value, and the bytes that overwrite the value.
const WRONG_VALUES: [(&str, &str, &str); 8] = [
    ("log-start-offset-checkpoint", "0\n", "2\nplain 0 9\nsole 0 19\n"),
    ("replication-offset-checkpoint", "plain 0 ", "9"),
    ("recovery-point-offset-checkpoint", "plain 0 ", "9"),
    ("cleaner-offset-checkpoint", "compacted 0 ", "1"),
    ("compacted-0/cleaned-segments-checkpoint", "\n0 ", "9"),
    ("sole-0/partition.metadata", "topic_id: ", "xx"),
    ("plain-0/partition.metadata", "topic_id: ", "AnotherTopic"),
    ("meta.properties", "directory.id=", "xx"),
];

fn overwrite(disk: &SimDisk, (name, before, value): (&str, &str, &str)) {
    let file = disk.open(&Path::new("/data").join(name), OpenMode::Write).unwrap();
    let text = String::from_utf8(file.read_all(u64::MAX).unwrap()).unwrap();
    let at = text.find(before).unwrap_or_else(|| panic!("{name} has {text:?}")) + before.len();
    // A wrong directory id stays, so the next one must differ from it.
    let value = if text[at..].starts_with(value) { value.to_uppercase() } else { value.to_owned() };
    file.write_at(value.as_bytes(), at as u64).unwrap();
}

/// Writes segments of four records. Compaction leaves a gap at the end of the first.
fn start(sim: &mut Simulation) -> Watcher {
    let topology = Topology::new(4, 3, 1, Quorum::Static);
    topology.start(sim, SETTINGS);
    sim.block_on(async |clients| {
        let client = client(&clients);
        let producer = client.producer().build().unwrap();
        for (name, replicas, policy) in [("plain", 3, "delete"), ("sole", 1, "delete"), ("compacted", 3, "compact")] {
            let configs = [("cleanup.policy", policy), ("min.cleanable.dirty.ratio", "0")];
            let configs = configs.map(|(key, value)| (key.to_owned(), value.to_owned())).to_vec();
            let topic = NewTopic { assignments: vec![(1..=replicas).collect()], configs, ..NewTopic::named(name) };
            client.admin().create_topics(vec![topic], false).await.unwrap();
            for offset in 0..12 {
                let key = [offset.min(3) as u8];
                let record = Record::to(name).timestamp(offset / 4 * 2000 + offset).key(&key).value("value");
                producer.send(&record).await.unwrap().await.unwrap();
            }
        }
    });
    sim.run_for(Duration::from_secs(2));
    Watcher::start(sim, topology.brokers)
}

fn offsets(sim: &Simulation) -> Vec<Vec<i64>> {
    let replicated = NODES.into_iter().flat_map(|node| [(node, "plain"), (node, "compacted")]);
    let offsets =
        |(node, topic): (Node, &str)| read(sim.disk(node), &(topic.to_owned(), 0)).batches.into_keys().collect();
    replicated.chain([(NODES[0], "sole")]).map(offsets).collect()
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_wrong_value_on_the_last_leader_removes_no_record_anywhere() {
    run(0, |sim| {
        let watcher = start(sim);
        let before = offsets(sim);
        for is_killed in [false, true] {
            for wrong in WRONG_VALUES {
                NODES[1..].iter().for_each(|node| sim.stop_node(node));
                if is_killed {
                    sim.crash_node_now(NODES[0], Crash::Kill)
                } else {
                    sim.stop_node(NODES[0])
                }
                overwrite(sim.disk(NODES[0]), wrong);
                sim.start_node(NODES[0]);
                sim.await_running(NODES[0]);
                NODES[1..].iter().for_each(|node| sim.start_node(node));
                NODES.iter().for_each(|node| sim.await_running(node));
                watcher.await_full_isr(sim);
                sim.run_for(Duration::from_secs(2));
                assert_eq!(offsets(sim), before, "{wrong:?}, killed: {is_killed}");
            }
        }
    });
}
