//! An in-process broker for tests. It uses a free port and a temporary directory, and stops when dropped.
//! [`Cluster`](crate::testing::Cluster) does the same with several nodes.
//!
//! ```
//! use milena::testing::Broker;
//! use milena_client::{Client, Error, Record};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Error> {
//! let broker = Broker::start();
//! let client = Client::builder().bootstrap_servers(&broker.bootstrap_servers()).build()?;
//! let producer = client.producer().build()?;
//! let written = producer.send(&Record::to("orders").key("42").value("apples")).await?.await?;
//! assert_eq!(written.offset, Some(0));
//! # Ok(())
//! # }
//! ```

mod cluster;
mod registry;

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use milena_config::{BrokerConfig, Settings};
use milena_format::QuorumMode;
use milena_node::{Node, standalone_voter};
use tempfile::TempDir;

pub use self::cluster::Cluster;
use self::registry::{NOT_ENABLED, Registry};
use crate::services::REGISTRY;
use crate::{isolation, local_cluster};

/// No background task runs during a test, unless it sets a shorter delay.
const TASK_DELAY: (&str, &str) = ("log.initial.task.delay.ms", "3600000");

/// Settings of a broker or a cluster that is about to start.
#[derive(Debug, Default)]
pub struct Options {
    overrides: Vec<(String, String)>,
    features: BTreeMap<String, i16>,
    in_memory: bool,
}

impl Options {
    /// Sets the level of a feature, such as `transaction.version`, instead of the latest.
    #[must_use]
    pub fn feature(mut self, name: &str, level: i16) -> Self {
        self.features.insert(name.to_owned(), level);
        self
    }

    /// Sets a Kafka broker config.
    #[must_use]
    pub fn set(mut self, key: &str, value: &str) -> Self {
        self.overrides.push((key.to_owned(), value.to_owned()));
        self
    }

    /// Puts the data directory in `/dev/shm`, if that exists.
    #[must_use]
    pub fn in_memory(mut self) -> Self {
        self.in_memory = true;
        self
    }

    /// Starts the broker.
    ///
    /// # Panics
    /// The broker fails to start. The message includes the reason.
    #[must_use]
    pub fn start(self) -> Broker {
        self.print_warnings();
        let dir = self.create_dir();
        let mut broker =
            Broker { node: None, registry: None, listen: "127.0.0.1:0".to_owned(), overrides: self.overrides, dir };
        let config = broker.config();
        isolation::check_advertised(&config).unwrap_or_else(|error| panic!("the broker does not start: {error}"));

        broker.registry = Registry::reserve(&config);
        broker.overrides.extend(broker.registry.as_ref().map(|it| (REGISTRY.to_owned(), it.url.clone())));
        if !self.features.is_empty() {
            broker.format(self.features);
        }
        broker.start_again();
        broker
    }

    /// Reports misspelt settings. The test harness shows this output if the test fails.
    fn print_warnings(&self) {
        for warning in settings(&self.overrides).warnings() {
            eprintln!("milena: warning: {}", warning.message);
        }
    }

    fn create_dir(&self) -> TempDir {
        let memory = Path::new("/dev/shm");
        let place = if self.in_memory && memory.is_dir() { memory.to_owned() } else { isolation::temp_dir() };
        let mut builder = tempfile::Builder::new();
        builder.prefix("milena-").permissions(Permissions::from_mode(0o700));
        builder.tempdir_in(place).unwrap_or_else(|error| panic!("no folder: {error}"))
    }
}

/// A running broker. Dropping it stops the broker and removes its directory.
pub struct Broker {
    node: Option<Node>,
    registry: Option<Registry>,
    listen: String,
    overrides: Vec<(String, String)>,
    dir: TempDir,
}

impl Broker {
    /// Starts a broker with the default options.
    ///
    /// # Panics
    /// As [`Options::start`].
    #[must_use]
    pub fn start() -> Self {
        Options::default().start()
    }

    /// Returns a builder for configuring the broker before it starts.
    ///
    /// ```
    /// let broker = milena::testing::Broker::options().set("num.partitions", "3").in_memory().start();
    /// ```
    #[must_use]
    pub fn options() -> Options {
        Options::default()
    }

    /// The value for a client's `bootstrap.servers`.
    #[must_use]
    pub fn bootstrap_servers(&self) -> String {
        self.listen.clone()
    }

    /// The value for a client's `schema.registry.url`. A restart keeps it.
    ///
    /// # Panics
    /// The broker was started without [`Options::schema_registry`].
    #[must_use]
    pub fn schema_registry_url(&self) -> String {
        self.registry.as_ref().expect(NOT_ENABLED).url.clone()
    }

    /// The directory in `log.dirs`.
    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Shuts down cleanly, as on SIGTERM. [`start_again`](Self::start_again) restarts the broker.
    ///
    /// # Panics
    /// The clean shutdown fails.
    pub fn stop(&mut self) {
        self.registry.iter_mut().for_each(Registry::close);
        if let Some(node) = self.node.take() {
            node.stop_blocking().unwrap_or_else(|error| panic!("the broker does not shut down cleanly: {error}"));
        }
    }

    /// Restarts the broker with the same directory and port.
    ///
    /// # Panics
    /// As [`Options::start`].
    pub fn start_again(&mut self) {
        self.stop();
        let config = self.config();
        let node = Node::start_blocking(config.clone(), true)
            .unwrap_or_else(|error| panic!("the broker does not start: {error}"));
        let addresses: Vec<SocketAddr> = node.addresses().map(|(_, address)| address).collect();
        self.listen = addresses[0].to_string();
        self.registry.iter_mut().for_each(|registry| registry.open(&config, &node));
        self.node = Some(node);
    }

    fn format(&self, features: BTreeMap<String, i16>) {
        let config = self.config();
        let mode = QuorumMode::Standalone { endpoint: standalone_voter(&config) };
        let formatted = local_cluster::format(&config, "milena-testing", mode, features, Vec::new());
        formatted.unwrap_or_else(|error| panic!("the data directory can't be formatted: {error}"));
    }

    fn config(&self) -> BrokerConfig {
        let mut settings = settings(&self.overrides);
        if settings.get("log.dirs").is_none() {
            settings.data_dir_flag(&self.data_dir().display().to_string());
        }
        settings.listen_flag(&self.listen).unwrap();
        BrokerConfig::load(&settings).unwrap_or_else(|errors| panic!("{errors:?}"))
    }
}

fn settings(overrides: &[(String, String)]) -> Settings {
    let mut settings = Settings::new();
    let own = local_cluster::TEST_SETTINGS.into_iter().chain([TASK_DELAY]);
    let given = overrides.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    for (key, value) in own.chain(given) {
        let set = settings.override_flag(&format!("{key}={value}"));
        set.unwrap_or_else(|error| panic!("{key}={value}: {error}"));
    }
    settings
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.registry = None;
        if let Some(node) = self.node.take() {
            // The directory is about to be removed, so a failed shutdown does not matter.
            let _ = node.stop_blocking();
        }
    }
}
