//! `cargo xtask bench registry`: the schema registry's time to load, its memory, and the CPU time of a lookup by id.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{self, Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use milena_system_tests::monitoring;
use milena_testkit::ports;
use milena_testkit::requests::create_topic;
use milena_testkit::scrape::get;
use milena_testkit::server::{Kind, Options, Server};
use milena_testkit::system;
use serde_json::{Value, json};

use crate::bench;

const VERSIONS_PER_SUBJECT: usize = 10;
const ROUNDS: usize = 5;
const LOAD_TIMEOUT: Duration = Duration::from_secs(120);

/// Options of `cargo xtask bench registry`.
#[derive(clap::Args)]
pub(super) struct Args {
    /// The binary of Milena, instead of the release build
    #[arg(long)]
    binary: Option<PathBuf>,
    /// The number of versions in the larger registry. The smaller one has a tenth
    #[arg(long, default_value_t = 100_000)]
    versions: usize,
}

/// A node whose registry has loaded its versions.
struct Loaded {
    server: Server,
    metrics: String,
    registry: String,
    /// The median from the start of the process to the first lookup.
    seconds: f64,
    /// Anonymous resident memory.
    bytes: f64,
}

/// Prints the figures. Fails if one misses its target.
pub(super) fn run(args: &Args) -> Result<()> {
    ensure!(args.versions >= 100, "--versions must be at least 100");
    let binary = path::absolute(args.binary.clone().map_or_else(|| bench::build("release", "milena"), Ok)?)?;
    let base_bytes = load(&binary, 1)?.bytes;
    let small_seconds = load(&binary, args.versions / 10)?.seconds;
    let large = load(&binary, args.versions)?;
    let text_bytes = schema(0).len();
    let time_ratio = large.seconds / small_seconds;
    let memory_ratio = (large.bytes - base_bytes) / (args.versions * text_bytes) as f64;
    println!("ten times the versions take {time_ratio:.1} times as long");
    println!("a version takes {memory_ratio:.2} times its {text_bytes} bytes of text");

    let ids: Vec<_> = (0..args.versions / 10).map(|request| request * 7919 % args.versions).collect();
    let lookups: Vec<_> =
        ids.iter().map(|&index| format!("/schemas/ids/{}?subject={}", index + 1, subject(index))).collect();
    let probes = vec!["/livez".to_owned(); lookups.len()];
    let probe_us = median(&mut || cpu_us_per_request(&large.server, &large.metrics, &probes))?;
    let lookup_us = median(&mut || cpu_us_per_request(&large.server, &large.registry, &lookups))?;
    println!("CPU time: {lookup_us:.1} µs per lookup by id, {probe_us:.1} µs per /livez");
    ensure!(time_ratio < 10.0, "ten times the versions must load in under ten times as long");
    ensure!(memory_ratio < 3.0, "a version must take under three times its text");
    ensure!(lookup_us <= 2.0 * probe_us, "a lookup may cost twice as much as /livez");
    Ok(())
}

fn subject(index: usize) -> String {
    format!("topic-{}-value", index / VERSIONS_PER_SUBJECT)
}

fn schema(index: usize) -> String {
    let field = |number| json!({"name": format!("field_{number}"), "type": ["null", "string"], "default": null});
    json!({"type": "record", "name": "Event", "doc": format!("{index:09}"), "fields": (0..8).map(field).collect::<Value>()}).to_string()
}

/// A line for `milena produce -k '|'`.
fn record(index: usize) -> String {
    let subject = subject(index);
    let version = index % VERSIONS_PER_SUBJECT + 1;
    let key = json!({"keytype": "SCHEMA", "subject": subject, "version": version, "magic": 1});
    let value =
        json!({"subject": subject, "version": version, "id": index + 1, "schema": schema(index), "deleted": false});
    format!("{key}|{value}\n")
}

fn load(binary: &Path, versions: usize) -> Result<Loaded> {
    let (mut server, metrics) = monitoring::start(Options::new(Kind::Milena(binary.into())).production(0, &[]))?;
    create_topic(&mut server.client()?, "_schemas", 1, &[("cleanup.policy", "compact")])?;
    let input = server.dir().join("records.txt");
    fs::write(&input, (0..versions).map(record).collect::<String>())?;
    let arguments = ["produce", "_schemas", "-k", "|", "-b", &server.addr().to_string()];
    system::run(Command::new(binary).args(arguments).stdin(File::open(input)?))?;

    let registry = format!("127.0.0.1:{}", ports::free());
    server.set("milena.registry.listener", &registry)?;
    let seconds = median(&mut || {
        server.stop()?;
        let started = Instant::now();
        server.launch()?;
        while !matches!(get(&registry, &format!("/schemas/ids/{versions}")), Ok((200, _))) {
            ensure!(started.elapsed() < LOAD_TIMEOUT, "the registry did not load:\n{}", server.log_tail(30));
            std::thread::sleep(Duration::from_millis(1));
        }
        let elapsed = started.elapsed();
        server.wait_until_ready()?;
        Ok(elapsed.as_secs_f64())
    })?;
    let status = fs::read_to_string(proc_dir(&server)?.join("status"))?;
    let bytes = first_number(status.split_once("RssAnon:").context("no RssAnon")?.1)? * 1024.0;
    println!("{versions} versions: first lookup after {:.0} ms, {:.1} MB", seconds * 1e3, bytes / 1e6);
    Ok(Loaded { server, metrics, registry, seconds, bytes })
}

/// Requests `paths` one after the other over one connection.
fn cpu_us_per_request(server: &Server, address: &str, paths: &[String]) -> Result<f64> {
    let mut stream = BufReader::new(TcpStream::connect(address)?);
    let before = cpu_ns(server)?;
    for path in paths {
        stream.get_mut().write_all(format!("GET {path} HTTP/1.1\r\nHost: {address}\r\n\r\n").as_bytes())?;
        let mut head = String::new();
        while stream.read_line(&mut head)? > "\r\n".len() {}
        ensure!(head.starts_with("HTTP/1.1 200"), "{path}: {head}");
        let length = first_number(head.split_once("content-length:").context("no length")?.1)?;
        stream.read_exact(&mut vec![0; length as usize])?;
    }
    Ok((cpu_ns(server)? - before) / 1e3 / paths.len() as f64)
}

pub(super) fn cpu_ns(server: &Server) -> Result<f64> {
    let tasks = fs::read_dir(proc_dir(server)?.join("task"))?;
    tasks.map(|task| first_number(&fs::read_to_string(task?.path().join("schedstat"))?)).sum()
}

fn proc_dir(server: &Server) -> Result<PathBuf> {
    Ok(format!("/proc/{}", server.pid().context("the server has stopped")?).into())
}

pub(super) fn first_number(text: &str) -> Result<f64> {
    Ok(text.split_whitespace().next().context("no number")?.parse()?)
}

pub(super) fn median(measure: &mut dyn FnMut() -> Result<f64>) -> Result<f64> {
    let mut values = (0..ROUNDS).map(|_| measure()).collect::<Result<Vec<_>>>()?;
    values.sort_by(f64::total_cmp);
    Ok(values[ROUNDS / 2])
}
