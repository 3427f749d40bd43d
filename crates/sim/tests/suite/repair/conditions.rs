//! A loss is reported until its remedy is followed, and a repair without space waits.

use milena_protocol::messages::FetchRequest;
use milena_protocol::messages::fetch_request::{FetchPartition, FetchTopic};

use super::small_files::overwrite;
use super::*;
use crate::cluster::NO_SYNCS;

/// Longer than the delay of the scrubber and the rounds of a repair.
const A_WHILE: Duration = Duration::from_secs(30);

fn assert_lost(sim: &mut Simulation, node: Node, text: &str) {
    let detail = condition(sim, node, "lost");
    assert!(detail.as_ref().is_some_and(|detail| detail.contains(text)), "{node}: {detail:?}");
}

pub(super) fn delete_records(sim: &mut Simulation, offset: i64) {
    sim.block_on(async move |clients| {
        let before = vec![(TopicPartition::new("t", 0), offset)];
        client(&clients).admin().delete_records(before).await.remove(0).1.unwrap();
    });
    sim.run_for(A_WHILE);
}

fn delete_cut_files(sim: &mut Simulation, node: Node) {
    let dir = Path::new("/data/t-0");
    for file in sim.disk(node).list(dir).unwrap().iter().filter(|it| it.name.ends_with(".cut")) {
        sim.disk(node).remove_file(&dir.join(&file.name)).unwrap();
    }
    sim.run_for(A_WHILE);
}

fn remove_partition(sim: &Simulation, node: Node) {
    sim.disk(node).remove_dir_all(Path::new("/data/t-0")).unwrap();
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_lost_batch_is_reported_across_restarts_until_the_log_start_passes_it() {
    run(0, |sim| {
        let watcher = start(sim, "", &[]);
        NODES.iter().for_each(|node| flip(sim, node, 2, RECORD));
        sim.run_for(A_WHILE);
        for node in NODES {
            restart(sim, node, |_| ());
            assert_lost(sim, node, "offsets 2 to 2 intact; `milena topic delete-records t:0:3`");
            watcher.await_full_isr(sim);
        }
        restart(sim, NODES[2], |sim| remove_partition(sim, NODES[2]));
        assert_lost(sim, NODES[0], "offsets 2 to 2 ");
        delete_records(sim, 3);
        watcher.await_full_isr(sim);
        assert_eq!(NODES.map(|node| condition(sim, node, "lost")), [None, None, None]);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_batch_that_was_cut_from_a_compacted_log_is_reported_until_its_file_is_deleted() {
    run(0, |sim| {
        start(sim, "", &COMPACTED);
        sim.run_for(Duration::from_secs(6));
        NODES.iter().for_each(|node| flip(sim, node, 2, RECORD));
        sim.run_for(A_WHILE);
        let node = NODES.into_iter().find(|node| condition(sim, node, "kept").is_some()).unwrap();
        restart(sim, node, |_| ());
        assert_lost(sim, node, "offsets 2 to 2 ");
        delete_cut_files(sim, node);
        assert_eq!(condition(sim, node, "lost"), None);
    });
}

#[test]
fn a_single_node_reports_a_corrupt_batch_and_a_removed_segment() {
    run(0, |sim| {
        start_single_node(sim, "", &[]);
        write(sim, 16..20, |offset| (offset, true));
        let sizes =
            |sim: &Simulation| [0, 16].map(|base| sim.disk(NODES[0]).metadata(&segment(base)).unwrap().unwrap().len);
        let before = sizes(sim);
        restart(sim, NODES[0], |sim| {
            flip(sim, NODES[0], 2, RECORD);
            sim.disk(NODES[0]).remove_file(&segment(8)).unwrap();
        });
        sim.run_for(A_WHILE);
        sim.crash_node_now(NODES[0], Crash::Kill);
        sim.start_node(NODES[0]);
        sim.await_running(NODES[0]);
        assert_lost(sim, NODES[0], "offsets 2 to 2 ");
        assert_eq!(sizes(sim), before, "nothing is cut");
        delete_records(sim, 3);
        fetch(sim, 8);
        sim.run_for(Duration::from_secs(1));
        restart(sim, NODES[0], |_| ());
        assert_lost(sim, NODES[0], "offsets 8 to 15 ");
        delete_records(sim, 16);
        assert_eq!(condition(sim, NODES[0], "lost"), None);
    });
}

fn fetch(sim: &mut Simulation, fetch_offset: i64) {
    sim.block_on(async move |clients| {
        let partitions = vec![FetchPartition { fetch_offset, partition_max_bytes: 1, ..Default::default() }];
        let topics = vec![FetchTopic { topic: "t".into(), partitions, ..Default::default() }];
        let mut peer = Peer::new(clients.connector(), "test".to_owned(), A_WHILE);
        peer.call(NODES[0], PORT, &FetchRequest { topics, ..Default::default() }, 12).await.unwrap();
    });
}

#[test]
fn a_single_node_reports_the_records_that_it_starts_without() {
    run(0, |sim| {
        // The journal would restore the record.
        start_single_node(sim, NO_SYNCS, &[]);
        sim.crash_node_now(NODES[0], Crash::Kill);
        flip(sim, NODES[0], 12, RECORD);
        sim.start_node(NODES[0]);
        sim.await_running(NODES[0]);
        restart(sim, NODES[0], |_| ());
        assert_lost(sim, NODES[0], "offsets 12 ");
        delete_cut_files(sim, NODES[0]);
        assert_eq!(condition(sim, NODES[0], "lost"), None);
        restart(sim, NODES[0], |sim| remove_partition(sim, NODES[0]));
        assert_lost(sim, NODES[0], "offsets 0 to 11 ");
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_repair_waits_for_space_if_it_must_write_records() {
    const FLOOR: u64 = 1 << 20;
    type Accident = fn(&Simulation);
    let faults: [(Accident, bool); 3] = [
        (|sim| flip(sim, NODES[2], 3, RECORD), true),
        (|sim| sim.disk(NODES[2]).flip_bit(&segment(0).with_extension("timeindex"), 7, 0), false),
        (|sim| overwrite(sim, NODES[2], "/data/t-0/damage-checkpoint", "0\n1\n0 16 stale\n"), true),
    ];
    for (fault, waits) in faults {
        run(0, |sim| {
            let watcher = start(sim, &format!("milena.log.min.free.bytes={FLOOR}\n"), &[]);
            let original = batches(sim, NODES[2]);
            let disk = sim.disk(NODES[2]).clone();
            let root = Path::new("/data");
            disk.set_capacity(root, disk.used_bytes(root) + 3 * FLOOR);
            restart(sim, NODES[2], fault);
            sim.run_for(A_WHILE);
            watcher.await_full_isr(sim);
            assert_eq!(
                [condition(sim, NODES[2], "awaits-space").is_some(), damage(sim, NODES[2]).is_some()],
                [waits; 2]
            );
            assert_eq!(condition(sim, NODES[2], "lost"), None);
            disk.set_capacity(root, disk.used_bytes(root) + 6 * FLOOR);
            await_repairs(sim);
            assert!(batches(sim, NODES[2]) == original);
            assert_eq!(condition(sim, NODES[2], "awaits-space"), None);
        });
    }
}
