//! `milena start --node-id ID [--join CONTROLLERS]`: one node of a cluster, without a configuration file. One node
//! creates a dynamic quorum of one. The others get the cluster id from it, and add themselves as voters.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use milena::local_cluster::{format, is_empty, replication_defaults, set_defaults, stored_cluster_id};
use milena_cli::connect::{self, Connection};
use milena_cli::failure::{client_error_code, usage};
use milena_cli::output::warn;
use milena_cli::settings;
use milena_client::Error;
use milena_client::admin::QuorumDescription;
use milena_config::settings::Origin;
use milena_config::{BrokerConfig, Settings};
use milena_format::QuorumMode;
use milena_io::{RealRng, Rng};
use milena_node::{NodeError, controller_listener, standalone_voter};
use milena_operations::cluster_state::{UPGRADE_QUORUM, is_caught_up, is_static};
use milena_protocol::messages::UserScramCredentialRecord;
use milena_protocol::{ErrorCode, Uuid};

use super::founding::NewNode;
use super::peer_tls::PeerTls;
use super::{host_and_port, print_line};

/// The timeout of one request to the controllers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a new node waits for an active controller.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a new node waits for its id. A process that has died counts as caught up for half of this time.
const ID_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const EXPECTED_ADDRESS: &str = "expected the controller listener of a running node, by default on port 9093";
const EXPECTED_NODES: &str = "a new cluster needs all listed nodes, and an existing one a majority of its voters";
const EXPECTED_NAME: &str = "expected a controller under the host of its --listen, which its certificate names";

/// The controllers of `--join`.
pub(super) struct Controllers<'a> {
    list: &'a str,
    /// `None` without `--secure`.
    tls: Option<PeerTls>,
    /// How long a new node waits for them.
    pub(super) timeout: Duration,
    /// The nodes that must also be new for a new cluster. A broker's data outlives that of the controllers.
    pub(super) peers: &'a [String],
}

impl<'a> Controllers<'a> {
    pub(super) fn new(list: &'a str, tls: Option<PeerTls>) -> Self {
        Self { list, tls, timeout: JOIN_TIMEOUT, peers: &[] }
    }

    /// Fails if a running node differs from this one in its use of TLS, or in its join secret.
    pub(super) fn check_security(&self) -> Result<()> {
        addresses(self.list).try_for_each(|address| NewNode::at(address, self.tls.as_ref()).map(drop))
    }

    /// The first peer that does not confirm that it is new. A stale name may lead to another node, so each counts once.
    fn unconfirmed_peer(&self) -> Result<Option<&str>> {
        let mut confirmed = BTreeSet::new();
        for address in BTreeSet::from_iter(self.peers.iter().flat_map(|peer| addresses(peer))) {
            if !NewNode::at(address, self.tls.as_ref())?.is_some_and(|node| confirmed.insert(node)) {
                return Ok(Some(address));
            }
        }
        Ok(None)
    }

    fn connection(&self, addresses: &str) -> Result<Connection> {
        let mut properties = Vec::from_iter(self.tls.iter().flat_map(|tls| tls.properties.clone()));
        properties.push(("bootstrap.controllers".to_owned(), addresses.to_owned()));
        let connection = Connection::from_properties("milena-tool", properties)?;
        Ok(connection.with_timeout(REQUEST_TIMEOUT).without_connect_retries())
    }
}

pub(super) fn addresses(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|address| !address.is_empty())
}

/// The cluster at the addresses of `--join`, compared with that of the node's directories.
pub(super) enum Joined {
    Same,
    Other(String),
    Unreachable,
}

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
    let listeners = ("listeners", listeners.into_iter().flatten().collect::<Vec<_>>().join(","));
    let quorum = [
        ("controller.quorum.bootstrap.servers", join.map_or(itself, str::to_owned)),
        ("controller.quorum.auto.join.enable", (join.is_some() && has_role("controller")).to_string()),
    ];
    for (key, value) in &quorum {
        // The file of `--secure` has the values of the first start.
        if join.is_some() && settings.get(key).is_some_and(|it| matches!(it.origin, Origin::File { .. })) {
            settings.set((*key).to_owned(), value.clone(), Origin::Flag { flag: "--join".to_owned() });
        }
    }
    set_defaults(&mut settings, "--node-id", quorum.into_iter().chain([listeners]).chain(replication_defaults(3)));
    Ok(settings)
}

/// Formats a new node for the cluster of `controllers`, or creates it if they are all new. A formatted node starts even if
/// they are down or belong to another cluster, because the other voters may need it for a majority.
pub(super) fn prepare_to_join(config: &BrokerConfig, controllers: &Controllers<'_>) -> Result<Joined> {
    let connection = controllers.connection(controllers.list)?;
    if let Some(stored) = stored_cluster_id(config) {
        return Ok(match connect::run(&connection, async |admin| admin.describe_cluster().await) {
            Ok(cluster) if cluster.id == stored => Joined::Same,
            Ok(cluster) => {
                warn(&format!(
                    "{} is in cluster {}, and this node in {stored}. If that node has lost its disk, \
                     restart it with an empty directory and --join",
                    controllers.list, cluster.id
                ));
                Joined::Other(cluster.id)
            }
            Err(_) => Joined::Unreachable,
        });
    }
    let found = find_cluster(config, controllers)?;
    ensure!(
        found.is_some() || controllers.tls.is_none(),
        "all listed nodes have lost their data, and with it the users: use an empty --data-dir"
    );
    let id = format_for(config, found.as_deref(), Vec::new())?;
    if found.is_none() {
        report_created(&id, true);
    }
    Ok(Joined::Same)
}

/// Formats a node for the cluster that it has `found`, or else as the only voter of a new one with these `users`. Returns
/// the cluster id.
pub(super) fn format_for(
    config: &BrokerConfig,
    found: Option<&str>,
    users: Vec<UserScramCredentialRecord<'static>>,
) -> Result<String> {
    if let Some(id) = found {
        format(config, id, QuorumMode::NoInitialControllers, BTreeMap::new(), Vec::new())?;
        return Ok(id.to_owned());
    }
    let id = Uuid::random(|bytes| RealRng.fill(bytes)).to_string();
    format(config, &id, QuorumMode::Standalone { endpoint: standalone_voter(config) }, BTreeMap::new(), users)?;
    Ok(id)
}

pub(super) fn report_created(cluster_id: &str, has_join: bool) {
    let note = if has_join { "all nodes of --join are new" } else { "a node of an existing one needs --join" };
    print_line(format_args!("milena: created the new cluster {cluster_id}; {note}"));
}

/// The id of the cluster that a new node can join, or `None` if it is to create the cluster. It writes nothing.
pub(super) fn find_cluster(config: &BrokerConfig, controllers: &Controllers<'_>) -> Result<Option<String>> {
    if let Some(dir) = config.all_dirs().into_iter().find(|dir| !is_empty(dir)) {
        return Err(NodeError::Foreign { dir }.into());
    }
    // Before the announcement, so that this node's mistake does not stop the nodes that wait for it.
    controllers.check_security()?;
    let own = NewNode::new(config);
    let inter_broker =
        config.broker_listeners().find(|it| it.name.eq_ignore_ascii_case(config.inter_broker_listener_name()));
    let listener = config.controller_listeners().next().or(inter_broker.filter(|_| !controllers.peers.is_empty()));
    let found = std::thread::scope(|scope| {
        let _announced =
            own.announce(listener, controllers.tls.as_ref(), scope).context("cannot open the controller listener")?;
        wait_for_cluster(controllers, own)
    });
    let Some((cluster_id, mut quorum)) = found? else { return Ok(None) };
    let (id, started) = (config.node_id().0, Instant::now());
    // Auto-join would take the place of a voter with this id.
    while quorum.voters.iter().chain(&quorum.observers).any(|it| it.id == id && is_caught_up(&quorum, it)) {
        ensure!(
            id != quorum.leader && started.elapsed() < ID_TIMEOUT,
            "node {id} is running in this cluster: choose another --node-id"
        );
        std::thread::sleep(RETRY_INTERVAL);
        quorum = wait_for_cluster(controllers, own)?.map_or(quorum, |(_, quorum)| quorum);
    }
    ensure!(
        !config.is_controller() || !is_static(&quorum),
        "the quorum is static and takes no voters: {UPGRADE_QUORUM}"
    );
    Ok(Some(cluster_id))
}

impl Joined {
    /// Reports a started node that is the only voter of a cluster of its own, despite `--join`.
    pub(super) fn check(&self, config: &BrokerConfig, controllers: &Controllers<'_>) -> Result<()> {
        if matches!(self, Self::Same) || !config.is_controller() {
            return Ok(());
        }
        let own = controller_listener(config);
        let own = format!("{}:{}", own.host, own.port);
        // A node of the list may have created or rebuilt the quorum that the others have yet to join.
        if matches!(self, Self::Unreachable) && config.controller_quorum_bootstrap_servers().contains(&own) {
            return Ok(());
        }
        let Ok((stored, quorum)) = describe(&controllers.connection(&own)?) else { return Ok(()) };
        if quorum.voters.iter().any(|voter| voter.id != config.node_id().0) {
            return Ok(());
        }
        let state = format!("{} belongs to cluster {stored}, whose only voter is this node", config.metadata_log_dir());
        if let Self::Other(id) = self {
            bail!("{state}: use an empty --data-dir to join {id}, or omit --join");
        }
        warn(&format!("--join has no effect: {state}. To join another cluster, use an empty --data-dir"));
        Ok(())
    }
}

/// The cluster id and the quorum.
fn describe(connection: &Connection) -> Result<(String, QuorumDescription), Error> {
    connect::run(connection, async |admin| Ok((admin.describe_cluster().await?.id, admin.describe_quorum().await?)))
}

/// Returns `None` if this node is to create the cluster.
fn wait_for_cluster(controllers: &Controllers<'_>, own: NewNode) -> Result<Option<(String, QuorumDescription)>> {
    let started = Instant::now();
    let limit = controllers.timeout.as_secs();
    let mut is_first = true;
    let mut awaited = None;
    loop {
        let mut new_nodes = Vec::new();
        let mut others = Vec::new();
        for address in addresses(controllers.list) {
            match NewNode::at(address, controllers.tls.as_ref())? {
                Some(node) => new_nodes.push(node),
                None => others.push(address),
            }
        }
        let error = if others.is_empty() {
            if own.is_founder(&new_nodes)? {
                let Some(peer) = controllers.unconfirmed_peer()? else { return Ok(None) };
                if awaited.replace(peer) != Some(peer) {
                    print_line(format_args!(
                        "milena: all controllers are new, but {peer} is down or has data, so no cluster is created. \
                         If the controllers have lost theirs, see `milena storage recover-quorum`"
                    ));
                }
            }
            ErrorCode::NOT_CONTROLLER.into()
        } else {
            match describe(&controllers.connection(&others.join(","))?) {
                Err(error) if is_temporary(&error) => error,
                // As text, because the advice on a client's error is about --command-config.
                Err(error @ Error::Authentication { .. }) => bail!("{EXPECTED_NAME}: {error}"),
                outcome => return outcome.map(Some).context(EXPECTED_ADDRESS),
            }
        };
        let advice = match error {
            _ if !new_nodes.is_empty() => EXPECTED_NODES,
            Error::Connect { .. } => EXPECTED_ADDRESS,
            _ if controllers.tls.is_some() => {
                "a majority of the voters must be running, and --join must name their controller ports"
            }
            _ => "a majority of the voters must be running, with plaintext controller listeners",
        };
        ensure!(started.elapsed() < controllers.timeout, "no active controller after {limit} s ({error}): {advice}");
        if std::mem::take(&mut is_first) {
            print_line(format_args!("milena: waiting up to {limit} s for an active controller: {advice}"));
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
}

/// A controller responds with UNSUPPORTED_VERSION until it has loaded the metadata version.
fn is_temporary(error: &Error) -> bool {
    client_error_code(error) == 3 || error.is_retriable() || error.code() == Some(ErrorCode::UNSUPPORTED_VERSION)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_controller_without_metadata_is_retried_and_a_broker_is_not() {
        assert!(is_temporary(&ErrorCode::UNSUPPORTED_VERSION.into()));
        assert!(!is_temporary(&ErrorCode::MISMATCHED_ENDPOINT_TYPE.into()));
    }
}
