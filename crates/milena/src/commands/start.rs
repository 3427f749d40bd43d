//! `milena start`.

mod logging;

use std::fmt;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result};
use milena_broker::BrokerError;
use milena_node::{Node, NodeError, check_supported};
use milena_runtime::Env;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::failure::usage;
use crate::settings;
use crate::signal::{Signal, Signals};

/// Arguments of `milena start`.
#[derive(clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    settings: settings::Arguments,
    /// The same as `--config`, in the form of kafka-server-start.
    #[arg(hide = true)]
    file: Option<PathBuf>,
}

/// Runs a broker until a signal stops it.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    let mut sources = arguments.settings.clone();
    if let Some(file) = &arguments.file
        && (sources.config.replace(file.clone()).is_some() || !file.exists())
    {
        let file = file.display();
        return Err(usage!("`{file}`: give one existing file, as in `milena start --config {file}`"));
    }
    let started = Instant::now();
    logging::init(std::env::var("MILENA_LOG").ok().as_deref())?;
    let (settings, config) = sources.load()?;
    check_supported(&config)?;
    let without_effect = settings.without_effect().map(|warning| warning.message);
    let unreachable =
        settings::unreachable_replicas(&config).into_iter().map(|setting| format!("{setting}; set it to 1"));
    without_effect.into_iter().chain(unreachable).for_each(|warning| settings::warn(&warning));
    let mut signals =
        Signals::listen(&[Signal::Interrupt, Signal::Terminate, Signal::HangUp]).context("listening for signals")?;
    let data_dirs = config.log_dirs().join(", ");
    raise_open_files_limit();
    let node = signals.block_on(async |signal| {
        let interrupt = async { report_signal(signal.await) };
        Node::start_unless(config, Env::real(), !settings.has_file(), interrupt).await
    });
    let node = match node {
        Err(NodeError::Broker(BrokerError::Interrupted)) => {
            print_line(format_args!("milena: stopped before it was ready"));
            return Ok(ExitCode::SUCCESS);
        }
        node => node?,
    };
    report_start(&node, &data_dirs, started);
    // A failed broker skips the clean shutdown, so that the next start runs recovery.
    report_signal(signals.wait_unless(node.failed())?);
    node.stop_blocking()?;
    print_line(format_args!("milena: stopped in order; the next start has nothing to recover"));
    Ok(ExitCode::SUCCESS)
}

fn report_signal(signal: Signal) {
    print_line(format_args!("milena: {} received, stopping", signal.name()));
}

/// Raises the soft limit on open files to the hard limit, as the JVM does. Every partition and connection needs a
/// descriptor.
fn raise_open_files_limit() {
    /// macOS reports no hard limit, and rejects a soft limit above its OPEN_MAX.
    const OPEN_MAX: u64 = 10_240;
    let limit = getrlimit(Resource::Nofile);
    let target = limit.maximum.unwrap_or(OPEN_MAX);
    if limit.current.is_some_and(|current| current < target) {
        let all = Rlimit { current: Some(target), ..limit };
        if let Err(error) = setrlimit(Resource::Nofile, all) {
            print_line(format_args!("milena: the limit of open files can't be raised: {error}"));
        }
    }
}

/// Logs the recovery summary, the listeners and readiness.
fn report_start(node: &Node, data_dirs: &str, started: Instant) {
    let report = node.report();
    if let Some(line) = report.formatted.last() {
        print_line(format_args!("milena: {line}"));
    }
    let found = report.found;
    if found.partitions > 0 {
        let how = if report.clean { "stopped in order" } else { "not stopped in order" };
        print_line(format_args!(
            "milena: {} partitions, {how} last time; {} checked, {} bytes cut",
            found.partitions, found.recovered, found.bytes_truncated
        ));
    }
    for (name, address) in node.addresses() {
        print_line(format_args!("milena: {name} listens on {address}"));
    }
    print_line(format_args!("milena: ready after {} ms, data in {data_dirs}", started.elapsed().as_millis()));
    // Tools and test containers wait for these Kafka log lines.
    let id = node.node_id();
    print_line(format_args!(
        "[BrokerLifecycleManager id={id}] The broker has been unfenced. Transitioning from RECOVERY to RUNNING."
    ));
    print_line(format_args!("[KafkaRaftServer nodeId={}] Kafka Server started", id));
}

/// Writes a line to standard output. A closed pipe or a full disk does not stop the broker.
fn print_line(line: fmt::Arguments<'_>) {
    let _ = logging::LogLine.write_all(format!("{line}\n").as_bytes());
}
