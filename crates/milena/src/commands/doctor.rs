//! `milena doctor`: checks a cluster, or a local node with `--config` or `--data-dir`, and reports problems with
//! suggested fixes.

mod cluster;
mod node;
mod quorum;
mod security;
mod writes;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use serde_json::json;

use crate::connect;
use crate::output::{Output, Table, abbreviate};

/// Arguments of `milena doctor`.
#[derive(clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    at: connect::Arguments,
    /// Checks the node configured by this properties file instead of a cluster.
    #[arg(long, short, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Checks this data directory instead of a cluster.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Checks only whether the quorum and all partitions stay available if this node stops now.
    #[arg(long, value_name = "NODE", conflicts_with_all = ["config", "data_dir"])]
    can_stop: Option<i32>,
}

/// Runs the checks and prints the findings. The exit code is 1 if any finding is an error.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    let mut findings = Findings::default();
    if arguments.config.is_some() || arguments.data_dir.is_some() {
        node::check(arguments.config.clone(), arguments.data_dir.clone(), &mut findings)?;
    } else if let Some(node) = arguments.can_stop {
        arguments.at.with_admin(async |admin| quorum::can_stop(admin, node, &mut findings).await)?;
    } else {
        arguments.at.with_admin(async |admin| cluster::check(admin, &mut findings).await)?;
    }
    findings.report(arguments.at.output());
    Ok(if findings.count(Level::Error) > 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Level {
    /// The check passed.
    Ok,
    /// Informational.
    Note,
    /// Works now, but may fail soon.
    Warning,
    /// Does not work.
    Error,
}

impl Level {
    const fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Note => "note",
            Self::Warning => "warning",
            Self::Error => "error",
        }
    }
}

/// The result of one check.
#[derive(Debug, PartialEq, Eq)]
struct Finding {
    level: Level,
    check: &'static str,
    message: String,
    advice: Option<String>,
}

/// The findings in the order of their checks.
#[derive(Debug, Default)]
struct Findings {
    all: Vec<Finding>,
}

impl Findings {
    fn ok(&mut self, check: &'static str, message: impl Into<String>) {
        self.all.push(Finding { level: Level::Ok, check, message: message.into(), advice: None });
    }

    /// Adds a finding with a suggested fix.
    fn add(&mut self, level: Level, check: &'static str, message: impl Into<String>, advice: impl Into<String>) {
        self.all.push(Finding { level, check, message: message.into(), advice: Some(advice.into()) });
    }

    /// Adds a warning that a check could not be run.
    fn failed(&mut self, check: &'static str, error: &impl ToString) {
        let advice = "The other checks still ran.";
        self.add(Level::Warning, check, format!("the check failed: {}", error.to_string()), advice);
    }

    fn count(&self, level: Level) -> usize {
        self.all.iter().filter(|finding| finding.level == level).count()
    }

    fn report(&self, output: Output) {
        if output.is_table() {
            self.lines().iter().for_each(|line| output.note(line));
            return;
        }
        let mut table = Table::new(["level", "check", "finding", "advice"]);
        for finding in &self.all {
            table.row([
                json!(finding.level.name()),
                json!(finding.check),
                json!(finding.message),
                json!(finding.advice),
            ]);
        }
        output.table(&table);
    }

    /// The text report: each finding with its advice below it, then the error and warning counts.
    fn lines(&self) -> Vec<String> {
        let width = self.all.iter().map(|finding| finding.check.len()).max().unwrap_or(0);
        let mut lines = Vec::new();
        for Finding { level, check, message, advice } in &self.all {
            lines.push(format!("{:<7}  {check:<width$}  {message}", level.name()));
            lines.extend(advice.iter().map(|advice| format!("{:<7}  {:<width$}  {advice}", "", "")));
        }
        let counted = |level: Level, noun: &str| match self.count(level) {
            1 => format!("1 {noun}"),
            count => format!("{count} {noun}s"),
        };
        lines.push(format!("{}, {}", counted(Level::Error, "error"), counted(Level::Warning, "warning")));
        lines
    }
}

/// Reports the free space on the file system of a log directory.
fn check_disk_space(findings: &mut Findings, location: &str, usable: u64, total: u64) {
    /// Free space in percent below which a warning (`WARNING_PERCENT`) or an error (`ERROR_PERCENT`) is reported.
    const WARNING_PERCENT: u64 = 10;
    const ERROR_PERCENT: u64 = 2;
    let left = usable.saturating_mul(100).checked_div(total).unwrap_or(100);
    let message = format!("{location}: {left} % of {} MiB are left", total >> 20);
    let advice = "Shorter retention (retention.ms, retention.bytes) or `milena topic delete` frees space. A full disk \
                  stops all writes.";
    match left {
        _ if left < ERROR_PERCENT => findings.add(Level::Error, "disk space", message, advice),
        _ if left < WARNING_PERCENT => findings.add(Level::Warning, "disk space", message, advice),
        _ => findings.ok("disk space", message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_follows_its_finding_and_the_totals_come_last() {
        let mut findings = Findings::default();
        findings.ok("cluster", "reachable");
        check_disk_space(&mut findings, "/data", 5 << 20, 100 << 20);
        check_disk_space(&mut findings, "/other", 1 << 20, 100 << 20);
        let lines = findings.lines();
        assert_eq!(lines[0], "ok       cluster     reachable");
        assert_eq!(lines[1], "warning  disk space  /data: 5 % of 100 MiB are left");
        assert!(lines[2].starts_with("                     Shorter retention"));
        assert!(lines[3].starts_with("error    disk space  /other"));
        assert_eq!(lines.last().unwrap(), "1 error, 1 warning");
    }
}
