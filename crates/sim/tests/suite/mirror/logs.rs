//! Logs with gaps, log starts, and the pace of copying.

use std::time::Duration;

use milena_client::admin::OffsetSpec;
use milena_config::mirror::{State, key};
use milena_sim::{Crash, Simulation, run};

use super::link::Link;
use super::operator::Command;
use super::site::Site;
use super::{A_WHILE, TOPIC, await_value, with_link, with_sites};
use crate::cluster::cleanup::COMPACTED;
use crate::tiered;

pub(super) const COMPACTION: [(&str, &str); 3] =
    [("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0.01"), ("segment.ms", "300")];

/// Writes `word` to a new segment, and waits until compaction has left these keys.
pub(super) fn compact(sim: &mut Simulation, site: &Site, word: &str, left: &str) {
    // Longer than `log.roll.ms`, so that a target rolls too.
    sim.run_for(Duration::from_secs(4));
    site.write(sim, COMPACTED, word);
    await_value(sim, |sim| site.words(sim, COMPACTED), |words| words == left);
}

/// Checks that the copy survives recovery, replication to a new replica, and a promotion.
fn check_durable(sim: &mut Simulation, link: Link<'_>, topic: &'static str) {
    link.await_equal(sim, topic);
    link.target.restart(sim);
    let node = link.target.nodes[1];
    sim.crash_node_now(node, Crash::Kill);
    milena_io::Disk::remove_dir_all(sim.disk(node), format!("/data/{topic}-0").as_ref()).unwrap();
    sim.start_node(node);
    link.source.write(sim, topic, "more");
    link.await_equal(sim, topic);
    link.run(sim, Command::Verify);
    link.run(sim, Command::Promote);
    link.target.write(sim, topic, "new");
    assert_eq!(link.target.words(sim, topic), link.source.words(sim, topic) + " new");
    link.target.check_replicas(sim);
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_compacted_topic_keeps_its_gaps_and_the_target_compacts_by_itself() {
    with_link(|sim, link| {
        link.source.create_topic(sim, COMPACTED, &COMPACTION);
        link.source.write(sim, COMPACTED, "a b a a c c");
        compact(sim, link.source, "d", "b a c d");
        link.run(sim, Command::Create(&[("topic.config.min.cleanable.dirty.ratio", "0.01")]));
        link.await_equal(sim, COMPACTED);
        link.source.write(sim, COMPACTED, "b");
        compact(sim, link.source, "e", "a c d b e");
        check_durable(sim, link, COMPACTED);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn the_gaps_of_a_topic_that_was_once_compacted_are_no_damage() {
    for is_mirrored_first in [false, true] {
        with_link(|sim, link| {
            link.source.create_topic(sim, COMPACTED, &COMPACTION);
            link.source.write(sim, COMPACTED, "a b a a c c");
            compact(sim, link.source, "d", "b a c d");
            if is_mirrored_first {
                link.run(sim, Command::Create(&[]));
                link.await_copy(sim, COMPACTED);
            }
            link.source.set_config(sim, COMPACTED, "cleanup.policy", "delete");
            if !is_mirrored_first {
                link.run(sim, Command::Create(&[]));
                link.await_copy(sim, COMPACTED);
            }
            await_value(sim, |sim| link.target.config(sim, COMPACTED, "cleanup.policy"), |it| it == "delete");
            check_durable(sim, link, COMPACTED);
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_source_may_start_at_five_billion() {
    const START: i64 = 5_000_000_000;
    for policy in ["delete", "compact,delete"] {
        with_sites([1, 1, 3], |sim, [a, b, c]| {
            let first = Link { source: a, target: b };
            first.follow(sim, "", &[]);
            first.run(sim, Command::Force { gap: START });
            b.set_config(sim, TOPIC, "cleanup.policy", policy);
            b.write(sim, TOPIC, "a b");
            b.delete_records(sim, TOPIC, START).unwrap();
            let link = Link { source: b, target: c };
            link.run(sim, Command::Create(&[]));
            check_durable(sim, link, TOPIC);
            assert_eq!(c.read(sim, TOPIC)[&START], "a");
            assert_eq!(c.starts(sim, TOPIC), [START]);
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_paused_mirror_that_retention_has_overtaken_skips_the_deleted_offsets() {
    with_link(|sim, link| {
        link.follow(sim, "a b", &[]);
        link.run(sim, Command::Set(key::PAUSED, "true"));
        sim.run_for(A_WHILE);
        link.source.write(sim, TOPIC, "c d e");
        link.source.set_config(sim, TOPIC, "retention.ms", "1000");
        await_value(sim, |sim| link.source.starts(sim, TOPIC), |starts| *starts == [5]);
        link.source.set_config(sim, TOPIC, "retention.ms", "-1");
        link.source.write(sim, TOPIC, "f");
        assert_eq!(link.target.words(sim, TOPIC), "a b");
        link.run(sim, Command::Set(key::PAUSED, "false"));
        link.await_copy(sim, TOPIC);
        assert!(link.reports(sim).iter().any(|report| report.status.contains("skipped_offsets: 3,")));
        check_durable(sim, link, TOPIC);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn the_log_start_follows_the_source_also_without_new_records() {
    with_link(|sim, link| {
        link.follow(sim, "a b c", &[]);
        for start in [2, 3] {
            link.source.delete_records(sim, TOPIC, start).unwrap();
            await_value(sim, |sim| link.target.starts(sim, TOPIC), |starts| *starts == [start]);
        }
        check_durable(sim, link, TOPIC);
    });
}

#[test]
fn with_its_own_retention_the_target_keeps_the_records_that_the_source_deletes() {
    with_link(|sim, link| {
        link.follow(sim, "a b", &[(key::OWN_RETENTION, "true")]);
        link.source.set_config(sim, TOPIC, "retention.ms", "3000");
        await_value(sim, |sim| link.source.starts(sim, TOPIC), |starts| *starts == [2]);
        link.target.restart(sim);
        link.source.write(sim, TOPIC, "c");
        link.run(sim, Command::Promote);
        assert_eq!(link.target.words(sim, TOPIC), "a b c");
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_throttle_sets_the_pace_until_it_is_raised() {
    with_link(|sim, link| {
        link.source.create_topic(sim, TOPIC, &[]);
        link.source.write_to(sim, TOPIC, 0, &"k ".repeat(200), 10_000);
        link.run(sim, Command::Create(&[(key::THROTTLE, "100000")]));
        sim.run_for(Duration::from_secs(10));
        let copied = link.target.ends(sim, TOPIC)[0];
        assert!((80..=120).contains(&copied), "{copied} records in the time for 100");
        link.await_state(sim, &[TOPIC], State::Copying);
        link.run(sim, Command::Set(key::THROTTLE, "100000000"));
        sim.run_for(A_WHILE);
        assert_eq!(link.target.ends(sim, TOPIC), [200]);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_failover_during_the_first_copy_leaves_no_group_beyond_the_records() {
    with_link(|sim, link @ Link { source, target }| {
        source.create_topic(sim, TOPIC, &[]);
        source.write_to(sim, TOPIC, 0, &"k ".repeat(200), 10_000);
        source.commit(sim, "group", TOPIC, 200);
        link.run(sim, Command::Create(&[(key::THROTTLE, "100000")]));
        sim.run_for(A_WHILE);
        link.run(sim, Command::Force { gap: 0 });
        let ends = target.ends(sim, TOPIC);
        let copied = target.words(sim, TOPIC);
        target.write(sim, TOPIC, "new");
        target.restart(sim);
        sim.run_for(A_WHILE);
        let committed = target.committed(sim, "group");
        assert!(ends[0] < 200 && committed[0] <= ends[0], "{committed:?} {ends:?}");
        assert_eq!(target.words(sim, TOPIC), format!("{copied} new"));
        target.check_replicas(sim);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn tiered_clusters_share_a_bucket_and_a_rejoin_cuts_into_remote_segments() {
    run(0, |sim| {
        let [source, target] = &[0, 1].map(|index| Site::start(sim, index, 3, tiered::PROPERTIES));
        let link = Link { source, target };
        let write_segments = |sim: &mut Simulation, words: &str| {
            for word in words.split(' ') {
                sim.run_for(Duration::from_millis(500));
                source.write(sim, TOPIC, word);
            }
        };
        let await_remote = |sim: &mut Simulation, site: &Site, end: i64| {
            await_value(sim, |sim| site.offsets(sim, TOPIC, OffsetSpec::EarliestLocal), |it| it.first() >= Some(&end));
        };
        source.create_topic(sim, TOPIC, &tiered::CONFIGS);
        write_segments(sim, "a b c");
        await_remote(sim, source, 2);
        link.run(sim, Command::Create(&[]));
        link.await_copy(sim, TOPIC);
        assert_eq!(target.config(sim, TOPIC, "remote.storage.enable"), "false");
        tiered::CONFIGS.iter().for_each(|(key, value)| target.set_config(sim, TOPIC, key, value));
        write_segments(sim, "d e");
        await_remote(sim, target, 4);
        source.delete_records(sim, TOPIC, 1).unwrap();
        check_durable(sim, link, TOPIC);

        write_segments(sim, "x y z");
        await_remote(sim, source, 8);
        link.reversed().run(sim, Command::Create(&[]));
        link.reversed().run(sim, Command::Rejoin(&[TOPIC]));
        link.reversed().await_equal(sim, TOPIC);
        assert_eq!(target.words(sim, TOPIC), "b c d e more new");
    });
}

#[test]
fn a_target_with_the_relay_replicates_the_copy_and_its_promotion() {
    run(0, |sim| {
        let properties = [tiered::PROPERTIES, crate::relay::PROPERTIES].concat();
        let (source, target) = &(Site::start(sim, 0, 1, ""), Site::start(sim, 1, 3, &properties));
        let link = Link { source, target };
        link.follow(sim, "a", &[]);
        source.write_to(sim, TOPIC, 0, "b c", 1000);
        link.await_equal(sim, TOPIC);
        crate::relay::check_used(sim);
        link.run(sim, Command::Force { gap: 5_000_000_000 });
        target.write(sim, TOPIC, "d");
        assert_eq!(target.words(sim, TOPIC), "a b c d");
        target.check_replicas(sim);
    });
}
