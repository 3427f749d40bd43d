//! Latency while the store hangs, and while leaders change.

use std::process::Stdio;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use milena_testkit::proxy::Mode;

use super::{Bench, LOAD, print_latency};
use crate::bench::figures;

const PARTITIONS: i32 = 1000;

/// A small topic without the relay runs beside the load. Any error fails the cell.
pub(super) fn hang(bench: &Bench<'_>) -> Result<()> {
    let zones = bench.zones(3)?;
    let phase = |title: &str, has_relay: bool, seconds: u32, mode: Mode| -> Result<()> {
        let window = format!("--warmup 1 --duration {seconds} --keep");
        let other = bench.produce(&zones.cluster, false, &format!("--partitions 3 --records 1 --rate 200 {window}"))?;
        let load = bench.produce(&zones.cluster, has_relay, &format!("{LOAD} {window}"))?;
        sleep(Duration::from_secs(1));
        zones.proxy.set(mode);
        print_latency(title, &figures(load)?);
        print_latency("  the other topic", &figures(other)?);
        Ok(())
    };
    phase("direct replication", false, 15, Mode::Up)?;
    phase("the relay", true, 15, Mode::Up)?;
    phase("the first 4 s of a hung store", true, 4, Mode::Hung)?;
    phase("from 5 to 60 s", true, 55, Mode::Hung)
}

/// A preferred election moves all partitions, each of which gets 20 records a second.
pub(super) fn leader_change(bench: &Bench<'_>) -> Result<()> {
    let zones = bench.zones(3)?;
    let replicas = |first: i32| [0, 1, 2].map(|at| (first + at) % 3 + 1);
    for has_relay in ["true", "false"] {
        let assignment = Vec::from_iter((0..PARTITIONS).map(replicas));
        let assignment = Vec::from_iter(assignment.iter().map(|it| &it[..]));
        zones.cluster.create_topic(has_relay, &assignment, &[("milena.relay.enable", has_relay)])?;
        (0..PARTITIONS).try_for_each(|at| zones.cluster.reassign(has_relay, at, Some(&replicas(at + 1))))?;
        for (seconds, elects) in [(4, false), (15, true)] {
            let records = seconds * 20_000;
            let line =
                format!("perf produce {has_relay} -n {records} -r 20000 -s 500 --keys 10000 -X linger.ms=100 -o json");
            let mut load = zones.command(&line)?.stdout(Stdio::piped()).spawn()?;
            if elects {
                sleep(Duration::from_secs(4));
                zones.cluster.wait_for_preferred_leaders(has_relay)?;
                ensure!(load.try_wait()?.is_none(), "the load has ended before the election");
            }
            println!("  relay {has_relay}, election {elects}: {}", figures(load)?);
        }
    }
    Ok(())
}
