//! `milena log verify`: a read-only check of log files and remote segments.

mod remote;

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, bail};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use indicatif::{HumanBytes, HumanDuration, ProgressBar};
use milena_cli::connect;
use milena_cli::output::{Format, escape};
use milena_io::{Disk, RealDisk};
use milena_log::{BrokerCondition, Finding, PartitionDirName, Verified, VerifyReport, counted};
use milena_types::Offset;
use serde_json::{Value, json};

use super::bar;
use crate::holder;
use crate::journal::{self, awaits_replay};

const EXAMPLES: &str = "\
Examples:
  milena log verify /var/lib/milena                       a whole log directory
  milena log verify /var/lib/milena/orders-0              one partition
  milena log verify data/orders-0/00000000000000000042.log  one segment with its indexes
  milena log verify --topic orders -b host:9092           the remote segments of a tiered topic
  milena log verify -o json /var/lib/milena | jq '.findings[]'

The check is read-only, so a broker may be running. Its writes in progress are reported as notes, not as problems.
Exit code: 0 if no problem was found (there may be notes), 1 if there are problems or the check cannot be done, 4 if a
path or topic does not exist.";

/// Arguments of `milena log verify`.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES, mut_arg("output", text_or_json))]
#[group(skip)]
pub struct Arguments {
    /// Log directories, partition directories or single files
    #[arg(value_name = "DIR|FILE", required_unless_present = "topic")]
    paths: Vec<PathBuf>,
    /// Checks the remote segments of this topic in a running cluster; can be repeated
    #[arg(long, value_name = "TOPIC")]
    topic: Vec<String>,
    #[command(flatten)]
    at: connect::Arguments,
}

/// Findings are lines or one JSON object, and no table.
fn text_or_json(output: clap::Arg) -> clap::Arg {
    let format = |name: String| if name == "json" { Format::Json } else { Format::Table };
    output
        .value_name("FORMAT")
        .value_parser(PossibleValuesParser::new(["text", "json"]).map(format))
        .default_value("text")
}

/// Verifies the given paths and topics.
pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode> {
    let started = Instant::now();
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new());
    let targets = arguments.paths.iter().map(|path| Target::new(path)).collect::<Result<Vec<_>>>()?;
    let total = targets.iter().map(|target| target.bytes(&*disk)).sum();
    let mut reporter =
        Reporter { format: arguments.at.format(), bar: bar(total), problems: 0, notes: 0, findings: Vec::new() };
    let mut verified = Verified::default();
    let mut replays = BTreeSet::new();
    for target in &targets {
        if target.condition == BrokerCondition::Running && reporter.format != Format::Json {
            let dir = target.log_dir().display();
            reporter
                .line(format_args!("a broker is running on {dir}: writes in progress are not reported as problems"));
        }
        if awaits_replay(target.log_dir()).is_some() && replays.insert(target.log_dir()) {
            let description = format!("has a journal that the next start replays. {}", journal::ADVICE);
            reporter.found(Finding {
                path: target.log_dir().to_owned(),
                position: None,
                is_problem: false,
                description,
            });
        }
        verified += target.verify(&disk, &mut reporter)?;
    }
    if !arguments.topic.is_empty() {
        verified +=
            arguments.at.with_admin(async |admin| remote::verify(admin, &arguments.topic, &mut reporter).await)?;
    }
    reporter.bar.finish_and_clear();
    reporter.summary(&verified, started)?;
    Ok(if reporter.problems == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// A directory or file to verify.
struct Target {
    path: PathBuf,
    kind: Kind,
    condition: BrokerCondition,
}

enum Kind {
    LogDirectory,
    Partition,
    /// A file of the segment with this base offset.
    Segment(i64),
    /// A snapshot of the metadata quorum.
    Snapshot,
}

impl Target {
    fn new(path: &Path) -> Result<Target> {
        let path = std::path::absolute(path)?;
        let meta = path.metadata().with_context(|| path.display().to_string())?;
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let kind = if !meta.is_dir() {
            match name.rsplit_once('.') {
                Some((_, "checkpoint")) => Kind::Snapshot,
                Some((stem, "log" | "index" | "timeindex" | "txnindex" | "snapshot")) => {
                    Kind::Segment(stem.parse().with_context(|| format!("{}: no offset in the name", path.display()))?)
                }
                _ => bail!("{}: not a directory, segment, index or snapshot file", path.display()),
            }
        } else if path.join("meta.properties").exists() {
            Kind::LogDirectory
        } else if PartitionDirName::parse(name).is_some() {
            Kind::Partition
        } else {
            bail!("{}: not a log directory (no meta.properties) or a partition directory", path.display());
        };
        let mut target = Target { path, kind, condition: BrokerCondition::Stopped };
        target.condition = condition(target.log_dir());
        Ok(target)
    }

    /// The log directory.
    fn log_dir(&self) -> &Path {
        let depth = match self.kind {
            Kind::LogDirectory => 0,
            Kind::Partition => 1,
            Kind::Segment(_) | Kind::Snapshot => 2,
        };
        self.path.ancestors().nth(depth).unwrap_or(&self.path)
    }

    /// Estimates the bytes that will be read.
    fn bytes(&self, disk: &dyn Disk) -> u64 {
        let dir_bytes = |dir: &Path| milena_log::log_bytes(disk, dir).unwrap_or(0);
        match self.kind {
            Kind::LogDirectory => {
                let dirs = disk.list(&self.path).unwrap_or_default();
                dirs.iter().filter(|entry| entry.is_dir).map(|entry| dir_bytes(&self.path.join(&entry.name))).sum()
            }
            Kind::Partition => dir_bytes(&self.path),
            Kind::Segment(_) | Kind::Snapshot => self.path.metadata().map_or(0, |meta| meta.len()),
        }
    }

    fn verify(&self, disk: &Arc<dyn Disk>, reporter: &mut Reporter) -> Result<Verified> {
        let dir = self.path.parent().unwrap_or(&self.path);
        Ok(match self.kind {
            Kind::LogDirectory => milena_log::verify_directory(disk, &self.path, self.condition, reporter)?,
            Kind::Partition => milena_log::verify_partition(disk, &self.path, self.condition, None, reporter)?.0,
            Kind::Segment(base) => {
                milena_log::verify_partition(disk, dir, self.condition, Some(Offset(base)), reporter)?.0
            }
            Kind::Snapshot => {
                if let Some((position, what)) = milena_log::verify_snapshot(disk, &self.path)? {
                    let position = Some(position);
                    reporter.found(Finding { path: self.path.clone(), position, is_problem: true, description: what });
                }
                Verified::default()
            }
        })
    }
}

/// Whether the broker of a log directory is running, crashed or shut down cleanly.
fn condition(dir: &Path) -> BrokerCondition {
    if holder::holder(dir).is_some() {
        return BrokerCondition::Running;
    }
    // A partition copied out of its log directory counts as stopped.
    let is_log_dir = dir.join("meta.properties").exists();
    if is_log_dir && !dir.join(".kafka_cleanshutdown").exists() {
        BrokerCondition::Crashed
    } else {
        BrokerCondition::Stopped
    }
}

/// Prints each finding immediately, or collects them for one JSON object at the end.
struct Reporter {
    format: Format,
    bar: ProgressBar,
    problems: u64,
    notes: u64,
    findings: Vec<Value>,
}

impl VerifyReport for Reporter {
    fn found(&mut self, finding: Finding) {
        let kind = if finding.is_problem { "problem" } else { "note" };
        *(if finding.is_problem { &mut self.problems } else { &mut self.notes }) += 1;
        let file = finding.path.display().to_string();
        match self.format {
            Format::Json => self
                .findings
                .push(json!({"kind": kind, "file": file, "position": finding.position, "what": finding.description})),
            _ => {
                let at = finding.position.map_or(String::new(), |position| format!(" at byte {position}"));
                self.line(format_args!("{kind}: {file}{at}: {}", finding.description));
            }
        }
    }

    fn progress(&mut self, bytes: u64) {
        self.bar.inc(bytes);
    }
}

impl Reporter {
    /// Prints a line above the progress bar. Write errors are ignored, because the exit code still reports the result.
    fn line(&self, text: std::fmt::Arguments<'_>) {
        self.bar.suspend(|| {
            let _ = writeln!(io::stdout(), "{}", escape(&text.to_string()));
        });
    }

    fn summary(&self, verified: &Verified, started: Instant) -> Result<()> {
        let Verified { partitions, segments, batches, bytes } = *verified;
        let (problems, notes) = (self.problems, self.notes);
        if self.format == Format::Json {
            let all = json!({
                "partitions": partitions, "segments": segments, "batches": batches, "bytes": bytes,
                "problems": problems, "notes": notes, "findings": self.findings,
            });
            writeln!(io::stdout(), "{all:#}")?;
            return Ok(());
        }
        let size = HumanBytes(bytes);
        let time = HumanDuration(started.elapsed());
        let partitions = counted(partitions, "partition", "partitions");
        let segments = counted(segments, "segment", "segments");
        let batches = counted(batches, "batch", "batches");
        self.line(format_args!("{partitions}, {segments}, {batches}, {size} read in {time}"));
        self.line(format_args!("{}, {}", counted(problems, "problem", "problems"), counted(notes, "note", "notes")));
        Ok(())
    }
}
