//! `kafka-server-start`: `milena start --config`, in the foreground or detached.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context, Result};
use milena_cli::output::print;
use milena_cli::settings;
use milena_kafka_tools::VERSION;

pub(super) const NAME: &str = "kafka-server-start";
const USAGE: &str = "kafka-server-start [-daemon] server.properties [--override property=value]*";

/// Runs a node. With -daemon, it runs in the background and logs to $LOG_DIR/kafkaServer.out.
#[derive(clap::Parser)]
#[command(name = NAME, no_binary_name = true, override_usage = USAGE)]
struct Arguments {
    /// A Kafka properties file.
    file: String,
    /// Overrides one config; can be repeated.
    #[arg(long = "override", value_name = "KEY=VALUE")]
    overrides: Vec<String>,
}

impl Arguments {
    /// The same as flags of `milena start`.
    fn flags(&self) -> Vec<String> {
        let overrides = self.overrides.iter().map(|text| format!("--override={text}"));
        overrides.chain([format!("--config={}", self.file)]).collect()
    }
}

pub(super) fn run(arguments: &[String]) -> ExitCode {
    match arguments {
        [] => {
            print(&format!("USAGE: {USAGE}\n"));
            ExitCode::FAILURE
        }
        _ if arguments.iter().any(|argument| argument == "--version") => {
            print(&format!("{VERSION}\n"));
            ExitCode::SUCCESS
        }
        [first, rest @ ..] if first == "-daemon" => super::parse_and_run(rest, detach),
        _ => super::parse_and_run(arguments, |it: Arguments| Ok(super::run(&["start"], &it.flags(), 1))),
    }
}

/// Checks the settings, and starts the node without waiting for it.
fn detach(arguments: Arguments) -> Result<ExitCode> {
    let flags = arguments.flags();
    settings::Arguments { config: Some(arguments.file.into()), overrides: arguments.overrides, ..Default::default() }
        .load()?;
    let dir = log_dir();
    let path = dir.join("kafkaServer.out");
    let log = fs::create_dir_all(&dir).and_then(|()| File::options().create(true).append(true).open(&path));
    let log = log.with_context(|| format!("opening {} (LOG_DIR sets its directory)", path.display()))?;
    let mut node = Command::new(std::env::current_exe().context("finding this program")?);
    node.arg0("milena").arg("start").args(flags).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    // In a process group of its own, it gets neither the terminal's Ctrl-C nor its hangup.
    node.process_group(0).spawn().context("starting the node")?;
    Ok(ExitCode::SUCCESS)
}

/// `LOG_DIR`, or as in Kafka, `logs` beside the directory of the tool's link. Without a link, it is `./logs`.
fn log_dir() -> PathBuf {
    let beside_link = || {
        let program = std::env::args_os().next().filter(|it| Path::new(it).file_stem() == Some(NAME.as_ref()))?;
        let link = match program.as_encoded_bytes().contains(&b'/') {
            true => PathBuf::from(program),
            false => std::env::split_paths(&std::env::var_os("PATH")?)
                .map(|dir| dir.join(&program))
                .find(|it| it.exists())?,
        };
        Some(link.parent()?.join("../logs"))
    };
    let configured = std::env::var_os("LOG_DIR").filter(|dir| !dir.is_empty());
    configured.map(PathBuf::from).or_else(beside_link).unwrap_or_else(|| "logs".into())
}
