//! The gaps that compaction leaves cause neither a report nor a repair.

use super::*;
use milena_client::admin::{ConfigChange, ConfigResource};

/// No two segments fit into one, and each loses its last batch to the next.
const TABLE: [(&str, &str); 4] = [COMPACTED[0], COMPACTED[1], COMPACTED[2], ("internal.segment.bytes", "600")];

fn write_table(sim: &mut Simulation) {
    write(sim, 16..49, |offset| (if offset % 8 == 7 || offset == 48 { 100 } else { offset }, true));
    sim.run_until("the compaction", |sim| !batches(sim, NODES[0]).contains_key(&39));
    sim.run_for(Duration::from_secs(1));
}

fn end_compaction(sim: &mut Simulation) {
    let change = (ConfigResource::topic("t"), vec![ConfigChange::Set("cleanup.policy".into(), "delete".into())]);
    let altered = sim.block_on(async |clients| client(&clients).admin().alter_configs(vec![change], false).await);
    altered.unwrap().remove(0).1.unwrap();
}

fn assert_undisturbed(sim: &mut Simulation, node: Node) {
    sim.run_for(Duration::from_secs(5));
    assert_eq!(damage(sim, node), None);
    for kind in ["damaged", "lost", "repaired"] {
        assert_eq!(condition(sim, node, kind), None, "{kind}");
    }
    assert!(batches(sim, node).into_keys().eq(batches(sim, NODES[0]).into_keys()));
}

#[test]
fn a_replica_that_was_away_during_a_compaction_only_catches_up() {
    for is_still_compacted in [true, false] {
        run(0, |sim| {
            let watcher = start(sim, NO_SCRUBBER, &TABLE);
            sim.stop_node(NODES[2]);
            write_table(sim);
            if !is_still_compacted {
                end_compaction(sim);
            }

            sim.start_node(NODES[2]);
            watcher.await_full_isr(sim);
            assert_undisturbed(sim, NODES[2]);

            restart(sim, NODES[2], |_| ());
            assert_undisturbed(sim, NODES[2]);
        });
    }
}

#[test]
fn an_empty_replica_copies_a_log_whose_tombstones_have_expired_once() {
    run(0, |sim| {
        let watcher = start(sim, &format!("{NO_SCRUBBER}replica.fetch.max.bytes=100\n"), &COMPACTED);
        write(sim, 16..24, |offset| (offset - 12, false));
        clean(sim, 24);
        assert_eq!(versions(sim, NODES[0], 4), [false; 0]);

        restart(sim, NODES[2], |sim| sim.disk(NODES[2]).remove_dir_all(Path::new("/data/t-0")).unwrap());
        watcher.await_full_isr(sim);
        assert_undisturbed(sim, NODES[2]);
    });
}

#[test]
fn the_gaps_that_kafka_has_copied_are_confirmed_once() {
    run(0, |sim| {
        start(sim, NO_SCRUBBER, &TABLE);
        write_table(sim);
        end_compaction(sim);

        // A follower of Kafka has the gaps between its segments, and no checkpoint of a cleaning.
        restart(sim, NODES[2], |sim| {
            let disk = sim.disk(NODES[2]);
            for dir in ["/data", "/data/t-0"].map(Path::new) {
                for entry in disk.list(dir).unwrap() {
                    if entry.name.starts_with("clean") || entry.name.starts_with("compaction") {
                        disk.remove_file(&dir.join(entry.name)).unwrap();
                    }
                }
            }
        });
        assert_undisturbed(sim, NODES[2]);

        // No other replica could confirm them again.
        NODES[..2].iter().for_each(|node| sim.stop_node(node));
        restart(sim, NODES[2], |_| ());
        assert_undisturbed(sim, NODES[2]);
    });
}
