//! Clients that use the simulated network, clock and random numbers.

use std::cell::RefCell;
use std::sync::Arc;

use milena_client::{Client, ClientBuilder, Environment};
use milena_io::{Clock, Rng, SimDisk, SimRng};
use milena_rpc::Connector;
use milena_runtime::Env;

use crate::clock::HostClock;
use crate::domain::domain;
use crate::network::{Interface, PORT};

/// Creates the clients of one host.
pub struct ClientFactory {
    pub(crate) domain: String,
    /// Of all clusters.
    pub(crate) brokers: Vec<String>,
    pub(crate) clock: Arc<HostClock>,
    pub(crate) interface: Interface,
    pub(crate) rng: RefCell<SimRng>,
}

impl ClientFactory {
    /// Builds a client that bootstraps from all brokers of the host's domain.
    ///
    /// # Panics
    /// If the builder's settings are invalid.
    pub fn build(&self, builder: ClientBuilder) -> Client {
        self.build_for(&self.domain, builder)
    }

    /// As [`Self::build`], for the cluster of any domain.
    pub fn build_for(&self, cluster: &str, builder: ClientBuilder) -> Client {
        self.build_in(Environment::default(), cluster, builder)
    }

    /// As [`Self::build`], for a client that stays on a silent leader or coordinator until its request times out, as Java
    /// and librdkafka do.
    pub fn build_like_java(&self, builder: ClientBuilder) -> Client {
        self.build_in(Environment::default().without_overdue_checks(), &self.domain, builder)
    }

    fn build_in(&self, environment: Environment, cluster: &str, builder: ClientBuilder) -> Client {
        let brokers = self.brokers.iter().filter(|broker| domain(broker) == cluster);
        let servers = Vec::from_iter(brokers.map(|broker| format!("{broker}:{PORT}"))).join(",");
        let clock = Arc::clone(&self.clock);
        let interface = self.interface.clone();
        let environment = environment
            .connector(move |host, port| interface.clone().open(host, port))
            .wall_clock(move || clock.now_ms())
            .seed(self.fork_rng().next_u64());
        builder.bootstrap_servers(&servers).build_with(environment).expect("invalid client settings")
    }

    /// Opens connections without a client, for requests to one particular node.
    pub fn connector(&self) -> Arc<dyn Connector> {
        Arc::new(self.interface.clone())
    }

    /// The environment of a command on this host, with an empty disk.
    pub fn env(&self) -> Env {
        Env::simulated(self.clock.clone(), Arc::new(SimDisk::new(0)), self.fork_rng().next_u64())
    }

    /// A new generator derived from the simulation's seed.
    pub fn fork_rng(&self) -> SimRng {
        SimRng::new(self.rng.borrow_mut().next_u64())
    }
}
