//! `cargo xtask bench rest`: what the REST proxy costs beside the native producer, and what a flood does to a bystander.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{self, PathBuf};
use std::process::Command;
use std::thread::scope;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use milena_testkit::requests::create_topic;
use milena_testkit::server::{Kind, Options, Server};
use milena_testkit::{ports, system};
use serde_json::{Value, json};

use super::registry::{cpu_ns, first_number, median};
use crate::bench;

const RECORDS: usize = 200_000;
const RECORDS_PER_REQUEST: usize = 100;
const CONNECTIONS: usize = 64;
const WINDOW: Duration = Duration::from_secs(10);
/// The unit of the CPU times in `/proc/self/stat`.
const TICK_NS: f64 = 1e7;

/// Options of `cargo xtask bench rest`.
#[derive(clap::Args)]
pub(super) struct Args {
    /// The binary of Milena, instead of the release build
    #[arg(long)]
    binary: Option<PathBuf>,
}

struct Node {
    binary: PathBuf,
    server: Server,
    rest: String,
}

/// Prints the figures. Fails if one misses its target.
pub(super) fn run(args: &Args) -> Result<()> {
    let binary = path::absolute(args.binary.clone().map_or_else(|| bench::build("release", "milena"), Ok)?)?;
    let kbench = bench::build("release", "kbench")?;
    let rest = format!("127.0.0.1:{}", ports::free());
    let options = Options::new(Kind::Milena(binary.clone())).production(0, &[]).set("milena.rest.listener", &rest);
    let node = Node { binary, server: options.start()?, rest };
    for topic in ["large", "small", "flood"] {
        create_topic(&mut node.server.client()?, topic, 3, &[])?;
    }

    let cpu_ratio = node.compare_cpu_times("records", &request("large", &event(), RECORDS_PER_REQUEST))?;
    let lines = format!("{}\n", event()).repeat(RECORDS_PER_REQUEST);
    let lines = with_head("large/lines?key_field=field_10", "application/x-ndjson", &lines);
    let lines_ratio = node.compare_cpu_times("lines with a key", &lines)?;
    let extra_ms = node.compare_latencies()?;
    let longest_ms = node.longest_write_in_a_flood(&kbench)?;
    ensure!(cpu_ratio <= 3.0, "a record may cost three times as much as with `milena produce`");
    ensure!(lines_ratio <= cpu_ratio, "a line may cost as much as a record");
    ensure!(extra_ms <= 5.0, "the median may be 5 ms above the native producer's");
    ensure!(longest_ms < 100.0, "the bystander's longest write must stay under 100 ms");
    Ok(())
}

/// An event of about 1 KiB.
fn event() -> Value {
    let field = |number: usize| (format!("field_{number:02}"), json!("a value of some thirty letters, or so"));
    Value::Object((0..20).map(field).collect())
}

fn request(topic: &str, value: &Value, records: usize) -> Vec<u8> {
    let body = json!({ "records": vec![json!({ "value": value }); records] }).to_string();
    with_head(topic, "application/vnd.kafka.json.v2+json", &body)
}

fn with_head(path: &str, media_type: &str, body: &str) -> Vec<u8> {
    let length = body.len();
    format!("POST /topics/{path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: {media_type}\r\nContent-Length: {length}\r\n\r\n{body}").into()
}

/// Returns whether the status is 200.
fn post(stream: &mut BufReader<TcpStream>, request: &[u8]) -> Result<bool> {
    stream.get_mut().write_all(request)?;
    let mut head = String::new();
    while stream.read_line(&mut head)? > "\r\n".len() {}
    let length = first_number(head.split_once("content-length:").context("no length")?.1)?;
    stream.read_exact(&mut vec![0; length as usize])?;
    Ok(head.starts_with("HTTP/1.1 200"))
}

/// The CPU time of the children that this process has waited for.
fn children_ns() -> Result<f64> {
    let stat = fs::read_to_string("/proc/self/stat")?;
    let fields = stat.rsplit_once(") ").context("no name")?.1.split(' ');
    Ok(fields.skip(13).take(2).map(first_number).sum::<Result<f64>>()? * TICK_NS)
}

impl Node {
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(&self.binary);
        command.args(line.split(' ')).args(["-b", &self.server.addr().to_string()]);
        command
    }

    fn json(&self, line: &str) -> Result<Value> {
        Ok(serde_json::from_str(&system::output(&mut self.command(&format!("{line} -o json")))?)?)
    }

    fn connect(&self) -> Result<BufReader<TcpStream>> {
        let stream = TcpStream::connect(&self.rest)?;
        stream.set_nodelay(true)?;
        Ok(BufReader::new(stream))
    }

    /// Repeats a request on each connection for the window, and returns the times of those with status 200, in ms.
    fn load(&self, connections: usize, request: &[u8]) -> Result<Vec<f64>> {
        let end = Instant::now() + WINDOW;
        let send = || {
            let (mut stream, mut times) = (self.connect()?, Vec::new());
            while let Some(started) = Some(Instant::now()).filter(|now| *now < end) {
                times.extend(post(&mut stream, request)?.then(|| started.elapsed().as_secs_f64() * 1e3));
            }
            anyhow::Ok(times)
        };
        scope(|scope| {
            let senders = Vec::from_iter((0..connections).map(|_| scope.spawn(send)));
            let times = senders.into_iter().map(|sender| sender.join().expect("a sender does not panic"));
            Ok(times.collect::<Result<Vec<_>>>()?.concat())
        })
    }

    /// Returns the ratio to `milena produce`. The two take turns, because the cost of new pages in the cache varies.
    fn compare_cpu_times(&self, name: &str, request: &[u8]) -> Result<f64> {
        let input = self.server.dir().join("events.txt");
        fs::write(&input, format!("{}\n", event()).repeat(RECORDS))?;
        let mut stream = self.connect()?;
        let used_us = || anyhow::Ok((cpu_ns(&self.server)? + children_ns()?) / 1e3 / RECORDS as f64);

        let ratio = median(&mut || {
            let start = used_us()?;
            system::run(self.command("produce large").stdin(File::open(&input)?))?;
            let middle = used_us()?;
            for _ in 0..RECORDS / RECORDS_PER_REQUEST {
                ensure!(post(&mut stream, request)?, "a request has failed");
            }

            let native_us = middle - start;
            let http_us = used_us()? - middle;
            println!(
                "CPU time for a record of 1 KiB: {http_us:.2} µs as {name}, {native_us:.2} µs with `milena produce`"
            );
            Ok(http_us / native_us)
        })?;
        println!("the median ratio is {ratio:.2}");
        Ok(ratio)
    }

    /// The native producer gets the rate that the connections have reached.
    fn compare_latencies(&self) -> Result<f64> {
        let mut times = self.load(CONNECTIONS, &request("small", &json!("x".repeat(98)), 1))?;
        times.sort_by(f64::total_cmp);
        let http_ms = *times.get(times.len() / 2).context("no request has succeeded")?;
        let rows = self.json("client list --topic small")?;
        let batches = rows["clients"][0]["batches"].as_f64().context("no batches")?;

        let rate = times.len() as u64 / WINDOW.as_secs();
        let native = self.json(&format!("perf produce small -n {} -r {rate}", times.len()))?;
        let native_ms = native["p50_ms"].as_f64().with_context(|| format!("no median in {native}"))?;
        println!(
            "{CONNECTIONS} connections: {rate} records a second, {:.1} in a batch, median {http_ms:.2} ms; native {native_ms:.2} ms",
            times.len() as f64 / batches
        );
        Ok(http_ms - native_ms)
    }

    fn longest_write_in_a_flood(&self, kbench: &path::Path) -> Result<f64> {
        let pid = self.server.pid().context("the server has stopped")?;
        let bystander = |options: &str| {
            let line = format!("beside none --replicas 1 --addr {} --pid {pid} {options}", self.server.addr());
            system::output(Command::new(kbench).args(line.split(' ')))
        };
        bystander("--set-up")?;

        // The most records that a request may have, so that the disk is not the limit.
        let request = request("flood", &json!(1), 50_000);
        let (run, flood) = scope(|scope| {
            let flood = scope.spawn(|| self.load(CONNECTIONS, &request));
            (
                bystander(&format!("--duration {}", WINDOW.as_secs() - 2)),
                flood.join().expect("the flood does not panic"),
            )
        });
        let longest_ms = serde_json::from_str::<Value>(&run?)?["write_us"]["max"].as_f64().context("no write")? / 1e3;
        let rate = flood?.len() as u64 * 50_000 / WINDOW.as_secs();
        println!("a flood of {rate} records a second: the bystander's longest write takes {longest_ms:.1} ms");
        Ok(longest_ms)
    }
}
