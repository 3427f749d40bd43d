//! A cluster of combined nodes in one process, for `milena start --nodes` and for tests.
//!
//! The quorum is static, so the data holds no voter addresses and the cluster can restart on other ports.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use anyhow::{Context, Error, Result, bail, ensure};
use futures_util::future::{LocalBoxFuture, join_all, select_all};
use milena_config::settings::{Origin, Warning};
use milena_config::{BrokerConfig, Settings};
use milena_format::{FormatOptions, QuorumMode};
use milena_io::{Clock, Disk, RealClock, RealDisk, RealRng, Rng};
use milena_node::{Monitor, Node, NodeError, check_supported};
use milena_protocol::Uuid;
use milena_protocol::messages::UserScramCredentialRecord;
use milena_runtime::Env;
use tokio::net::TcpSocket;
use tokio::sync::SetOnce;

use crate::services::set_registry;

/// The file in a cluster's directory that holds its number of nodes.
const COUNT_FILE: &str = "node-count";
/// An empty file in the directory of a cluster that must not start without TLS and ACLs.
const SECURE_FILE: &str = "milena-secured";
const INTERNAL_HOST: &str = "127.0.0.1";
/// Settings that the nodes cannot share.
const PER_NODE: [&str; 11] = [
    "node.id",
    "broker.id",
    "process.roles",
    "listeners",
    "advertised.listeners",
    "controller.listener.names",
    "controller.quorum.voters",
    "controller.quorum.bootstrap.servers",
    "log.dir",
    "log.dirs",
    "metadata.log.dir",
];

/// The defaults of a node for tests: one reactor, no syncs, small internal topics, and groups that form at once.
pub const TEST_SETTINGS: [(&str, &str); 6] = [
    ("num.network.threads", "1"),
    ("log.flush.interval.messages", "9223372036854775807"),
    ("offsets.topic.num.partitions", "1"),
    ("transaction.state.log.num.partitions", "1"),
    ("share.coordinator.state.topic.num.partitions", "1"),
    ("group.initial.rebalance.delay.ms", "0"),
];

/// The size and location of a cluster.
pub struct Layout<'a> {
    /// The number of nodes. Their ids start at 1.
    pub nodes: u16,
    /// The parent of the nodes' log directories.
    pub dir: &'a Path,
    /// The host for clients.
    pub host: &'a str,
    /// The first of two consecutive ports per node, for clients and for the controller. With 0, any free ports.
    pub port: u16,
    /// Whether the nodes have the listeners `CLIENT` and `BROKER`, which the settings secure, in place of `PLAINTEXT`.
    /// The ports of `BROKER` follow all others.
    pub is_secure: bool,
}

/// A node, running or not.
pub(crate) struct Member {
    pub(crate) config: BrokerConfig,
    pub(crate) node: Option<Node>,
    monitor: Monitor,
    settings: Settings,
}

impl Member {
    pub(crate) fn set_registry(&mut self, listener: &str) -> Result<()> {
        set_registry(&mut self.settings, &mut self.config, listener)
    }
}

/// The nodes of a cluster.
pub struct LocalCluster {
    pub(crate) members: Vec<Member>,
    addresses: Vec<String>,
    _ports: Vec<Port>,
}

impl LocalCluster {
    /// Reserves the ports and formats the directories that are new. No node runs yet.
    ///
    /// # Errors
    /// A setting is invalid, a port is taken, or the directory has other data. Nothing was written in these cases.
    pub fn prepare(layout: &Layout<'_>, shared: &Settings, features: &BTreeMap<String, i16>) -> Result<Self> {
        let cluster = Self::reserve(layout, shared)?;
        for member in &cluster.members {
            check_supported(&member.config)?;
        }
        cluster.format(layout, features, &[])?;
        Ok(cluster)
    }

    /// Reserves the ports and configures the nodes. It writes nothing, and reads no key store.
    ///
    /// # Errors
    /// As for [`prepare`](Self::prepare).
    pub fn reserve(layout: &Layout<'_>, shared: &Settings) -> Result<Self> {
        ensure!(layout.nodes > 0, "a cluster needs at least one node");
        layout.check_dir()?;
        if let Some((key, setting)) = shared.iter().find(|(key, _)| PER_NODE.contains(key)) {
            bail!("{key} ({}) cannot be set: a local cluster chooses it for each node", setting.origin);
        }
        let paired = 2 * u32::from(layout.nodes);
        let clients = layout.reserve(layout.host, (0..paired).step_by(2))?;
        let controllers = layout.reserve(INTERNAL_HOST, (1..paired).step_by(2))?;
        let brokers = layout.reserve(INTERNAL_HOST, paired..layout.port_count())?;
        let servers: Vec<&str> = controllers.iter().map(|port| &*port.address).collect();
        let voters: Vec<String> = (1..).zip(&servers).map(|(id, address)| format!("{id}@{address}")).collect();
        let mut members = Vec::new();
        for (id, (client, controller)) in (1..=layout.nodes).zip(clients.iter().zip(&servers)) {
            let listeners = match brokers.get(usize::from(id - 1)) {
                Some(broker) => format!("CLIENT://{},BROKER://{}", client.address, broker.address),
                None => format!("PLAINTEXT://{}", client.address),
            };
            let own = [
                ("node.id", id.to_string()),
                ("process.roles", "broker,controller".to_owned()),
                ("listeners", format!("{listeners},CONTROLLER://{controller}")),
                ("controller.listener.names", "CONTROLLER".to_owned()),
                ("controller.quorum.voters", voters.join(",")),
                ("controller.quorum.bootstrap.servers", servers.join(",")),
                ("log.dirs", node_dir(layout.dir, id).display().to_string()),
            ];
            let mut settings = shared.clone();
            set_defaults(&mut settings, "--nodes", own.into_iter().chain(replication_defaults(layout.nodes)));
            let config = BrokerConfig::load(&settings).map_err(|mut errors| errors.swap_remove(0).error)?;
            members.push(Member { monitor: Monitor::new(&config), config, node: None, settings });
        }
        let reachable = |port: &Port| match layout.host {
            "" => format!("localhost{}", port.address),
            _ => port.address.clone(),
        };
        let addresses = clients.iter().map(reachable).collect();
        Ok(Self { members, addresses, _ports: clients.into_iter().chain(controllers).chain(brokers).collect() })
    }

    /// Formats the directories that are new. A new cluster gets the `features` and the `users`.
    ///
    /// # Errors
    /// A directory belongs to another node or cluster, or cannot be written.
    pub fn format(
        &self,
        layout: &Layout<'_>,
        features: &BTreeMap<String, i16>,
        users: &[UserScramCredentialRecord<'static>],
    ) -> Result<()> {
        layout.create_dir().with_context(|| format!("creating {}", layout.dir.display()))?;
        let cluster_id = self.members.iter().find_map(|member| stored_cluster_id(&member.config));
        ensure!(
            cluster_id.is_some() || !layout.is_secure || !users.is_empty(),
            "all nodes in {} have lost their data, and with it the users: use an empty --data-dir",
            layout.dir.display()
        );
        let cluster_id = cluster_id.unwrap_or_else(|| Uuid::random(|bytes| RealRng.fill(bytes)).to_string());
        for member in &self.members {
            format(&member.config, &cluster_id, QuorumMode::StaticVoters, features.clone(), users.to_vec())?;
        }
        Ok(())
    }

    /// The nodes' addresses for clients, in the order of their ids.
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// The shared settings that have no effect. That depends on a node's own, such as its listeners.
    pub fn without_effect(&self) -> Option<Warning> {
        self.members[0].settings.without_effect()
    }

    /// The configuration and the monitor of each node.
    pub fn monitors(&self) -> Vec<(&BrokerConfig, &Monitor)> {
        self.members.iter().map(|member| (&member.config, &member.monitor)).collect()
    }

    /// Gives all nodes the address of the schema registry's listener.
    ///
    /// # Errors
    /// As for [`set_registry`].
    pub fn set_registry(&mut self, listener: &str) -> Result<()> {
        self.members.iter_mut().try_for_each(|member| member.set_registry(listener))
    }

    /// The running nodes.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.members.iter().filter_map(|member| member.node.as_ref())
    }

    /// Starts all stopped nodes together, because each waits for a majority. Returns false if `interrupt` came first.
    ///
    /// # Errors
    /// That of the first node to fail. Other nodes may be running, as after an interrupt.
    pub async fn start(&mut self, interrupt: impl Future<Output = ()>) -> Result<bool> {
        let aborted = SetOnce::new();
        let stopped = self.members.iter_mut().filter(|member| member.node.is_none());
        let starts = join_all(stopped.map(async |member| {
            let abort = async { _ = aborted.wait().await };
            match start_node(member.config.clone(), &member.monitor, false, Box::pin(abort)).await {
                Ok(node) => member.node = Some(node),
                Err(error) => {
                    _ = aborted.set(Err(Error::new(error).context(format!("node {}", member.config.node_id()))))
                }
            }
        }));
        let watch = async {
            interrupt.await;
            _ = aborted.set(Ok(false));
            std::future::pending().await
        };
        tokio::select! {
            _ = starts => {}
            () = watch => {}
        }
        aborted.into_inner().unwrap_or(Ok(true))
    }

    /// Waits for a fatal error of a running node, of which there must be one.
    pub async fn failed(&self) -> Error {
        let failed = async |node: &Node| Error::new(node.failed().await).context(format!("node {}", node.node_id()));
        select_all(self.nodes().map(|node| Box::pin(failed(node)))).await.0
    }

    /// Shuts down cleanly. The brokers stop first, because a controlled shutdown needs the quorum.
    ///
    /// # Errors
    /// That of the first node whose shutdown fails.
    pub async fn stop(&mut self) -> Result<()> {
        let mut nodes: Vec<Node> = self.members.iter_mut().filter_map(|member| member.node.take()).collect();
        join_all(nodes.iter_mut().map(Node::stop_broker)).await;
        Ok(join_all(nodes.into_iter().map(Node::stop)).await.into_iter().collect::<Result<(), _>>()?)
    }

    /// Ends the running nodes as a crash does. This needs no quorum.
    pub async fn kill(&mut self) {
        join_all(self.members.iter_mut().filter_map(|member| member.node.take()).map(Node::kill)).await;
    }
}

impl Layout<'_> {
    fn check_dir(&self) -> Result<()> {
        let dir = self.dir.display();
        let was_secure = self.dir.join(SECURE_FILE).exists();
        match node_count(self.dir) {
            Some(_) if was_secure && !self.is_secure => bail!("{dir} holds a secured cluster: add --secure"),
            Some(_) if !was_secure && self.is_secure => {
                bail!("{dir} holds a cluster without TLS: omit --secure, or use another --data-dir")
            }
            Some(count) if count == self.nodes => Ok(()),
            Some(count) => bail!("{dir} holds a cluster of another size: use --nodes {count}, or another --data-dir"),
            None if self.dir.join("meta.properties").exists() => bail!(
                "{dir} holds the data of a single node: use another --data-dir, or add nodes to it with --node-id and --join"
            ),
            None if is_empty(self.dir) => Ok(()),
            None => bail!("{dir} is not empty and holds no local cluster: use another --data-dir"),
        }
    }

    fn create_dir(&self) -> io::Result<()> {
        if node_count(self.dir).is_some() {
            return Ok(());
        }
        fs::create_dir_all(self.dir)?;
        if self.is_secure {
            fs::File::create(self.dir.join(SECURE_FILE))?;
        }
        let path = self.dir.join(COUNT_FILE);
        fs::write(&path, format!("{}\n", self.nodes))?;
        fs::File::open(path)?.sync_all()
    }

    fn port_count(&self) -> u32 {
        u32::from(self.nodes) * if self.is_secure { 3 } else { 2 }
    }

    /// Reserves the ports at these distances from the first.
    fn reserve(&self, host: &str, steps: impl Iterator<Item = u32>) -> Result<Vec<Port>> {
        let first = u32::from(self.port);
        let count = self.port_count();
        let reserve = |step| {
            let port = if first == 0 { 0 } else { first + step };
            let reserved = u16::try_from(port).map_err(|_| io::Error::other("the highest port is 65535"));
            reserved.and_then(|port| Port::reserve(host, port)).map_err(|error| {
                let advice =
                    format!("The cluster needs {count} ports in a row; choose the first with --listen HOST:PORT");
                Error::msg(format!("cannot listen on {host}:{port}: {error}. {advice}"))
            })
        };
        steps.map(reserve).collect()
    }
}

/// A port that is bound, but does not listen. Linux lets a node listen on it, refuses connections while none does, and
/// does not hand it out as a free port. Other systems cannot share a port this way, so it is only probed there.
pub(crate) struct Port {
    pub(crate) address: String,
    _socket: Option<TcpSocket>,
}

impl Port {
    pub(crate) fn reserve(host: &str, port: u16) -> io::Result<Self> {
        let name = if host.is_empty() { "0.0.0.0" } else { host.trim_matches(['[', ']']) };
        let address = (name, port).to_socket_addrs()?.min_by_key(SocketAddr::is_ipv6);
        let address = address.ok_or(io::ErrorKind::AddrNotAvailable)?;
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        let address = format!("{host}:{}", socket.local_addr()?.port());
        Ok(Self { address, _socket: cfg!(target_os = "linux").then_some(socket) })
    }
}

/// The size of the local cluster in `dir`, if it holds one.
pub fn node_count(dir: &Path) -> Option<u16> {
    fs::read_to_string(dir.join(COUNT_FILE)).ok()?.trim().parse().ok()
}

/// The log directory of a node of the local cluster in `dir`.
pub fn node_dir(dir: &Path, id: u16) -> PathBuf {
    dir.join(format!("node-{id}"))
}

/// Whether a directory is missing or empty.
pub fn is_empty(dir: &Path) -> bool {
    fs::read_dir(dir).into_iter().flatten().flatten().all(|entry| entry.file_name() == "lost+found")
}

/// Up to three replicas, of which one may be down. A smaller cluster gets no setting that would hold its new topics back
/// once it has grown.
pub fn replication_defaults(nodes: u16) -> impl Iterator<Item = (&'static str, String)> {
    let internal = [
        "offsets.topic.replication.factor",
        "transaction.state.log.replication.factor",
        "share.coordinator.state.topic.replication.factor",
    ];
    let of_three =
        [("default.replication.factor", 3), ("min.insync.replicas", 2)].into_iter().filter(move |_| nodes >= 3);
    internal.map(|key| (key, nodes.min(3))).into_iter().chain(of_three).map(|(key, value)| (key, value.to_string()))
}

/// Adds the settings that `flag` implies, unless the user has set them.
pub fn set_defaults(settings: &mut Settings, flag: &str, defaults: impl IntoIterator<Item = (&'static str, String)>) {
    for (key, value) in defaults {
        if settings.get(key).is_none() {
            settings.set(key.to_owned(), value, Origin::Flag { flag: flag.to_owned() });
        }
    }
}

/// The cluster id in a node's directories, if any is formatted.
pub fn stored_cluster_id(config: &BrokerConfig) -> Option<String> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new());
    milena_format::info(&disk, &config.all_dirs()).metadata?.cluster_id
}

/// Formats those directories of a node that are not formatted.
///
/// # Errors
/// A directory belongs to another node or cluster, or cannot be written.
pub fn format(
    config: &BrokerConfig,
    cluster_id: &str,
    mode: QuorumMode,
    features: BTreeMap<String, i16>,
    scram: Vec<UserScramCredentialRecord<'static>>,
) -> Result<()> {
    let metadata_dir = PathBuf::from(config.metadata_log_dir());
    // The metadata goes first. Otherwise a failure could leave the id of a new cluster that has no voter.
    let mut dirs = config.all_dirs();
    dirs.sort_by_key(|dir| *dir != metadata_dir);
    let options = FormatOptions {
        cluster_id: cluster_id.to_owned(),
        node_id: config.node_id(),
        dirs,
        metadata_dir,
        is_controller: config.is_controller(),
        mode,
        release: None,
        features,
        ignore_formatted: true,
        scram,
    };
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new());
    milena_format::format(&disk, &options, &mut RealRng, RealClock::new().now_ms())?;
    Ok(())
}

/// [`Node::start_unless`] on this machine. The futures are boxed, so that the startup is compiled once for all callers.
pub fn start_node<'a>(
    config: BrokerConfig,
    monitor: &Monitor,
    may_format: bool,
    interrupt: LocalBoxFuture<'a, ()>,
) -> LocalBoxFuture<'a, Result<Node, NodeError>> {
    Node::start_unless(config, Env::real(), monitor, may_format, interrupt)
}
