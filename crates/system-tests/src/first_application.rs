//! The programs of docs/start/first-application.md, used as that page uses them.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use milena_testkit::server::process::Process;
use milena_testkit::server::{Options, Server};
use milena_testkit::tool::Tool::{GoApplication, JavaApplication, PythonPackages};
use milena_testkit::wait::{poll, wait_for};
use milena_testkit::{oracle, system};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::NamedTempFile;

use crate::Part::Default;
use crate::storage::binary;
use crate::test_frameworks::{check_go_format, source};
use crate::{Test, harness, languages};

const EXAMPLES: &str = "examples/first-application";
/// The customers and items that a producer writes to each partition. All languages must map the keys alike.
const ORDERS: [[(&str, &str); 2]; 3] = [
    [("bob", "bread"), ("dan", "dates")],
    [("gus", "grapes"), ("mia", "milk")],
    [("ada", "apples"), ("cleo", "cheese")],
];

pub(crate) fn tests() -> Vec<Test> {
    vec![
        Test::new("first-application/java", Default, &[JavaApplication], java),
        Test::new("first-application/python", Default, &[PythonPackages], python),
        Test::new("first-application/go", Default, &[GoApplication], go),
        Test::new("first-application/quotes", Default, &[], |_| the_page_quotes_the_programs()),
    ]
}

/// The project's `pom.xml` turns the compiler's lints into errors.
fn java(milena: &Options) -> Result<()> {
    let copy = tempfile::tempdir()?;
    let project = source(EXAMPLES).join("java");
    system::run(Command::new("cp").args(["-R", "pom.xml", "src"]).arg(copy.path()).current_dir(project))?;
    system::run(Command::new("mvn").args(["--offline", "--batch-mode", "--quiet", "compile"]).current_dir(&copy))?;

    let class_path = format!("{0}/target/classes:{0}/target/dependency/*", copy.path().display());
    let java = [&["java", "-Xmx128m", "-cp", &class_path][..], &oracle::QUICK].concat();
    follow_the_page(milena, &[&java[..], &["OrderProducer"]].concat(), &[&java[..], &["OrderConsumer"]].concat())
}

/// `lints/python` runs ruff and mypy on these programs.
fn python(milena: &Options) -> Result<()> {
    let python = languages::python()?;
    let project = source(EXAMPLES).join("python");

    // This fails unless the tested client is the one that a reader installs.
    let mut pip = Command::new(&python);
    pip.args(["-m", "pip", "install", "--dry-run", "--no-index", "-r", "requirements.txt"]);
    system::run(pip.current_dir(&project))?;

    let [producer, consumer] = ["producer.py", "consumer.py"].map(|file| project.join(file).display().to_string());
    follow_the_page(milena, &[&python, &producer], &[&python, &consumer])
}

fn go(milena: &Options) -> Result<()> {
    let project = format!("{EXAMPLES}/go");
    check_go_format(&source(&project))?;
    system::run(languages::go(&project).args(["vet", "./..."]))?;

    let bin = tempfile::tempdir()?;
    system::run(languages::go(&project).args(["build", "-buildvcs=false", "-o"]).arg(bin.path()).arg("./..."))?;

    let [producer, consumer] = ["producer", "consumer"].map(|name| bin.path().join(name).display().to_string());
    follow_the_page(milena, &[&producer], &[&consumer])
}

/// Runs the producer three times: for one consumer, for two, and for one that starts after both have stopped.
fn follow_the_page(milena: &Options, producer: &[&str], consumer: &[&str]) -> Result<()> {
    let broker = Broker { server: milena.clone().start()?, binary: binary(milena)? };
    broker.run("topic create orders --partitions 3")?;

    broker.produce(producer, 0)?;
    let first = Consumer::start(&broker, consumer)?;
    await_orders(&[&first], &[0])?;

    let second = Consumer::start(&broker, consumer)?;
    poll("the second consumer's partitions", || second.lines("assigned"), |lines| !lines.is_empty())?;
    broker.produce(producer, 1)?;
    await_orders(&[&first, &second], &[0, 1])?;
    ensure!(!first.lines("revoked")?.is_empty(), "the first consumer has given up no partition");
    ensure!(!second.lines("partition")?.is_empty(), "the second consumer has got no order");

    first.interrupt()?;
    second.interrupt()?;
    broker.expect_empty_group(4)?;

    broker.produce(producer, 2)?;
    let third = Consumer::start(&broker, consumer)?;
    await_orders(&[&third], &[2])?;
    third.interrupt()?;
    broker.expect_empty_group(6)
}

/// The partition, offset, customer and item of each order in this run of the producer, which counts from 0.
fn orders(run: usize) -> Vec<(usize, usize, &'static str, &'static str)> {
    let mut orders = Vec::new();
    for (partition, batch) in ORDERS.into_iter().enumerate() {
        for (index, (customer, item)) in batch.into_iter().enumerate() {
            orders.push((partition, run * batch.len() + index, customer, item));
        }
    }
    orders
}

/// Waits until the consumers have together printed each order of these runs once, and no other.
fn await_orders(consumers: &[&Consumer], runs: &[usize]) -> Result<()> {
    let mut expected = Vec::new();
    for (partition, offset, customer, item) in runs.iter().copied().flat_map(orders) {
        expected.push(format!("partition {partition} offset {offset}: {customer} ordered {item}"));
    }

    let printed = wait_for("the orders", || {
        let mut printed = Vec::new();
        for consumer in consumers {
            printed.extend(consumer.lines("partition")?);
        }
        ensure!(expected.iter().all(|line| printed.contains(line)), "the consumers have printed {printed:#?}");
        Ok(printed)
    })?;
    ensure!(printed.len() == expected.len(), "expected {expected:#?}, got {printed:#?}");
    Ok(())
}

struct Broker<'a> {
    server: Server,
    binary: &'a Path,
}

impl Broker<'_> {
    /// The examples and `milena` take their address from the same variable.
    fn command(&self) -> Command {
        // A test that runs in the background ignores SIGINT, and a JVM would inherit that.
        let mut command = Command::new("env");
        command.arg("--default-signal=INT").env("MILENA_BOOTSTRAP_SERVERS", self.server.addr().to_string());
        command
    }

    fn run(&self, line: &str) -> Result<String> {
        system::output(self.command().arg(self.binary).args(line.split(' ')).args(["--timeout", "60"]))
    }

    fn produce(&self, producer: &[&str], run: usize) -> Result<()> {
        let printed = harness::run_within(self.command().args(producer), Duration::from_mins(3))?;
        for (partition, offset, customer, _) in orders(run) {
            let line = format!("wrote {customer} to partition {partition} at offset {offset}\n");
            ensure!(printed.contains(&line), "expected {line:?} in:\n{printed}");
        }
        Ok(())
    }

    /// A consumer that has exited must have committed and left, so this does not wait.
    fn expect_empty_group(&self, committed: i64) -> Result<()> {
        let groups: Value = serde_json::from_str(&self.run("group describe billing -o json")?)?;
        let group = &groups[0];
        ensure!(group["type"] == "consumer" && group["state"] == "Empty", "{group:#}");

        let offsets = group["offsets"].as_array().context("the group has no offsets")?;
        let is_at_end = |offset: &Value| offset["committed"] == committed && offset["end"] == committed;
        ensure!(offsets.len() == ORDERS.len() && offsets.iter().all(is_at_end), "expected {committed}: {group:#}");
        Ok(())
    }
}

struct Consumer {
    process: Process,
    output: NamedTempFile,
}

impl Consumer {
    fn start(broker: &Broker<'_>, consumer: &[&str]) -> Result<Self> {
        let output = NamedTempFile::new()?;
        let process = Process::spawn(broker.command().args(consumer).stdout(output.reopen()?))?;
        Ok(Self { process, output })
    }

    /// The lines that it has printed with this beginning.
    fn lines(&self, prefix: &str) -> Result<Vec<String>> {
        let output = fs::read_to_string(&self.output)?;
        Ok(output.lines().filter(|line| line.starts_with(prefix)).map(str::to_owned).collect())
    }

    /// Presses Ctrl-C.
    fn interrupt(mut self) -> Result<()> {
        self.process.signal(Signal::INT)?;
        let status = self.process.wait()?;
        // A JVM exits with 128 plus the signal's number, also after its shutdown hooks have run.
        ensure!(matches!(status.code(), Some(0 | 130)), "the consumer has ended with {status}");
        Ok(())
    }
}

/// Each paragraph of a code block is a passage of a program in the block's language, apart from its indentation.
fn the_page_quotes_the_programs() -> Result<()> {
    let page = fs::read_to_string(source("docs/start/first-application.md"))?;
    let unindent = |text: &str| Vec::from_iter(text.lines().map(str::trim)).join("\n");

    for (language, files) in [
        ("java", ["src/main/java/OrderProducer.java", "src/main/java/OrderConsumer.java"]),
        ("python", ["producer.py", "consumer.py"]),
        ("go", ["producer/main.go", "consumer/main.go"]),
    ] {
        let mut programs = String::new();
        for file in files {
            programs += &unindent(&fs::read_to_string(source(EXAMPLES).join(language).join(file))?);
        }

        let opening = format!("{language}\n");
        let blocks = page.split("```").filter_map(|block| block.strip_prefix(&opening));
        let quotes = Vec::from_iter(blocks.flat_map(|block| block.split("\n\n")));
        ensure!(!quotes.is_empty(), "the page quotes no {language} program");
        for quote in quotes {
            ensure!(programs.contains(&unindent(quote)), "no {language} program has:\n{quote}");
        }
    }
    Ok(())
}
