//! What a mirror must still know after a restart, and under a new leader.

use std::time::Duration;

use milena_client::TopicPartition;
use milena_client::admin::{NewTopic, OffsetSpec};
use milena_config::mirror::key;
use milena_sim::{Backup, Crash, LinkFault, Simulation, run};

use super::link::Link;
use super::logs::{COMPACTION, compact};
use super::operator::Command;
use super::producers::OpenTransaction;
use super::site::Site;
use super::{A_WHILE, TOPIC, await_value, with_sites};
use crate::cluster::cleanup::COMPACTED;
use crate::tiered;

#[track_caller]
fn await_halt(sim: &mut Simulation, link: Link<'_>, reason: &str) {
    await_value(sim, |sim| link.halts(sim), |halts| halts.concat().contains(reason));
}

/// Creates a topic on the brokers 1 and 2, either of which may lead without the other's records.
fn create_unsafe_topic(sim: &mut Simulation, site: &Site, name: &str, configs: &[(&str, &str)]) {
    let configs = [configs, &[("min.insync.replicas", "1"), ("unclean.leader.election.enable", "true")]].concat();
    let configs = configs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
    let topic = NewTopic { assignments: vec![vec![1, 2]], configs, ..NewTopic::named(name) };
    site.admin(sim, async |admin| admin.create_topics(vec![topic], false).await).unwrap();
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_restart_does_not_give_a_first_copy_more_time_for_its_tombstones() {
    with_sites([1, 1], |sim, [source, target]| {
        let link = Link { source, target };
        source.create_topic(sim, COMPACTED, &COMPACTION);
        source.set_config(sim, COMPACTED, "min.cleanable.dirty.ratio", "0");
        source.set_config(sim, COMPACTED, "delete.retention.ms", "8000");
        let keys = Vec::from_iter((0..60).map(|key| format!("k{key}"))).join(" ");
        source.write_to(sim, COMPACTED, 0, &format!("deleted {keys}"), 1000);
        link.run(sim, Command::Create(&[(key::THROTTLE, "1000")]));
        await_value(sim, |sim| target.ends(sim, COMPACTED), |ends| ends.first() > Some(&0));

        source.write(sim, COMPACTED, "-deleted");
        compact(sim, source, "x", &format!("{keys} deleted x"));
        sim.run_for(A_WHILE);
        compact(sim, source, "y", &format!("{keys} x y"));
        assert!(target.ends(sim, COMPACTED)[0] < 60);

        target.restart(sim);
        link.run(sim, Command::Set(key::THROTTLE, "100000000"));
        await_halt(sim, link, "delete.retention.ms");
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn an_idle_compacted_copy_does_not_halt_after_a_restart() {
    with_sites([1, 1], |sim, [source, target]| {
        let link = Link { source, target };
        source.create_topic(sim, COMPACTED, &COMPACTION);
        source.set_config(sim, COMPACTED, "delete.retention.ms", "30000");
        source.write(sim, COMPACTED, "a");
        link.run(sim, Command::Create(&[]));
        link.await_copy(sim, COMPACTED);
        sim.run_for(Duration::from_secs(35));

        sim.stop_node(target.nodes[0]);
        source.write(sim, COMPACTED, "b b");
        compact(sim, source, "c", "a b c");
        sim.start_node(target.nodes[0]);
        target.await_full_isr(sim);
        link.await_equal(sim, COMPACTED);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn an_unclean_election_halts_although_compaction_has_removed_the_records_that_differ() {
    with_sites([3, 1], |sim, [source, target]| {
        let link = Link { source, target };
        create_unsafe_topic(sim, source, COMPACTED, &COMPACTION);
        source.write(sim, COMPACTED, "a busy");
        link.run(sim, Command::Create(&[]));
        sim.stop_node(source.node(2));
        source.write(sim, COMPACTED, "lost gone");
        link.await_copy(sim, COMPACTED);

        sim.stop_node(target.nodes[0]);
        sim.crash_node_now(source.node(1), Crash::Kill);
        sim.start_node(source.node(2));
        source.write(sim, COMPACTED, "new busy busy busy");
        compact(sim, source, "last", "a new busy last");
        sim.start_node(target.nodes[0]);

        await_halt(sim, link, "truncated");
        assert_eq!(target.words(sim, COMPACTED), "a busy lost gone");
        assert_eq!(link.common_end(sim, COMPACTED), 2);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_divergence_halts_although_the_last_batch_is_only_in_the_remote_tier() {
    run(0, |sim| {
        let source = &Site::start(sim, 0, 1, "");
        let target = &Site::start(sim, 1, 1, tiered::PROPERTIES);
        let link = Link { source, target };
        link.follow(sim, "a b", &[]);
        let backup = Backup::of(sim.disk(source.nodes[0]));
        source.write(sim, TOPIC, "c d");
        link.await_copy(sim, TOPIC);
        for (key, value) in [("remote.storage.enable", "true"), ("local.retention.ms", "1000")] {
            target.set_config(sim, TOPIC, key, value);
        }
        await_value(sim, |sim| target.offsets(sim, TOPIC, OffsetSpec::EarliestLocal), |starts| *starts == [4]);

        // An intact source does not halt it.
        target.restart(sim);
        link.run(sim, Command::Verify);
        link.await_equal(sim, TOPIC);

        link.disturb(sim, LinkFault::Reject);
        sim.restore_node(source.nodes[0], &backup);
        sim.start_node(source.nodes[0]);
        source.await_full_isr(sim);
        source.write(sim, TOPIC, "x y z");
        sim.repair_links();
        await_halt(sim, link, "different record");
        assert_eq!(target.words(sim, TOPIC), "a b c d");
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_replica_of_a_copy_starts_again_from_the_remote_tier() {
    for is_promoted in [false, true] {
        run(0, |sim| {
            let source = &Site::start(sim, 0, 1, "");
            let target = &Site::start(sim, 1, 3, tiered::PROPERTIES);
            let link = Link { source, target };
            link.follow(sim, "a", &[]);
            tiered::CONFIGS.iter().for_each(|(key, value)| target.set_config(sim, TOPIC, key, value));
            let replicas = target.await_full_isr(sim).into_iter().find(|(id, _)| &*id.0 == TOPIC).unwrap().1.replicas;
            let follower = target.node(replicas[2]);

            sim.stop_node(follower);
            for word in ["b", "c", "d", "e"] {
                sim.run_for(Duration::from_millis(500));
                source.write(sim, TOPIC, word);
            }
            await_value(sim, |sim| target.offsets(sim, TOPIC, OffsetSpec::EarliestLocal), |starts| starts[0] >= 3);
            if is_promoted {
                link.run(sim, Command::Force { gap: 0 });
            }

            sim.start_node(follower);
            target.check_replicas(sim);
            assert_eq!(target.words(sim, TOPIC), "a b c d e");
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn the_source_is_found_after_a_restart_while_its_bootstrap_broker_is_down() {
    with_sites([3, 1], |sim, [source, target]| {
        let link = Link { source, target };
        link.follow(sim, "a", &[]);
        link.run(sim, Command::Set(key::BOOTSTRAP_SERVERS, "node-1.a:9092"));
        sim.run_for(2 * A_WHILE);

        sim.stop_node(source.node(1));
        target.restart(sim);
        source.write(sim, TOPIC, "b");
        await_value(sim, |sim| target.words(sim, TOPIC), |words| words == "a b");
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_reset_at_the_source_is_copied_after_a_restart_unless_the_group_has_moved() {
    for size in [1, 3] {
        with_sites([1, size], |sim, [source, target]| {
            let link = Link { source, target };
            let set_start = |sim: &mut Simulation, offset| {
                let offsets = [(TopicPartition::new(TOPIC, 0), offset)];
                source.admin(sim, async move |admin| admin.alter_share_offsets("queue", &offsets).await).unwrap();
            };
            let start = |sim: &mut Simulation| {
                target.admin(sim, async |admin| admin.share_offsets("queue").await.ok()?.pop()?.1.start_offset)
            };
            // Their coordinators differ.
            let groups = ["reset-1", "reset-2", "moved"];
            link.follow(sim, "a b c d", &[]);
            set_start(sim, 3);
            for group in groups {
                source.commit(sim, group, TOPIC, 3);
                await_value(sim, |sim| target.committed(sim, group), |offsets| *offsets == [3]);
            }
            await_value(sim, start, |start| *start == Some(3));

            link.disturb(sim, LinkFault::Reject);
            target.commit(sim, "moved", TOPIC, 2);
            set_start(sim, 1);
            for group in groups {
                source.commit(sim, group, TOPIC, 1);
            }
            target.restart(sim);
            sim.repair_links();

            link.run(sim, Command::Promote);
            assert_eq!(groups.map(|group| target.committed(sim, group)), [[1], [1], [2]]);
            assert_eq!(start(sim), Some(1));
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn copied_offsets_do_not_expire_while_no_new_ones_arrive() {
    for is_source_down in [false, true] {
        run(0, |sim| {
            let source = &Site::start(sim, 0, 1, "");
            let target =
                &Site::start(sim, 1, 1, "offsets.retention.minutes=1\noffsets.retention.check.interval.ms=1000");
            let link = Link { source, target };
            link.follow(sim, "a b", &[]);
            source.commit(sim, "group", TOPIC, 1);
            await_value(sim, |sim| target.committed(sim, "group"), |offsets| *offsets == [1]);

            let _transaction = OpenTransaction::begin(sim, source, "open");
            if is_source_down {
                link.disturb(sim, LinkFault::Reject);
            }
            target.restart(sim);
            sim.run_for(Duration::from_secs(90));
            assert_eq!(target.committed(sim, "group"), [1]);
        });
    }
}
