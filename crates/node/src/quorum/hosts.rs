//! Has the host names of all other nodes resolved in advance. After a failure, this node may need one that it has never
//! connected to.

use std::collections::BTreeSet;
use std::sync::Arc;

use milena_metadata::{Broker, Controller};
use milena_quorum::MetadataLog;
use milena_raft::VoterSet;
use milena_runtime::Env;
use milena_types::Offset;

/// The nodes whose names the resolver watches.
pub(super) struct Hosts {
    /// The name of the listener between brokers.
    broker_listener: String,
    /// `None` before the first call of `follow`.
    followed_offset: Option<Offset>,
    voters: VoterSet,
    brokers: Vec<Arc<Broker>>,
    controllers: Vec<Arc<Controller>>,
}

impl Hosts {
    pub(super) fn new(broker_listener: String) -> Self {
        let (brokers, controllers) = Default::default();
        Self { broker_listener, followed_offset: None, voters: VoterSet::default(), brokers, controllers }
    }

    /// Matches the watched names to the voters and the registrations.
    pub(super) fn follow(&mut self, env: &Env, log: &MetadataLog) {
        let Some(resolver) = env.resolver().filter(|_| self.has_changed(log)) else { return };
        let (cluster, options) = (log.image().cluster(), log.options());

        // Each name, and whether its node's registration has changed. A node that has restarted may have moved.
        let mut named = Vec::new();
        let known = log.engine().known_controllers(log.view());
        named.extend(known.iter().map(|address| (address.host.as_str(), false)));
        for controller in cluster.controllers().filter(|controller| controller.id != options.node_id) {
            let listeners = controller.listeners.iter();
            let listeners = listeners.filter(|it| it.name.eq_ignore_ascii_case(&options.raft.listener_name));
            named.extend(listeners.map(|it| (it.host.as_str(), !self.controllers.contains(controller))));
        }
        // A broker's own clients, such as those of tiering, also connect to it by name.
        for broker in cluster.brokers() {
            let listener = broker.listener(&self.broker_listener);
            named.extend(listener.map(|it| (it.host.as_str(), !self.brokers.contains(broker))));
        }

        let moved = BTreeSet::from_iter(named.iter().filter(|(_, has_changed)| *has_changed).map(|(host, _)| *host));
        resolver.watch(&named.iter().map(|(host, _)| *host).collect(), &moved);
        self.voters = log.voters().clone();
        self.brokers = cluster.brokers().cloned().collect();
        self.controllers = cluster.controllers().cloned().collect();
    }

    fn has_changed(&mut self, log: &MetadataLog) -> bool {
        let cluster = log.image().cluster();
        let Some(previous) = self.followed_offset.replace(log.loaded_offset()) else { return true };
        *log.voters() != self.voters
            || (previous != log.loaded_offset()
                && !(cluster.brokers().eq(&self.brokers) && cluster.controllers().eq(&self.controllers)))
    }
}
