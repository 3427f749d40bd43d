//! Shortens the warm-ups of Apache Kafka's cells. A JVM compiles a method only after thousands of calls, and a slow load
//! takes many minutes to make them.

use std::collections::VecDeque;
use std::time::Instant;

use anyhow::Result;

use super::cells::{CELLS, Cell, Load};
use super::java::Clients;
use super::{Bench, MAX_FAILED_ROUNDS, PACED_TIMEOUT_S, Side};
use crate::bench::{field, jit_share};

/// A cell's rate is at most this share of the rate that Apache Kafka reaches at full speed.
const SUSTAINED_SHARE: f64 = 0.6;

/// A load at full speed has done its part when the compilers take at most this share of the CPU time.
const MAX_JIT_SHARE: f64 = 0.1;

/// The compiler threads that a JVM has on eight CPUs. With fewer, the load leaves them too little time.
pub(super) const COMPILERS: &str = "-XX:CICompilerCount=4";

fn kafka<'a>(bench: &'a Bench<'_>) -> Option<&'a dyn Side> {
    bench.sides().find(|side| side.name() == "kafka" && !bench.args.no_warm)
}

/// Runs the paced cells in turn at full speed, each until the compilers are quiet. A new kind of request invalidates compiled code,
/// so all kinds occur from the start, also those of the Java clients.
pub(super) fn run(bench: &Bench<'_>, cells: &[&Cell]) -> Result<()> {
    let Some(side) = kafka(bench) else { return Ok(()) };
    let started = Instant::now();
    let java = cells.iter().find(|cell| matches!(cell.load, Load::Java { .. }));
    let clients = java.map(|cell| Clients::start(bench, cell, side, "kbench-warm-up")).transpose()?;
    let is_paced = |cell: &&Cell| matches!(cell.load, Load::Paced { is_beside_idle: false, .. });
    let mut cold: VecDeque<_> = cells.iter().copied().filter(is_paced).collect();
    if cold.is_empty() {
        cold.push_back(&CELLS[0]);
    }
    let mut failures = 0;
    while started.elapsed().as_secs() < bench.args.warm_limit
        && let Some(cell) = cold.pop_front()
    {
        // Smaller batches make more calls.
        let arguments = format!("{} --batch-bytes 4096 --warmup 0 --duration 6 --max-mib 768", cell.arguments());
        match bench.kbench(side, &arguments, PACED_TIMEOUT_S, None) {
            Ok(run) => {
                eprintln!(
                    "  warm-up {}: JIT {:.0} % after {:.0?}",
                    cell.name,
                    jit_share(&run) * 100.0,
                    started.elapsed()
                );
                cold.extend((jit_share(&run) > MAX_JIT_SHARE).then_some(cell));
            }
            // A cold JVM may stall for long enough to fail a run.
            Err(error) => {
                eprintln!("  warm-up {}: {error:#}", cell.name);
                failures += 1;
                cold.extend((failures <= MAX_FAILED_ROUNDS).then_some(cell));
            }
        }
    }
    clients.map_or(Ok(()), |clients| clients.stop(side))
}

/// The records per second that a paced cell offers to every cluster.
pub(super) fn sustained_rate(bench: &Bench<'_>, cell: &Cell) -> Result<Option<f64>> {
    let arguments = format!("{} --warmup 1 --duration 2 --max-mib 768", cell.arguments());
    let Some(mut rate) = cell.rate() else { return Ok(None) };
    if let Some(side) = kafka(bench) {
        let mut limit: f64 = 1.0;
        // One stall must not lower the rate.
        for _ in 0..2 {
            let run = bench.kbench(side, &arguments, PACED_TIMEOUT_S, None)?;
            limit = limit.max(field(&run, "/records_per_s") * SUSTAINED_SHARE);
            if limit >= rate {
                break;
            }
        }
        rate = rate.min(limit);
    }
    Ok(Some((rate * bench.args.cluster_args.rate_scale).ceil()))
}
