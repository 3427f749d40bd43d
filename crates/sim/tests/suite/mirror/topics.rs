//! Which topics a mirror copies, with which configs, and from which cluster.

use milena_config::mirror::{State, key};
use milena_protocol::ErrorCode;
use milena_sim::{Crash, LinkFault, run};

use super::link::Link;
use super::operator::Command;
use super::site::Site;
use super::{A_WHILE, TOPIC, await_value, with_link, with_sites};
use crate::registry::{call, register, try_register};

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn added_topics_and_partitions_are_copied_until_the_promotion() {
    with_link(|sim, link @ Link { source, target }| {
        target.create_topic(sim, "local", &[]);
        target.write(sim, "local", "own");
        link.follow(sim, "a", &[(key::EXCLUDED_TOPICS, "ex*")]);
        for topic in ["excluded", "local", "added"] {
            source.create_topic(sim, topic, &[]);
            source.write(sim, topic, "x y");
        }
        source.add_partitions(sim, TOPIC, 3).unwrap();
        source.write_to(sim, TOPIC, 2, "b c", 1);
        link.await_equal(sim, "added");
        link.await_equal(sim, TOPIC);
        assert_eq!(target.add_partitions(sim, TOPIC, 4).unwrap_err().code(), Some(ErrorCode::POLICY_VIOLATION));
        assert_eq!(target.delete_records(sim, TOPIC, 1).unwrap_err().code(), Some(ErrorCode::POLICY_VIOLATION));

        link.expect_error(sim, Command::Promote, "local");
        link.run(sim, Command::Set(key::EXCLUDED_TOPICS, "ex*\nlocal"));
        link.run(sim, Command::Promote);
        source.create_topic(sim, "late", &[]);
        target.delete_topic(sim, "added");
        target.add_partitions(sim, TOPIC, 4).unwrap();
        sim.run_for(A_WHILE);
        target.write_to(sim, TOPIC, 3, "d", 1);
        assert!(["excluded", "late", "added"].iter().all(|topic| target.ends(sim, topic).is_empty()));
        assert_eq!(target.words(sim, "local"), "own");
    });
}

#[test]
fn a_planned_promotion_includes_a_topic_and_a_partition_that_were_added_just_before() {
    with_link(|sim, link @ Link { source, target }| {
        link.follow(sim, "a", &[]);
        link.disturb(sim, LinkFault::Hold);
        source.create_topic(sim, "added", &[]);
        source.write(sim, "added", "b");
        source.add_partitions(sim, TOPIC, 2).unwrap();
        source.write_to(sim, TOPIC, 1, "c d", 1);
        let promotion = link.spawn(sim, Command::Promote);
        sim.run_for(A_WHILE);
        sim.repair_links();
        sim.join(promotion).unwrap();
        link.await_state(sim, &[TOPIC, "added"], State::Promoted);
        assert_eq!(target.ends(sim, TOPIC), [1, 2]);
        assert_eq!(target.words(sim, "added"), "b");
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn configs_are_the_effective_ones_of_the_source_unless_the_mirror_sets_them() {
    run(0, |sim| {
        let source = &Site::start(sim, 0, 1, "log.retention.ms=-1\nlog.message.timestamp.type=LogAppendTime");
        let target = &Site::start(sim, 1, 3, "log.retention.ms=1000");
        let link = Link { source, target };
        link.follow(sim, "a", &[("topic.config.max.message.bytes", "500"), ("topic.config.compression.type", "gzip")]);
        source.write_to(sim, TOPIC, 0, "large", 5000);
        source.set_config(sim, TOPIC, "max.message.bytes", "9000");
        source.set_config(sim, TOPIC, "retention.bytes", "777777");
        await_value(sim, |sim| target.config(sim, TOPIC, "retention.bytes"), |value| value == "777777");
        let keys = ["retention.ms", "message.timestamp.type", "max.message.bytes", "min.insync.replicas"];
        assert_eq!(keys.map(|key| target.config(sim, TOPIC, key)), ["-1", "LogAppendTime", "500", "2"]);
        link.await_equal(sim, TOPIC);
        link.run(sim, Command::Verify);
        link.run(sim, Command::Promote);
        source.set_config(sim, TOPIC, "retention.ms", "1");
        sim.run_for(A_WHILE * 8);
        assert_eq!(target.words(sim, TOPIC), "a large");
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn nothing_is_copied_while_the_name_of_the_source_leads_to_another_cluster() {
    for is_target in [false, true] {
        with_sites([1, 3, 1], |sim, [source, target, other]| {
            let link = Link { source, target };
            for topic in [TOPIC, "foreign"] {
                other.create_topic(sim, topic, &[("retention.bytes", "99999")]);
                other.write(sim, topic, "x y z");
            }
            other.commit(sim, "group", TOPIC, 1);
            link.follow(sim, "a b", &[]);
            sim.set_stale_name(source.nodes[0], if is_target { target } else { other }.nodes[0]);
            sim.crash_node_now(source.nodes[0], Crash::Kill);
            link.expect_error(sim, Command::Promote, "cluster");
            assert_eq!(target.words(sim, TOPIC), "a b");
            assert_eq!(target.config(sim, TOPIC, "retention.bytes"), "-1");
            assert!(target.ends(sim, "foreign").is_empty() && target.committed(sim, "group").is_empty());
            let status = link.reports(sim).remove(0).status;
            assert!(status.contains("cluster"), "{status}");

            sim.repair_links();
            sim.start_node(source.nodes[0]);
            source.write(sim, TOPIC, "c");
            link.await_equal(sim, TOPIC);
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn schemas_keep_their_ids_and_a_failover_gives_out_none_twice() {
    const SCHEMAS: &str = milena_registry::TOPIC;
    for is_forced in [false, true] {
        with_link(|sim, link| {
            let [old, new] = [link.source, link.target].map(|site| site.nodes[0]);
            assert_eq!(register(sim, old, "a"), 1);
            link.run(sim, Command::Create(&[]));
            link.await_copy(sim, SCHEMAS);
            assert_eq!(call(sim, new, "GET /subjects/a/versions/1", "")["id"], 1);
            assert_eq!(try_register(sim, new, "early"), Err(42205));
            if is_forced {
                link.disturb(sim, LinkFault::Reject);
            }
            assert_eq!(register(sim, old, "b"), 2);
            link.run(sim, if is_forced { Command::Force { gap: 10 } } else { Command::Promote });
            let next = if is_forced { 100_002 } else { 3 };
            assert_eq!(register(sim, new, "c"), next);
            link.target.restart(sim);
            assert_eq!(register(sim, new, "d"), next + 1);

            sim.repair_links();
            link.reversed().run(sim, Command::Create(&[]));
            link.reversed().run(sim, Command::Rejoin(&[SCHEMAS]));
            link.reversed().run(sim, Command::Promote);
            assert_eq!(call(sim, old, "GET /subjects", ""), call(sim, new, "GET /subjects", ""));
            assert_eq!(register(sim, old, "e"), next + 2);
        });
    }
}
