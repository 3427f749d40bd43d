//! The way back after a failover.

use milena_sim::{Crash, LinkFault, Simulation, run};
use milena_testkit::each_seed;

use super::link::Link;
use super::operator::Command;
use super::producers::OpenTransaction;
use super::site::{Site, cut_records};
use super::{A_WHILE, TOPIC, await_value, with_sites};
use crate::topology::Node;

/// The source takes `stranded` after the link has failed, and the target takes `new` after its promotion.
pub(super) fn fail_over(sim: &mut Simulation, link: Link<'_>, stranded: &str, new: &str) {
    link.await_copy(sim, TOPIC);
    link.disturb(sim, LinkFault::Reject);
    link.source.write(sim, TOPIC, stranded);
    link.run(sim, Command::Force { gap: 0 });
    link.target.write(sim, TOPIC, new);
    link.run(sim, Command::Delete);
    sim.repair_links();
}

fn rejoin(sim: &mut Simulation, link: Link<'_>) {
    link.run(sim, Command::Create(&[]));
    link.run(sim, Command::Rejoin(&[TOPIC]));
    link.await_copy(sim, TOPIC);
}

fn cut_words(sim: &Simulation, node: Node) -> String {
    Vec::from_iter(cut_records(sim, node, TOPIC, 0).into_iter().map(|(_, key)| key)).join(" ")
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_replica_that_was_offline_cuts_its_stranded_writes_when_it_returns() {
    for (offline, new) in [(1, ""), (2, "x"), (3, "x y z")] {
        with_sites([3, 1], |sim, [a, b]| {
            let link = Link { source: a, target: b };
            link.follow(sim, "a b", &[]);
            fail_over(sim, link, "c d", new);
            a.commit(sim, "group", TOPIC, 4);
            sim.stop_node(a.node(offline));
            rejoin(sim, link.reversed());
            assert_eq!(a.committed(sim, "group"), [2]);
            sim.start_node(a.node(offline));
            link.reversed().await_equal(sim, TOPIC);
            a.restart(sim);
            link.reversed().await_equal(sim, TOPIC);
            a.nodes.iter().for_each(|node| assert_eq!(cut_words(sim, node), "c d", "{node}"));
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_replica_may_be_offline_during_two_rejoins_and_their_promotions() {
    with_sites([3, 1], |sim, [a, b]| {
        let link = Link { source: a, target: b };
        link.follow(sim, "a", &[]);
        fail_over(sim, link, "first first first first", "b");
        sim.crash_node(a.node(2), Crash::Kill);
        sim.run_for(A_WHILE);
        rejoin(sim, link.reversed());
        fail_over(sim, link.reversed(), "", "c");
        rejoin(sim, link);
        fail_over(sim, link, "second", "d");
        rejoin(sim, link.reversed());
        fail_over(sim, link.reversed(), "", "e");
        sim.start_node(a.node(2));
        a.check_replicas(sim);
        assert_eq!(a.words(sim, TOPIC), "a b c d e");
        assert_eq!(cut_words(sim, a.node(2)), "first first first first");
        assert!(cut_words(sim, a.node(1)).contains("second"));
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_transaction_that_the_failover_has_aborted_is_aborted_on_the_old_cluster_too() {
    with_sites([3, 1], |sim, [a, b]| {
        let link = Link { source: a, target: b };
        link.follow(sim, "a", &[]);
        let transaction = OpenTransaction::begin(sim, a, "open");
        fail_over(sim, link, "", "b");
        link.reversed().run(sim, Command::Create(&[]));
        link.reversed().expect_error(sim, Command::Rejoin(&[TOPIC]), "transaction");
        transaction.commit(sim).unwrap();
        link.reversed().run(sim, Command::Rejoin(&[TOPIC]));
        link.reversed().await_equal(sim, TOPIC);
        assert_eq!([a, b].map(|site| site.words(sim, TOPIC)), ["a b"; 2]);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_second_standby_with_stranded_writes_halts_and_may_rejoin_either_cluster() {
    for follows_new in [false, true] {
        with_sites([1, 1, 1], |sim, [a, b, c]| {
            let link = Link { source: a, target: b };
            let second = Link { source: a, target: c };
            link.follow(sim, "a b", &[]);
            second.run(sim, Command::Create(&[]));
            fail_over(sim, link, "c d", "x y z");
            second.await_copy(sim, TOPIC);
            rejoin(sim, link.reversed());
            await_value(sim, |sim| second.halts(sim), |halts| halts.concat().contains("t-0: the source"));
            assert_eq!(c.words(sim, TOPIC), "a b c d");
            rejoin(sim, if follows_new { Link { source: b, target: c } } else { second });
            assert_eq!(c.words(sim, TOPIC), "a b x y z");
            assert_eq!(cut_words(sim, c.nodes[0]), "c d");
        });
    }
}

#[test]
fn stranded_writes_are_reported_across_restarts_until_their_cluster_has_rejoined() {
    with_sites([1, 1], |sim, [a, b]| {
        let link = Link { source: a, target: b };
        let await_stranded = |sim: &mut Simulation, count: i64| {
            let field = format!("stranded_offsets: {count} ");
            await_value(sim, |sim| link.reports(sim), |reports| reports[0].status.contains(&field));
        };
        link.follow(sim, "a", &[]);
        link.run(sim, Command::Promote);
        a.write(sim, TOPIC, "b c");
        b.write(sim, TOPIC, "x y z");
        await_stranded(sim, 2);
        b.restart(sim);
        await_stranded(sim, 2);
        rejoin(sim, link.reversed());
        await_stranded(sim, 0);
    });
}

/// Each node of the target loses its power in one of its next disk operations, and the command is run again.
pub(super) fn lose_power_during(sim: &mut Simulation, link: Link<'_>, command: Command, max_steps: u64) {
    let nodes = link.target.nodes;
    for node in nodes {
        let step = sim.disk(node).steps() + 1 + sim.random_below(max_steps);
        sim.disk(node).crash_at(Some(step));
    }
    let host = link.spawn(sim, command);
    let crashed = |sim: &Simulation| nodes.iter().find(|node| sim.disk(node).has_crashed());
    while sim.run_at_most(A_WHILE / 2, |sim| crashed(sim).is_some()) {
        let node = crashed(sim).unwrap();
        sim.crash_node_now(node, Crash::PowerLoss);
        sim.start_node(node);
    }
    nodes.iter().for_each(|node| sim.disk(node).crash_at(None));
    _ = sim.join(host);
    link.target.await_full_isr(sim);
    link.run(sim, command);
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_power_loss_at_any_step_of_a_cut_or_a_promotion_leaves_the_same_logs() {
    each_seed(2, |seed| {
        run(seed, |sim| {
            let size = if seed % 3 == 0 { 3 } else { 1 };
            let a = &Site::start(sim, 0, size, "log.flush.interval.messages=1");
            let b = &Site::start(sim, 1, 1, "");
            let link = Link { source: a, target: b };
            let back = link.reversed();
            link.follow(sim, "a b", &[]);
            fail_over(sim, link, "c", "x y z");
            let _transaction = OpenTransaction::begin(sim, b, "open");
            a.write(sim, TOPIC, "d");
            back.run(sim, Command::Create(&[]));
            lose_power_during(sim, back, Command::Rejoin(&[TOPIC]), 100);
            back.await_copy(sim, TOPIC);
            assert_eq!(a.read(sim, TOPIC), b.read(sim, TOPIC));
            a.nodes.iter().for_each(|node| assert_eq!(cut_words(sim, node), "c d", "{node}"));

            lose_power_during(sim, back, Command::Force { gap: 100 }, 40);
            a.write(sim, TOPIC, "new");
            assert_eq!(a.words(sim, TOPIC), "a b x y z new");
            // The copy, the gap, a marker each for the open transaction and the first producer, and the new record.
            assert_eq!(a.ends(sim, TOPIC), [6 + 100 + 2 + 1]);
            // A sole replica reports any torn write as a loss if intact batches follow it.
            a.check_replicas_except(sim, (size == 1).then_some("recovery has cut the offsets"));
        });
    });
}
