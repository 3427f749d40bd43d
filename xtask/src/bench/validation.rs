//! `cargo xtask bench validation`: the CPU time that checking schema ids adds to producing 1 KiB records with lz4.

use std::num::NonZero;
use std::path::{self, PathBuf};

use anyhow::{Context, Result, ensure};
use milena_testkit::server::{Kind, Options};
use milena_testkit::{ports, registry};
use serde_json::json;

use super::rounds::{median, range, take_turns};
use super::{build, figures, load};

const LOAD: &str = "produce --topic t --connections 4 --depth 5 --idempotent --record-bytes 1024 --codec lz4 \
                    --payload framed --warmup 1 --duration 3 --max-mib 2048";
/// Records per batch.
const BATCH_SIZES: [u32; 3] = [1, 16, 256];
const MAX_RATIO: f64 = 1.15;

/// Options of `cargo xtask bench validation`.
#[derive(clap::Args)]
pub(super) struct Args {
    /// The binary of Milena, instead of the release build
    #[arg(long)]
    binary: Option<PathBuf>,
    /// The binary of kbench, instead of the release build
    #[arg(long)]
    kbench: Option<PathBuf>,
    /// Rounds; the medians are printed
    #[arg(long, default_value = "5")]
    rounds: NonZero<u32>,
}

/// Prints the table. Fails if validation adds more than 15 %.
pub(super) fn run(args: &Args) -> Result<()> {
    let kbench = args.kbench.clone().map_or_else(|| build("release", "kbench"), Ok)?;
    let binary = args.binary.clone().map_or_else(|| build("release", "milena"), Ok)?;
    let options = Options::new(Kind::Milena(path::absolute(binary)?)).production(0, &[]);
    println!("| records per batch | µs of CPU per request | with validation | ratio |\n|--:|--:|--:|--:|");
    let mut worst: f64 = 0.0;
    for records in BATCH_SIZES {
        let cost = |is_validated: &bool| -> Result<f64> {
            let address = format!("127.0.0.1:{}", ports::free());
            let server = options.clone().set("milena.registry.listener", &address).start()?;
            registry::await_ready(&address)?;
            registry::call(&address, "POST /subjects/t-value/versions", &json!({"schema": r#""bytes""#}))?;
            let line = format!("{LOAD} --records {records} --config confluent.value.schema.validation={is_validated}");
            let run = figures(load(&kbench, &line, &server)?)?;
            let figure = |name: &str| run[name].as_f64().with_context(|| format!("kbench has not reported {name}"));
            Ok(figure("server_cores")? / figure("requests_per_s")? * 1e6)
        };
        let rounds = (1..=args.rounds.get()).map(|number| take_turns(number, &[false, true], cost));
        let rounds = rounds.collect::<Result<Vec<_>>>()?;
        let [without, with] = [0, 1].map(|side| median(rounds.iter().map(|round| round[side])));
        let ratios = rounds.iter().map(|round| round[1] / round[0]);
        println!("| {records} | {without:.1} | {with:.1} | {} |", range(ratios.clone()));
        worst = worst.max(median(ratios));
    }
    ensure!(worst <= MAX_RATIO, "a validated request may take {MAX_RATIO} times the CPU");
    Ok(())
}
