//! Runs one share consumer of each library, writes records for them, and collects their history.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::mpsc::{Receiver, channel};

use anyhow::{Context, Result, bail};
use milena_testkit::batch::{Batch, Record};
use milena_testkit::cluster::Cluster;
use milena_testkit::oracle;
use milena_testkit::wait::poll;

use super::PARTITIONS;
use super::history::{ShareEntry, ShareEvent};
use crate::cluster::requests::{TIMESTAMP, serving_leaders};
use crate::cluster::workload::{self, Programs};
use crate::languages;
use crate::system;

/// Records per partition that keep the members busy while a fault begins.
const BACKLOG: i64 = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Library {
    /// Kafka's VerifiableShareConsumer.
    Java,
    /// librdkafka.
    Python,
    /// franz-go.
    Go,
}

const LIBRARIES: [Library; 3] = [Library::Java, Library::Python, Library::Go];

/// A member's process, which is killed when this is dropped.
struct Process {
    child: Child,
    lines: Receiver<String>,
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(super) struct Members<'a> {
    programs: &'a Programs,
    bootstrap: String,
    topic: String,
    /// Broker 1's directory, which also gets the Go program, the members' logs and a copy of the history.
    dir: PathBuf,
    running: BTreeMap<Library, Process>,
    history: Vec<ShareEntry>,
    transcript: File,
}

impl<'a> Members<'a> {
    /// Builds the Go program, and starts all members.
    pub(super) fn start(cluster: &Cluster, programs: &'a Programs, topic: &str) -> Result<Self> {
        let dir = cluster.node(1).dir().to_owned();
        system::run(languages::go("compat/go/share").args(["build", "-o"]).arg(dir.join("franz-go")))?;
        let mut members = Self {
            programs,
            bootstrap: cluster.bootstrap(),
            topic: topic.to_owned(),
            running: BTreeMap::new(),
            history: Vec::new(),
            transcript: File::create(dir.join(format!("{topic}.history")))?,
            dir,
        };
        LIBRARIES.into_iter().try_for_each(|library| members.spawn(library))?;
        Ok(members)
    }

    fn spawn(&mut self, library: Library) -> Result<()> {
        let (bootstrap, topic) = (self.bootstrap.as_str(), self.topic.as_str());
        let mut command = match library {
            Library::Java => oracle::java(&self.programs.libs, 256),
            Library::Python => Command::new(&self.programs.python),
            Library::Go => Command::new(self.dir.join("franz-go")),
        };
        match library {
            Library::Java => command
                .args(["org.apache.kafka.tools.VerifiableShareConsumer", "--bootstrap-server", bootstrap, "--verbose"])
                .args(["--topic", topic, "--group-id", topic])
                .args(["--acknowledgement-mode", "sync", "--ack-pattern", "accept,accept,reject"]),
            Library::Python => command.arg(workload::source("share.py")).args([bootstrap, topic]),
            Library::Go => command.args([bootstrap, topic]),
        };
        let (sender, lines) = channel();
        let log = self.dir.join(format!("{topic}-{library:?}-{}.log", self.history.len()));
        self.running.insert(library, Process { child: workload::spawn(command, &log, sender)?, lines });
        self.record(library, ShareEvent::Started)
    }

    fn record(&mut self, library: Library, event: ShareEvent) -> Result<()> {
        self.transcript.write_all(format!("{} {library:?} {event:?}\n", self.history.len()).as_bytes())?;
        self.history.push((library, event));
        Ok(())
    }

    fn record_lines(&mut self, library: Library, lines: Vec<String>) -> Result<()> {
        lines.iter().flat_map(|line| ShareEvent::parse(line)).try_for_each(|event| self.record(library, event))
    }

    fn kill(&mut self, library: Library) -> Result<()> {
        let mut process = self.running.remove(&library).context("the member is running")?;
        if let Some(status) = process.child.try_wait()? {
            bail!("the {library:?} member ended with {status}");
        }
        process.child.kill()?;
        self.record_lines(library, process.lines.iter().collect())
    }

    /// The new process is a new member.
    pub(super) fn kill_and_restart(&mut self, library: Library) -> Result<()> {
        self.kill(library)?;
        self.spawn(library)
    }

    /// Kills the members and returns the history.
    pub(super) fn finish(mut self) -> Result<Vec<ShareEntry>> {
        LIBRARIES.into_iter().try_for_each(|library| self.kill(library))?;
        Ok(self.history)
    }

    /// Updates the history, and writes a batch to each partition. Returns the base offsets.
    fn write(&mut self, cluster: &Cluster, count: i64) -> Result<Vec<i64>> {
        for library in LIBRARIES {
            self.record_lines(library, self.running[&library].lines.try_iter().collect())?;
        }
        let record = |index| Record::text(index, 0, "key", &format!("{}:{index}", self.history.len()));
        let batch = Batch::new(TIMESTAMP, (0..count).map(record).collect());
        serving_leaders(cluster, &self.topic)?.iter().map(|leader| leader.write_batch(cluster, &batch)).collect()
    }

    pub(super) fn write_backlog(&mut self, cluster: &Cluster) -> Result<()> {
        self.write(cluster, BACKLOG).map(drop)
    }

    /// Writes until every member and every partition has a confirmed acknowledgement of a new record.
    pub(super) fn wait_for_progress(&mut self, cluster: &Cluster, when: &str) -> Result<()> {
        let first_new = self.write(cluster, 1)?;
        let from = self.history.len();
        let still_idle = || {
            self.write(cluster, 3)?;
            let mut libraries = BTreeSet::from(LIBRARIES);
            let mut partitions = BTreeSet::from_iter(0..PARTITIONS);
            for (library, event) in &self.history[from..] {
                if let ShareEvent::Confirmed((partition, offset)) = event
                    && *offset >= first_new[*partition]
                {
                    libraries.remove(library);
                    partitions.remove(partition);
                }
            }
            Ok((libraries, partitions))
        };
        poll(&format!("progress {when}"), still_idle, |(libraries, partitions)| {
            libraries.is_empty() && partitions.is_empty()
        })
        .map(drop)
    }
}
