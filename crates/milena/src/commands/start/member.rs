//! `milena start --node-id ID [--join CONTROLLERS]`: one node of a cluster, without a configuration file. The first node
//! is a dynamic quorum of one. The others get the cluster id from it, and add themselves as voters.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use milena::local_cluster::{format, is_empty, replication_defaults, set_defaults, stored_cluster_id};
use milena_config::{BrokerConfig, Settings};
use milena_format::QuorumMode;
use milena_node::NodeError;

use super::host_and_port;
use crate::cluster_state::{UPGRADE_QUORUM, is_caught_up, is_static};
use crate::connect::{self, Connection};
use crate::failure::usage;
use crate::settings;

/// How long a formatted node tries to compare cluster ids. It must also start while the others are down.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(5);

/// The user's settings, completed with those of a member.
pub(super) fn settings(id: i32, join: Option<&str>, mut sources: settings::Arguments) -> Result<Settings> {
    let listen = sources.listen.take();
    let (host, port) = host_and_port(listen.as_deref())?;
    if matches!(port, 0 | u16::MAX) {
        return Err(usage!("--listen: --node-id needs a port from 1 to 65534, and the next one for the controller"));
    }
    sources.overrides.push(format!("node.id={id}"));
    let mut settings = sources.settings()?;
    let has_role = |role| settings.get("process.roles").is_none_or(|roles| roles.value.contains(role));
    let listeners = [
        has_role("broker").then(|| format!("PLAINTEXT://{host}:{port}")),
        has_role("controller").then(|| format!("CONTROLLER://{host}:{}", port + 1)),
    ];
    let itself = format!("{}:{}", if host.is_empty() { "localhost" } else { host }, port + 1);
    let own = [
        ("listeners", listeners.into_iter().flatten().collect::<Vec<_>>().join(",")),
        ("controller.quorum.bootstrap.servers", join.map_or(itself, str::to_owned)),
        ("controller.quorum.auto.join.enable", (join.is_some() && has_role("controller")).to_string()),
    ];
    set_defaults(&mut settings, "--node-id", own.into_iter().chain(replication_defaults(3)));
    Ok(settings)
}

/// Formats a new node for the cluster of `controllers`, or checks that a formatted one belongs to it.
pub(super) fn prepare_to_join(config: &BrokerConfig, controllers: &str) -> Result<()> {
    let connection = Connection::for_tool(("bootstrap.controllers", controllers), None)?;
    if let Some(stored) = stored_cluster_id(config) {
        let connection = connection.with_timeout(COMPARE_TIMEOUT).without_connect_retries();
        return match connect::run(&connection, async |admin| admin.describe_cluster().await) {
            Ok(cluster) if cluster.id != stored => bail!(
                "{} belongs to cluster {stored}, not to {}: use an empty --data-dir",
                config.metadata_log_dir(),
                cluster.id
            ),
            _ => Ok(()),
        };
    }
    if let Some(dir) = config.all_dirs().into_iter().find(|dir| !is_empty(dir)) {
        return Err(NodeError::Foreign { dir }.into());
    }
    let (cluster, quorum) = connect::run(&connection, async |admin| {
        anyhow::Ok((admin.describe_cluster().await?, admin.describe_quorum().await?))
    })
    .context("expected the controller listener of a running node, by default on port 9093")?;
    let id = config.node_id().0;
    // Auto-join would take the place of a voter with this id.
    let is_taken = quorum.voters.iter().chain(&quorum.observers).any(|it| it.id == id && is_caught_up(&quorum, it));
    ensure!(!is_taken, "node {id} is running in this cluster, or was seconds ago: choose another --node-id");
    ensure!(
        !config.is_controller() || !is_static(&quorum),
        "the quorum is static and takes no voters: {UPGRADE_QUORUM}"
    );
    format(config, &cluster.id, QuorumMode::NoInitialControllers, BTreeMap::new())
}
