//! An unclean election truncates records that the store has. Then all disks are lost, twice. Each restore must build the
//! log that consumers last saw, as far as the store has it.

use std::sync::Arc;
use std::time::Duration;

use milena_cli::commands::restore::Arguments;
use milena_sim::{Crash, Simulation, run};
use milena_testkit::each_seed;

use super::configure;
use super::unclean::{self, TOPIC, Writes, start, start_cluster};
use crate::topology::{Node, Quorum, Topology};
use crate::watcher::Watcher;
use crate::workload::client;

const SUCCESSORS: [(&str, &[Node]); 2] =
    [(".b", &["node-1.b", "node-2.b", "node-3.b"]), (".c", &["node-1.c", "node-2.c", "node-3.c"])];
/// Enough for a roll, an upload and a backup.
const SETTLE: Duration = Duration::from_secs(16);
const NEVER: &str = "6000000";

/// How the store has the truncated records.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Copies {
    /// In objects of the relay.
    Relayed,
    /// In segments of their own.
    Segments,
    /// In one segment with the records that are kept.
    SharedSegment,
}

struct Case {
    copies: Copies,
    has_relay: bool,
    /// Whether the new leader gets records.
    is_continued: bool,
    /// Whether the old leader loses the kept records too.
    keeps_nothing: bool,
}

/// Returns the records that a restore must bring back.
fn truncate_and_lose(sim: &mut Simulation, case: &Case) -> Vec<u32> {
    let topology = start_cluster(sim, 2, true, "auto.leader.rebalance.enable=false");
    let [old, new] = [topology.brokers[0], topology.brokers[1]];
    let watcher = Watcher::start(sim, topology.brokers);
    let segment_ms = if case.copies == Copies::Segments { "300" } else { NEVER };
    let relay = case.has_relay.to_string();
    let configs = [("segment.ms", segment_ms), ("local.retention.bytes", "-2"), ("milena.relay.enable", &relay)];
    configure(sim, &[TOPIC], &configs);
    watcher.await_full_isr(sim);

    let mut writes = Writes::default();
    if !case.keeps_nothing {
        writes.write(sim);
    }
    let kept = writes.read(sim);
    sim.stop_node(new);
    writes.write(sim);
    if case.copies == Copies::SharedSegment {
        configure(sim, &[TOPIC], &[("segment.ms", "300")]);
    }
    sim.run_for(SETTLE);

    // A segment of the new leader would show the truncation by itself.
    configure(sim, &[TOPIC], &[("segment.ms", NEVER)]);
    sim.crash_node_now(old, Crash::Kill);
    start(sim, new);
    assert_eq!(writes.read(sim), kept, "the election has truncated nothing");
    if case.is_continued {
        writes.write(sim);
    }
    start(sim, old);
    watcher.await_full_isr(sim);
    sim.run_for(SETTLE);

    let last_seen = writes.read(sim);
    watcher.set_resting(true);
    lose(sim, topology.nodes);
    if case.has_relay { last_seen } else { kept }
}

fn lose(sim: &mut Simulation, nodes: &[Node]) {
    for node in nodes {
        sim.crash_node_now(node, Crash::PowerLoss);
    }
}

/// Restores on a new cluster, and returns the partition's records.
fn restore(sim: &mut Simulation, domain: &str, nodes: &'static [Node]) -> Vec<u32> {
    let topology = Topology::of(nodes, nodes.len(), nodes.len(), Quorum::Static);
    topology.start(sim, &[crate::cluster::PROPERTIES, super::PROPERTIES, unclean::PROPERTIES].concat());
    let watcher = Watcher::start(sim, nodes);
    watcher.await_full_isr(sim);

    let store = Arc::new(sim.store().client());
    let host = sim.spawn(&format!("restore{domain}"), async move |clients| {
        let env = clients.env().with_object_store(store);
        let remote_storage = Some("file:///bucket".to_owned());
        let arguments = Arguments { remote_storage, force: true, execute: true, ..Arguments::default() };
        milena_storage_tools::restore::run_in(env, &arguments, &client(&clients).admin(), 4 * SETTLE).await
    });
    let result = sim.join(host).unwrap();
    sim.record(format_args!("{result}"));
    assert!(
        result["executed"] == true && result["errors"] == serde_json::json!([]),
        "the restore has failed: {result}"
    );

    // The follower restarts its log where the leader has, which may be within a segment.
    watcher.await_full_isr(sim);
    watcher.set_resting(true);
    let reader = sim.spawn(&format!("reader{domain}"), unclean::read);
    sim.join(reader)
}

fn check(sim: &mut Simulation, case: &Case) {
    let mut expected = truncate_and_lose(sim, case);
    for (number, (domain, nodes)) in (100..).zip(SUCCESSORS) {
        assert_eq!(restore(sim, domain, nodes), expected, "on cluster `{domain}`");

        let writer = sim.spawn(&format!("writer{domain}"), async move |clients| unclean::send(&clients, number).await);
        assert_eq!(sim.join(writer), Some(expected.len() as i64), "the log does not continue after its records");
        if case.has_relay {
            expected.push(number);
        }
        sim.run_for(SETTLE);
        lose(sim, nodes);
    }
}

#[test]
fn a_restore_ends_within_the_segment_whose_last_records_were_truncated() {
    let case = Case { copies: Copies::SharedSegment, has_relay: false, is_continued: false, keeps_nothing: false };
    run(0, |sim| check(sim, &case));
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn no_restore_brings_back_the_records_that_an_unclean_election_has_truncated() {
    each_seed(15, |seed| {
        let (copies, has_relay) = [
            (Copies::Relayed, true),
            (Copies::Segments, false),
            (Copies::Segments, true),
            (Copies::SharedSegment, false),
            (Copies::SharedSegment, true),
        ][seed as usize % 5];
        let case = Case { copies, has_relay, is_continued: seed % 2 == 1, keeps_nothing: seed % 3 == 2 };
        run(seed, |sim| check(sim, &case));
    });
}
