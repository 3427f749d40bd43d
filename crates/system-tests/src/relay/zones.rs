//! Brokers in three racks with their store, and the bytes that they send each other.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use milena_testkit::cluster::{Cluster, Quorum};
use milena_testkit::objects::ObjectServer;
use milena_testkit::proxy::Proxy;
use milena_testkit::server::Options;
use serde_json::Value;

use crate::storage::binary;
use crate::system;
use crate::tiered::stores;

const RACKS: [&str; 3] = ["eu-west-1a", "eu-west-1b", "eu-west-1c"];
const PUT_DELAY: Duration = Duration::from_millis(100);
const GET_DELAY: Duration = Duration::from_millis(50);

/// A cluster whose brokers take the three racks in turn.
pub struct Zones {
    /// The nodes.
    pub cluster: Cluster,
    /// Their way to the store.
    pub proxy: Proxy,
    milena: Options,
    _store: ObjectServer,
}

/// The bytes of a topic for followers in other racks, as its leaders count them.
#[derive(Debug, Clone)]
pub(super) struct Routes(Value);

impl Routes {
    pub(super) fn of(&self, route: &str) -> u64 {
        self.0[route].as_u64().unwrap_or(0)
    }

    /// Checks that 99 % of the bytes since `earlier` have gone through the store, apart from the `excused` routes. Returns them.
    pub(super) fn expect_stored_since(&self, earlier: &Self, excused: &[&str]) -> Result<u64> {
        let routes = self.0.as_object().context("no routes")?.keys().filter(|route| !excused.contains(&route.as_str()));
        let all: u64 = routes.map(|route| self.of(route) - earlier.of(route)).sum();
        let stored = self.of("store") - earlier.of("store");
        ensure!(stored > 0 && stored * 100 >= all * 99, "the routes went from {} to {}", earlier.0, self.0);
        Ok(stored)
    }
}

impl Zones {
    /// Starts MinIO and the nodes. Without `controllers`, the brokers are combined nodes. The first must be Milena.
    pub fn start(controllers: Vec<Options>, brokers: Vec<Options>) -> Result<Self> {
        let store = ObjectServer::s3()?;
        let proxy = Proxy::with_delays(store.addr(), PUT_DELAY, GET_DELAY)?;
        let milena = brokers[0].clone();
        let brokers = brokers.into_iter().zip(RACKS.iter().cycle()).map(|(broker, rack)| {
            stores::s3(broker, proxy.addr())
                .set("broker.rack", rack)
                .set("replica.selector.class", "org.apache.kafka.common.replica.RackAwareReplicaSelector")
                .set("rlmm.config.remote.log.metadata.topic.num.partitions", "3")
        });
        let cluster = Cluster::with_quorum(Quorum::Static, controllers, brokers.collect())?;
        Ok(Self { cluster, proxy, milena, _store: store })
    }

    /// Keeps the nodes' directories if `test` fails.
    pub(super) fn run(mut self, test: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        test(&mut self).with_context(|| self.cluster.keep())
    }

    /// A command of Milena for this cluster.
    pub fn command(&self, line: &str) -> Result<Command> {
        let mut command = Command::new(binary(&self.milena)?);
        command.args(line.split_whitespace()).args(["--timeout", "60", "-b", &self.cluster.bootstrap()]);
        Ok(command)
    }

    pub(super) fn milena(&self, line: &str) -> Result<String> {
        system::output(&mut self.command(line)?)
    }

    pub(super) fn routes(&self, topic: &str) -> Result<Routes> {
        let mut described: Value = serde_json::from_str(&self.milena(&format!("topic describe {topic} -o json"))?)?;
        Ok(Routes(described[0]["relay"]["bytes"].take()))
    }

    /// The bytes of the brokers' open connections to other nodes, in both directions, as the kernel counts them.
    pub fn bytes_between_nodes(&self) -> Result<u64> {
        let cluster = &self.cluster;
        let controllers = cluster.controller_ids().into_iter().map(|id| cluster.controller_addr(id));
        let listeners = cluster.running_brokers().map(|broker| broker.addr()).chain(controllers);
        let filter = Vec::from_iter(listeners.map(|addr| format!("dport = :{}", addr.port()))).join(" or ");
        let sockets = system::output(system::command("ss").args(["-HOinpt", &filter]))?;
        let owners = Vec::from_iter(cluster.running_brokers().filter_map(|it| Some(format!("pid={},", it.pid()?))));
        let own = sockets.lines().filter(|line| owners.iter().any(|owner| line.contains(owner)));
        let fields = own.flat_map(str::split_whitespace).filter_map(|field| field.split_once(':'));
        let counts = fields.filter(|(name, _)| ["bytes_acked", "bytes_received"].contains(name));
        Ok(counts.map(|(_, count)| count.parse::<u64>()).sum::<Result<_, _>>()?)
    }
}
