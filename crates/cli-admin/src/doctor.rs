//! `milena doctor`: checks a cluster, or a local node with `--config` or `--data-dir`, and reports problems with
//! suggested fixes.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use console::{Color, style};
use milena_cli::connect;
use milena_cli::output::{Output, Table, escape, print_raw};
use milena_config::secrets::redact;
use milena_operations::cluster_state::ClusterState;
use milena_operations::doctor::{self, Finding, Findings, Level, Stores};
use serde_json::json;

/// Arguments of `milena doctor`.
#[derive(clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    at: connect::Arguments,
    #[command(flatten)]
    node: Node,
    /// Checks only whether the quorum and all partitions stay available if this node stops now.
    #[arg(long, value_name = "NODE", conflicts_with_all = ["config", "data_dir", "remote_storage"])]
    can_stop: Option<i32>,
}

/// The parts of a local node to check.
#[derive(Clone, Default, PartialEq, Eq, clap::Args)]
#[group(skip)]
pub struct Node {
    /// Checks the node configured by this properties file instead of a cluster.
    #[arg(long, short, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Checks this data directory instead of a cluster.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,
    /// Checks this object store instead of a cluster, with the credentials in the environment.
    #[arg(long, value_name = "URL")]
    pub remote_storage: Option<String>,
}

/// Checks a local node, which takes the server's crates.
pub type CheckNode = fn(node: Node, findings: &mut Findings) -> Result<()>;

/// Runs the checks and prints the findings. The exit code is 1 if any finding is an error.
pub fn run(arguments: &Arguments, check_node: CheckNode) -> Result<ExitCode> {
    let mut findings = Findings::default();
    let budget = arguments.at.budget()?;
    if arguments.node != Node::default() {
        check_node(arguments.node.clone(), &mut findings)?;
    } else if let Some(node) = arguments.can_stop {
        arguments.at.with_admin(async |admin| {
            let admin = &admin.within(budget);
            let state = ClusterState::read_within(admin, budget).await?;
            if state.quorum.is_ok() {
                state.check_node(node)?;
            }
            Ok(doctor::can_stop(admin, &state, node, budget / 3, &mut findings).await?)
        })?;
    } else {
        arguments.at.with_admin(async |admin| Ok(doctor::check(admin, budget, Stores::Probe, &mut findings).await?))?;
    }
    for finding in &mut findings.all {
        finding.message = redact(&finding.message).into_owned();
    }
    report(&findings, arguments.at.output());
    Ok(if findings.count(Level::Error) > 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn report(findings: &Findings, output: Output) {
    if output.is_table() {
        print_raw(&(lines(findings, output.has_colours()).join("\n") + "\n"));
        return;
    }
    let mut table = Table::new(["level", "check", "finding", "advice"]);
    for finding in &findings.all {
        table.row([json!(finding.level.name()), json!(finding.check), json!(finding.message), json!(finding.advice)]);
    }
    output.table(&table);
}

/// The text report: each finding with its advice below it, then the error and warning counts.
fn lines(findings: &Findings, colours: bool) -> Vec<String> {
    let width = findings.all.iter().map(|finding| finding.check.len()).max().unwrap_or(0);
    let mut lines = Vec::new();
    for Finding { level, check, message, advice } in &findings.all {
        let colour = match level {
            Level::Ok => Color::Green,
            Level::Note => Color::Cyan,
            Level::Warning => Color::Yellow,
            Level::Error => Color::Red,
        };
        let level = style(level.name()).fg(colour).force_styling(colours);
        lines.push(format!("{level:<7}  {check:<width$}  {}", escape(message)));
        lines.extend(advice.as_deref().map(escape).map(|advice| format!("{:<7}  {:<width$}  {advice}", "", "")));
    }
    let counted = |level: Level, noun: &str| match findings.count(level) {
        1 => format!("1 {noun}"),
        count => format!("{count} {noun}s"),
    };
    lines.push(format!("{}, {}", counted(Level::Error, "error"), counted(Level::Warning, "warning")));
    lines
}

#[cfg(test)]
mod tests {
    use milena_operations::doctor::check_disk_space;

    use super::*;

    #[test]
    fn advice_follows_its_finding_and_the_totals_come_last() {
        let mut findings = Findings::default();
        findings.ok("cluster", "reachable");
        check_disk_space(&mut findings, "/data", 5 << 20, 100 << 20);
        check_disk_space(&mut findings, "/other", 1 << 20, 100 << 20);
        assert!(lines(&findings, true)[3].starts_with("\x1b[31merror  \x1b[0m  disk space"));
        let lines = lines(&findings, false);
        assert_eq!(lines[0], "ok       cluster     reachable");
        assert_eq!(lines[1], "warning  disk space  /data: 5 % of 100.00 MiB are left");
        assert!(lines[2].starts_with("                     Shorter retention"));
        assert!(lines[3].starts_with("error    disk space  /other"));
        assert_eq!(lines.last().unwrap(), "1 error, 1 warning");
    }
}
