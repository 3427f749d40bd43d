//! The schema registry of a node in a test.

use milena_config::BrokerConfig;
use milena_memory::Budget;
use milena_node::Node;

use super::Options;
use crate::local_cluster::Port;
use crate::services::{Address, REGISTRY, RegistryService};

/// The message of a panic.
pub(super) const NOT_ENABLED: &str = "the schema registry is off; start with Options::schema_registry";

/// A listener that closes with its node, and keeps its port for the restart.
pub(super) struct Registry {
    pub(super) url: String,
    service: Option<RegistryService>,
    _port: Port,
}

impl Options {
    /// Serves the schema registry on a free port of each node.
    ///
    /// ```
    /// let broker = milena::testing::Broker::options().schema_registry().start();
    /// assert!(broker.schema_registry_url().starts_with("http://127.0.0.1:"));
    /// ```
    #[must_use]
    pub fn schema_registry(self) -> Self {
        self.set(REGISTRY, "127.0.0.1:0")
    }
}

fn address(config: &BrokerConfig) -> Option<Address<'_>> {
    Address::of(REGISTRY, config.milena_registry_listener()).unwrap_or_else(|error| panic!("{error}"))
}

impl Registry {
    /// `None` if the registry is off. The caller makes the URL the node's setting.
    pub(super) fn reserve(config: &BrokerConfig) -> Option<Self> {
        let address = address(config)?;
        let port = Port::reserve(address.host, address.port).unwrap_or_else(|error| panic!("{address}: {error}"));
        let url = format!("{}://{}", if address.is_tls { "https" } else { "http" }, port.address);
        Some(Self { url, service: None, _port: port })
    }

    pub(super) fn open(&mut self, config: &BrokerConfig, node: &Node) {
        if let Some(address) = address(config).filter(|_| self.service.is_none()) {
            let service = RegistryService::open(address, &[config], &Budget::new(config.memory_scale()));
            let service = service.unwrap_or_else(|error| panic!("the schema registry does not start: {error:#}"));
            self.service.insert(service).mount(node);
        }
    }

    pub(super) fn close(&mut self) {
        self.service = None;
    }
}
