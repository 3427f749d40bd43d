//! Per-connection state.

use std::borrow::Cow;
use std::fmt;
use std::net::IpAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use milena_acl::{Authorizer, Caller, Identity};
use milena_audit::Actor;
use milena_memory::Share;
use milena_net::Peer;

use crate::clients::{self, Clients, Connection, Recorder, cut};
use crate::throttle::Throttle;

/// A client's connection and identity.
#[derive(Debug)]
pub struct Session {
    /// The two ends of the connection, and the listener that accepted it.
    pub peer: Peer,
    /// `None` until the client has authenticated.
    pub principal: Option<Principal>,
    /// The principal's rights.
    pub caller: Caller,
    /// The connection's quotas.
    pub throttle: Throttle,
    /// Whether the last Fetch request came from a replica. Only the metrics use it.
    pub is_replica: AtomicBool,
    /// Whether the connection has ended. A request in a pool may outlast it.
    pub(crate) has_ended: AtomicBool,
    /// The client's software name and version, from ApiVersions.
    pub software: OnceLock<[Box<str>; 2]>,
    /// That of the first request. Clients do not change theirs, and the frame of a deferred request is gone.
    pub(crate) client_id: OnceLock<Box<str>>,
    /// The client in the audit log. `None` if that is off, and for the client in an Envelope, which its broker records.
    pub actor: Option<Arc<Actor>>,
    authorizer: Option<Arc<Authorizer>>,
    /// `None` within this process.
    pub(crate) clients: Option<Arc<Clients>>,
    /// The memory for responses. `None` within this process.
    pub(crate) responses: Option<Share>,
    /// Set by the first write or read, so that a tool that only reads metadata is not listed.
    listing: OnceLock<Option<Connection>>,
}

/// A session within this process, without a principal.
impl Default for Session {
    fn default() -> Self {
        let address = ([127, 0, 0, 1], 0).into();
        Self::new(
            Peer { id: 0, listener: "in-process".into(), local: address, remote: address, reactor: 0 },
            None,
            None,
        )
    }
}

impl Session {
    /// A session whose requests `authorizer` decides. Without one, as in Kafka, a principal may do everything.
    pub fn new(peer: Peer, principal: Option<Principal>, authorizer: Option<Arc<Authorizer>>) -> Self {
        let caller = caller(authorizer.as_ref(), principal.as_ref(), peer.remote.ip());
        Self {
            peer,
            principal,
            caller,
            throttle: Throttle::default(),
            is_replica: AtomicBool::default(),
            has_ended: AtomicBool::default(),
            software: OnceLock::new(),
            client_id: OnceLock::new(),
            actor: None,
            authorizer,
            clients: None,
            responses: None,
            listing: OnceLock::new(),
        }
    }

    pub(crate) fn of_node(self, clients: &Arc<Clients>, responses: &Share) -> Self {
        Self { clients: Some(Arc::clone(clients)), responses: Some(responses.clone()), ..self }
    }

    /// Counts a request that writes or reads. It holds a lock of this session.
    #[inline]
    pub fn recorder(&self) -> Option<Recorder<'_>> {
        Some(self.listing.get_or_init(|| self.list()).as_ref()?.recorder())
    }

    #[cold]
    fn list(&self) -> Option<Connection> {
        Some(Connection::new(self.clients.as_ref()?, self.identity(self.user(), None)))
    }

    /// The client as it is listed. The default `client_id` is that of the first request.
    pub(crate) fn identity(&self, user: &str, client_id: Option<&str>) -> clients::Identity {
        clients::Identity {
            user: cut(user).into(),
            client_id: client_id.or(self.client_id.get().map(|id| &**id)).unwrap_or_default().into(),
            host: self.peer.remote.ip().to_canonical(),
            software: cut(&self.software.get().map(|words| words.join(" ")).unwrap_or_default()).into(),
            listener: Arc::clone(&self.peer.listener),
        }
    }

    /// Has the session recorded as `client` with the session's principal.
    pub(crate) fn audited(mut self, client: Option<&Actor>) -> Self {
        if let Some(client) = client {
            let actor = Arc::new(client.with_principal(self.principal.as_ref().map(Principal::to_string)));
            self.caller.observe(Arc::<Actor>::clone(&actor));
            self.actor = Some(actor);
        }
        self
    }

    /// The principal's name, which quotas go by.
    pub fn user(&self) -> &str {
        self.principal.as_ref().map_or("", |principal| &principal.name)
    }

    /// The session of the same connection after authentication.
    pub(crate) fn authenticated(&self, principal: Principal) -> Arc<Self> {
        tracing::debug!(peer = %self.peer.remote, listener = %self.peer.listener, user = &*principal.name, "authenticated");
        let session = Self::new(self.peer.clone(), Some(principal), self.authorizer.clone());
        Arc::new(Self {
            software: self.software.clone(),
            client_id: self.client_id.clone(),
            clients: self.clients.clone(),
            responses: self.responses.clone(),
            ..session.audited(self.actor.as_deref())
        })
    }
}

pub(crate) fn caller(authorizer: Option<&Arc<Authorizer>>, principal: Option<&Principal>, host: IpAddr) -> Caller {
    authorizer.map_or(Caller::UNRESTRICTED, |authorizer| {
        let principal = principal.map(Principal::to_string).unwrap_or_default();
        authorizer.caller(Identity { principal, host: host.to_canonical() })
    })
}

/// An authenticated identity, such as `User:alice`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Principal {
    /// The principal type.
    pub kind: Cow<'static, str>,
    /// The name within that type.
    pub name: Cow<'static, str>,
    /// Whether the client has logged in with a delegation token.
    pub is_token: bool,
}

impl Principal {
    /// The principal of a client with neither SASL nor a certificate.
    pub const ANONYMOUS: Self = Self { kind: Cow::Borrowed("User"), name: Cow::Borrowed("ANONYMOUS"), is_token: false };

    /// The principal `User:{name}`.
    pub fn user(name: String) -> Self {
        Self { name: name.into(), ..Self::ANONYMOUS }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.kind, self.name)
    }
}
