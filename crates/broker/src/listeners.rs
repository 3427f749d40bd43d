//! Opens, closes and advertises the broker's listeners as the dynamic value of `listeners` changes.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use milena_config::BrokerConfig;
use milena_config::broker::{Listener, SecurityProtocol};
use milena_config::effect::{reverted_keys, was_replaced};
use milena_metadata::{ConfigResource, Endpoint, Image};
use milena_net::address::canonical_host_name;
use milena_net::{BoundServer, ListenerSet, NetConfig, NetError};
use milena_runtime::Env;
use milena_security::{ListenerSpec, NodeSecurity, Protocol, Target};
use parking_lot::Mutex;

use crate::settings::listener_config;

/// How long a config change waits for an identity provider: longer than the retries, and shorter than a client's request timeout.
const KEYS_TIMEOUT: Duration = Duration::from_secs(25);

/// The endpoints of the broker's registration.
pub(crate) type Advertised = Arc<ArcSwap<Vec<Endpoint>>>;

pub(crate) struct Listeners {
    sockets: Arc<ListenerSet>,
    security: Arc<NodeSecurity>,
    /// With the bound ports.
    open: Mutex<Vec<(Listener, u16)>>,
    /// The static listeners. Only these can be in `advertised.listeners`, so others advertise their own address.
    static_names: Vec<String>,
    pub advertised: Advertised,
}

impl Listeners {
    /// `bound` has the listeners of the static `config`.
    pub(crate) fn new(config: &BrokerConfig, bound: &BoundServer) -> Self {
        let ports = bound.local_addrs().into_iter().map(|(_, address)| address.port());
        let listeners = Self {
            sockets: bound.listeners(),
            security: Arc::clone(bound.security()),
            open: Mutex::new(config.broker_listeners().cloned().zip(ports).collect()),
            static_names: config.broker_listeners().map(|listener| listener.name.clone()).collect(),
            advertised: Advertised::default(),
        };
        listeners.advertise(config, &listeners.open.lock());
        listeners
    }

    /// Applies the listeners of `config`. Several changes may have happened since `before`. A listener that cannot be
    /// opened is tried again at the next change, and at the next start.
    pub(crate) fn follow(&self, before: &BrokerConfig, config: &BrokerConfig, image: &Image) {
        let mut open = self.open.lock();
        let is_removed = |listener: &Listener| {
            !config.listeners().contains(listener) || must_reopen(listener, before, config, image)
        };
        for (removed, _) in open.extract_if(.., |(listener, _)| is_removed(listener)) {
            self.sockets.remove(&removed.name);
            // Connections to other brokers must not fall back to plaintext.
            if !is_inter_broker(&removed.name, config) {
                self.security.remove(&removed.name);
            }
            tracing::info!("closed listener {}", removed.name);
        }
        for listener in config.broker_listeners() {
            if open.iter().any(|(known, _)| known == listener) {
                continue;
            }
            match secure(&self.security, listener, config).and_then(|()| self.sockets.add(&listener_config(listener))) {
                Ok(address) => {
                    tracing::info!("opened listener {} on {address}", listener.name);
                    open.push((listener.clone(), address.port()));
                }
                Err(error) => tracing::error!("a listener of the dynamic config stays closed: {error}"),
            }
        }
        self.advertise(config, &open);
    }

    fn advertise(&self, config: &BrokerConfig, open: &[(Listener, u16)]) {
        let is_static = |listener: &&Listener| self.static_names.contains(&listener.name);
        let added = config.broker_listeners().filter(|listener| !is_static(listener));
        let endpoints = config.advertised_listeners().iter().filter(is_static).chain(added).filter_map(|listener| {
            let (_, bound) = open.iter().find(|(open, _)| open.name == listener.name)?;
            Some(Endpoint { port: if listener.port == 0 { *bound } else { listener.port }, ..endpoint(listener) })
        });
        self.advertised.store(Arc::new(endpoints.collect()));
    }
}

/// One update can hide that a listener was removed and added again. Only its settings show it.
fn must_reopen(listener: &Listener, before: &BrokerConfig, config: &BrokerConfig, image: &Image) -> bool {
    if is_inter_broker(&listener.name, config) {
        return false;
    }
    // `config` also lacks a stored key whose provider fails.
    let is_deleted = |name| image.configs().value(&ConfigResource::broker(config.node_id()), name).is_none();
    let can_open = || {
        let loaded = secure(&NodeSecurity::default(), listener, config);
        loaded.inspect_err(|error| tracing::warn!("keeping a deleted setting until the next start: {error}")).is_ok()
    };
    was_replaced(listener, before, config)
        || (reverted_keys(listener, before, config).into_iter().any(is_deleted) && can_open())
}

/// Checks that the listeners which `new` adds can be opened.
pub(crate) fn check_added(old: &BrokerConfig, new: &BrokerConfig, env: &Env) -> Result<(), NetError> {
    new.broker_listeners().filter(|listener| !old.listeners().contains(listener)).try_for_each(|listener| {
        let security = NodeSecurity::default();
        secure(&security, listener, new)?;
        let fetched = security.wait_for_keys(KEYS_TIMEOUT);
        fetched.map_err(|error| NetError::Security { listener: listener.name.as_str().into(), error })?;
        // A listener that the same change removes is closed first.
        if old.broker_listeners().any(|other| other.port == listener.port && !new.listeners().contains(other)) {
            return Ok(());
        }
        let listeners = vec![listener_config(listener)];
        BoundServer::bind(NetConfig { listeners, refuse_until_started: true, ..NetConfig::default() }, env).map(drop)
    })
}

fn secure(security: &NodeSecurity, listener: &Listener, config: &BrokerConfig) -> Result<(), NetError> {
    let spec = listener_spec(config, &listener.name, listener.protocol);
    let inserted = security.insert(spec, &config.effective().iter().collect());
    inserted.map_err(|error| NetError::Security { listener: listener.name.as_str().into(), error })
}

/// How a node uses a listener: for its clients, for its own connections, or both.
pub fn listener_spec(config: &BrokerConfig, name: &str, protocol: SecurityProtocol) -> ListenerSpec {
    let controller = config.controller_listener_names().first();
    let to_controllers = controller.is_some_and(|controller| controller.eq_ignore_ascii_case(name));
    let to_brokers = config.is_broker() && is_inter_broker(name, config);
    ListenerSpec {
        name: name.to_owned(),
        protocol: Protocol { tls: protocol.has_tls(), sasl: protocol.has_sasl() },
        accepts: config.listeners().iter().any(|listener| listener.name == name),
        target: to_controllers.then_some(Target::Controller).or(to_brokers.then_some(Target::Broker)),
    }
}

fn is_inter_broker(name: &str, config: &BrokerConfig) -> bool {
    name.eq_ignore_ascii_case(config.inter_broker_listener_name())
}

/// A listener as it is advertised. A wildcard becomes the name of this machine.
pub fn endpoint(listener: &Listener) -> Endpoint {
    let is_wildcard = matches!(&*listener.host, "" | "0.0.0.0");
    Endpoint {
        name: listener.name.clone(),
        host: if is_wildcard { canonical_host_name().to_owned() } else { listener.host.clone() },
        port: listener.port,
        security_protocol: listener.protocol.id(),
    }
}
