//! The ACLs and quotas that all listeners of a node enforce.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use milena_acl::{Authorizer, Caller};
use milena_audit::{Actor, AuditLog, Via};
use milena_config::BrokerConfig;
use milena_memory::{Share, Use};
use milena_metadata::Image;
use milena_metrics::{Collector, Exposition};
use milena_net::Peer;
use milena_runtime::Env;

use crate::clients::Clients;
use crate::metrics::RequestMetrics;
use crate::quotas::Quotas;
use crate::session::{self, Principal, Session};

/// A node's authorizer and quotas.
pub struct Policies {
    authorizer: Option<Arc<Authorizer>>,
    is_loaded: AtomicBool,
    has_warned: AtomicBool,
    early_listeners: Vec<String>,
    pub(crate) quotas: Quotas,
    responses: Share,
    /// The requests of all listeners.
    pub requests: RequestMetrics,
    /// Who writes and reads which topic.
    pub clients: Arc<Clients>,
    /// `None` if the audit log is off.
    pub audit: Option<Arc<AuditLog>>,
}

impl Collector for Policies {
    fn collect(&self, out: &mut Exposition) {
        self.requests.collect(out);
        self.quotas.collect(out);
        self.audit.iter().for_each(|audit| audit.collect(out));
    }
}

impl Policies {
    /// Policies that wait for their first metadata.
    pub fn new(env: &Env, config: &BrokerConfig, audit: Option<Arc<AuditLog>>) -> Arc<Self> {
        let super_users = config.super_users().map(str::to_owned).collect();
        Arc::new(Self {
            authorizer: config
                .has_authorizer()
                .then(|| Authorizer::new(super_users, config.allows_everyone_without_acls())),
            is_loaded: AtomicBool::new(false),
            has_warned: AtomicBool::new(false),
            early_listeners: config.early_start_listeners().to_vec(),
            quotas: Quotas::new(config, env.memory(Use::Quotas)),
            requests: RequestMetrics::default(),
            responses: env.memory(Use::Responses).clone(),
            clients: Arc::new(Clients::new(env.memory(Use::ClientList))),
            audit,
        })
    }

    /// Applies committed metadata that has caught up with the quorum. Cheap if the ACLs and quotas are unchanged.
    pub fn publish(&self, image: &Image) {
        match &self.authorizer {
            Some(authorizer) => authorizer.publish(image.acls()),
            None if image.acls().is_empty() || self.has_warned.swap(true, Ordering::Relaxed) => {}
            None => tracing::warn!("the cluster has ACLs, but this node allows everything; set authorizer.class.name"),
        }
        self.quotas.publish(image.client_quotas());
        self.audit.iter().for_each(|audit| audit.publish(image));
        self.is_loaded.store(true, Ordering::Release);
    }

    /// The session of a client.
    pub fn session(&self, peer: Peer, principal: Option<Principal>) -> Session {
        Session::new(peer, principal, self.authorizer.clone()).of_node(&self.clients, &self.responses)
    }

    /// A new connection as the audit log knows it.
    pub(crate) fn actor(&self, peer: &Peer) -> Option<Actor> {
        Some(Actor::new(self.audit.as_ref()?, Via::Protocol(Arc::clone(&peer.listener)), Some(peer.remote.ip())))
    }

    /// The rights of a client that has no Kafka connection.
    pub fn caller(&self, principal: &Principal, host: IpAddr) -> Caller {
        session::caller(self.authorizer.as_ref(), Some(principal), host)
    }

    #[inline]
    pub(crate) fn has_authorizer(&self) -> bool {
        self.authorizer.is_some()
    }

    /// Whether a session can be served yet. Nodes must reach each other before they know the committed ACLs.
    pub(crate) fn is_ready_for(&self, session: &Session) -> bool {
        let is_early = || self.early_listeners.iter().any(|name| name.eq_ignore_ascii_case(&session.peer.listener));
        self.is_loaded.load(Ordering::Acquire) || (!session.caller.is_restricted() && is_early())
    }
}
