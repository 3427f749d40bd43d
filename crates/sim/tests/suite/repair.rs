//! Damaged replicas heal each other, and compaction brings no deleted key back.

mod conditions;
mod consumers;
mod gaps;
mod healing;
mod small_files;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use milena_client::admin::{CommittedOffset, NewTopic, ReplicaMove};
use milena_client::{Record, TopicPartition};
use milena_io::{Disk, Fault, FaultKind, FileExt, OpenMode, StepKind};
use milena_protocol::messages::DescribeLogDirsRequest;
use milena_records::Batch;
use milena_rpc::Peer;
use milena_sim::{Crash, PORT, Simulation, run};

use crate::cluster::replicas::read;
use crate::topology::{Node, Quorum, Topology};
use crate::watcher::Watcher;
use crate::workload::client;

const NODES: [Node; 3] = ["node-1", "node-2", "node-3"];
const COMPACTED: [(&str, &str); 3] =
    [("cleanup.policy", "compact"), ("delete.retention.ms", "100"), ("min.cleanable.dirty.ratio", "0")];
const NO_SCRUBBER: &str = "milena.log.scrubber.bytes.per.second=0\n";
/// Bytes of a batch in its length and in its records.
const LENGTH: u64 = 8;
const RECORD: u64 = 65;

/// Starts three brokers and a controller, and writes the keys 0 to 15 to the topic `t`.
fn start(sim: &mut Simulation, settings: &str, configs: &'static [(&str, &str)]) -> Watcher {
    start_in(sim, Topology::new(4, 3, 1, Quorum::Static), settings, configs)
}

fn start_single_node(sim: &mut Simulation, settings: &str, configs: &'static [(&str, &str)]) -> Watcher {
    start_in(sim, Topology::new(1, 1, 1, Quorum::Static), &format!("min.insync.replicas=1\n{settings}"), configs)
}

fn start_in(sim: &mut Simulation, topology: Topology, settings: &str, configs: &'static [(&str, &str)]) -> Watcher {
    let replicas = Vec::from_iter(1..=topology.brokers.len() as i32);
    let common =
        "log.dirs=/data\nlog.roll.ms=1000\nlog.retention.ms=-1\nlog.cleaner.backoff.ms=200\nmin.insync.replicas=2";
    topology.start(sim, &format!("{common}\n{settings}"));
    sim.block_on(async move |clients| {
        let configs = configs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let topic = NewTopic { assignments: vec![replicas], configs, ..NewTopic::named("t") };
        client(&clients).admin().create_topics(vec![topic], false).await.unwrap();
    });
    write(sim, 0..16, |offset| (offset, true));
    Watcher::start(sim, topology.brokers)
}

/// Writes segments of eight batches. `content` gives an offset's key, and whether it has a value.
fn write(sim: &mut Simulation, offsets: Range<i64>, content: fn(i64) -> (i64, bool)) {
    sim.block_on(async move |clients| {
        let producer = client(&clients).producer().build().unwrap();
        for offset in offsets {
            let (key, has_value) = content(offset);
            let key = [key as u8];
            let record = Record::to("t").timestamp(offset / 8 * 2000 + offset).key(&key);
            producer.send(&if has_value { record.value("value") } else { record }).await.unwrap().await.unwrap();
        }
    });
}

/// Makes the cleaner pass the whole log three times.
fn clean(sim: &mut Simulation, from: i64) {
    for start in (from..).step_by(8).take(3) {
        write(sim, start..start + 8, |_| (100, true));
        sim.run_for(Duration::from_secs(1));
    }
}

fn batches(sim: &Simulation, node: Node) -> BTreeMap<i64, Vec<u8>> {
    read(sim.disk(node), &("t".to_owned(), 0)).batches
}

/// Whether each record of a key has a value.
fn versions(sim: &Simulation, node: Node, key: u8) -> Vec<bool> {
    let batches = batches(sim, node);
    let records = batches.values().flat_map(|bytes| Batch::parse(bytes).unwrap().plain_records().unwrap());
    records.map(Result::unwrap).filter(|record| record.key == Some(&[key])).map(|it| it.value.is_some()).collect()
}

fn segment(base_offset: i64) -> PathBuf {
    PathBuf::from(format!("/data/t-0/{base_offset:020}.log"))
}

fn flip(sim: &Simulation, node: Node, offset: i64, byte: u64) {
    let base_offset = offset / 8 * 8;
    let position: usize = batches(sim, node).range(base_offset..offset).map(|(_, batch)| batch.len()).sum();
    sim.disk(node).flip_bit(&segment(base_offset), position as u64 + byte, 1);
}

fn damage(sim: &Simulation, node: Node) -> Option<String> {
    let bytes = sim.disk(node).read_durable(Path::new("/data/t-0/damage-checkpoint"))?;
    Some(String::from_utf8(bytes).unwrap())
}

/// Long enough for a pass of the scrubber, and for a last resort.
fn await_repairs(sim: &mut Simulation) {
    sim.run_for(Duration::from_secs(20));
    assert_eq!(NODES.map(|node| damage(sim, node)), [None, None, None]);
}

/// Calls `change` while the node is stopped.
fn restart(sim: &mut Simulation, node: Node, change: impl FnOnce(&Simulation)) {
    sim.stop_node(node);
    change(sim);
    sim.start_node(node);
    sim.await_running(node);
}

/// The detail of a condition that a broker reports.
fn condition(sim: &mut Simulation, node: Node, kind: &'static str) -> Option<String> {
    sim.block_on(async move |clients| {
        let request = DescribeLogDirsRequest { topics: Some(Vec::new()), include_recovery: true, ..Default::default() };
        let mut peer = Peer::new(clients.connector(), "test".to_owned(), Duration::from_secs(10));
        let response = peer.call(node, PORT, &request, 4).await.unwrap();
        let response = response.decode().unwrap();
        response.conditions.iter().flatten().find(|it| &*it.kind == kind).map(|it| it.detail.to_string())
    })
}

fn commit_offsets(sim: &mut Simulation) {
    sim.block_on(async |clients| {
        let committed = CommittedOffset { offset: 7, leader_epoch: None, metadata: String::new() };
        let offsets = [(TopicPartition::new("t", 0), committed)];
        for group in ["a", "b", "c", "d"] {
            client(&clients).admin().alter_offsets(group, &offsets).await.unwrap();
        }
    });
}

fn assert_committed_offsets(sim: &mut Simulation) {
    sim.block_on(async |clients| {
        for group in ["a", "b", "c", "d"] {
            assert_eq!(client(&clients).admin().committed_offsets(group).await.unwrap()[0].1.offset, 7);
        }
    });
}

fn no_space_to_rewrite() -> Fault {
    Fault { kind: FaultKind::NoSpace, on: StepKind::Truncate, path_contains: ".cleaned".into(), times: u64::MAX }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn three_replicas_that_are_damaged_in_one_segment_all_heal() {
    for (configs, base_offset, is_killed) in [(&[][..], 0, false), (&COMPACTED, 0, false), (&[], 8, true)] {
        run(0, |sim| {
            start(sim, "", configs);
            sim.run_for(Duration::from_secs(6));
            let original = batches(sim, NODES[0]);
            for (node, at) in NODES.into_iter().zip(1..) {
                flip(sim, node, base_offset + at, LENGTH);
            }
            if is_killed {
                NODES.iter().for_each(|node| sim.crash_node_now(node, Crash::Kill));
                NODES.iter().for_each(|node| sim.start_node(node));
            }
            await_repairs(sim);
            NODES.iter().for_each(|node| assert!(batches(sim, node) == original, "{node}"));
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_follower_copies_no_damage_and_makes_the_leader_repair_it() {
    // The base offset of a segment's last batch has no successor in its response.
    for (offset, byte) in [(3, RECORD), (7, 6), (3, 14)] {
        run(0, |sim| {
            let watcher = start(sim, NO_SCRUBBER, &[]);
            let original = batches(sim, NODES[0]);
            flip(sim, NODES[0], offset, byte);
            sim.stop_node(NODES[2]);
            sim.disk(NODES[2]).remove_dir_all(Path::new("/data/t-0")).unwrap();
            sim.start_node(NODES[2]);
            await_repairs(sim);
            watcher.await_full_isr(sim);
            NODES.iter().for_each(|node| assert!(batches(sim, node) == original, "{node}"));
        });
    }
}

#[test]
fn a_coordinator_loads_its_log_once_it_is_repaired() {
    run(0, |sim| {
        start(sim, &format!("{NO_SCRUBBER}offsets.topic.num.partitions=1\n"), &[]);
        commit_offsets(sim);
        for (at, node) in NODES.into_iter().enumerate() {
            sim.stop_node(node);
            let stored = read(sim.disk(node), &("__consumer_offsets".to_owned(), 0)).batches;
            let position: usize = stored.values().take(at).map(Vec::len).sum();
            let path = format!("/data/__consumer_offsets-0/{:020}.log", 0);
            sim.disk(node).flip_bit(Path::new(&path), position as u64 + RECORD, 0);
        }
        NODES.iter().for_each(|node| sim.start_node(node));
        assert_committed_offsets(sim);
    });
}

#[test]
fn only_a_batch_that_every_replica_lacks_is_lost() {
    run(0, |sim| {
        start(sim, "", &[]);
        sim.stop_node(NODES[2]);
        NODES[1..].iter().for_each(|node| flip(sim, node, 2, RECORD));
        sim.disk(NODES[0]).open(&segment(0), OpenMode::Write).unwrap().truncate(0).unwrap();
        sim.run_for(Duration::from_secs(20));
        assert!(damage(sim, NODES[0]).unwrap().contains("\n2 3 missing\n"));
        sim.start_node(NODES[2]);
        sim.run_until("the loss", |sim| damage(sim, NODES[0]).as_deref() == Some("0\n1\n2 3 lost\n"));
        assert!(batches(sim, NODES[0]).into_keys().eq((0..16).filter(|offset| *offset != 2)));
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_compacted_log_is_replicated_and_cleaned_past_a_batch_that_no_replica_has() {
    for byte in [RECORD, LENGTH] {
        run(0, |sim| {
            let watcher = start(sim, "", &COMPACTED);
            sim.run_for(Duration::from_secs(6));
            let mut intact = batches(sim, NODES[0]);
            let lost = intact.remove(&2).unwrap();
            sim.stop_node(NODES[2]);
            sim.disk(NODES[2]).remove_dir_all(Path::new("/data/t-0")).unwrap();
            NODES[..2].iter().for_each(|node| flip(sim, node, 2, byte));
            sim.start_node(NODES[2]);
            sim.run_until("the new replica passes the loss", |sim| {
                sim.disk(NODES[2]).list(Path::new("/data/t-0")).is_ok() && batches(sim, NODES[2]).contains_key(&15)
            });
            await_repairs(sim);
            watcher.await_full_isr(sim);
            NODES.iter().for_each(|node| assert!(batches(sim, node) == intact, "{node}"));
            let cut = PathBuf::from(format!("/data/t-0/{:020}.log.1.cut", 2));
            assert_eq!(NODES.iter().find_map(|node| sim.disk(node).read_durable(&cut)).unwrap().len(), lost.len());
            write(sim, 16..24, |offset| (offset - 16, false));
            clean(sim, 24);
            NODES.iter().for_each(|node| assert_eq!(versions(sim, node, 0), [false; 0], "{node}"));
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_lost_marker_does_not_become_a_gap_of_a_compacted_log() {
    run(0, |sim| {
        start(sim, "", &[COMPACTED[0], ("min.compaction.lag.ms", "9000000000000")]);
        sim.block_on(async |clients| {
            let producer = client(&clients).producer().transactional_id("p").build().unwrap();
            for (key, commits) in [([50], false), ([51], true)] {
                let transaction = producer.begin().await.unwrap();
                let record = Record::to("t").timestamp(4000).key(&key).value("value");
                transaction.send(&record).await.unwrap().await.unwrap();
                if commits { transaction.commit().await } else { transaction.abort().await }.unwrap();
            }
        });
        sim.run_for(Duration::from_secs(1));
        for node in NODES {
            let marker = batches(sim, node).remove(&17).unwrap();
            assert!(Batch::parse(&marker).unwrap().is_control());
            // Markers have the broker's time, so this one begins a segment.
            sim.disk(node).flip_bit(&segment(17), RECORD, 0);
        }
        sim.run_for(Duration::from_secs(60));
        for node in NODES {
            assert_eq!(damage(sim, node).as_deref(), Some("0\n1\n17 18 lost\n"));
            assert!(sim.disk(node).list(Path::new("/data/t-0")).unwrap().iter().all(|it| !it.name.ends_with(".cut")));
        }
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_coordinator_loads_the_offsets_around_a_batch_that_no_replica_has() {
    run(0, |sim| {
        start(sim, "offsets.topic.num.partitions=1\n", &[]);
        commit_offsets(sim);
        commit_offsets(sim);
        for node in NODES {
            sim.stop_node(node);
            let stored = read(sim.disk(node), &("__consumer_offsets".to_owned(), 0)).batches;
            let path = format!("/data/__consumer_offsets-0/{:020}.log", 0);
            sim.disk(node).flip_bit(Path::new(&path), stored[&0].len() as u64 + RECORD, 0);
        }
        NODES.iter().for_each(|node| sim.start_node(node));
        assert_committed_offsets(sim);
    });
}

#[test]
fn tombstones_stay_on_all_replicas_until_an_absent_one_is_back() {
    run(0, |sim| {
        let watcher = start(sim, NO_SCRUBBER, &COMPACTED);
        sim.stop_node(NODES[0]);
        write(sim, 16..24, |offset| (offset - 16, false));
        clean(sim, 24);
        NODES[1..].iter().for_each(|node| assert_eq!(versions(sim, node, 0), [false]));
        sim.start_node(NODES[0]);
        watcher.await_full_isr(sim);
        clean(sim, 48);
        NODES.iter().for_each(|node| assert_eq!(versions(sim, node, 0), [false; 0]));
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_replica_that_has_lost_tombstones_keeps_no_value_that_they_delete() {
    // A hole, and a lost tail.
    for lost in [&[16][..], &[16, 24, 32, 40]] {
        run(0, |sim| {
            start(sim, NO_SCRUBBER, &COMPACTED);
            let disk = sim.disk(NODES[2]).clone();
            // This replica can't compact.
            disk.fail(no_space_to_rewrite());
            write(sim, 16..24, |offset| (offset - 16, false));
            clean(sim, 24);
            assert_eq!(versions(sim, NODES[0], 0), [false; 0]);
            assert_eq!(versions(sim, NODES[2], 0), [true, false]);
            sim.stop_node(NODES[2]);
            disk.clear_faults();
            lost.iter().for_each(|base_offset| disk.remove_file(&segment(*base_offset)).unwrap());
            sim.start_node(NODES[2]);
            await_repairs(sim);
            assert_eq!(versions(sim, NODES[2], 0), [false; 0]);
            assert_eq!(versions(sim, NODES[2], 8), [true]);
        });
    }
}

#[test]
fn the_scrubber_keeps_its_place_across_a_restart() {
    run(0, |sim| {
        start(sim, "milena.log.scrubber.bytes.per.second=1\n", &[]);
        for offset in [" 0 8\n", " 0 16\n"] {
            sim.run_for(Duration::from_secs(15));
            sim.stop_node(NODES[0]);
            let place = sim.disk(NODES[0]).read_durable(Path::new("/data/scrubber-checkpoint")).unwrap();
            assert!(place.ends_with(offset.as_bytes()));
            sim.start_node(NODES[0]);
        }
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_leader_whose_hole_hides_an_epoch_takes_the_records_of_a_follower_that_ends_there() {
    run(0, |sim| {
        let watcher = start(sim, "replica.high.watermark.checkpoint.interval.ms=3600000\n", &[]);
        let write_in_new_epoch = |sim: &mut Simulation, leader: Node, offset: i64| {
            sim.crash_node_now(leader, Crash::Kill);
            sim.run_for(Duration::from_secs(12));
            sim.start_node(leader);
            write(sim, offset..offset + 1, |offset| (offset, true));
        };
        write(sim, 16..17, |offset| (offset, true));
        write_in_new_epoch(sim, NODES[0], 17);
        watcher.await_full_isr(sim);
        sim.crash_node_now(NODES[2], Crash::Kill);
        write_in_new_epoch(sim, NODES[1], 18);
        let original = batches(sim, NODES[0]);
        for node in &NODES[..2] {
            sim.crash_node_now(node, Crash::Kill);
            flip(sim, node, 17, RECORD);
        }
        NODES.iter().for_each(|node| sim.start_node(node));
        sim.run_for(Duration::from_secs(12));
        await_repairs(sim);
        NODES.iter().for_each(|node| assert!(batches(sim, node) == original, "{node}"));
    });
}

#[test]
fn a_batch_between_the_gaps_of_a_formerly_compacted_log_is_repaired() {
    run(0, |sim| {
        start(sim, "", &[]);
        let mut original = batches(sim, NODES[0]);
        original.retain(|offset, _| ![2, 4].contains(offset));
        let bytes = Vec::from_iter(original.range(..8).flat_map(|(_, batch)| batch).copied());
        for node in NODES {
            sim.stop_node(node);
            let file = sim.disk(node).open(&segment(0), OpenMode::Write).unwrap();
            file.truncate(0).unwrap();
            file.write_at(&bytes, 0).unwrap();
        }
        flip(sim, NODES[0], 3, RECORD);
        NODES.iter().for_each(|node| sim.start_node(node));
        await_repairs(sim);
        assert!(batches(sim, NODES[0]) == original);
    });
}

#[test]
fn a_coordinator_loads_an_intact_log_whose_index_can_not_be_rewritten() {
    run(0, |sim| {
        start(sim, &format!("{NO_SCRUBBER}offsets.topic.num.partitions=1\n"), &[]);
        commit_offsets(sim);
        for node in NODES {
            sim.stop_node(node);
            let index = format!("/data/__consumer_offsets-0/{:020}.timeindex", 0);
            sim.disk(node).flip_bit(Path::new(&index), 7, 0);
            sim.disk(node).fail(no_space_to_rewrite());
        }
        NODES.iter().for_each(|node| sim.start_node(node));
        assert_committed_offsets(sim);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_corrupt_batch_that_was_given_up_goes_once_another_replica_has_compacted_it() {
    run(0, |sim| {
        start(sim, "", &COMPACTED);
        sim.run_for(Duration::from_secs(1));
        sim.disk(NODES[2]).fail(no_space_to_rewrite());
        write(sim, 16..24, |_| (2, true));
        clean(sim, 24);
        sim.stop_node(NODES[2]);
        sim.disk(NODES[2]).clear_faults();
        flip(sim, NODES[2], 2, RECORD);
        let checkpoint = sim.disk(NODES[2]).open(Path::new("/data/t-0/damage-checkpoint"), OpenMode::Create).unwrap();
        checkpoint.write_at(b"0\n1\n2 3 lost\n", 0).unwrap();
        sim.start_node(NODES[2]);
        sim.run_for(Duration::from_secs(5));
        await_repairs(sim);
        assert_eq!(versions(sim, NODES[2], 2), [true]);
    });
}

/// Moves the first broker's replica, and returns as soon as the copy has replaced it.
fn move_to(sim: &mut Simulation, dir: &'static str) {
    let request = ReplicaMove { partition: TopicPartition::new("t", 0), broker: 1, to: dir.to_owned() };
    sim.block_on(async |clients| {
        client(&clients).admin().alter_replica_log_dirs(vec![request]).await.unwrap().remove(0).1.unwrap();
    });
    sim.run_until("the move ends", |sim| sim.disk(NODES[0]).list(&Path::new(dir).join("t-0")).is_ok());
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_move_copies_no_damage() {
    // The base offset and the epoch, inside a segment, at its end and at the log's end.
    for (offset, byte) in [3, 5, 7, 15].into_iter().flat_map(|offset| [6, 7, 15].map(|byte| (offset, byte))) {
        run(0, |sim| {
            start(sim, &format!("{NO_SCRUBBER}log.dirs=/data,/second"), &[]);
            let original = batches(sim, NODES[0]);
            flip(sim, NODES[0], offset, byte);
            move_to(sim, "/second");
            assert!(batches(sim, NODES[0]) == original, "byte {byte} of offset {offset}");
        });
    }
}

#[test]
fn a_move_copies_no_damage_after_a_gap() {
    // No two segments fit into one.
    const CONFIGS: [(&str, &str); 3] = [COMPACTED[0], COMPACTED[2], ("internal.segment.bytes", "600")];
    run(0, |sim| {
        start(sim, &format!("{NO_SCRUBBER}log.dirs=/data,/second"), &CONFIGS);
        write(sim, 16..25, |offset| (if offset == 16 { 7 } else { offset }, true));
        sim.run_until("the first segment loses its last batch", |sim| !batches(sim, NODES[0]).contains_key(&7));
        sim.run_for(Duration::from_secs(1));
        let original = batches(sim, NODES[0]);
        flip(sim, NODES[0], 11, 15);
        move_to(sim, "/second");
        assert!(batches(sim, NODES[0]) == original);
    });
}

#[test]
fn a_move_takes_the_cut_files_along() {
    run(0, |sim| {
        start(sim, "log.dirs=/data,/second", &[]);
        let cut = |dir: &str, number: u8| Path::new(dir).join(format!("t-0/{:020}.log.{number}.cut", 0));
        for number in 1..3 {
            sim.disk(NODES[0]).open(&cut("/data", number), OpenMode::Create).unwrap().write_at(&[number], 0).unwrap();
        }
        move_to(sim, "/second");
        sim.stop_node(NODES[0]);
        (1..3).for_each(|number| {
            assert_eq!(sim.disk(NODES[0]).read_durable(&cut("/second", number)), Some(vec![number]))
        });
    });
}

#[test]
fn damage_in_a_replica_that_has_just_moved_is_no_torn_tail() {
    run(0, |sim| {
        start(sim, "log.dirs=/second,/data", &[]);
        move_to(sim, "/second");
        let original = batches(sim, NODES[0]);
        move_to(sim, "/data");
        sim.disk(NODES[0]).sync_file_system(Path::new("/")).unwrap();
        NODES.iter().for_each(|node| sim.crash_node_now(node, Crash::PowerLoss));
        flip(sim, NODES[0], 3, RECORD);
        sim.start_node(NODES[0]);
        sim.await_running(NODES[0]);
        let last = sim.disk(NODES[0]).read_durable(&segment(8));
        assert_eq!(last, Some(original.range(8..).flat_map(|(_, batch)| batch.clone()).collect()));
    });
}
