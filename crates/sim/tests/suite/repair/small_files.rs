//! A wrong value in a file without a checksum costs no record, and reaches no other replica.

use super::conditions::delete_records;
use super::*;

const EPOCHS: &str = "/data/t-0/leader-epoch-checkpoint";

pub(super) fn overwrite(sim: &Simulation, node: Node, path: &str, text: &str) {
    let file = sim.disk(node).open(Path::new(path), OpenMode::Create).unwrap();
    file.truncate(0).unwrap();
    file.write_at(text.as_bytes(), 0).unwrap();
    file.sync_data().unwrap();
    sim.disk(node).sync_dir(Path::new(path).parent().unwrap()).unwrap();
}

/// The epochs that have records, and their start offsets.
fn epochs(sim: &Simulation, node: Node, end: i64) -> Vec<[i64; 2]> {
    let text = String::from_utf8(sim.disk(node).read_durable(Path::new(EPOCHS)).unwrap()).unwrap();
    let numbers = Vec::from_iter(text.split_whitespace().skip(2).map(|number| number.parse().unwrap()));
    numbers.chunks(2).map(|entry| [entry[0], entry[1]]).filter(|entry| entry[1] < end).collect()
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_wrong_epoch_checkpoint_makes_no_replica_drop_a_record() {
    let changes: [fn(&mut Vec<[i64; 2]>); 5] =
        [|it| it[1][1] -= 1, |it| it[1][1] += 1, |it| it[1][0] += 70, |it| it[0][0] += 70, |it| it.truncate(1)];
    // The broker that stops last is the next leader. The second epoch has one batch or several.
    for (nodes, victim, end) in [(&NODES[..], 0, 17), (&NODES, 2, 17), (&NODES, 2, 20), (&NODES[..1], 0, 20)] {
        run(0, |sim| {
            let start = if nodes.len() == 1 { start_single_node } else { start };
            let watcher = start(sim, "", &COMPACTED);
            restart(sim, NODES[0], |_| ());
            watcher.await_full_isr(sim);
            write(sim, 16..end, |offset| (offset, true));
            let original = batches(sim, NODES[0]);
            for change in changes {
                nodes.iter().for_each(|node| sim.stop_node(node));
                let right = epochs(sim, NODES[victim], end);
                let mut wrong = right.clone();
                change(&mut wrong);
                let lines = String::from_iter(wrong.iter().map(|[epoch, offset]| format!("{epoch} {offset}\n")));
                overwrite(sim, NODES[victim], EPOCHS, &format!("0\n{}\n{lines}", wrong.len()));
                sim.start_node(nodes[nodes.len() - 1]);
                sim.await_running(nodes[nodes.len() - 1]);
                nodes[..nodes.len() - 1].iter().for_each(|node| sim.start_node(node));
                sim.run_for(Duration::from_secs(13));
                watcher.await_full_isr(sim);
                for node in nodes {
                    let case = format!("{node} after {wrong:?} on {}", NODES[victim]);
                    assert_eq!(
                        ["lost", "kept", "damaged"].map(|it| condition(sim, node, it)),
                        [None, None, None],
                        "{case}"
                    );
                    assert!(batches(sim, node) == original, "{case}");
                    assert_eq!(epochs(sim, node, end), right, "{case}");
                }
            }
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_wrong_first_offset_of_the_epochs_neither_hides_records_nor_reports_a_loss() {
    for (victim, offset) in [(0, 3), (2, 3), (2, 10)] {
        run(0, |sim| {
            let watcher = start(sim, "log.initial.task.delay.ms=1000\nlog.retention.check.interval.ms=1000\n", &[]);
            delete_records(sim, 8);
            NODES.iter().for_each(|node| sim.stop_node(node));
            overwrite(sim, NODES[victim], EPOCHS, &format!("0\n1\n0 {offset}\n"));
            NODES.iter().for_each(|node| sim.start_node(node));
            await_repairs(sim);
            watcher.await_full_isr(sim);
            for node in NODES {
                assert_eq!(condition(sim, node, "lost"), None);
                sim.stop_node(node);
                assert!(batches(sim, node).into_keys().eq(8..16), "{node}");
                assert_eq!(epochs(sim, node, 16), [[0, 8]], "{node}");
            }
        });
    }
}

#[test]
fn a_batch_whose_epoch_is_wrong_on_every_replica_is_kept() {
    run(0, |sim| {
        start(sim, "", &COMPACTED);
        sim.run_for(Duration::from_secs(2));
        let original = batches(sim, NODES[0]);
        NODES.iter().for_each(|node| flip(sim, node, 3, 15));
        await_repairs(sim);
        NODES.iter().for_each(|node| assert!(batches(sim, node) == original, "{node}"));
    });
}

#[test]
fn a_wrong_scrubber_checkpoint_delays_a_repair_by_one_pass() {
    run(0, |sim| {
        start(sim, "", &[]);
        let original = batches(sim, NODES[0]);
        restart(sim, NODES[0], |sim| {
            flip(sim, NODES[0], 3, RECORD);
            overwrite(sim, NODES[0], "/data/scrubber-checkpoint", "f____________________w 9 99\n");
        });
        sim.run_for(Duration::from_secs(25));
        assert!(batches(sim, NODES[0]) == original);
        assert!(sim.disk(NODES[0]).metadata(Path::new("/data/scrubber-checkpoint")).unwrap().is_none());
    });
}

#[test]
fn a_wrong_transaction_index_makes_compaction_remove_no_committed_record() {
    run(0, |sim| {
        let settings = "transaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\n";
        start_single_node(sim, &format!("{NO_SCRUBBER}{settings}"), &COMPACTED);
        sim.disk(NODES[0]).fail(no_space_to_rewrite());
        sim.block_on(async |clients| {
            let producer = client(&clients).producer().transactional_id("p").build().unwrap();
            for (key, commits) in [([50], true), ([51], false)] {
                let transaction = producer.begin().await.unwrap();
                let record = Record::to("t").timestamp(4000).key(&key).value("value");
                transaction.send(&record).await.unwrap().await.unwrap();
                if commits { transaction.commit().await } else { transaction.abort().await }.unwrap();
            }
        });
        sim.run_for(Duration::from_secs(2));
        restart(sim, NODES[0], |sim| {
            sim.disk(NODES[0]).clear_faults();
            // The aborted transaction now begins at 16 instead of 18.
            sim.disk(NODES[0]).flip_bit(&segment(17).with_extension("txnindex"), 17, 1);
        });
        sim.run_for(Duration::from_secs(3));
        assert_eq!([50, 51].map(|key| versions(sim, NODES[0], key).len()), [1, 0]);
    });
}
