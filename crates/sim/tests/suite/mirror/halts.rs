//! Each halt that a Milena source can cause. The target keeps its records until a forced promotion or a rejoin.

use milena_client::admin::NewTopic;
use milena_config::mirror::key;
use milena_sim::{Backup, Crash, LinkFault, Simulation};

use super::link::Link;
use super::logs::{COMPACTION, compact};
use super::operator::Command;
use super::producers::OpenTransaction;
use super::site::cut_records;
use super::{A_WHILE, TOPIC, await_value, with_link, with_sites};
use crate::cluster::cleanup::COMPACTED;

/// Waits for a halt, and checks that it outlasts a restart, keeps the records, and prevents a planned promotion.
fn expect_halt(sim: &mut Simulation, link: Link<'_>, topic: &str, reason: &str, words: &str) {
    let halts = await_value(sim, |sim| link.reports(sim), |reports| !reports[0].halts.is_empty()).remove(0).halts;
    assert!(halts[0].contains(reason), "{halts:?}");
    link.target.restart(sim);
    link.expect_error(sim, Command::Promote, "halted");
    assert_eq!(link.halts(sim), halts);
    assert_eq!(Vec::from_iter(link.target.read(sim, topic).into_values()).join(" "), words);
}

fn force(sim: &mut Simulation, link: Link<'_>, topic: &'static str, words: &str) {
    link.run(sim, Command::Force { gap: 0 });
    link.target.write(sim, topic, "new");
    assert_eq!(link.target.words(sim, topic), format!("{words} new"));
    assert!(link.halts(sim).is_empty());
    link.target.check_replicas(sim);
}

/// `cut` are the keys that every replica must have moved to a file.
fn rejoin(sim: &mut Simulation, link: Link<'_>, topic: &'static [&str; 1], cut: &str) {
    link.run(sim, Command::Rejoin(topic));
    let [topic] = *topic;
    link.source.write(sim, topic, "new");
    link.await_copy(sim, topic);
    assert_eq!(link.target.words(sim, topic), link.source.words(sim, topic));
    link.target.check_replicas(sim);
    for node in link.target.nodes {
        let keys = Vec::from_iter(cut_records(sim, node, topic, 0).into_iter().map(|(_, key)| key));
        assert_eq!(keys.join(" "), cut, "{node}");
    }
    link.run(sim, Command::Promote);
}

/// The source loses `c` and `d`, and takes these writes before the mirror reaches it again.
fn roll_back(sim: &mut Simulation, link: Link<'_>, words: &str) {
    let node = link.source.nodes[0];
    link.follow(sim, "a b", &[]);
    let backup = Backup::of(sim.disk(node));
    link.source.write(sim, TOPIC, "c d");
    link.await_copy(sim, TOPIC);
    link.disturb(sim, LinkFault::Reject);
    sim.restore_node(node, &backup);
    sim.start_node(node);
    link.source.await_full_isr(sim);
    link.source.write(sim, TOPIC, words);
    sim.repair_links();
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_source_that_was_restored_from_a_backup_halts_whether_it_is_shorter_as_long_or_longer() {
    for (words, is_forced) in [("", true), ("", false), ("x y", false), ("x y z", true)] {
        let reason = if words.is_empty() { "source ends at" } else { "different record" };
        with_link(|sim, link| {
            roll_back(sim, link, words);
            expect_halt(sim, link, TOPIC, reason, "a b c d");
            if is_forced { force(sim, link, TOPIC, "a b c d") } else { rejoin(sim, link, &[TOPIC], "c d") }
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn an_unclean_election_at_the_source_halts() {
    with_sites([3, 3], |sim, [source, target]| {
        let link = Link { source, target };
        let configs = [("min.insync.replicas", "1"), ("unclean.leader.election.enable", "true")];
        let configs = configs.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let topic = NewTopic { assignments: vec![vec![1, 2]], configs, ..NewTopic::named(TOPIC) };
        source.admin(sim, async |admin| admin.create_topics(vec![topic], false).await).unwrap();
        source.write(sim, TOPIC, "a b");
        link.run(sim, Command::Create(&[]));
        sim.stop_node(source.node(2));
        source.write(sim, TOPIC, "c d");
        link.await_copy(sim, TOPIC);
        link.disturb(sim, LinkFault::Hold);
        sim.crash_node_now(source.node(1), Crash::Kill);
        sim.start_node(source.node(2));
        source.write(sim, TOPIC, "x y z");
        sim.repair_links();
        expect_halt(sim, link, TOPIC, "different record", "a b c d");
        rejoin(sim, link, &[TOPIC], "c d");
    });
}

#[test]
fn a_deleted_topic_halts_and_cannot_rejoin() {
    with_link(|sim, link| {
        link.follow(sim, "a b", &[]);
        link.source.delete_topic(sim, TOPIC);
        expect_halt(sim, link, TOPIC, "deleted at", "a b");
        link.expect_error(sim, Command::Rejoin(&[TOPIC]), "the source has no topic t");
        force(sim, link, TOPIC, "a b");
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_topic_that_was_created_again_halts_and_its_configs_and_log_start_delete_nothing() {
    for is_forced in [true, false] {
        with_link(|sim, link| {
            link.follow(sim, "a b", &[]);
            link.disturb(sim, LinkFault::Reject);
            link.source.delete_topic(sim, TOPIC);
            link.source.create_topic(sim, TOPIC, &[("retention.bytes", "100000")]);
            link.source.write(sim, TOPIC, "x y z");
            link.source.delete_records(sim, TOPIC, 2).unwrap();
            sim.repair_links();
            expect_halt(sim, link, TOPIC, "new id", "a b");
            assert_eq!(link.target.config(sim, TOPIC, "retention.bytes"), "-1");
            if is_forced { force(sim, link, TOPIC, "a b") } else { rejoin(sim, link, &[TOPIC], "a b") }
        });
    }
}

/// The source commits a copied transaction, and deletes its marker before the mirror reaches it again.
fn miss_marker(sim: &mut Simulation, link: Link<'_>) {
    let transaction = OpenTransaction::begin(sim, link.source, "open");
    link.await_copy(sim, TOPIC);
    link.disturb(sim, LinkFault::Reject);
    transaction.commit(sim).unwrap();
    link.source.write(sim, TOPIC, "b");
    link.source.delete_records(sim, TOPIC, 3).unwrap();
    sim.repair_links();
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_missed_marker_also_halts_if_the_log_start_passes_its_transaction() {
    for end in [Command::Force { gap: 0 }, Command::Rejoin(&[TOPIC])] {
        with_link(|sim, link| {
            link.follow(sim, "a", &[]);
            miss_marker(sim, link);
            await_value(sim, |sim| link.halts(sim), |halts| halts.concat().contains("no marker"));
            link.run(sim, end);
            link.run(sim, Command::Promote);
            assert_eq!(link.target.words(sim, TOPIC), "b");
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_transaction_whose_marker_the_source_has_deleted_halts() {
    for is_forced in [true, false] {
        with_link(|sim, link| {
            link.follow(sim, "a", &[(key::OWN_RETENTION, "true")]);
            miss_marker(sim, link);
            expect_halt(sim, link, TOPIC, "transaction", "a open");
            if is_forced {
                return force(sim, link, TOPIC, "a");
            }
            link.run(sim, Command::Rejoin(&[TOPIC]));
            link.run(sim, Command::Promote);
            // No record shows that the logs have the same history.
            assert_eq!(link.target.words(sim, TOPIC), "b");
            assert_eq!(cut_records(sim, link.target.nodes[0], TOPIC, 0).len(), 2);
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_copy_halts_if_the_source_has_begun_to_drop_tombstones_during_an_outage() {
    for policy in ["compact", "delete"] {
        with_link(|sim, link| {
            link.source.create_topic(sim, COMPACTED, &COMPACTION);
            link.source.set_config(sim, COMPACTED, "cleanup.policy", policy);
            link.source.write(sim, COMPACTED, "a b");
            link.run(sim, Command::Create(&[]));
            link.await_copy(sim, COMPACTED);

            link.disturb(sim, LinkFault::Reject);
            link.source.set_config(sim, COMPACTED, "cleanup.policy", "compact");
            link.source.set_config(sim, COMPACTED, "delete.retention.ms", "3000");
            link.source.write(sim, COMPACTED, "-a");
            compact(sim, link.source, "c", "b a c");
            sim.run_for(A_WHILE);
            compact(sim, link.source, "d", "b c d");

            sim.repair_links();
            expect_halt(sim, link, COMPACTED, "delete.retention.ms", "a b");
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_compacted_topic_halts_if_it_may_have_missed_a_tombstone() {
    for is_forced in [true, false] {
        with_link(|sim, link| {
            link.source.create_topic(sim, COMPACTED, &COMPACTION);
            link.source.set_config(sim, COMPACTED, "delete.retention.ms", "3000");
            link.source.write(sim, COMPACTED, "a b");
            link.run(sim, Command::Create(&[]));
            link.await_copy(sim, COMPACTED);
            link.disturb(sim, LinkFault::Reject);
            link.source.write(sim, COMPACTED, "-a");
            compact(sim, link.source, "c", "b a c");
            sim.run_for(A_WHILE);
            compact(sim, link.source, "d", "b c d");
            sim.repair_links();
            expect_halt(sim, link, COMPACTED, "delete.retention.ms", "a b");
            if is_forced { force(sim, link, COMPACTED, "a b") } else { rejoin(sim, link, &[COMPACTED], "a b") }
        });
    }
}

#[test]
fn a_gap_that_needs_too_many_fillers_halts() {
    with_sites([1, 1, 1, 1], |sim, [a, b, c, d]| {
        a.create_topic(sim, TOPIC, &[]);
        for link in [Link { source: a, target: b }, Link { source: b, target: c }] {
            link.run(sim, Command::Create(&[]));
            link.await_copy(sim, TOPIC);
            link.run(sim, Command::Force { gap: if link.source.domain == "a" { 30 << 31 } else { 1000 << 31 } });
        }
        c.write(sim, TOPIC, "a");
        c.delete_records(sim, TOPIC, 1030 << 31).unwrap();
        let link = Link { source: c, target: d };
        link.run(sim, Command::Create(&[]));
        expect_halt(sim, link, TOPIC, "too large", "");
        link.run(sim, Command::Force { gap: 0 });
        d.write(sim, TOPIC, "new");
    });
}
