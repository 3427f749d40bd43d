//! `milena start --config FILE --auto-format`: what `--join` does, for a node whose settings come from an orchestrator.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use milena::local_cluster::stored_cluster_id;
use milena_cli::output::warn;
use milena_cli::signal::Signals;
use milena_config::BrokerConfig;

use super::member::{Controllers, find_cluster, format_for};
use super::peer_tls::PeerTls;
use super::{print_line, report_signal};

/// A new cluster needs all its nodes at the same time, and their machines or volumes may be slow to arrive.
const TIMEOUT: Duration = Duration::from_secs(3600);

/// Formats the empty directories. Returns false if a signal has ended the wait for the other nodes.
pub(super) fn run(config: &BrokerConfig, peers: &[String], signals: &mut Signals) -> Result<bool> {
    ensure!(
        config.quorum_voters().is_empty(),
        "it needs a dynamic quorum: set controller.quorum.bootstrap.servers instead of controller.quorum.voters, \
         or omit the flag and use `milena storage format`"
    );
    if let Some(stored) = stored_cluster_id(config) {
        // A broker runs with a failed disk. The start rejects the directories that it cannot run with.
        if let Err(error) = format_for(config, Some(&stored), Vec::new()) {
            warn(&format!("--auto-format: {error:#}"));
        }
        return Ok(true);
    }
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let (copy, peers) = (config.clone(), peers.to_vec());
    // The search writes nothing, so the process can exit in the middle of it.
    std::thread::spawn(move || drop(sender.send(search(&copy, &peers))));
    let Err(result) = signals.wait_unless(receiver).map(report_signal) else { return Ok(false) };
    let found = result??;
    let id = format_for(config, found.as_deref(), Vec::new())?;
    if found.is_none() {
        print_line(format_args!("milena: created the new cluster {id}; all its nodes are new"));
    } else if config.is_controller() && !config.controller_quorum_auto_join_enable() {
        warn("this controller does not vote: set controller.quorum.auto.join.enable=true");
    }
    Ok(true)
}

fn search(config: &BrokerConfig, peers: &[String]) -> Result<Option<String>> {
    let listener = config.used_listeners().find(|(name, _)| config.is_controller_listener(name));
    let (name, protocol) = listener.context("controller.listener.names is not set")?;
    ensure!(
        !protocol.has_sasl(),
        "the listener {name} must be PLAINTEXT or SSL; with SASL, use `milena storage format`"
    );
    let list = config.controller_quorum_bootstrap_servers().join(",");
    let mut controllers = Controllers::new(&list, protocol.has_tls().then(|| PeerTls::of(config, name)).transpose()?);
    controllers.timeout = TIMEOUT;
    controllers.peers = peers;
    find_cluster(config, &controllers).context("all nodes need the same controllers, and must trust each other")
}
