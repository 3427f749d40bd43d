//! The settings of a server under test.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::Result;

use super::{CLUSTER_ID, Kind, Server};
use crate::ports;

/// How a server is started.
#[derive(Debug, Clone)]
pub struct Options {
    pub(super) kind: Kind,
    pub(super) overrides: Vec<(String, String)>,
    pub(super) format_args: Vec<String>,
    /// Further listeners, as `,NAME://ADDRESS` each.
    pub(super) listeners: String,
    host: Ipv4Addr,
    pub(super) cluster_id: String,
    pub(super) dir: Option<PathBuf>,
    pub(super) log_dirs: usize,
    pub(super) under: Vec<String>,
    pub(super) log_levels: Option<String>,
    pub(super) java_args: Vec<String>,
    pub(super) heap_mib: u32,
    pub(super) quick: bool,
    pub(crate) has_default_timeouts: bool,
}

impl Options {
    /// A single node with the settings that tests share.
    #[must_use]
    pub fn new(kind: Kind) -> Self {
        Self {
            kind,
            overrides: Vec::new(),
            format_args: Vec::new(),
            listeners: String::new(),
            host: Ipv4Addr::LOCALHOST,
            cluster_id: CLUSTER_ID.to_owned(),
            dir: None,
            log_dirs: 1,
            under: Vec::new(),
            log_levels: None,
            java_args: Vec::new(),
            heap_mib: 512,
            quick: true,
            has_default_timeouts: false,
        }
    }

    /// Which server is started.
    #[must_use]
    pub fn kind(&self) -> &Kind {
        &self.kind
    }

    /// Adds a setting, or replaces one.
    #[must_use]
    pub fn set(mut self, key: &str, value: &str) -> Self {
        self.overrides.push((key.to_owned(), value.to_owned()));
        self
    }

    /// Formats the cluster with a non-default feature level, as in `transaction.version=1`.
    #[must_use]
    pub fn feature(self, level: &str) -> Self {
        self.format_option("--feature", level)
    }

    /// Adds an option to the command that formats the directories.
    #[must_use]
    pub fn format_option(mut self, name: &str, value: &str) -> Self {
        self.format_args.extend([name, value].map(str::to_owned));
        self
    }

    /// Listens on this address instead of loopback.
    #[must_use]
    pub fn host(mut self, host: Ipv4Addr) -> Self {
        self.host = host;
        self
    }

    /// Adds an advertised listener on a free port.
    #[must_use]
    pub fn listener(self, name: &str) -> Self {
        self.listener_on(name, ports::free())
    }

    /// Adds an advertised listener on this port.
    #[must_use]
    pub fn listener_on(mut self, name: &str, port: u16) -> Self {
        self.listeners += &format!(",{name}://{}:{port}", self.host);
        self
    }

    /// A new address for a listener.
    pub(crate) fn free_addr(&self) -> SocketAddr {
        (self.host, ports::free()).into()
    }

    /// Uses this folder, which outlives the server, instead of a temporary one.
    #[must_use]
    pub fn dir(mut self, dir: &Path) -> Self {
        self.dir = Some(dir.to_owned());
        self
    }

    /// Uses this many log directories: `data`, `data-2` and so on.
    #[must_use]
    pub fn log_dirs(mut self, count: usize) -> Self {
        self.log_dirs = count;
        self
    }

    /// Formats the directories with another id than [`CLUSTER_ID`].
    #[must_use]
    pub fn cluster_id(mut self, id: &str) -> Self {
        self.cluster_id = id.to_owned();
        self
    }

    /// Pins the server to one CPU from its start.
    #[must_use]
    pub fn cpu(self, cpu: usize) -> Self {
        self.under(&["taskset", "-c", &cpu.to_string()])
    }

    /// Runs the server under a wrapper program with these arguments.
    #[must_use]
    pub fn under(mut self, program: &[&str]) -> Self {
        self.under = program.iter().map(|a| (*a).to_owned()).collect();
        self
    }

    /// Sets `MILENA_LOG`.
    #[must_use]
    pub fn log_levels(mut self, levels: &str) -> Self {
        self.log_levels = Some(levels.to_owned());
        self
    }

    /// Runs the server as in production: default intervals, and for a JVM the full JIT compiler, this heap and these
    /// flags.
    #[must_use]
    pub fn production(mut self, heap_mib: u32, args: &[&str]) -> Self {
        self.quick = false;
        self.heap_mib = heap_mib;
        self.java_args = args.iter().map(|a| (*a).to_owned()).collect();
        self
    }

    /// Leaves the timeouts and elections of a cluster's node as they are shipped, so that early failover is on.
    #[must_use]
    pub fn default_timeouts(mut self) -> Self {
        self.has_default_timeouts = true;
        self
    }

    /// Starts the server and waits until it responds.
    ///
    /// # Errors
    /// When it exits, or does not respond within two minutes. The error includes the tail of its log.
    pub fn start(self) -> Result<Server> {
        let addr = self.free_addr();
        let mut server = self.create(addr)?;
        server.start()?;
        Ok(server)
    }

    /// Whether the server runs with the short intervals of tests.
    pub(crate) fn is_quick(&self) -> bool {
        self.quick
    }

    /// Whether the server is a Kafka broker that has no quorum, and formats its own directories.
    pub(super) fn uses_zookeeper(&self) -> bool {
        self.overrides.iter().any(|(key, _)| key == "zookeeper.connect")
    }

    /// Adds a setting unless the caller has set it.
    pub(crate) fn or_set(mut self, key: &str, value: &str) -> Self {
        self.overrides.insert(0, (key.to_owned(), value.to_owned()));
        self
    }

    /// Creates the directory and the configuration file of a server that is not running yet.
    pub(crate) fn create(self, addr: SocketAddr) -> Result<Server> {
        let (dir, temp) = match &self.dir {
            Some(dir) => (dir.clone(), None),
            None => {
                let temp = tempfile::Builder::new().prefix("milena-test-").tempdir()?;
                (temp.path().to_owned(), Some(temp))
            }
        };
        let server = Server { addr, process: None, dir, temp, options: self };
        server.write_config()?;
        Ok(server)
    }
}
