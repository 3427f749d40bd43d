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
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail};
use milena_testkit::server::{Options, Server};
use milena_testkit::{cache, oracle};
use serde_json::json;

use crate::Level;
use crate::system::{self, Unavailable};
use crate::tools::java::class_path;

/// Options of `cargo xtask compat`.
#[derive(clap::Args)]
pub struct Args {
    /// Comma-separated clients and applications; all by default
    #[arg(long)]
    clients: Option<String>,
}

/// A client that is installed.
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

/// A client that cannot be installed on this machine.
pub struct Missing {
    /// The client's name.
    pub name: &'static str,
    /// The installation error.
    pub reason: String,
}

const NAMES: [&str; 5] = ["java", "python", "go", "node", "kcat"];
/// The clients and applications of a quick test run: Kafka's own client, librdkafka, an independent one, and serializers.
const QUICK: [&str; 4] = ["java", "python", "aiokafka", "registry-python"];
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

/// Runs the clients. Fails if one fails, or if one that was requested by name is missing.
pub fn run(args: &Args, options: &Options) -> Result<()> {
    let names = args.clients.as_deref().map_or_else(|| all_names(), |list| list.split(',').collect());
    let missing = run_named(options, &names)?.missing;
    for one in &missing {
        println!("skipped {}: {}", one.name, one.reason);
    }
    if args.clients.is_some() && !missing.is_empty() {
        bail!("{} of the clients are missing", missing.len());
    }
    Ok(())
}

/// The result of a run.
#[derive(Default)]
pub struct Summary {
    /// Number of phases that passed: the write and each read.
    pub phases: usize,
    /// Clients that were not tried.
    pub missing: Vec<Missing>,
}

/// Starts servers with these options and runs the available clients and applications of a test level.
pub fn run_level(options: &Options, level: Level) -> Result<Summary> {
    run_named(options, &if level == Level::Quick { QUICK.to_vec() } else { all_names() })
}

fn all_names() -> Vec<&'static str> {
    NAMES.into_iter().chain(apps::APPS.iter().map(|app| app.name)).collect()
}

/// Runs the clients of these names, then the applications.
fn run_named(options: &Options, names: &[&str]) -> Result<Summary> {
    let every = all_names();
    if let Some(unknown) = names.iter().find(|name| !every.contains(name)) {
        bail!("no client named {unknown}");
    }
    let mut done = Summary::default();
    let clients: Vec<&str> = NAMES.into_iter().filter(|name| names.contains(name)).collect();
    if !clients.is_empty() {
        let with_short_intervals = with_short_intervals(options.clone());
        let mut server = with_short_intervals.clone().start()?;
        done = suite(&mut server, &with_short_intervals, &clients).inspect_err(|_| {
            server.keep();
            eprintln!("the server's directory is {}", server.dir().display());
        })?;
    }
    let apps = apps::run(options, names)?;
    done.phases += apps.phases;
    done.missing.extend(apps.missing);
    Ok(done)
}

fn with_short_intervals(options: Options) -> Options {
    SHORT_INTERVALS.iter().fold(options, |options, (key, value)| options.set(key, value))
}

fn suite(server: &mut Server, options: &Options, names: &[&'static str]) -> Result<Summary> {
    let (mut clients, mut missing) = (Vec::new(), Vec::new());
    for name in names {
        match install(name) {
            Ok(client) => clients.push(client),
            Err(error) if error.is::<Unavailable>() => missing.push(Missing { name, reason: format!("{error:#}") }),
            Err(error) => return Err(error),
        }
    }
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
    let mut phases = 7 * clients.len() + 3 * clients.iter().filter(|c| CONSUMER_PROTOCOL.contains(&c.name)).count();
    for client in &clients {
        for own in long_programs(client) {
            run_and_kill(client, own, server)?;
            phases += 1;
        }
        if client.name == "java" {
            phases += recorded::check(client, server, options)?;
        }
    }
    Ok(Summary { phases, missing })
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

fn install(name: &'static str) -> Result<Client> {
    let dir = cache::repository().join("compat").join(name);
    let (command, dir) = match name {
        "java" => java(dir)?,
        "python" => python(dir)?,
        "go" => go(dir)?,
        "node" => node(&dir)?,
        _ => {
            system::need("kcat")?;
            (vec!["python3".to_owned(), dir.join("compat.py").display().to_string()], dir)
        }
    };
    Ok(Client { name, command, dir, shared: name != "kcat" })
}

fn java(dir: PathBuf) -> Result<(Vec<String>, PathBuf)> {
    let libs = oracle::ensure_jars()?;
    let class_path = class_path(&libs, "java", &["Compat", "Cases", "Migration", "Transactions"])?;
    let mut java = oracle::java(&libs, 256);
    java.args(["-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", &class_path, "Compat"]);
    let words = std::iter::once(java.get_program()).chain(java.get_args());
    Ok((words.map(|word| word.display().to_string()).collect(), dir))
}

fn python(dir: PathBuf) -> Result<(Vec<String>, PathBuf)> {
    let python = python_with("confluent-kafka")?;
    Ok((vec![python, dir.join("compat.py").display().to_string()], dir))
}

/// Returns a Python interpreter that has the package installed.
pub(crate) fn python_with(package: &str) -> Result<String> {
    python_importing(&package.replace('-', "_"), package)
}

/// Installs the package unless `import {modules}` succeeds.
pub(crate) fn python_importing(modules: &str, package: &str) -> Result<String> {
    // Concurrent steps share the virtual environment.
    static PIP: Mutex<()> = Mutex::new(());
    let _pip = PIP.lock().unwrap_or_else(PoisonError::into_inner);
    let venv = cache::dir().join("venv");
    let python = venv.join("bin/python");
    if system::run(Command::new(&python).args(["-c", &format!("import {modules}")])).is_err() {
        system::venv(&venv, &[package]).context(Unavailable(package.to_owned()))?;
    }
    Ok(python.display().to_string())
}

/// Lints and type-checks a program, with an interpreter that has ruff and mypy.
pub(crate) fn lint_python(python: &str, program: &Path) -> Result<()> {
    // Concurrent jobs share the cache.
    static MYPY: Mutex<()> = Mutex::new(());
    let _mypy = MYPY.lock().unwrap_or_else(PoisonError::into_inner);
    ruff(python, program)?;
    system::run(
        Command::new(python)
            .args(["-m", "mypy", "--strict", "--cache-dir"])
            .arg(cache::dir().join("mypy"))
            .arg(program),
    )
}

/// Lints a file or a folder, and checks its format.
pub(crate) fn ruff(python: &str, path: &Path) -> Result<()> {
    [["check", "--select=E,F,W,B,I"], ["format", "--diff"]].into_iter().try_for_each(|args| {
        system::run(
            Command::new(python).args(["-m", "ruff"]).args(args).args(["--no-cache", "--line-length=120"]).arg(path),
        )
    })
}

fn go(dir: PathBuf) -> Result<(Vec<String>, PathBuf)> {
    system::need("golang-go")?;
    let program = cache::dir().join("go").join("compat");
    system::run(Command::new("go").arg("build").arg("-o").arg(&program).arg(".").current_dir(&dir))?;
    Ok((vec![program.display().to_string()], dir))
}

fn node(dir: &Path) -> Result<(Vec<String>, PathBuf)> {
    let copy = npm_install(dir, &["compat.js"])?;
    Ok((vec!["node".to_owned(), copy.join("compat.js").display().to_string()], copy))
}

/// Installs the packages of a folder. npm writes next to its package file, so that and the sources are copied into the
/// cache first. Returns the copy.
pub(crate) fn npm_install(dir: &Path, sources: &[&str]) -> Result<PathBuf> {
    system::need("npm")?;
    let copy = cache::dir().join(dir.file_name().context("the folder has a name")?);
    std::fs::create_dir_all(&copy)?;
    for file in ["package.json", "package-lock.json", ".npmrc"].iter().chain(sources) {
        std::fs::copy(dir.join(file), copy.join(file)).with_context(|| (*file).to_owned())?;
    }
    let lock = std::fs::read(copy.join("package-lock.json"))?;
    let stamp = copy.join("installed-lock.json");
    if std::fs::read(&stamp).ok().as_ref() != Some(&lock) {
        system::run(Command::new("npm").args(["ci", "--silent"]).current_dir(&copy))
            .context(Unavailable("its npm packages".to_owned()))?;
        std::fs::write(&stamp, &lock)?;
    }
    Ok(copy)
}
