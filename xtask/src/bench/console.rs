//! `cargo xtask bench console`: the response times of the console's pages with many topics.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use milena_testkit::scrape::get;
use milena_testkit::server::process::Process;
use milena_testkit::server::{Kind, Options, Server};
use milena_testkit::wait::wait_for;
use milena_testkit::{ports, ready};
use serde_json::{Value, json};

use super::build;
use super::rounds::{median, range};

const PAGES: [&str; 6] =
    ["/topics", "/topics?page=100", "/topics?q=99", "/topics?sort=size", "/topics?sort=lag", "/groups"];
const ROUNDS: usize = 5;
const TARGET_MS: f64 = 100.0;
/// One group consumes the first of each run of this many topics.
const TOPICS_PER_GROUP: usize = 100;

/// Options of `cargo xtask bench console`.
#[derive(clap::Args)]
pub(super) struct Args {
    /// The binary of Milena, instead of a new release build
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Topics, with one partition each
    #[arg(long, default_value_t = 10_000)]
    topics: usize,
}

/// Prints the table, and fails if a page misses the target.
pub(super) fn run(args: &Args) -> Result<()> {
    let binary = std::path::absolute(args.binary.clone().map_or_else(|| build("release", "milena"), Ok)?)?;
    let address = format!("127.0.0.1:{}", ports::free());
    let server = Options::new(Kind::Milena(binary.clone()))
        .production(0, &[])
        .set("milena.console.listener", &address)
        .start()?;
    populate(&server, args.topics)?;
    let mut last = time(&address, PAGES[0])?;
    println!("The first request took {last:.1} ms.\n");
    println!("| page | ms, new console | ms, expired caches | ms, cached |\n|---|--:|--:|--:|");
    let mut slowest = 0.0;
    for path in PAGES {
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            let first = time_in_new_console(&binary, &server, path)?;
            // The console keeps a result for 1 s plus ten times its duration.
            std::thread::sleep(Duration::from_secs_f64(1.1 + last / 100.0));
            last = time(&address, path)?;
            rounds.push([first, last, time(&address, path)?]);
        }
        let column = |at: usize| rounds.iter().map(move |round| round[at]);
        println!("| `{path}` | {} | {} | {} |", range(column(0)), range(column(1)), range(column(2)));
        slowest = median(column(0)).max(median(column(1))).max(slowest);
    }
    ensure!(slowest < TARGET_MS, "a page takes {slowest:.0} ms, and the target is {TARGET_MS} ms");
    Ok(())
}

/// In milliseconds.
fn time(address: &str, path: &str) -> Result<f64> {
    let started = Instant::now();
    let (status, page) = get(address, path)?;
    ensure!(status == 200 && page.contains("topic-"), "{path} lists no topic: {status}");
    Ok(started.elapsed().as_secs_f64() * 1000.0)
}

/// The first page of `milena console`, which has no connection, metadata or coordinators yet.
fn time_in_new_console(binary: &Path, server: &Server, path: &str) -> Result<f64> {
    let address = format!("127.0.0.1:{}", ports::free());
    let arguments = ["console", "--listen", &address, "--bootstrap-server", &server.addr().to_string()];
    let _console = Process::spawn(Command::new(binary).args(arguments).stdout(Stdio::null()))?;
    wait_for("the console", || get(&address, "/assets/logo.svg"))?;
    time(&address, path)
}

fn populate(server: &Server, topics: usize) -> Result<()> {
    let mut client = server.client()?;
    client.timeout = Duration::from_secs(120);
    let names: Vec<_> = (0..topics).map(|number| format!("topic-{number:05}")).collect();
    for (group, names) in names.chunks(TOPICS_PER_GROUP).enumerate() {
        let topics: Value =
            names.iter().map(|name| json!({"name": name, "numPartitions": 1, "replicationFactor": 1})).collect();
        let created = client.call("CreateTopics", 5, &json!({"topics": topics, "timeoutMs": 120_000}))?;
        ensure!(created["topics"].as_array().is_some_and(|all| all.iter().all(|it| it["errorCode"] == 0)), "{created}");
        let group = format!("group-{group}");
        let commit = json!({"groupId": group, "topics": [{"name": names[0], "partitions": [{"committedOffset": 0}]}]});
        ready::group_coordinator(&mut client, &group)?;
        let committed = client.call("OffsetCommit", 8, &commit)?;
        ensure!(committed["topics"][0]["partitions"][0]["errorCode"] == 0, "{committed}");
    }
    Ok(())
}
