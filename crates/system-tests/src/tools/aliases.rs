//! Compares Milena's `kafka-*` tools with Kafka's own. Each runs against one of two identically prepared servers (two
//! Milenas or two Kafkas), and they must print the same lines and exit with the same code.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use milena_testkit::oracle;
use milena_testkit::server::{Kind, Options, Server};
use tempfile::TempDir;

use super::java::{ToolOutput, Tools, run_output};
use super::{Run, difference, groups, hanging};
use crate::storage::binary;

/// The runs, in the format that `tools.rs` describes. After a `?` only the exit code is compared.
pub(super) const RUNS: &str = include_str!("../../data/aliases.txt");

/// Runs against two Kafkas. They follow those of [`RUNS`] that are not marked as only for Milena's server (`=`).
/// `{controller}` is the controller's address.
const RUNS_OF_KAFKA: &str = include_str!("../../data/aliases_kafka.txt");

/// Runs on the fixtures of [`groups`].
pub(super) const GROUP_RUNS: &str = include_str!("../../data/group_tools.txt");
const CONSUMER_RUNS: &str = include_str!("../../data/consumer_tools.txt");

/// Number of retries while Kafka's broker catches up with a change.
const MAX_RETRIES: u32 = 50;

/// The tools in Milena's binary, by Kafka's class name.
const ALIASES: &[(&str, &str)] = &[
    ("AclCommand", "kafka-acls"),
    ("BrokerApiVersionsCommand", "kafka-broker-api-versions"),
    ("ClientMetricsCommand", "kafka-client-metrics"),
    ("ClusterTool", "kafka-cluster"),
    ("ConfigCommand", "kafka-configs"),
    ("ConsoleProducer", "kafka-console-producer"),
    ("ConsumerPerformance", "kafka-consumer-perf-test"),
    ("DelegationTokenCommand", "kafka-delegation-tokens"),
    ("DeleteRecordsCommand", "kafka-delete-records"),
    ("EndToEndLatency", "kafka-e2e-latency"),
    ("FeatureCommand", "kafka-features"),
    ("GetOffsetShell", "kafka-get-offsets"),
    ("GroupsCommand", "kafka-groups"),
    ("LeaderElectionCommand", "kafka-leader-election"),
    ("LogDirsCommand", "kafka-log-dirs"),
    ("MetadataQuorumCommand", "kafka-metadata-quorum"),
    ("ProducerPerformance", "kafka-producer-perf-test"),
    ("ReplicaVerificationTool", "kafka-replica-verification"),
    ("ShareConsumerPerformance", "kafka-share-consumer-perf-test"),
    ("StreamsResetter", "kafka-streams-application-reset"),
    ("TopicCommand", "kafka-topics"),
    ("TransactionsCommand", "kafka-transactions"),
    ("VerifiableConsumer", "kafka-verifiable-consumer"),
    ("VerifiableProducer", "kafka-verifiable-producer"),
    ("VerifiableShareConsumer", "kafka-verifiable-share-consumer"),
    ("consumer.ConsoleConsumer", "kafka-console-consumer"),
    ("consumer.ConsoleShareConsumer", "kafka-console-share-consumer"),
    ("consumer.group.ConsumerGroupCommand", "kafka-consumer-groups"),
    ("consumer.group.ShareGroupCommand", "kafka-share-groups"),
    ("reassign.ReassignPartitionsCommand", "kafka-reassign-partitions"),
    ("streams.StreamsGroupCommand", "kafka-streams-groups"),
];

/// Runs all tools against two Kafkas. Returns the number of comparisons.
pub(crate) fn compare_on_kafka(options: &Options) -> Result<usize> {
    let libs = &oracle::jars()?;
    let runs = RUNS.lines().filter(|line| !line.starts_with('=')).chain(RUNS_OF_KAFKA.lines());
    compare_on(&Options::new(Kind::Kafka(libs.to_owned())), binary(options)?, libs, hanging::leave, runs)
}

/// Runs the tools for share groups, Streams groups and client metrics against two Kafkas.
pub(crate) fn compare_group_tools_on_kafka(options: &Options) -> Result<usize> {
    let libs = &oracle::jars()?;
    let kafka = groups::configure(Options::new(Kind::Kafka(libs.to_owned())));
    compare_on(&kafka, binary(options)?, libs, groups::prepare, GROUP_RUNS.lines())
}

/// Runs the tools of [`CONSUMER_RUNS`] against two Milenas, and then against two Kafkas.
pub(crate) fn compare_consumer_tools(options: &Options) -> Result<usize> {
    let libs = &oracle::jars()?;
    let servers = [options.clone(), Options::new(Kind::Kafka(libs.to_owned()))].map(groups::configure);
    servers
        .iter()
        .map(|server| compare_on(server, binary(options)?, libs, groups::prepare, CONSUMER_RUNS.lines()))
        .sum()
}

fn compare_on(
    options: &Options,
    binary: &Path,
    libs: &Path,
    prepare: fn(&Server) -> Result<()>,
    runs: impl Iterator<Item = &'static str>,
) -> Result<usize> {
    let dir = input_files()?;
    let mut tools = Tools::start(libs)?;
    let one = options.clone().start()?;
    let other = options.clone().start()?;
    [&one, &other].into_iter().try_for_each(prepare)?;
    let runs = parse(runs);
    let mut differing = Vec::new();
    for run in &runs {
        let mut run_on =
            || Ok((run.run_on(&mut tools, &one, dir.path())?, run_alias(run, binary, &other, dir.path())?));
        let (mut theirs, mut ours) = run.in_time(&mut run_on, |theirs, ours| alike(run.flag, theirs, ours))?;
        // Kafka's broker applies changes with a short delay.
        let retries = if matches!(options.kind(), Kind::Kafka(_)) && run.is_read_only() { MAX_RETRIES } else { 0 };
        for _ in 0..retries {
            if alike(run.flag, &theirs, &ours) {
                break;
            }
            std::thread::sleep(Duration::from_millis(100));
            (theirs, ours) = run_on()?;
        }
        if !alike(run.flag, &theirs, &ours) {
            differing.push(format!("{run}\n{}", difference(&theirs, &ours)));
        }
    }
    if differing.is_empty() { Ok(runs.len()) } else { bail!("{}", differing.join("\n")) }
}

pub(super) fn parse(lines: impl Iterator<Item = &'static str>) -> Vec<Run> {
    lines.filter_map(|line| Run::parse(line.trim_start_matches('='))).collect()
}

/// Runs Milena's tool against a server and normalises the output.
pub(super) fn run_alias(run: &Run, binary: &Path, server: &Server, dir: &Path) -> Result<ToolOutput> {
    let mut command = Command::new(binary);
    command.arg(alias(run.tool)?).args(run.arguments(server, dir)).stdin(run.input(dir)?);
    Ok(run.without_difference(run_output(&mut command)?, server, dir))
}

/// Milena's command for one of Kafka's classes.
pub(super) fn alias(class: &str) -> Result<&'static str> {
    let found = ALIASES.iter().find(|(known, _)| *known == class);
    found.map(|(_, name)| *name).with_context(|| format!("Milena lacks {class}"))
}

/// Creates the directory `{dir}`.
pub(super) fn input_files() -> Result<TempDir> {
    let dir = tempfile::Builder::new().prefix("milena-aliases-").tempdir()?;
    let files = [
        ("lines", "one\ntwo\nthree\n"),
        ("keyed", "a:1\nb:2\na:3\n"),
        ("headed", "h1:v1,h2:\tk1\tv1\nNULL\tNULL\tNULL\r\nh:NULL\tk2\t\n"),
        ("untidy", "a:1\nno key\rh\tk\tv"),
        ("delete.json", r#"{"version":1,"partitions":[{"topic":"lines","partition":1,"offset":1}]}"#),
        ("beyond.json", r#"{"version":1,"partitions":[{"topic":"lines","partition":1,"offset":1000}]}"#),
        ("payloads", "one|two||three|"),
        ("producer.properties", "acks=all\ncompression.type=lz4\n"),
        ("reader.properties", "parse.key=true\nkey.separator=\\:\n"),
        ("consumer.properties", "client.id=filed\nauto.offset.reset=earliest\n"),
        ("group.properties", "consumer.session.timeout.ms=50000\n"),
        ("offsets.csv", "lines,0,1\nlines,1,1\n"),
        ("elect.json", r#"{"partitions":[{"topic":"lines","partition":0}]}"#),
        ("topics.json", r#"{"version":1,"topics":[{"topic":"lines"}]}"#),
        ("missing.json", r#"{"version":1,"topics":[{"topic":"missing"}]}"#),
        ("reassign.json", r#"{"version":1,"partitions":[{"topic":"lines","partition":0,"replicas":[1]}]}"#),
        ("any.json", r#"{"partitions":[{"topic":"lines","partition":0,"replicas":[1],"log_dirs":["any"]}]}"#),
        ("nowhere.json", r#"{"version":1,"partitions":[{"topic":"lines","partition":0,"replicas":[9]}]}"#),
        ("unknown.json", r#"{"version":1,"partitions":[{"topic":"missing","partition":0,"replicas":[1]}]}"#),
        ("behind.json", r#"{"version":1,"partitions":[{"topic":"lines","partition":9,"replicas":[1]}]}"#),
        ("dirs.json", r#"{"partitions":[{"topic":"lines","partition":0,"replicas":[1],"log_dirs":[]}]}"#),
        ("twice.json", r#"{"partitions":[{"topic":"lines","partition":0,"replicas":[1,1]}]}"#),
        ("version.json", r#"{"version":2,"partitions":[]}"#),
        ("empty.json", "{}"),
    ];
    for (name, text) in files {
        fs::write(dir.path().join(name), text)?;
    }
    Ok(dir)
}

pub(super) fn alike(flag: Option<char>, theirs: &ToolOutput, ours: &ToolOutput) -> bool {
    outcome(flag, theirs) == outcome(flag, ours)
}

/// The compared part of an output: the exit code, the sorted lines after `>`, and the first line of standard error after
/// `!`. Usage text and stack traces follow that line.
pub(super) fn outcome(flag: Option<char>, output: &ToolOutput) -> String {
    let sorted = |text: &str| {
        // Two tools catch the error by which the tool runner ends them.
        let text = text.replace("\nError: Executing streams group command failed due to null\n", "");
        let text = text.replace("\nError: Executing share group command failed due to null\n", "");
        // Split JSON arrays of objects into lines, because their order varies too.
        let text = text.replace(r#"{"partition""#, "\n{\"partition\"").replace("}]", "},\n]");
        // Coordinator records are not on separate lines either.
        let text = text.replace(r#"{"key""#, "\n{\"key\"");
        // An event's fields follow the method order, which differs between JVMs, and its lists are sets.
        let fields = |line: &str| {
            let mut fields: Vec<&str> = line.split([',', '{', '}', '[', ']']).collect();
            fields.sort_unstable();
            fields.join(",")
        };
        let line = |line: &str| if line.starts_with("{\"timestamp\"") { fields(line) } else { line.to_owned() };
        let mut lines: Vec<String> = text.lines().map(line).collect();
        lines.sort();
        lines
    };
    // Ignore output of the tool runner itself, and log lines, which the runner suppresses for Kafka's tools.
    let is_logged = |line: &str| line.starts_with("ERROR ") || line.starts_with(super::CLAMP_WARNING);
    let is_message = |line: &&str| !["", "null", "Tools$Ended"].contains(line) && !is_logged(line);
    let mut text = format!("exit {}", output.code);
    if flag != Some('?') {
        text.extend(sorted(&output.out).iter().map(|line| format!("\n>{line}")));
        text.extend(output.err.lines().find(is_message).map(|line| format!("\n!{line}")));
    }
    text
}
