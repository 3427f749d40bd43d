//! The offsets of groups.

use milena_client::{AcknowledgeType, AcknowledgementMode, TopicPartition};
use milena_config::mirror::key;
use milena_sim::{Simulation, run};

use super::link::Link;
use super::operator::Command;
use super::producers::OpenTransaction;
use super::site::Site;
use super::{A_WHILE, POLL_INTERVAL, TOPIC, await_value, with_link};
use crate::share::{self, DEAD_LETTERS};
use crate::workload::client;

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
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
#[ignore = "long; `cargo xtask test` runs it"]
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

#[test]
fn a_share_group_gets_the_records_that_replace_those_it_has_acknowledged() {
    /// Releases the first record and accepts the others. Returns their offsets.
    fn work(sim: &mut Simulation, site: &Site) -> Vec<i64> {
        site.block_on(sim, async |clients| {
            // A fetch ends with its segment. Each worker holds its records, so that the next one gets the later ones.
            let mut workers = Vec::new();
            loop {
                let builder = client(&clients).share_consumer().group_id("queue");
                let mut consumer = builder.acknowledgement_mode(AcknowledgementMode::Explicit).build().unwrap();
                consumer.subscribe([TOPIC]).unwrap();
                let records = consumer.poll(A_WHILE).await.unwrap();
                let is_last = records.is_none();
                workers.push((consumer, records));
                if is_last {
                    break;
                }
            }

            let mut offsets = Vec::new();
            for (mut consumer, records) in workers {
                if let Some(records) = &records {
                    for offset in records.iter().map(|record| record.offset) {
                        let kind = if offset == 0 { AcknowledgeType::Release } else { AcknowledgeType::Accept };
                        consumer.acknowledge(records, offset, kind).unwrap();
                        offsets.push(offset);
                    }
                }
                consumer.close(A_WHILE).await.unwrap();
            }
            offsets
        })
    }

    run(0, |sim| {
        let [source, target] = &[0, 1].map(|index| Site::start(sim, index, 1, share::PROPERTIES));
        let link = Link { source, target };
        link.follow(sim, "a", &[]);
        let start = [(TopicPartition::new(TOPIC, 0), 0)];
        source.admin(sim, async move |admin| admin.alter_share_offsets("queue", &start).await).unwrap();
        link.run(sim, Command::AwaitComplete);

        for (end, word) in [(2, "b"), (3, "c")] {
            link.run(sim, Command::Force { gap: 0 });
            target.write(sim, TOPIC, "drill");
            assert_eq!(work(sim, target), Vec::from_iter(0..end));

            source.write(sim, TOPIC, word);
            link.run(sim, Command::Rejoin(&[TOPIC]));
            link.run(sim, Command::AwaitComplete);
        }
        link.run(sim, Command::Promote);
        assert_eq!(work(sim, target), [0, 1, 2]);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_share_group_passes_fillers_and_its_dead_letters_wait_for_a_frozen_queue() {
    run(0, |sim| {
        let [source, target] = &[0, 1].map(|index| Site::start(sim, index, 1, share::PROPERTIES));
        let link = Link { source, target };
        link.follow(sim, "a", &[]);
        link.run(sim, Command::Force { gap: 5_000_000_000 });
        target.write(sim, TOPIC, "b");
        target.block_on(sim, share::configure);
        link.run(sim, Command::Freeze(&[DEAD_LETTERS]));
        let reject_all = async |clients: milena_sim::ClientFactory| {
            let builder = client(&clients).share_consumer().group_id(share::GROUP);
            let mut consumer = builder.acknowledgement_mode(AcknowledgementMode::Explicit).build().unwrap();
            consumer.subscribe([TOPIC]).unwrap();
            for _ in 0..20 {
                let Some(records) = consumer.poll(POLL_INTERVAL).await.unwrap() else { continue };
                consumer.acknowledge_all(&records, AcknowledgeType::Reject).unwrap();
            }
        };
        target.block_on(sim, reject_all);
        // Longer than a dead letter is retried for any other error.
        sim.run_for(A_WHILE * 6);
        assert_eq!(target.ends(sim, DEAD_LETTERS), [0]);
        link.run(sim, Command::Unfreeze(&[DEAD_LETTERS]));
        // The window of in-flight offsets began at the waiting letter, and ended within the fillers.
        target.block_on(sim, reject_all);
        await_value(sim, |sim| target.ends(sim, DEAD_LETTERS), |ends| *ends == [2]);
    });
}

#[test]
fn deleted_input_stays_until_the_mirror_is_complete_as_of_its_deletion() {
    with_link(|sim, link @ Link { source, target }| {
        source.create_topic(sim, "input", &[]);
        source.write(sim, "input", "x y");
        link.follow(sim, "a", &[]);
        link.await_copy(sim, "input");
        let output = OpenTransaction::begin(sim, source, "b");
        source.delete_records(sim, "input", 2).unwrap();
        sim.run_for(A_WHILE);
        assert_eq!(target.words(sim, "input"), "x y");
        output.commit(sim).unwrap();
        await_value(sim, |sim| target.starts(sim, "input"), |starts| *starts == [2]);
    });
}
