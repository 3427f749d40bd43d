//! A cluster of three brokers that loses broker 1, which leads partitions, coordinates everything, and is the first bootstrap
//! server. On it, Milena's `kafka-*` tools must print the recorded output of Kafka's own.

pub(crate) mod commands;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use milena_testkit::cluster::{Cluster, Resource};
use milena_testkit::recording::{Entry, Recording};
use milena_testkit::server::{Options, Server};
use milena_testkit::wait::{poll, wait_for};
use milena_testkit::{oracle, ports, ready, system};
use serde_json::json;
use tempfile::TempDir;

use super::java::{ToolOutput, Tools};
use super::{Run, aliases, groups};
use crate::storage::binary;

const RUNS: &str = include_str!("../../data/outage_tools.txt");

const RECORDING: Recording = Recording {
    path: "crates/system-tests/data/recorded/outage_tools.txt",
    command: "cargo xtask test --only files/outage-tools-recording",
};

const SETTINGS: [(&str, &str); 5] = [
    ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
    ("super.users", "User:ANONYMOUS"),
    ("auto.create.topics.enable", "false"),
    ("transaction.state.log.num.partitions", "1"),
    ("replica.lag.time.max.ms", "30000"),
];

const INTERNAL_TOPICS: [&str; 4] = ["__consumer_offsets", "__transaction_state", "__share_group_state", "_schemas"];

/// The topics with their replicas. Half of `half` goes offline.
const TOPICS: [(&str, &[&[i32]]); 3] = [("lines", &[&[1, 2], &[3, 1]]), ("half", &[&[1], &[2]]), ("sink", &[&[1, 3]])];

/// The commands that fill the cluster.
const SETUP: [&str; 9] = [
    "produce lines -p 0",
    "produce lines -p 1",
    "produce half -p 0",
    "produce half -p 1",
    "produce sink -X transactional.id=payments",
    "group reset shop --topic lines --topic half --to earliest --execute",
    "group reset queue perf --share --topic lines --to earliest --execute",
    "group reset half-queue --share --topic half --to earliest --execute",
    "schema register lines-value {dir}/string.avsc",
];

/// The files in `{dir}`, besides those of [`aliases::input_files`].
const FILES: [(&str, &str); 10] = [
    ("stuck.json", r#"{"partitions":[{"topic":"half","partition":1,"replicas":[2]}]}"#),
    ("away.json", r#"{"partitions":[{"topic":"lines","partition":0,"replicas":[2,3]}]}"#),
    ("back.json", r#"{"partitions":[{"topic":"lines","partition":0,"replicas":[1,2]}]}"#),
    ("offline.json", r#"{"partitions":[{"topic":"half","partition":0,"replicas":[3]}]}"#),
    ("dirs.json", r#"{"partitions":[{"topic":"half","partition":1,"replicas":[1],"log_dirs":["/other"]}]}"#),
    ("impatient", "request.timeout.ms=2000\ndefault.api.timeout.ms=2000\n"),
    ("empty", ""),
    ("password", "alice-secret"),
    ("string.avsc", r#""string""#),
    ("state.yaml", "brokers:\n  2:\n    log.cleaner.threads: 2\n"),
];

/// Compares Milena's tools with the recording. Returns the number of runs.
pub(crate) fn replay(options: &Options) -> Result<usize> {
    let binary = binary(options)?;
    RECORDING.compare(&run_tools(options, |run, server, dir| aliases::run_alias(run, binary, server, dir))?)
}

/// Checks the recording against Kafka's tools. Returns the number of runs.
pub(crate) fn check_recording(options: &Options) -> Result<usize> {
    let mut tools = Tools::start(&oracle::jars()?)?;
    RECORDING.check(&run_tools(options, |run, server, dir| run.run_on(&mut tools, server, dir))?)
}

fn run_tools(
    options: &Options,
    mut tool: impl FnMut(&Run, &Server, &Path) -> Result<ToolOutput>,
) -> Result<Vec<Entry>> {
    let mut fixture = Fixture::start(options)?;
    fixture.kill_first_broker()?;
    let at = format!("--bootstrap-server {},{{server}}", fixture.cluster.node(1).addr());
    let mut entries = Vec::new();
    for run in aliases::parse(RUNS.lines()) {
        let args = if run.args.contains("{at}") { run.args.replace("{at}", &at) } else { format!("{} {at}", run.args) };
        let mut output = tool(&Run { args, ..run }, fixture.cluster.node(2), fixture.dir.path())?;
        // Kafka's tools do not warn of partial output.
        output.err = output.err.split_inclusive('\n').filter(|line| !line.starts_with("milena: warning")).collect();
        entries.push((run.to_string(), aliases::outcome(run.flag, &output)));
        fixture.settle()?;
    }
    Ok(entries)
}

struct Fixture {
    cluster: Cluster,
    binary: PathBuf,
    /// Holds the input files and the brokers' directories.
    dir: TempDir,
    /// The value that [`Self::settle`] has last written.
    marker: u64,
}

impl Fixture {
    fn start(options: &Options) -> Result<Self> {
        let dir = aliases::input_files()?;
        FILES.iter().try_for_each(|(name, text)| fs::write(dir.path().join(name), text))?;
        let node = SETTINGS.iter().fold(groups::configure(options.clone()), |node, (key, value)| node.set(key, value));
        let brokers = ["1", "2", "3"].map(|id| {
            let registry = format!("127.0.0.1:{}", ports::free());
            node.clone().dir(&dir.path().join(id)).set("milena.registry.listener", &registry)
        });
        let cluster = Cluster::start(node, brokers.into())?;
        INTERNAL_TOPICS
            .iter()
            .try_for_each(|it| cluster.create_topic(it, &[&[1, 2]], &[("cleanup.policy", "compact")]))?;
        TOPICS.iter().try_for_each(|(name, replicas)| cluster.create_topic(name, replicas, &[]))?;
        let fixture = Self { cluster, binary: binary(options)?.to_owned(), dir, marker: 1 << 30 };
        for line in SETUP {
            system::run(&mut fixture.command(line)?)?;
        }
        let client = &mut fixture.cluster.node(1).client()?;
        groups::join_with_topology(client, "app", &[json!({"subtopologyId": "0", "sourceTopics": ["lines"]})])?;
        Ok(fixture)
    }

    /// One of Milena's commands, with all brokers as its bootstrap servers.
    fn command(&self, line: &str) -> Result<Command> {
        let mut line = line.replace("{dir}", &self.dir.path().display().to_string());
        if !line.contains("{servers}") {
            line += " --bootstrap-server {servers}";
        }
        if !line.starts_with("kafka-") {
            line += " --timeout 100";
        }
        let mut command = Command::new(&self.binary);
        command.args(line.replace("{servers}", &self.cluster.bootstrap()).split(' '));
        command.stdin(fs::File::open(self.dir.path().join("lines"))?);
        Ok(command)
    }

    /// Returns once broker 2 has taken over. A move of `half-1` then waits for broker 1.
    fn kill_first_broker(&mut self) -> Result<()> {
        self.cluster.node_mut(1).kill()?;
        self.cluster.wait_for_brokers()?;
        self.cluster.reassign("half", 1, Some(&[1]))?;
        self.settle()?;
        let client = &mut self.cluster.node(2).client()?;
        ready::leader(client, "lines", [0])?;
        ready::group_coordinator(client, "shop")?;
        ready::transaction_coordinator(client, "payments")?;
        ready::share_coordinator(client, "queue", "lines")
    }

    /// Waits until all topics but `half` have moved, and the running brokers have applied all changes so far.
    fn settle(&mut self) -> Result<()> {
        const KEY: &str = "segment.bytes";
        wait_for("the reassignments", || {
            let moving = self.cluster.call("ListPartitionReassignments", 0, &json!({"topics": null}))?;
            ensure!(moving["topics"].as_array().into_iter().flatten().all(|it| it["name"] == "half"), "{moving}");
            Ok(())
        })?;
        self.marker += 1;
        let marker = self.marker.to_string();
        self.cluster.alter_configs(Resource::Topic("sink"), &[(KEY, Some(&marker))])?;
        let body = json!({"resources": [{"resourceType": 2, "resourceName": "sink", "configurationKeys": [KEY]}]});
        self.cluster.running_brokers().try_for_each(|broker| {
            let describe = || broker.client()?.call("DescribeConfigs", 4, &body);
            poll("the marker", describe, |it| it["results"][0]["configs"][0]["value"] == marker).map(drop)
        })
    }
}
