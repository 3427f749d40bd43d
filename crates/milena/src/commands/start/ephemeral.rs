//! `milena start --ephemeral`: a node or a local cluster for the tests of the process that starts it.

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, process, thread};

use anyhow::{Context, Result, ensure};
use milena::isolation;
use milena::local_cluster::TEST_SETTINGS;
use milena::services::SERVICES;
use milena_cli::output::warn;
use milena_cli::settings;
use milena_config::settings::Origin;
use milena_config::{BrokerConfig, Settings};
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
/// The settings that lead clients or the node itself to an address.
const ADDRESS_KEYS: [&str; 3] =
    ["advertised.listeners", "controller.quorum.voters", "controller.quorum.bootstrap.servers"];
/// The other settings of a node's place in a cluster. They are valid only together with those addresses.
const PLACE_KEYS: [&str; 11] = [
    "listeners",
    "listener.security.protocol.map",
    "inter.broker.listener.name",
    "security.inter.broker.protocol",
    "controller.listener.names",
    "controller.quorum.auto.join.enable",
    "process.roles",
    "node.id",
    "broker.id",
    "log.dir",
    "log.dirs",
];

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
    let needs_dir = (is_cluster || sources.config.is_none()) && sources.data_dir.is_none();
    // A container has only the variables that were given to it, and advertises a port of its host.
    if !settings::is_in_image() {
        ignore_foreign_variables(sources, needs_dir)?;
    }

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
    if given.get("advertised.listeners").is_some()
        && let Some(config) = preview(given, sources.listen.as_deref())
    {
        isolation::check_advertised(&config)?;
        for (host, port) in isolation::foreign_addresses(&config) {
            warn(&format!("advertised.listeners sends clients to {host}:{port}, which must lead to this broker"));
        }
    }

    let dir = needs_dir
        .then(|| TempDir::with_prefix_in("milena-", isolation::temp_dir()))
        .transpose()
        .context("creating a temporary directory")?;
    let dir = dir.map(|dir| TemporaryDir(dir.keep()));
    let path = dir.as_ref().map(|dir| dir.0.clone());
    if let Some(path) = &path {
        sources.data_dir = Some(path.display().to_string());
    }
    thread::Builder::new().name("parent".to_owned()).spawn(move || end_with(parent, path))?;
    Ok(dir)
}

/// Leaves out the variables that describe another node, such as those for a project's compose file.
fn ignore_foreign_variables(sources: &mut settings::Arguments, needs_dir: bool) -> Result<()> {
    let given = sources.settings()?;
    let variable = |key: &str| match &given.get(key)?.origin {
        Origin::Environment { variable } => Some(variable.clone()),
        _ => None,
    };

    // A node with its own directory may be one of several that the test has formatted.
    let leads_elsewhere = |config: BrokerConfig| {
        (variable("advertised.listeners").is_some() && !isolation::foreign_addresses(&config).is_empty())
            || (needs_dir && settings::has_other_controllers(&config))
    };
    let has_address = ADDRESS_KEYS.into_iter().any(|key| variable(key).is_some());
    let is_foreign = has_address && preview(given.clone(), sources.listen.as_deref()).is_none_or(leads_elsewhere);

    let ignored = &mut sources.ignored_variables;
    if is_foreign {
        ignored.extend(ADDRESS_KEYS.into_iter().chain(PLACE_KEYS).filter_map(variable));
    }
    if is_foreign || needs_dir {
        ignored.extend(variable("metadata.log.dir"));
    }
    if !ignored.is_empty() {
        warn(&format!(
            "--ephemeral ignores the variables of another node: {}; --override sets them",
            ignored.join(", ")
        ));
    }
    Ok(())
}

/// The configuration with the listeners that the node will have. The start reports an invalid one.
fn preview(mut settings: Settings, listen: Option<&str>) -> Option<BrokerConfig> {
    if settings.get("listeners").is_none() {
        settings.listen_flag(listen.unwrap_or(FREE_PORT)).ok()?;
    }
    BrokerConfig::load(&settings).ok()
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
    let mut line = json!({
        "bootstrap_servers": brokers.join(","),
        "schema_registry_url": http.registry_url(),
        "console_url": http.console_url,
        "data_dir": data_dir,
        "pid": process::id(),
    });
    if let Some(url) = http.rest_url() {
        line["rest_url"] = url.into();
    }
    io::stdout().write_all(format!("{line}\n").as_bytes()).context("printing the addresses")
}
