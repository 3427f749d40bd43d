//! Runs the Java and librdkafka clients of `compat/cluster` against a cluster, and collects their history.

mod offsets;
mod timeouts;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use milena_testkit::cluster::Cluster;
use milena_testkit::history::{self, Entry, Event, RecordId};
use milena_testkit::server::Kind;
use milena_testkit::{cache, oracle};

use super::logs;
use super::requests::serving_leaders;
use crate::languages::python;
use crate::system;
use offsets::OffsetReaders;
pub(crate) use timeouts::Timeouts;

/// The topics of the coordinators.
pub(crate) const INTERNAL_TOPICS: [&str; 2] = ["__consumer_offsets", "__transaction_state"];
/// The clients write to three partitions. Each broker leads one.
pub(crate) const ASSIGNMENT: [&[i32]; 3] = [&[1, 2, 3], &[2, 1, 3], &[3, 2, 1]];
const LIBRARIES: [&str; 2] = ["java", "librdkafka"];
/// The producer of the last record of each partition.
const END_PRODUCER: &str = "end";
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(180);

/// The client programs, ready to run.
pub struct Programs {
    pub(super) libs: PathBuf,
    classes: tempfile::TempDir,
    pub(super) python: String,
}

impl Programs {
    /// Compiles the Java program, with all warnings as errors.
    pub fn build() -> Result<Self> {
        let programs = Self { libs: oracle::jars()?, classes: tempfile::tempdir()?, python: python()? };
        let mut javac = Command::new("javac");
        javac.args(["-J-XX:TieredStopAtLevel=1", "-Xlint:all", "-Werror", "-cp"]);
        javac.arg(programs.libs.join(format!("kafka-clients-{}.jar", oracle::VERSION)));
        system::run(javac.arg("-d").arg(programs.classes.path()).arg(source("Workload.java")))?;
        Ok(programs)
    }

    fn commands(&self) -> [Command; 2] {
        let mut java = oracle::java(&self.libs, 256);
        java.arg("-cp").arg(format!("{}/*:{}", self.libs.display(), self.classes.path().display())).arg("Workload");
        let mut python = Command::new(&self.python);
        python.arg(source("workload.py"));
        [java, python]
    }
}

pub(super) fn source(name: &str) -> PathBuf {
    cache::repository().join("compat/cluster").join(name)
}

/// The running clients. They are killed when this is dropped, and exit when their standard input ends.
pub(crate) struct Workload {
    topic: String,
    processes: Vec<Child>,
    lines: Receiver<String>,
    history: Vec<Entry>,
    offsets: OffsetReaders,
    /// A copy of the history for diagnosis, beside broker 1's log.
    transcript: File,
}

impl Workload {
    /// Creates the topic, starts the clients and waits until all make progress. `tested` is the binary under test.
    pub(crate) fn start(
        cluster: &Cluster,
        tested: &Kind,
        programs: &Programs,
        topic: &str,
        group_protocol: &str,
        timeouts: Timeouts,
    ) -> Result<Self> {
        let configs = [("min.insync.replicas", "2"), ("segment.ms", "10000"), ("retention.ms", "-1")];
        cluster.create_topic(topic, &ASSIGNMENT, &configs)?;
        let dir = cluster.node(1).dir();
        let (sender, lines) = channel();
        let offsets = OffsetReaders::start(cluster, tested);
        let sender = offsets.tap(topic, sender);
        let transcript = File::create(dir.join(format!("{topic}.history")))?;
        let mut workload =
            Self { topic: topic.to_owned(), processes: Vec::new(), lines, history: Vec::new(), offsets, transcript };
        for (index, (library, mut command)) in LIBRARIES.into_iter().zip(programs.commands()).enumerate() {
            command.args([&cluster.bootstrap(), topic, group_protocol]).args(timeouts.arguments(index)?);
            workload.processes.push(spawn(command, &dir.join(format!("{topic}-{library}.log")), sender.clone())?);
        }
        workload.wait_for_progress("at the start")?;
        Ok(workload)
    }

    pub(super) fn topic(&self) -> &str {
        &self.topic
    }

    /// Call before a node becomes Kafka or an earlier release, which may serve stale offsets or cause them.
    pub(crate) fn stop_reading_offsets(&mut self) {
        self.offsets.stop();
    }

    /// Runs `step` under a tenth of the load. The full load takes the CPU from a node that starts.
    pub(crate) fn slowed<T>(&mut self, step: impl FnOnce() -> Result<T>) -> Result<T> {
        self.command("10")?;
        let value = step()?;
        self.command("1")?;
        Ok(value)
    }

    /// As [`Self::slowed`], and begins `step` in the Java producer's pause after a transaction.
    pub(super) fn between_transactions(&mut self, step: impl FnOnce() -> Result<()>) -> Result<()> {
        self.command("10")?;
        let commit =
            |entry: &Entry| matches!(entry.event, Event::CommitTransaction(_)).then(|| (entry.client.clone(), 0));
        // The first commit may precede the command.
        self.wait_for_events([(("java-transactional".to_owned(), 0), 2)].into(), commit)?;
        self.slowed(step)
    }

    /// Runs `step` while each library also writes with acks=0 and acks=1. The history demands all these records, so the
    /// step must not change a leader on Kafka.
    pub(super) fn with_low_acks(&mut self, step: impl FnOnce() -> Result<()>) -> Result<()> {
        const ROLES: [&str; 2] = ["acks-0", "acks-1"];
        self.command("start-low-acks")?;
        let partitions = ROLES.into_iter().flat_map(per_partition).map(|goal| (goal, 1));
        let read = |entry: &Entry| match &entry.event {
            Event::Read(at, id) => Some((id.producer.clone(), at.partition)),
            _ => None,
        };
        self.wait_for_events(partitions.collect(), read).context("no records with acks=0 and acks=1 were read")?;

        step()?;

        self.command("stop-low-acks")?;
        self.wait_until_done(ROLES)?;
        self.wait_for_progress("after the writes with acks=0 and acks=1")
    }

    fn wait_until_done(&mut self, roles: [&str; 2]) -> Result<()> {
        let producers = roles.into_iter().flat_map(per_library).map(|client| ((client, 0), 1));
        let done = |entry: &Entry| (entry.event == Event::Done).then(|| (entry.client.clone(), 0));
        self.wait_for_events(producers.collect(), done).context("the producers did not finish")
    }

    fn command(&mut self, line: &str) -> Result<()> {
        for process in &mut self.processes {
            writeln!(process.stdin.as_mut().context("its input is piped")?, "{line}")?;
        }
        Ok(())
    }

    /// Waits until each client has completed new work on each partition.
    pub(crate) fn wait_for_progress(&mut self, when: &str) -> Result<()> {
        while let Ok(line) = self.lines.try_recv() {
            self.record(&line)?;
        }
        // The first event may complete work that began earlier.
        let goals = per_partition("idempotent").chain(per_partition("consumer")).map(|goal| (goal, 2));
        // Four commits include an abort.
        let goals = goals.chain(per_library("transactional").map(|client| ((client, 0), 4)));
        let waited = self.wait_for_events(goals.collect(), |Entry { client, event }| match event {
            Event::Ack(at, id) if id.transaction == 0 => Some((client.clone(), at.partition)),
            Event::CommitOffset(at) if client.ends_with("consumer") => Some((client.clone(), at.partition)),
            Event::CommitTransaction(_) => Some((client.clone(), 0)),
            _ => None,
        });
        waited.with_context(|| format!("the clients made no progress {when}"))
    }

    /// The client that the last wait for progress has waited for longest.
    pub(super) fn slowest_client(&self) -> &str {
        self.history.last().map_or("", |entry| &entry.client)
    }

    /// Stops the producers, lets the consumers read to the end, checks the reads of offsets, and returns the history.
    pub(crate) fn stop(&mut self, cluster: &Cluster) -> Result<Vec<Entry>> {
        self.command("stop")?;
        self.wait_until_done(["idempotent", "transactional"])?;
        self.write_last_records(cluster)?;
        let is_last = |Entry { client, event }: &Entry| match event {
            Event::Read(at, id) if id.producer == END_PRODUCER => Some((client.clone(), at.partition)),
            _ => None,
        };
        self.wait_for_events(per_partition("consumer").map(|goal| (goal, 1)).collect(), is_last)
            .context("the consumers did not reach the end")?;
        self.kill();
        self.offsets.check()?;
        Ok(std::mem::take(&mut self.history))
    }

    /// Stops the clients and checks their history. Returns a summary.
    pub(crate) fn finish(mut self, cluster: &Cluster) -> Result<String> {
        let history = self.stop(cluster)?;
        history::expect_none(logs::check_history(cluster, &self.topic, &history)?)?;
        for topic in INTERNAL_TOPICS {
            logs::expect_identical(cluster, topic, 0).context(topic)?;
        }
        let count = |is: fn(&Event) -> bool| history.iter().filter(|entry| is(&entry.event)).count();
        let writes = count(|event| matches!(event, Event::Ack(..)));
        let transactions = count(|event| matches!(event, Event::CommitTransaction(_)));
        Ok(format!("{writes} writes, {transactions} transactions, {} reads of offsets", self.offsets.read_count()))
    }

    /// A consumer that reads these records has passed all transactions.
    fn write_last_records(&self, cluster: &Cluster) -> Result<()> {
        for (sequence, leader) in (0..).zip(serving_leaders(cluster, &self.topic)?) {
            let id = RecordId { producer: END_PRODUCER.to_owned(), transaction: 0, sequence };
            leader.write(cluster, &id.to_string())?;
        }
        Ok(())
    }

    /// Reads events until each client and partition in `missing` has had that many for which `goal_of` names it.
    fn wait_for_events(
        &mut self,
        mut missing: BTreeMap<(String, usize), u32>,
        goal_of: impl Fn(&Entry) -> Option<(String, usize)>,
    ) -> Result<()> {
        let until = Instant::now() + PROGRESS_TIMEOUT;
        while !missing.is_empty() {
            let line = until.checked_duration_since(Instant::now()).and_then(|left| self.lines.recv_timeout(left).ok());
            let line =
                line.with_context(|| format!("waiting for these clients and partitions: {:?}", missing.keys()))?;
            if let Some(count) = goal_of(self.record(&line)?).and_then(|goal| missing.get_mut(&goal)) {
                *count -= 1;
                missing.retain(|_, count| *count > 0);
            }
        }
        Ok(())
    }

    /// Adds a line to the history. An error of a client ends the run, because the client may not continue.
    fn record(&mut self, line: &str) -> Result<&Entry> {
        writeln!(self.transcript, "{line}")?;
        let entry = Entry::parse(line)?;
        if let Event::Error(message) = &entry.event {
            bail!("{} failed: {message}", entry.client);
        }
        self.history.push(entry);
        Ok(&self.history[self.history.len() - 1])
    }

    fn kill(&mut self) {
        for mut process in self.processes.drain(..) {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.kill();
    }
}

fn per_library(role: &str) -> impl Iterator<Item = String> {
    LIBRARIES.into_iter().map(move |library| format!("{library}-{role}"))
}

fn per_partition(role: &str) -> impl Iterator<Item = (String, usize)> {
    per_library(role).flat_map(|client| (0..ASSIGNMENT.len()).map(move |partition| (client.clone(), partition)))
}

pub(super) fn spawn(mut command: Command, log: &Path, lines: Sender<String>) -> Result<Child> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(log)?);
    let mut child = command.spawn().with_context(|| format!("{command:?}"))?;
    let output = BufReader::new(child.stdout.take().context("its output is piped")?);
    std::thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| lines.send(line)));
    Ok(child)
}
