//! Compares the tools that run until they are stopped with Kafka's own.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use milena_testkit::batch::Batch;
use milena_testkit::cluster::Cluster;
use milena_testkit::requests::Produce;
use milena_testkit::server::process::Process;
use milena_testkit::server::{Kind, Options};
use milena_testkit::wait::poll;
use milena_testkit::{oracle, ready};
use regex_lite::Regex;
use rustix::process::Signal;
use tempfile::NamedTempFile;

use super::aliases::{alias, alike};
use super::java::{ToolOutput, java};
use super::{difference, groups};
use crate::storage::binary;

const TIME: i64 = 1_700_000_000_000;
/// The exit code after SIGTERM.
pub(super) const TERMINATED: i32 = 143;

pub(crate) fn compare(options: &Options) -> Result<()> {
    let libs = &oracle::jars()?;
    let tools = BothTools { libs, binary: binary(options)? };
    stop_consumers(&tools, options)?;
    verify_replicas(&tools, options)
}

fn stop_consumers(tools: &BothTools<'_>, options: &Options) -> Result<()> {
    let server = groups::configure(options.clone()).start()?;
    groups::prepare(&server)?;
    let runs = [
        ("VerifiableConsumer", "--group-id {side}", "offsets_committed"),
        ("VerifiableShareConsumer", "--group-id {side}-share --offset-reset-strategy earliest", "offsets_acknowledged"),
    ];
    for (class, arguments, last) in runs {
        let arguments = format!("--bootstrap-server {} --topic lines {arguments}", server.addr());
        tools.compare(class, &arguments, last, TERMINATED)?;
    }
    Ok(())
}

/// Replicates from a Milena broker to a Kafka broker, and replaces the follower's batches with other valid ones.
fn verify_replicas(tools: &BothTools<'_>, options: &Options) -> Result<()> {
    let kafka = Options::new(Kind::Kafka(tools.libs.to_owned()));
    let mut cluster = Cluster::start(options.clone(), vec![options.clone(), kafka])?;
    let batch = |base_offset, count, time| Batch { base_offset, leader_epoch: 0, ..Batch::of(count, time) }.build();
    let client = &mut cluster.node(1).client()?;
    for topic in ["same", "checksums", "offsets"] {
        cluster.create_topic(topic, &[&[1, 2]], &[("retention.ms", "-1"), ("min.insync.replicas", "2")])?;
        ready::leader(client, topic, [0])?;
        for count in [1, 2] {
            let response = Produce::new(topic, 0, &batch(0, count, TIME)).call(client, 9)?;
            ensure!(response["errorCode"] == 0, "{topic}: {response}");
        }
    }
    let follower = cluster.node_mut(2);
    follower.stop()?;
    for (topic, batches) in
        [("checksums", [batch(0, 1, TIME - 1), batch(1, 2, TIME)]), ("offsets", [batch(0, 2, TIME), batch(2, 1, TIME)])]
    {
        fs::write(follower.data_dir().join(format!("{topic}-0/{:020}.log", 0)), batches.concat())?;
    }
    follower.start()?;
    cluster.wait_for_brokers()?;
    let from_second_batch = format!("checksums --time {}", TIME + 1);
    let runs = [
        (
            "same --time -2 --fetch-size 1",
            "max lag is 0 for partition same-0 at offset 3 among 1 partitions",
            TERMINATED,
        ),
        ("checksums --time -2", "max lag is 0", TERMINATED),
        (from_second_batch.as_str(), "max lag is 0", TERMINATED),
        ("offsets", "max lag is 0", TERMINATED),
        ("same,check.* --time -2", "unmatched checksum at offset 0", TERMINATED),
        ("offsets --time -2", "replica 1's offset 0 doesn't match replica 2's offset 1", 1),
    ];
    let common = format!("--broker-list {} --report-interval-ms 0 --max-wait-ms 100", cluster.bootstrap());
    for (arguments, last, code) in runs {
        tools.compare("ReplicaVerificationTool", &format!("{common} --topics-include {arguments}"), last, code)?;
    }
    Ok(())
}

struct BothTools<'t> {
    libs: &'t Path,
    binary: &'t Path,
}

impl BothTools<'_> {
    /// Runs both tools until they print `last`. `{side}` in the arguments differs between them.
    fn compare(&self, class: &str, arguments: &str, last: &str, code: i32) -> Result<()> {
        let name = alias(class)?;
        let run = |command: &mut Command, side: &str, signal: Option<Signal>| {
            let command = command.args(arguments.replace("{side}", side).split(' '));
            run_until(command, last, signal).with_context(|| format!("{side}: {name} {arguments}"))
        };
        let signal = (code == TERMINATED).then_some(Signal::TERM);
        // Kafka's replica verification hangs when it tries to exit by itself, so it has no exit code to compare.
        let mut kafka = java(self.libs, &format!("org.apache.kafka.tools.{class}"))?;
        let mut theirs = run(&mut kafka, "kafka", signal.or(Some(Signal::KILL)))?;
        if signal.is_none() {
            theirs.code = code;
        }
        let ours = run(Command::new(self.binary).arg(name), "milena", signal)?;
        ensure!(alike(None, &theirs, &ours), "{name} {arguments}\n{}", difference(&theirs, &ours));
        ensure!(ours.code == code, "{name} {arguments}: {ours:?}");
        Ok(())
    }
}

/// Returns the output without times, and without the lag reports, whose number depends on timing.
fn run_until(command: &mut Command, last: &str, signal: Option<Signal>) -> Result<ToolOutput> {
    let file = NamedTempFile::new()?;
    let mut process = Process::spawn(command.stdout(file.reopen()?))?;
    let read = || anyhow::Ok(fs::read_to_string(&file)?);
    poll(last, read, |text| text.contains(last))?;
    if let Some(signal) = signal {
        process.signal(signal)?;
    }
    let code = process.wait()?.code().unwrap_or(-1);
    let varying = Regex::new(r"(?m)^.*: max lag is .*\n|^[\d-]{10} [\d:]{8},\d{3}|\d{13}")?;
    Ok(ToolOutput { code, out: varying.replace_all(&read()?, "").into_owned(), err: String::new() })
}
