//! `cargo xtask bench --clients`: what producing and consuming cost with Milena's client, librdkafka and the Java client, against one
//! Milena. The programs are in `bench/clients/` and `crates/client/examples/measure.rs`.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};
use milena_testkit::cache;
use milena_testkit::server::{Options, Server};
use milena_testkit::system;
use milena_testkit::tool::Tool;
use serde_json::json;

use super::rounds::{median, range};
use super::{Args, build_with, milena};
use crate::setup;

/// A client's name and its command line up to the subcommand.
type Program = (&'static str, Vec<String>);

/// One benchmark scenario.
struct Cell {
    name: &'static str,
    command: &'static str,
    /// Number of measured records, or the rate of a paced run.
    count: u32,
    /// Number of warm-up records, or seconds for a paced run.
    before: u32,
    size: u32,
    settings: &'static [&'static str],
}

/// The Java client's defaults, applied to all clients.
const PRODUCER: [&str; 3] = ["acks=all", "enable.idempotence=true", "batch.size=16384"];
const CONSUMER: [&str; 4] =
    ["check.crcs=true", "fetch.min.bytes=1", "fetch.max.bytes=52428800", "max.partition.fetch.bytes=1048576"];

const LINGER: &str = "linger.ms=5";
const LZ4: &str = "compression.type=lz4";

const CELLS: [Cell; 8] = [
    cell("produce-100b", "produce", (2_000_000, 1_000_000), 100, &[LINGER]),
    cell("produce-100b-lz4", "produce", (2_000_000, 1_000_000), 100, &[LINGER, LZ4]),
    cell("produce-1k", "produce", (300_000, 200_000), 1024, &[LINGER]),
    cell("consume-100b", "consume", (4_000_000, 2_000_000), 100, &[]),
    cell("consume-100b-lz4", "consume", (4_000_000, 2_000_000), 100, &[LZ4]),
    cell("consume-1k", "consume", (600_000, 300_000), 1024, &[]),
    cell("p99-linger-5", "pace", (10_000, 10), 100, &[LINGER]),
    cell("p99-linger-0", "pace", (10_000, 10), 100, &["linger.ms=0"]),
];

const fn cell(
    name: &'static str,
    command: &'static str,
    (count, before): (u32, u32),
    size: u32,
    settings: &'static [&'static str],
) -> Cell {
    Cell { name, command, count, before, size, settings }
}

/// Builds, starts Milena, measures in turn, prints the table.
pub(super) fn run(args: &Args) -> Result<()> {
    let find = |name| CELLS.iter().find(|cell| cell.name == name).with_context(|| format!("no cell named {name}"));
    let cells: Vec<&Cell> = match &args.cells {
        Some(names) => names.split(',').map(find).collect::<Result<_>>()?,
        None => CELLS.iter().collect(),
    };
    let repository = cache::repository();
    let programs = programs(&repository)?;
    let options = Options::new(milena(args)?).cpu(args.server_cpu).production(0, &[]);
    let options = options.set("log.segment.delete.delay.ms", "100");
    let server = args.dir.as_deref().map_or(options.clone(), |dir| options.dir(dir)).start()?;
    let unit = |cell: &Cell| if cell.command == "pace" { "µs" } else { "ns/record" };
    println!("| what | unit | milena | librdkafka | java | milena / librdkafka | milena / java |");
    println!("|---|---|--:|--:|--:|--:|--:|");
    for cell in cells {
        let rounds = rounds(cell, &programs, &server, args)?;
        let columns: Vec<_> = (0..programs.len()).map(|at| median(rounds.iter().map(|round| round[at]))).collect();
        let ratios: Vec<_> =
            (1..programs.len()).map(|at| range(rounds.iter().map(|round| round[0] / round[at]))).collect();
        let columns: Vec<_> = columns.iter().map(|figure| format!("{figure:.0}")).collect();
        println!("| {} | {} | {} | {} |", cell.name, unit(cell), columns.join(" | "), ratios.join(" | "));
    }
    Ok(())
}

fn programs(repository: &Path) -> Result<Vec<Program>> {
    let example =
        build_with("release", &["--package", "milena-client", "--example", "measure"])?.join("examples/measure");
    let sources = repository.join("bench/clients");
    let library = cache::dir().join("measure-librdkafka");
    setup::install(&[Tool::Librdkafka])?;
    system::run(
        Command::new("cc").arg("-O2").arg("-o").arg(&library).arg(sources.join("librdkafka.c")).arg("-lrdkafka"),
    )?;
    let class_path = format!("{}/*", setup::fetch(Tool::Kafka)?.display());
    let java = ["java", "-Xms512m", "-Xmx512m", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", &class_path];
    let java = java.iter().map(|text| (*text).to_owned()).chain([sources.join("Measure.java").display().to_string()]);
    Ok(vec![
        ("milena", vec![example.display().to_string()]),
        ("librdkafka", vec![library.display().to_string()]),
        ("java", java.collect()),
    ])
}

/// The results of each round, one per program.
fn rounds(cell: &Cell, programs: &[Program], server: &Server, args: &Args) -> Result<Vec<Vec<f64>>> {
    let topic = "measured";
    let mut rounds = Vec::new();
    if cell.command == "consume" {
        create(server, topic)?;
        let records = cell.count + cell.before;
        let fill = Cell { command: "produce", count: records, before: 0, ..*cell };
        measure(&fill, &programs[0], topic, server, args)?;
    }
    for round in 0..args.rounds as usize {
        let mut figures = vec![0.0; programs.len()];
        for turn in 0..programs.len() {
            // Rotate the order, so that no client always runs first.
            let at = (round + turn) % programs.len();
            if cell.command != "consume" {
                create(server, topic)?;
            }
            figures[at] = measure(cell, &programs[at], topic, server, args)?;
            if cell.command != "consume" {
                delete(server, topic)?;
            }
        }
        rounds.push(figures);
    }
    if cell.command == "consume" {
        delete(server, topic)?;
    }
    Ok(rounds)
}

fn measure(cell: &Cell, (name, program): &Program, topic: &str, server: &Server, args: &Args) -> Result<f64> {
    let mut command = Command::new("taskset");
    command.args(["-c", &args.client_cpu.to_string()]).args(program);
    command.arg(cell.command).arg(server.addr().to_string()).arg(topic);
    command.args([cell.count.to_string(), cell.before.to_string()]);
    if cell.command == "consume" {
        command.args(CONSUMER);
    } else {
        command.arg(cell.size.to_string()).args(PRODUCER).args(cell.settings);
    }
    let output = command.output().context("taskset cannot be run")?;
    let printed = String::from_utf8_lossy(&output.stdout);
    if !output.status.success() {
        bail!("{name}, {}: {}", cell.name, String::from_utf8_lossy(&output.stderr));
    }
    printed.trim().parse().with_context(|| format!("{name}, {}: {printed}", cell.name))
}

fn create(server: &Server, topic: &str) -> Result<()> {
    let topics = json!([{"name": topic, "numPartitions": 1, "replicationFactor": 1}]);
    let response = server.client()?.call("CreateTopics", 5, &json!({"topics": topics, "timeoutMs": 10000}))?;
    succeeded(&response["topics"][0])
}

fn delete(server: &Server, topic: &str) -> Result<()> {
    let response = server.client()?.call("DeleteTopics", 4, &json!({"topicNames": [topic], "timeoutMs": 10000}))?;
    succeeded(&response["responses"][0])
}

fn succeeded(response: &serde_json::Value) -> Result<()> {
    if response["errorCode"] == 0 { Ok(()) } else { bail!("refused: {response}") }
}
