//! Compares compaction with Apache Kafka's. From the same logs both must keep the same batches and records, at the same
//! offsets and in the same segments. Each must also be able to continue cleaning the other's output.

mod input;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use milena_testkit::batch::Stored;
use milena_testkit::server::{Kind, Options};
use milena_testkit::wait::wait_for;
use milena_testkit::{oracle, ready};
use serde_json::{Value, json};

use crate::tools::java::Tools;
use input::{Input, TOPICS, Topic};

/// The cleaner checkpoint file of both servers.
const CLEANED_TO: &str = "cleaner-offset-checkpoint";

/// Warnings that Kafka's tool prints for every compacted log, including Kafka's own. Offsets have gaps, and a batch
/// that is retained only for its producer state has no record with its header's timestamp.
const EXPECTED_WARNINGS: [&str; 4] =
    ["Non-consecutive offsets in", " is followed by ", "Found timestamp mismatch in", "log timestamp: -1"];

/// Runs the comparisons and returns their number.
pub(crate) fn compare(options: &Options) -> Result<usize> {
    let libs = &oracle::jars()?;
    let (milena, kafka) = (options.kind(), &Kind::Kafka(libs.to_owned()));
    let mut checked = 0;
    for seed in 0..super::rounds() {
        let dir = tempfile::Builder::new().prefix("milena-compacted-").tempdir()?;
        let round = Round { ours: dir.path().join("ours"), theirs: dir.path().join("theirs"), milena, kafka };
        checked += round.run(seed, libs).with_context(|| format!("seed {seed}")).inspect_err(|_| {
            let kept = dir.keep();
            eprintln!("the directory is {}", kept.display());
        })?;
    }
    Ok(checked)
}

/// Two directories with the same logs: one that Milena cleans first, one that Kafka does.
struct Round<'k> {
    ours: PathBuf,
    theirs: PathBuf,
    milena: &'k Kind,
    kafka: &'k Kind,
}

impl Round<'_> {
    fn run(&self, seed: u64, libs: &Path) -> Result<usize> {
        let mut input = Input::new(seed, super::now()? - 3_600_000);
        let fill = without_cleaner(self.kafka, &self.theirs).start()?;
        input.create(&mut fill.client()?)?;
        input.transactions(&mut fill.client()?)?;
        stop(fill)?;
        super::copy(&self.theirs, &self.ours)?;
        clean(self.milena, &self.ours)?;
        clean(self.kafka, &self.theirs)?;
        let mut checked = self.same(|_| true).context("after the first cleaning")?;
        checked += read_by_kafka(libs, &self.ours)?;
        checked += self.kept_under_another_policy()?;
        let more = input.more();
        for dir in [&self.ours, &self.theirs] {
            let server = without_cleaner(self.milena, dir).start()?;
            more.iter().try_for_each(|batch| batch.produce(&mut server.client()?).map(drop))?;
            stop(server)?;
        }
        clean(self.kafka, &self.ours)?;
        clean(self.milena, &self.theirs)?;
        // Segment grouping depends on the previous segment sizes, which depend on the compressor.
        checked += self.same(|topic| topic.codecs.len() == 1).context("each cleaned what the other one had cleaned")?;
        checked += read_by_kafka(libs, &self.theirs)?;
        Ok(checked)
    }

    /// Switches compacted logs to `cleanup.policy=delete`, kills the server and removes the recovery point and cleaner
    /// checkpoints. Both servers must keep every record and not mistake the offset gaps for data loss.
    fn kept_under_another_policy(&self) -> Result<usize> {
        let mut checked = 0;
        for kind in [self.milena, self.kafka] {
            let dir = self.ours.with_file_name(format!("kept-by-{}", kind.name()));
            super::copy(&self.ours, &dir)?;
            let mut server = without_cleaner(self.milena, &dir).start()?;
            let set = |name: &str, value: &str| json!({"name": name, "configOperation": 0, "value": value});
            let configs = [set("cleanup.policy", "delete"), set("retention.ms", "-1")];
            let resource = |topic: &Topic| json!({"resourceType": 2, "resourceName": topic.name, "configs": configs});
            let resources: Vec<_> = TOPICS.iter().map(resource).collect();
            let response = server.client()?.call("IncrementalAlterConfigs", 1, &json!({"resources": resources}))?;
            if response["responses"].as_array().is_none_or(|all| all.iter().any(|one| one["errorCode"] != 0)) {
                bail!("the policy is not changed: {response}");
            }
            server.kill()?;
            for name in ["recovery-point-offset-checkpoint", CLEANED_TO] {
                fs::remove_file(dir.join("data").join(name))?;
            }
            let mut server = without_cleaner(kind, &dir).start()?;
            for topic in TOPICS {
                ready::leader(&mut server.client()?, topic.name, [0])?;
            }
            server.kill()?;
            for topic in TOPICS {
                let [found, expected] = [Content::read(&dir, topic.name)?, Content::read(&self.ours, topic.name)?];
                if found.segments != expected.segments {
                    bail!("{} keeps other batches of {} in {}", kind.name(), topic.name, dir.display());
                }
                checked += found.segments.values().map(Vec::len).sum::<usize>();
            }
        }
        Ok(checked)
    }

    /// Checks that both directories hold the same batches. For topics that `by_segment` selects, the segments must
    /// match too.
    fn same(&self, by_segment: impl Fn(&Topic) -> bool) -> Result<usize> {
        let mut batches = 0;
        for topic in TOPICS {
            let [mut ours, mut theirs] =
                [Content::read(&self.ours, topic.name)?, Content::read(&self.theirs, topic.name)?];
            if !by_segment(&topic) {
                [&mut ours, &mut theirs].into_iter().for_each(Content::forget_segments);
            }
            for (name, expected) in &theirs.segments {
                let found = ours.segments.get(name).with_context(|| format!("{} has no {name}", topic.name))?;
                for (at, (found, expected)) in found.iter().zip(expected).enumerate() {
                    if found != expected {
                        bail!("{} {name}, batch {at}\n  is       {found}\n  expected {expected}", topic.name);
                    }
                }
                if found.len() != expected.len() {
                    bail!("{} {name} has {} batches, expected {}", topic.name, found.len(), expected.len());
                }
                batches += found.len();
            }
            if ours.files != theirs.files {
                bail!("{} has the files {:#?}\nexpected {:#?}", topic.name, ours.files, theirs.files);
            }
            if ours.aborted != theirs.aborted {
                bail!(
                    "{} has other aborted transactions: {:?}\nexpected {:?}",
                    topic.name,
                    ours.aborted,
                    theirs.aborted
                );
            }
        }
        Ok(batches)
    }
}

fn without_cleaner(kind: &Kind, dir: &Path) -> Options {
    Options::new(kind.clone())
        .dir(dir)
        .set("log.cleaner.enable", "false")
        .set("transaction.state.log.num.partitions", "1")
}

fn stop(mut server: milena_testkit::server::Server) -> Result<()> {
    let status = server.stop()?;
    // A JVM exits with 143 after SIGTERM.
    if status.success() || status.code() == Some(143) { Ok(()) } else { bail!("the server shut down with {status}") }
}

/// Runs a server until all logs are clean up to their last segments.
fn clean(kind: &Kind, dir: &Path) -> Result<()> {
    let mut targets = BTreeMap::new();
    for topic in TOPICS {
        let logs = super::listed(&partition(dir, topic.name))?;
        let last = logs.iter().rfind(|path| super::has_suffix(path, "log")).context("a log has a segment")?;
        targets.insert(format!("{} 0", topic.name), offset_of(last)?);
    }
    let server = Options::new(kind.clone()).dir(dir).set("log.cleaner.backoff.ms", "100").start()?;
    wait_for("compaction", || {
        let lines = fs::read_to_string(dir.join("data").join(CLEANED_TO)).unwrap_or_default();
        let cleaned_to = |log: &str| lines.lines().find_map(|line| line.strip_prefix(log)?.trim().parse::<i64>().ok());
        ensure!(targets.iter().all(|(log, offset)| cleaned_to(log) == Some(*offset)), "{lines}");
        Ok(())
    })
    .with_context(|| format!("{} has not cleaned all of {targets:?}:\n{}", kind.name(), server.log_tail(30)))?;
    stop(server)
}

/// Checks that Kafka's tool finds no problem in any file.
fn read_by_kafka(libs: &Path, dir: &Path) -> Result<usize> {
    let mut tool = Tools::start(libs)?;
    let mut checked = 0;
    for topic in TOPICS {
        for (suffix, flag) in [
            ("log", "--deep-iteration"),
            ("snapshot", "--deep-iteration"),
            ("txnindex", "--deep-iteration"),
            ("index", "--verify-index-only"),
            ("timeindex", "--verify-index-only"),
        ] {
            let files = super::listed(&partition(dir, topic.name))?;
            let names: Vec<_> = files.iter().filter(|file| super::has_suffix(file, suffix)).collect();
            let text: Vec<_> = names.iter().map(|name| name.display().to_string()).collect();
            if text.is_empty() {
                continue;
            }
            let run_output =
                tool.run("DumpLogSegments", "", &["--files".to_owned(), text.join(","), flag.to_owned()])?;
            let is_usual = |line: &str| line.is_empty() || EXPECTED_WARNINGS.iter().any(|found| line.contains(found));
            if run_output.code != 0 || !run_output.err.lines().all(is_usual) {
                bail!("Kafka's tool on {text:?}: {}", run_output.err);
            }
            super::intact(&run_output.out)?;
            checked += names.len();
        }
    }
    Ok(checked)
}

/// The content of a partition directory, without values that depend on the clock or on a compressor.
struct Content {
    /// The header and records of each batch, by segment file name.
    segments: BTreeMap<String, Vec<Value>>,
    files: Vec<String>,
    /// The bytes of the transaction indexes.
    aborted: Vec<Vec<u8>>,
}

impl Content {
    fn read(dir: &Path, topic: &str) -> Result<Self> {
        let mut content = Self { segments: BTreeMap::new(), files: Vec::new(), aborted: Vec::new() };
        for file in super::listed(&partition(dir, topic))? {
            let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
            match file.extension().and_then(|suffix| suffix.to_str()) {
                Some("deleted") => continue,
                // Only Milena writes it, and Kafka ignores it.
                None if name == "compaction-checkpoint" => continue,
                Some("log") => {
                    let bytes = fs::read(&file)?;
                    let batches = Stored::split(&bytes)?;
                    let content_of = batches.iter().map(describe).collect::<Result<_>>();
                    content.segments.insert(name.clone(), content_of.with_context(|| name.clone())?);
                }
                Some("txnindex") => content.aborted.push(fs::read(&file)?),
                _ => {}
            }
            content.files.push(name);
        }
        Ok(content)
    }

    fn forget_segments(&mut self) {
        let batches = std::mem::take(&mut self.segments).into_values().flatten().collect();
        self.segments.insert("log".to_owned(), batches);
        self.files.clear();
        self.aborted = vec![self.aborted.concat()];
    }
}

/// A batch's header and its records.
fn describe(batch: &Stored<'_>) -> Result<Value> {
    let mut header = batch.fields(&[]);
    if header["crc"] == "wrong" {
        bail!("the checksum of {} is wrong", batch.brief());
    }
    if header["attrs"].as_str().unwrap_or_default().contains("deleteHorizon") {
        // The delete horizon depends on the time of cleaning.
        header["baseTs"] = Value::Null;
    }
    Ok(json!([header, batch.records()?]))
}

fn partition(dir: &Path, topic: &str) -> PathBuf {
    dir.join("data").join(format!("{topic}-0"))
}

/// The base offset of a segment's file.
fn offset_of(file: &Path) -> Result<i64> {
    let name = file.file_stem().unwrap_or_default().to_string_lossy();
    name.parse().with_context(|| file.display().to_string())
}
