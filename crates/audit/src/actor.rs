//! The client that a line is about.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use milena_acl::{DenialObserver, Operation, ResourceType};
use milena_config::secrets::redact;
use serde_json::{Value, json};

use crate::event::{Event, Outcome};
use crate::log::AuditLog;
use crate::queue::Kind;
use crate::{names, stamp};

/// Larger details are left out of a rate-limited line, so that the limit also bounds the bytes.
const MAX_FAILURE_DETAILS_BYTES: usize = 2048;
/// How much of the user name in a failed login is kept.
const MAX_CLAIMED_NAME_BYTES: usize = 256;

/// How a client has reached the node.
#[derive(Debug, Clone, Hash)]
pub enum Via {
    /// The Kafka listener of this name.
    Protocol(Arc<str>),
    /// The console of a node.
    Console,
    /// The schema registry.
    Registry,
    /// The REST proxy.
    Rest,
    /// The node acts on its own.
    Node,
}

/// A Kafka connection, or the client of an HTTP request.
#[derive(Debug)]
pub struct Actor {
    pub(crate) log: Arc<AuditLog>,
    via: Via,
    address: Option<IpAddr>,
    principal: Option<String>,
    /// From a valid stamp.
    browser: OnceLock<IpAddr>,
    is_in_audited_request: AtomicBool,
}

impl Actor {
    /// A client that has not authenticated.
    pub fn new(log: &Arc<AuditLog>, via: Via, address: Option<IpAddr>) -> Self {
        Self {
            log: Arc::clone(log),
            via,
            address: address.map(|address| address.to_canonical()),
            principal: None,
            browser: OnceLock::new(),
            is_in_audited_request: AtomicBool::new(false),
        }
    }

    /// The same client with a principal, such as `User:alice`.
    #[must_use]
    pub fn with_principal(&self, principal: Option<String>) -> Self {
        Self { principal, browser: self.browser.clone(), ..Self::new(&self.log, self.via.clone(), self.address) }
    }

    /// Attributes the following lines to a console's visitor, if `text` is an [`AuditLog::stamp`]. The principal stays.
    pub fn present(&self, text: &str) {
        if let Some(browser) = stamp::verify(&self.log.image(), text) {
            self.browser.get_or_init(|| browser);
        }
    }

    /// While set, the authorizer's denials get no line, because the request's own lines have them.
    pub fn set_in_audited_request(&self, is_in: bool) {
        self.is_in_audited_request.store(is_in, Ordering::Relaxed);
    }

    /// Records a failed login. `user` is the name that the client has claimed, or empty.
    pub fn login_failed(&self, user: &str, mechanism: Option<&str>, reason: &str) {
        // A console tries several mechanisms, and records the result itself.
        if self.browser.get().is_some() && matches!(self.via, Via::Protocol(_)) {
            return;
        }
        let user = redact(&user[..user.floor_char_boundary(MAX_CLAIMED_NAME_BYTES)]);
        let event = Event {
            action: Event::LOGIN,
            resource: ("user", &user),
            outcome: Outcome::Failure,
            error: Some(reason),
            client_id: None,
        };
        self.record(event, &|| json!({"mechanism": mechanism}));
    }

    /// Records that an operation on a resource, given by type and name, was denied.
    pub fn access_denied(&self, resource: (&str, &str), operation: &str) {
        let event = Event { action: Event::ACCESS, resource, outcome: Outcome::Denied, error: None, client_id: None };
        self.record(event, &|| json!({"operation": operation}));
    }

    /// Records an event. `details` is called only if the limits admit the line.
    pub fn record(&self, event: Event<'_>, details: &dyn Fn() -> Value) {
        let (via, address) = match self.browser.get() {
            Some(browser) => (&Via::Console, Some(*browser)),
            None => (&self.via, self.address),
        };
        let kind = Kind::of(&event);
        let client = BuildHasherDefault::<DefaultHasher>::new().hash_one((via, address, &self.principal));
        self.log.append(kind, client, |mut fields| {
            let (via, listener) = match via {
                Via::Protocol(listener) => ("protocol", Some(&**listener)),
                Via::Console => ("console", None),
                Via::Registry => ("registry", None),
                Via::Rest => ("rest", None),
                Via::Node => ("node", None),
            };
            fields["action"] = event.action.into();
            fields["resource_type"] = event.resource.0.into();
            fields["resource"] = event.resource.1.into();
            fields["outcome"] = event.outcome.name().into();
            fields["error"] = event.error.into();
            fields["principal"] = self.principal.as_deref().into();
            fields["address"] = address.map(|address| address.to_string()).into();
            fields["via"] = via.into();
            fields["listener"] = listener.into();
            fields["client_id"] = event.client_id.into();
            let fits = |it: &Value| !kind.is_rate_limited() || it.to_string().len() <= MAX_FAILURE_DETAILS_BYTES;
            fields["details"] = Some(details()).filter(fits).into();
            fields
        });
    }
}

impl DenialObserver for Actor {
    fn denied(&self, operation: Operation, resource: ResourceType, name: &str) {
        if !self.is_in_audited_request.load(Ordering::Relaxed) {
            self.access_denied((names::resource_type(resource as i8), name), names::operation(operation as i8));
        }
    }
}
