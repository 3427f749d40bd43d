//! `cargo xtask bench scaling`: the cost of a request with one reactor under one load, and with N reactors under N loads. The
//! difference includes contention between reactors (locks, cache lines, wake-ups) and the cost of a busier machine. N
//! single-reactor servers, which share only the machine, separate the two.

use std::num::NonZero;
use std::path::Path;

use anyhow::Result;
use milena_testkit::server::{Kind, Options};

use super::rounds::{median, range};
use super::{build, figures, load};

/// Loads, as kbench's arguments.
const LOADS: &[(&str, &str)] = &[
    ("small-c16-d5", "produce --connections 16 --depth 5 --record-bytes 100 --records 1"),
    ("small-c16-d64", "produce --connections 16 --depth 64 --record-bytes 100 --records 1"),
    (
        "1k-lz4",
        "produce --connections 4 --spread 3 --depth 5 --idempotent --record-bytes 1024 --codec lz4 --max-mib 1024",
    ),
    ("txn-10", "transact --connections 16 --records 10 --record-bytes 100"),
    ("fanout-4", "mix --connections 1 --spread 12 --records 8 --rate 20000 --fanout 4"),
];

/// Options of `cargo xtask bench scaling`.
#[derive(clap::Args)]
pub(super) struct Args {
    /// Reactors, and loads, of the larger run
    #[arg(long, default_value_t = 2)]
    reactors: usize,
    /// Rounds; the medians are printed
    #[arg(long, default_value = "5")]
    rounds: NonZero<usize>,
}

/// Builds, measures everything and prints the table.
pub(super) fn run(args: &Args) -> Result<()> {
    let kbench = build("release", "kbench")?;
    let milena = build("release", "milena")?;
    println!(
        "| load | µs/request, one reactor | {0} reactors | {0} servers | reactors / one | reactors / servers |",
        args.reactors
    );
    println!("|---|--:|--:|--:|--:|--:|");
    for (name, arguments) in LOADS {
        let cost = |servers, reactors| cost(servers, reactors, arguments, &kbench, &milena);
        let mut rounds = Vec::new();
        for _ in 0..args.rounds.get() {
            let one = cost(1, 1)?;
            let together = cost(1, args.reactors)?;
            let apart = cost(args.reactors, 1)?;
            rounds.push([one, together, apart, together / one, together / apart]);
        }
        let column = |at: usize| rounds.iter().map(move |round| round[at]);
        let costs = [0, 1, 2].map(|at| format!("{:.2}", median(column(at))));
        println!("| {name} | {} | {} | {} |", costs.join(" | "), range(column(3)), range(column(4)));
    }
    Ok(())
}

/// CPU time per request, in µs, for `servers` servers with `reactors` reactors each and one load per reactor. Nothing
/// is pinned.
fn cost(servers: usize, reactors: usize, arguments: &str, kbench: &Path, milena: &Path) -> Result<f64> {
    let options = Options::new(Kind::Milena(milena.to_owned())).production(0, &[]);
    let options = options.set("num.network.threads", &reactors.to_string());
    let servers = (0..servers).map(|_| options.clone().start()).collect::<Result<Vec<_>, _>>()?;
    let arguments = format!("{arguments} --warmup 1 --duration 2");
    let targets = servers.iter().flat_map(|server| std::iter::repeat_n(server, reactors));
    let loads = targets.map(|server| load(kbench, &arguments, server)).collect::<Result<Vec<_>>>()?;
    let runs = loads.into_iter().map(figures).collect::<Result<Vec<_>>>()?;
    let sum = |field: &str| runs.iter().filter_map(|run| run[field].as_f64()).sum::<f64>();
    // Each load reports its own requests, but the CPU use of its whole server over about the same interval.
    Ok(sum("server_cores") / reactors as f64 / sum("requests_per_s") * 1e6)
}
