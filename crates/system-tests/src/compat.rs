//! `cargo xtask compat`: runs real clients and applications against a server. `compat/README.md` describes their
//! workloads.

mod apps;
mod connect;
mod members;
pub(crate) mod program;
pub(crate) mod registry;
pub(crate) mod streams;
mod verifiable;

mod recorded;

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail};
use milena_testkit::server::{Options, Server};
use milena_testkit::tool::Tool::{GoClient, Kafka, Kcat, NodeClient, PythonPackages, Streams};
use milena_testkit::{cache, oracle};
use serde_json::json;

use crate::languages::{build_go, node_project, python};
use crate::tools::java::class_path;
use crate::{Part, Test};
use apps::APPS;

/// Options of `cargo xtask compat`.
#[derive(clap::Args)]
pub struct Args {
    /// Comma-separated clients and applications; all by default
    #[arg(long, value_delimiter = ',', value_parser = all_names())]
    clients: Vec<String>,
}

/// A client that is ready to run.
struct Client {
    name: &'static str,
    command: Vec<String>,
    dir: PathBuf,
    /// Whether it writes the data set that all clients read.
    shared: bool,
}

impl Client {
    /// A command that runs another class or script of the client's folder against a server.
    fn other_program(&self, name: &str, server: &Server) -> Command {
        let mut command = Command::new(&self.command[0]);
        command.args(&self.command[1..self.command.len() - 1]).arg(name);
        command.arg(server.addr().to_string()).current_dir(&self.dir);
        command
    }
}

const NAMES: [&str; 5] = ["java", "python", "go", "node", "kcat"];
/// Clients that support the `consumer` group protocol.
const CONSUMER_PROTOCOL: [&str; 3] = ["java", "python", "go"];
/// The session timeout of a member that is killed, ms.
const SESSION_MS: &str = "6000";
/// Short group intervals. The coordinator sets the heartbeat interval, and members learn of changes through heartbeats.
const SHORT_INTERVALS: [(&str, &str); 4] = [
    ("group.consumer.min.session.timeout.ms", SESSION_MS),
    ("group.consumer.min.heartbeat.interval.ms", "200"),
    ("group.consumer.heartbeat.interval.ms", "200"),
    ("group.consumer.assignment.interval.ms", "100"),
];

pub(crate) fn tests() -> Vec<Test> {
    let all = [Kafka, PythonPackages, GoClient, NodeClient, Kcat];
    let mut tests = vec![
        Test::new("compat/clients", Part::Default, &[Kafka, PythonPackages], |it| run_clients(it, &["java", "python"])),
        Test::new("compat/all-clients", Part::Compatibility, &all, |it| run_clients(it, &NAMES)),
        Test::new("compat/streams-restore", Part::Compatibility, &[Kafka, Streams], streams::restore::replay),
    ];
    tests.extend(
        APPS.iter().map(|app| Test::new(format!("compat/{}", app.name), app.part, app.tools, |it| app.run(it))),
    );
    for app in APPS.iter().filter(|app| ["streams", "connect"].contains(&app.name)) {
        tests.push(Test::new(format!("policies/{}", app.name), app.part, app.tools, |milena| {
            app.run(&milena.clone().set("milena.policy.all.topics", "*").set("milena.policy.all.protect", "true"))
        }));
    }
    tests
}

/// Runs the selected clients together, and then each selected application.
pub fn run(args: &Args, options: &Options) -> Result<()> {
    let is_selected = |name: &str| args.clients.is_empty() || args.clients.iter().any(|it| it == name);
    let clients = Vec::from_iter(NAMES.into_iter().filter(|name| is_selected(name)));
    if !clients.is_empty() {
        run_clients(options, &clients)?;
    }
    APPS.iter().filter(|app| is_selected(app.name)).try_for_each(|app| app.run(options))
}

fn all_names() -> Vec<&'static str> {
    NAMES.into_iter().chain(APPS.iter().map(|app| app.name)).collect()
}

fn run_clients(options: &Options, names: &[&'static str]) -> Result<()> {
    let options = with_short_intervals(options.clone());
    let mut server = options.clone().start()?;
    suite(&mut server, &options, names).with_context(|| {
        server.keep();
        format!("the server's directory is {}", server.dir().display())
    })
}

fn with_short_intervals(options: Options) -> Options {
    SHORT_INTERVALS.iter().fold(options, |options, (key, value)| options.set(key, value))
}

fn suite(server: &mut Server, options: &Options, names: &[&'static str]) -> Result<()> {
    let clients = names.iter().map(|name| prepare(name)).collect::<Result<Vec<_>>>()?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as i64;
    let base = (now - 3_600_000).to_string();
    concurrently(&clients, |client| phase(client, server, &["produce"], &base, &[]))?;
    read_all(&clients, server, &base)?;
    shorten_sessions(server)?;
    take_turns(&clients, server, &base, "0")?;
    server.stop()?;
    server.start()?;
    println!("restarted");
    read_all(&clients, server, &base)?;
    take_turns(&clients, server, &base, "1")?;
    server.kill()?;
    server.start()?;
    println!("killed and started again");
    read_all(&clients, server, &base)?;
    take_turns(&clients, server, &base, "2")?;
    for client in &clients {
        for own in long_programs(client) {
            run_and_kill(client, own, server)?;
        }
        if client.name == "java" {
            recorded::check(client, server, options)?;
        }
    }
    Ok(())
}

/// A client's long-running programs.
fn long_programs(client: &Client) -> &'static [&'static str] {
    match client.name {
        "java" => &["Transactions", "Migration"],
        "python" => &["transactions.py"],
        _ => &[],
    }
}

/// Runs a client's long-running program, and kills the server when the program prints `halfway`.
fn run_and_kill(client: &Client, own: &str, server: &mut Server) -> Result<()> {
    let started = Instant::now();
    let mut child =
        client.other_program(own, server).stdout(Stdio::piped()).spawn().with_context(|| client.command[0].clone())?;
    for line in BufReader::new(child.stdout.take().context("its output is piped")?).lines() {
        let line = line?;
        if line == "halfway" {
            server.kill()?;
            server.start()?;
            println!("{}: killed and started again in the middle of {own}", client.name);
        } else {
            println!("{line} ({:.1} s)", started.elapsed().as_secs_f64());
        }
    }
    let status = child.wait()?;
    if status.success() { Ok(()) } else { bail!("{} {own}: {status}", client.name) }
}

/// With the consumer protocol the session timeout is the group's, not the member's.
fn shorten_sessions(server: &Server) -> Result<()> {
    let configs = json!([{"name": "consumer.session.timeout.ms", "configOperation": 0, "value": SESSION_MS}]);
    for name in CONSUMER_PROTOCOL {
        let group = json!({"resourceType": 32, "resourceName": format!("{name}-group-consumer"), "configs": configs});
        let response = server.client()?.call("IncrementalAlterConfigs", 1, &json!({"resources": [group]}))?;
        if response["responses"][0]["errorCode"] != 0 {
            bail!("the session timeout of {name}: {response}");
        }
    }
    Ok(())
}

/// Runs one round of every client's consumer group phase. In the first round the client takes over from a killed
/// member.
fn take_turns(clients: &[Client], server: &Server, base: &str, turn: &str) -> Result<()> {
    let take = |client: &Client, protocol| {
        if turn == "0" && client.shared {
            join_and_kill(client, server, base, protocol)?;
        }
        phase(client, server, &["group"], base, &[turn, protocol])
    };
    concurrently(clients, |client| take(client, "classic"))?;
    concurrently(clients.iter().filter(|client| CONSUMER_PROTOCOL.contains(&client.name)), |client| {
        take(client, "consumer")
    })
}

/// Runs `each` for all clients concurrently, because they mostly wait.
fn concurrently<'c>(
    clients: impl IntoIterator<Item = &'c Client>,
    each: impl Fn(&'c Client) -> Result<()> + Sync,
) -> Result<()> {
    let each = &each;
    std::thread::scope(|scope| {
        let running: Vec<_> = clients.into_iter().map(|client| scope.spawn(move || each(client))).collect();
        let outcomes: Vec<_> = running.into_iter().map(|one| one.join().expect("a client's thread panicked")).collect();
        outcomes.into_iter().collect()
    })
}

/// Starts the only member of the client's group, and kills it once it has its partitions.
fn join_and_kill(client: &Client, server: &Server, base: &str, protocol: &str) -> Result<()> {
    let mut command = command(client, server, &["hold"], base);
    let mut child = command.arg(protocol).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut printed = String::new();
    let stdout = child.stdout.take().context("its output is piped")?;
    BufReader::new(stdout).read_line(&mut printed)?;
    let _ = child.kill();
    let output = child.wait_with_output()?;
    if printed.trim_end() != "holding" {
        bail!("{} hold: {printed}{}", client.name, String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}

/// Every client reads what every client wrote.
fn read_all(clients: &[Client], server: &Server, base: &str) -> Result<()> {
    let writers: Vec<_> = clients.iter().filter(|c| c.shared).map(|c| c.name).collect();
    concurrently(clients, |client| phase(client, server, &["verify"], base, &[&writers.join(",")]))
}

fn phase(client: &Client, server: &Server, phase: &[&str], base: &str, more: &[&str]) -> Result<()> {
    let started = Instant::now();
    let output = command(client, server, phase, base).args(more).output().with_context(|| client.command[0].clone())?;
    let printed = String::from_utf8_lossy(&output.stdout);
    println!("{} ({:.1} s)", printed.trim_end(), started.elapsed().as_secs_f64());
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        let tail: Vec<_> = errors.lines().rev().take(20).collect();
        let tail: Vec<_> = tail.into_iter().rev().collect();
        bail!("{} {}: {}\n{}", client.name, phase[0], output.status, tail.join("\n"));
    }
    Ok(())
}

fn command(client: &Client, server: &Server, phase: &[&str], base: &str) -> Command {
    let mut command = Command::new(&client.command[0]);
    command.args(&client.command[1..]).args(phase).arg(server.addr().to_string()).arg(base).current_dir(&client.dir);
    command
}

fn prepare(name: &'static str) -> Result<Client> {
    let dir = cache::repository().join("compat").join(name);
    let command = match name {
        "java" => java()?,
        "go" => vec![build_go("compat/go")?.display().to_string()],
        "node" => {
            let program = node_project(NodeClient, &["compat.js"])?.join("compat.js");
            vec!["node".to_owned(), program.display().to_string()]
        }
        // A Python program also drives kcat.
        _ => vec![python()?, dir.join("compat.py").display().to_string()],
    };
    Ok(Client { name, command, dir, shared: name != "kcat" })
}

fn java() -> Result<Vec<String>> {
    let libs = oracle::jars()?;
    let class_path = class_path(&libs, "java", &["Compat", "Cases", "Migration", "Transactions"])?;
    let mut java = oracle::java(&libs, 256);
    java.args(["-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", &class_path, "Compat"]);
    let words = std::iter::once(java.get_program()).chain(java.get_args());
    Ok(words.map(|word| word.display().to_string()).collect())
}
