//! `milena start --ephemeral`: a node or a local cluster for the tests of the process that starts it.

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, process, thread};

use anyhow::{Context, Result, ensure};
use milena::local_cluster::TEST_SETTINGS;
use milena::services::SERVICES;
use milena_cli::settings;
use milena_config::BrokerConfig;
use milena_node::Node;
use rustix::process::{Pid, Signal, getpid, getppid, kill_process};
use serde_json::json;
use tempfile::TempDir;

use super::http::HttpServers;

const FREE_PORT: &str = "127.0.0.1:0";
const PARENT_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The limit of a clean shutdown after the parent has ended. A broker would wait for a quorum that has ended too.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(2);
const DELETE_ATTEMPTS: usize = 100;

/// A data directory that is deleted when it is dropped.
pub(super) struct TemporaryDir(PathBuf);

impl Drop for TemporaryDir {
    fn drop(&mut self) {
        // A node that has failed, or has not stopped in time, may still add files.
        _ = (0..DELETE_ATTEMPTS).any(|_| fs::remove_dir_all(&self.0).is_ok());
    }
}

/// Adds the defaults to `sources`, and starts to watch the parent. Returns the data directory, if it is a temporary one.
pub(super) fn prepare(sources: &mut settings::Arguments, is_cluster: bool) -> Result<Option<TemporaryDir>> {
    let parent = getppid();
    let given = sources.settings()?;
    ensure!(
        given.get("milena.audit.log").is_none_or(|it| it.value.trim() != "stdout"),
        "with --ephemeral, standard output has only the addresses: set milena.audit.log to a file"
    );
    let defaults = SERVICES.map(|(key, _)| (key, FREE_PORT)).into_iter().chain(TEST_SETTINGS);
    let unset = defaults.filter(|(key, _)| given.get(key).is_none());
    sources.overrides.extend(unset.map(|(key, value)| format!("{key}={value}")));
    if given.get("listeners").is_none() {
        sources.listen.get_or_insert_with(|| FREE_PORT.to_owned());
    }
    let needs_dir = (is_cluster || sources.config.is_none()) && sources.data_dir.is_none();
    let dir =
        needs_dir.then(|| TempDir::with_prefix("milena-")).transpose().context("creating a temporary directory")?;
    let dir = dir.map(|dir| TemporaryDir(dir.keep()));
    let path = dir.as_ref().map(|dir| dir.0.clone());
    if let Some(path) = &path {
        sources.data_dir = Some(path.display().to_string());
    }
    thread::Builder::new().name("parent".to_owned()).spawn(move || end_with(parent, path))?;
    Ok(dir)
}

/// Polls, because Linux sends the parent-death signal as soon as the starting thread ends, such as one of a JVM's pool.
fn end_with(parent: Option<Pid>, temporary: Option<PathBuf>) {
    while getppid() == parent {
        thread::sleep(PARENT_CHECK_INTERVAL);
    }
    // Nobody is left to read an error.
    _ = kill_process(getpid(), Signal::TERM);
    thread::sleep(ORPHAN_TIMEOUT);
    drop(temporary.map(TemporaryDir));
    process::exit(1);
}

/// The address of a node's first listener for clients.
pub(super) fn client_address(node: &Node, config: &BrokerConfig) -> Option<String> {
    let controllers = config.controller_listener_names();
    let (_, address) =
        node.addresses().find(|(name, _)| !controllers.iter().any(|it| it.eq_ignore_ascii_case(name)))?;
    Some(address.to_string())
}

/// Prints the only line of standard output. That fails if the parent has ended before this process could note it.
pub(super) fn announce(brokers: &[String], http: &HttpServers, data_dir: &str) -> Result<()> {
    let line = json!({
        "bootstrap_servers": brokers.join(","),
        "schema_registry_url": http.registry_url(),
        "console_url": http.console_url,
        "data_dir": data_dir,
        "pid": process::id(),
    });
    io::stdout().write_all(format!("{line}\n").as_bytes()).context("printing the addresses")
}
