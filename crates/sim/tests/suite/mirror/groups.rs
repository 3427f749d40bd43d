//! The offsets of groups.

use milena_client::TopicPartition;
use milena_config::mirror::key;
use milena_sim::Simulation;

use super::link::Link;
use super::operator::Command;
use super::producers::OpenTransaction;
use super::{A_WHILE, TOPIC, await_value, with_link};

#[test]
fn an_offset_is_lowered_with_the_source_but_a_group_that_has_moved_is_not_rewound() {
    with_link(|sim, link @ Link { source, target }| {
        link.follow(sim, "a b c d", &[(key::EXCLUDED_GROUPS, "excluded")]);
        for group in ["excluded", "moved", "reset"] {
            source.commit(sim, group, TOPIC, 2);
        }
        await_value(sim, |sim| target.committed(sim, "reset"), |offsets| *offsets == [2]);
        target.commit(sim, "moved", TOPIC, 3);
        source.commit(sim, "reset", TOPIC, 1);
        source.commit(sim, "ahead", TOPIC, 99);
        await_value(sim, |sim| target.committed(sim, "reset"), |offsets| *offsets == [1]);
        target.restart(sim);
        link.run(sim, Command::Promote);
        source.commit(sim, "reset", TOPIC, 4);
        sim.run_for(A_WHILE);
        let offsets = ["excluded", "moved", "reset", "ahead"].map(|group| target.committed(sim, group).pop());
        assert_eq!(offsets, [None, Some(3), Some(1), Some(4)]);
    });
}

#[test]
fn an_open_transaction_holds_back_the_offsets_and_a_planned_promotion() {
    with_link(|sim, link @ Link { source, target }| {
        link.follow(sim, "a", &[]);
        let transaction = OpenTransaction::begin(sim, source, "b");
        source.commit(sim, "group", TOPIC, 1);
        link.expect_error(sim, Command::Promote, "transaction");
        assert!(target.committed(sim, "group").is_empty());
        transaction.commit(sim).unwrap();
        link.run(sim, Command::Promote);
        assert_eq!(target.committed(sim, "group"), [1]);
        assert_eq!(target.words(sim, TOPIC), "a b");
    });
}

#[test]
fn the_start_offset_of_a_share_group_is_copied() {
    with_link(|sim, link @ Link { source, target }| {
        link.follow(sim, "a b c", &[]);
        for offset in [1, 3] {
            let offsets = [(TopicPartition::new(TOPIC, 0), offset)];
            source.admin(sim, async move |admin| admin.alter_share_offsets("queue", &offsets).await).unwrap();
            let start = |sim: &mut Simulation| {
                target.admin(sim, async |admin| admin.share_offsets("queue").await.ok()?.pop()?.1.start_offset)
            };
            await_value(sim, start, |start| *start == Some(offset));
        }
    });
}
