//! `kafka-server-stop`: signals the nodes on this machine, which it finds in `/proc`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use clap::{ArgMatches, Args, FromArgMatches};
use milena_cli::output::{print, warn};
use milena_cli::settings;
use milena_config::{Settings, properties};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};

use super::server_start;
use crate::commands::start;

const SIGNALS: [(&str, Signal); 7] = [
    ("TERM", Signal::TERM),
    ("INT", Signal::INT),
    ("HUP", Signal::HUP),
    ("QUIT", Signal::QUIT),
    ("KILL", Signal::KILL),
    ("STOP", Signal::STOP),
    ("CONT", Signal::CONT),
];

/// Sends SIGTERM, or the signal in $SIGNAL, to all Milena nodes on this machine. It does not wait for them.
#[derive(clap::Parser)]
#[command(name = "kafka-server-stop", no_binary_name = true)]
pub(super) struct Arguments {
    /// Only the nodes with exactly these process.roles, separated by commas.
    #[arg(long, value_name = "ROLES", value_delimiter = ',', value_parser = ["broker", "controller"])]
    process_role: Vec<String>,
    /// Only the node with this node.id.
    #[arg(long, value_name = "ID")]
    node_id: Option<i32>,
}

impl Arguments {
    fn selects(&self, node: &Node) -> Result<bool> {
        if self.node_id.is_none() && self.process_role.is_empty() {
            return Ok(true);
        }
        ensure!(!node.arguments.contains_id("nodes"), "it runs a local cluster");
        let settings = node.settings()?;
        let value = |name| settings.get(name).map(|setting| setting.value.trim());
        if let Some(wanted) = self.node_id {
            let configured = || value("node.id").or(value("broker.id")).unwrap_or("1").parse::<i32>();
            let id = node.arguments.get_one("node_id").copied().map_or_else(configured, Ok);
            return Ok(id.context("reading node.id")? == wanted);
        }
        let roles = value("process.roles").unwrap_or("broker,controller").split(',').map(str::trim);
        Ok(BTreeSet::from_iter(roles) == self.process_role.iter().map(String::as_str).collect())
    }
}

pub(super) fn run(arguments: Arguments) -> Result<ExitCode> {
    let signal = signal()?;
    if arguments.node_id.is_some() && !arguments.process_role.is_empty() {
        print("When both node-id and process-role are provided, the value for node-id will take precedence\n");
    }
    let processes = fs::read_dir("/proc").context("listing the processes in /proc")?;
    let mut nodes = Vec::from_iter(processes.filter_map(|entry| Node::read(entry.ok()?.path())));
    if nodes.is_empty() {
        print("No kafka server to stop\n");
        return Ok(ExitCode::FAILURE);
    }
    nodes.retain(|node| {
        let is_selected = arguments.selects(node);
        is_selected.inspect_err(|error| warn(&format!("process {} is skipped: {error:#}", node.pid))).unwrap_or(false)
    });
    if nodes.is_empty() {
        warn("no running node matches");
    }
    let mut code = ExitCode::SUCCESS;
    for Node { pid, .. } in nodes {
        if let Some(error) = kill_process(pid, signal).err().filter(|error| *error != Errno::SRCH) {
            warn(&format!("process {pid} cannot be signalled: {error}"));
            code = ExitCode::FAILURE;
        }
    }
    Ok(code)
}

fn signal() -> Result<Signal> {
    let Some(text) = std::env::var("SIGNAL").ok().filter(|text| !text.is_empty()) else { return Ok(Signal::TERM) };
    let text = text.to_uppercase();
    let found =
        SIGNALS.iter().find(|(name, it)| text.trim_start_matches("SIG") == *name || text.parse() == Ok(it.as_raw()));
    Ok(found.with_context(|| format!("SIGNAL must be one of {}", SIGNALS.map(|(name, _)| name).join(", ")))?.1)
}

/// A process of `milena start` or `kafka-server-start`.
struct Node {
    pid: Pid,
    /// Its directory in `/proc`.
    dir: PathBuf,
    /// As those of `milena start`.
    arguments: ArgMatches,
}

impl Node {
    /// Returns `None` for any other process, and for one that is in a container or cannot be inspected.
    fn read(dir: PathBuf) -> Option<Self> {
        let pid = Pid::from_raw(dir.file_name()?.to_str()?.parse().ok()?)?;
        let own = Path::new("/proc/self");
        let is_milena = program(&dir).is_some_and(|name| name == "milena" || Some(name) == program(own));
        if !is_milena || fs::read_link(dir.join("ns/pid")).ok() != fs::read_link(own.join("ns/pid")).ok() {
            return None;
        }
        let line = words(&dir.join("cmdline")).ok()?;
        let arguments = match super::find(&line) {
            Some((tool, arguments)) => (tool.name == server_start::NAME).then_some(arguments)?,
            None => line.get(2..).filter(|_| line[1] == "start")?,
        };
        let definition = start::Arguments::augment_args(clap::Command::new("start").no_binary_name(true));
        Some(Self { pid, dir, arguments: definition.try_get_matches_from(arguments).ok()? })
    }

    /// The settings in its file, environment and overrides. Config providers are not run.
    fn settings(&self) -> Result<Settings> {
        let settings::Arguments { config, overrides, data_dir, .. } =
            settings::Arguments::from_arg_matches(&self.arguments)?;
        let config =
            if self.arguments.get_flag("secure") { Some(start::secure_config(data_dir.as_deref())) } else { config };
        let mut settings = Settings::new();
        if let Some(path) = config.as_ref().or(self.arguments.get_one("file")) {
            let path = self.dir.join("cwd").join(path);
            // Reading a pipe could block.
            ensure!(path.is_file(), "{} is not a file", path.display());
            settings.file(&path, &properties::read_text(&path)?)?;
        }
        let variables = words(&self.dir.join("environ"))?;
        settings.environment(
            variables.iter().filter_map(|it| it.split_once('=')).map(|(name, value)| (name.into(), value.into())),
        );
        overrides.iter().try_for_each(|text| settings.override_flag(text))?;
        Ok(settings)
    }
}

/// The file name of a process's executable, which an upgrade may have replaced.
fn program(process: &Path) -> Option<String> {
    Some(fs::read_link(process.join("exe")).ok()?.file_name()?.to_str()?.trim_end_matches(" (deleted)").to_owned())
}

fn words(path: &Path) -> std::io::Result<Vec<String>> {
    Ok(String::from_utf8_lossy(&fs::read(path)?).split_terminator('\0').map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use clap::Parser;

    use super::*;

    /// Whether `filter` selects a process in an imitation of `/proc`. No signal is sent.
    fn selects(filter: &str, executable: &str, line: &str, variable: &str) -> bool {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("7");
        ["cwd", "ns"].iter().for_each(|name| fs::create_dir_all(dir.join(name)).unwrap());
        symlink(executable, dir.join("exe")).unwrap();
        fs::read_link("/proc/self/ns/pid").iter().for_each(|own| symlink(own, dir.join("ns/pid")).unwrap());
        fs::write(dir.join("cmdline"), line.replace(' ', "\0")).unwrap();
        fs::write(dir.join("environ"), variable).unwrap();
        fs::write(dir.join("cwd/file"), "#node.id=3\r\nnode.id = 2\r\nprocess.roles=broker\r\n").unwrap();
        symlink("file", dir.join("cwd/server.properties")).unwrap();
        let filter = Arguments::parse_from(filter.split_whitespace());
        Node::read(dir).is_some_and(|node| filter.selects(&node).unwrap_or(false))
    }

    #[test]
    fn only_nodes_are_selected() {
        assert!(selects("", "/bin/milena (deleted)", "bin/kafka-server-start.sh file", ""));
        assert!(!selects("", "/bin/vi", "vi kafka-server-start.sh file", ""));
        for line in ["milena", "milena consume start", "kafka-topics start", "kafka-server-start -daemon file"] {
            assert!(!selects("", "/bin/milena", line, ""), "{line}");
        }
    }

    #[test]
    fn filters_apply_to_the_effective_settings() {
        for (line, variable, matching, other) in [
            ("kafka-server-start file", "", "--node-id=2", "--node-id=3"),
            ("milena start -c file", "KAFKA_NODE_ID=4", "--node-id 4", "--node-id 2"),
            ("milena kafka-server-start file --override node.id=5", "KAFKA_NODE_ID=4", "--node-id=5", "--node-id=4"),
            ("milena start --node-id 6", "", "--node-id=6 --process-role=broker", "--node-id=1"),
            ("milena start file", "", "--process-role=broker", "--process-role=controller"),
            ("milena start", "", "--process-role=controller,broker", "--process-role=broker"),
            ("milena start --secure --data-dir .", "", "--node-id=2", "--node-id=1"),
            ("milena start --secure --data-dir .", "", "--process-role=broker", "--process-role=broker,controller"),
            ("milena start --nodes 3", "", "", "--node-id=1"),
            ("milena start missing", "", "", "--node-id=1"),
        ] {
            assert_eq!([matching, other].map(|it| selects(it, "/bin/milena", line, variable)), [true, false], "{line}");
        }
    }
}
