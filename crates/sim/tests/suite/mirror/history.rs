//! The old records that only one of the clusters has, and the records that a rejoin gives up.

use std::time::Duration;

use milena_config::mirror::key;
use milena_operations::mirror::rejoin::{self, History};
use milena_sim::{LinkFault, Simulation};

use super::link::Link;
use super::logs::{COMPACTION, compact};
use super::operator::Command;
use super::producers::OpenTransaction;
use super::site::cut_records;
use super::{TOPIC, await_value, with_sites};
use crate::cluster::cleanup::COMPACTED;

/// The standby is promoted, takes `new`, and the old cluster gets a mirror of it.
fn fail_over(sim: &mut Simulation, link: Link<'_>, topic: &'static str, new: &str) {
    link.await_copy(sim, topic);
    link.run(sim, Command::Force { gap: 0 });
    link.target.write(sim, topic, new);
    link.reversed().run(sim, Command::Create(&[]));
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_paused_copy_keeps_the_records_whose_retention_the_source_has_raised() {
    with_sites([1, 1], |sim, [source, target]| {
        let link = Link { source, target };
        link.follow(sim, "", &[]);
        source.set_config(sim, TOPIC, "retention.ms", "15000");
        await_value(sim, |sim| target.config(sim, TOPIC, "retention.ms"), |value| value == "15000");
        source.write(sim, TOPIC, "a b");
        link.await_copy(sim, TOPIC);

        link.run(sim, Command::Set(key::PAUSED, "true"));
        source.set_config(sim, TOPIC, "retention.ms", "-1");
        sim.run_for(Duration::from_secs(25));
        link.run(sim, Command::Set(key::PAUSED, "false"));
        link.run(sim, Command::Promote);
        assert_eq!(target.words(sim, TOPIC), "a b");
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_copy_that_lacks_retained_records_is_promoted_only_after_a_rejoin() {
    for retention_ms in ["-1", "600000"] {
        with_sites([1, 1], |sim, [source, target]| {
            let link = Link { source, target };
            link.follow(sim, "a b c", &[]);
            source.set_config(sim, TOPIC, "retention.ms", retention_ms);
            await_value(sim, |sim| target.config(sim, TOPIC, "retention.ms"), |value| value == retention_ms);
            link.run(sim, Command::Force { gap: 0 });
            target.delete_records(sim, TOPIC, 2).unwrap();
            link.run(sim, Command::Rejoin(&[TOPIC]));
            link.await_copy(sim, TOPIC);

            link.expect_error(sim, Command::Promote, "lacks 2 offsets");
            link.expect_error(sim, Command::Verify, "lacks the record at offset 0");
            link.run(sim, Command::Rejoin(&[TOPIC]));
            link.run(sim, Command::Promote);
            assert_eq!(target.words(sim, TOPIC), "a b c");
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_copy_may_lack_what_its_own_retention_has_deleted() {
    with_sites([1, 1], |sim, [source, target]| {
        let link = Link { source, target };
        link.follow(sim, "a b", &[("topic.config.retention.ms", "5000")]);
        await_value(sim, |sim| target.starts(sim, TOPIC), |starts| *starts == [2]);
        link.run(sim, Command::Verify);
        link.run(sim, Command::Promote);
        assert_eq!(source.words(sim, TOPIC), "a b");
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_rejoin_deletes_the_only_copy_of_old_records_only_if_it_is_told_to() {
    for (start, command, words) in [
        (2, Command::RejoinKeeping(&[TOPIC]), "a b c d"),
        (2, Command::RejoinDeleting(&[TOPIC]), "c d"),
        // No record is in both logs.
        (3, Command::RejoinKeeping(&[TOPIC]), "a b c d"),
    ] {
        with_sites([1, 1], |sim, [a, b]| {
            let link = Link { source: a, target: b };
            let back = link.reversed();
            link.follow(sim, "a b c", &[]);
            fail_over(sim, link, TOPIC, "d");
            b.delete_records(sim, TOPIC, start).unwrap();

            back.expect_error(sim, Command::Rejoin(&[TOPIC]), "--keep-history");
            back.run(sim, command);
            back.await_copy(sim, TOPIC);
            a.restart(sim);
            back.run(sim, Command::Promote);
            assert_eq!(a.words(sim, TOPIC), words);
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_rejoin_adopts_no_shorter_retention_unless_it_is_told_to() {
    for (key, value) in [("retention.ms", "600000"), ("retention.bytes", "100000"), ("cleanup.policy", "compact")] {
        with_sites([1, 1], |sim, [a, b]| {
            let link = Link { source: a, target: b };
            let back = link.reversed();
            link.follow(sim, "a b", &[]);
            fail_over(sim, link, TOPIC, "c");
            let before = a.config(sim, TOPIC, key);
            b.set_config(sim, TOPIC, key, value);

            back.expect_error(sim, Command::Rejoin(&[TOPIC]), key);
            back.run(sim, Command::RejoinKeeping(&[TOPIC]));
            back.run(sim, Command::Promote);
            assert_eq!(a.config(sim, TOPIC, key), before);
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_rejoin_saves_a_transaction_that_has_committed_after_the_failover_aborted_it() {
    with_sites([1, 1], |sim, [a, b]| {
        let link = Link { source: a, target: b };
        link.follow(sim, "a", &[]);
        OpenTransaction::begin(sim, a, "copied").commit(sim).unwrap();
        let transaction = OpenTransaction::begin(sim, a, "spanning");
        a.write(sim, TOPIC, "b");
        link.await_copy(sim, TOPIC);
        link.disturb(sim, LinkFault::Reject);
        transaction.commit(sim).unwrap();
        link.run(sim, Command::Force { gap: 0 });
        sim.repair_links();

        link.reversed().run(sim, Command::Create(&[]));
        assert_eq!(link.reversed().common_end(sim, TOPIC), 3);
        link.reversed().run(sim, Command::Rejoin(&[TOPIC]));
        link.reversed().await_equal(sim, TOPIC);
        assert_eq!(a.words(sim, TOPIC), "a copied b");
        assert!(cut_records(sim, a.nodes[0], TOPIC, 0).contains(&(3, "spanning".to_owned())));
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn the_stranded_records_of_a_compacted_topic_begin_at_the_promotion() {
    with_sites([1, 1], |sim, [a, b]| {
        let link = Link { source: a, target: b };
        a.create_topic(sim, COMPACTED, &COMPACTION);
        a.write(sim, COMPACTED, "a b c");
        link.run(sim, Command::Create(&[("topic.config.min.cleanable.dirty.ratio", "0.01")]));
        fail_over(sim, link, COMPACTED, "b c");
        a.write(sim, COMPACTED, "stranded");
        compact(sim, b, "d", "a b c d");
        assert_eq!(link.reversed().common_end(sim, COMPACTED), 3);
    });
}

#[test]
fn after_a_drill_new_topics_are_copied_again() {
    with_sites([1, 1], |sim, [source, target]| {
        let link = Link { source, target };
        source.create_topic(sim, "deleted", &[]);
        link.follow(sim, "a", &[]);
        link.run(sim, Command::Force { gap: 0 });
        target.write(sim, TOPIC, "drill");
        target.delete_topic(sim, "deleted");
        link.run(sim, Command::Rejoin(&[TOPIC]));

        source.create_topic(sim, "new", &[]);
        source.write(sim, "new", "b");
        link.await_copy(sim, "new");
        link.await_copy(sim, "deleted");
    });
}

#[test]
fn a_rejoin_that_is_to_keep_the_history_gives_none_up_for_lack_of_a_common_record() {
    with_sites([1, 1], |sim, [a, b]| {
        let link = Link { source: a, target: b };
        link.follow(sim, "a b c", &[]);
        fail_over(sim, link, TOPIC, "d");
        a.write(sim, TOPIC, "stranded");
        b.delete_records(sim, TOPIC, 3).unwrap();

        link.reversed().expect_error(sim, Command::RejoinKeeping(&[TOPIC]), "must be copied anew");
        assert_eq!(a.words(sim, TOPIC), "a b c stranded");
    });
}

/// The first offset of the export that the manual describes.
fn common_end(sim: &mut Simulation, link: Link<'_>, history: History) -> i64 {
    let host = link.spawn_with(sim, async move |[target, source], name| {
        rejoin::plan(target, source, name, &[TOPIC.to_owned()], history).await
    });
    sim.join(host).unwrap().partitions[0].cut.common_end
}

#[test]
fn the_export_has_the_stranded_records_also_if_the_source_has_forgotten_its_promotion() {
    with_sites([1, 1], |sim, [a, b]| {
        let link = Link { source: a, target: b };
        let back = link.reversed();
        link.follow(sim, "a b", &[]);
        fail_over(sim, link, TOPIC, "c d e");
        a.write(sim, TOPIC, "stranded");
        b.delete_records(sim, TOPIC, 4).unwrap();

        assert_eq!(common_end(sim, back, History::Keep), 0);
        back.run(sim, Command::RejoinKeeping(&[TOPIC]));
        back.await_copy(sim, TOPIC);
        assert_eq!(a.words(sim, TOPIC), "a b stranded e");
    });
}

#[test]
fn a_kept_history_ends_where_the_drill_began() {
    for (written, start, words) in [("", 2, "a b"), ("c d e", 4, "a b e")] {
        with_sites([1, 1], |sim, [source, target]| {
            let link = Link { source, target };
            link.follow(sim, "a b", &[]);
            link.run(sim, Command::Force { gap: 0 });
            target.write(sim, TOPIC, "drill");
            source.write(sim, TOPIC, written);
            source.delete_records(sim, TOPIC, start).unwrap();

            assert_eq!(common_end(sim, link, History::Keep), 2);
            link.run(sim, Command::RejoinKeeping(&[TOPIC]));
            link.await_copy(sim, TOPIC);
            assert_eq!(target.words(sim, TOPIC), words);
        });
    }
}

#[test]
fn a_rejoin_completes_a_copy_also_before_its_leader_has_reached_the_source() {
    with_sites([1, 1], |sim, [source, target]| {
        let link = Link { source, target };
        link.follow(sim, "a b c", &[]);
        link.run(sim, Command::Force { gap: 0 });
        target.delete_records(sim, TOPIC, 2).unwrap();
        link.run(sim, Command::Rejoin(&[TOPIC]));
        link.run(sim, Command::Set(key::PAUSED, "true"));
        target.restart(sim);

        link.run(sim, Command::Rejoin(&[TOPIC]));
        link.run(sim, Command::Set(key::PAUSED, "false"));
        link.await_copy(sim, TOPIC);
        assert_eq!(target.words(sim, TOPIC), "a b c");
    });
}
