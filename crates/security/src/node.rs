//! The security of all listeners of a node.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::client::ClientSecurity;
use crate::listener::{ListenerSpec, SecuredListener, Target};
use crate::properties::{Properties, Protocol, SecurityError};
use crate::sasl::ScramLookup;

/// The listeners that are not PLAINTEXT. One with invalid settings keeps its error, so it is never taken for PLAINTEXT.
#[derive(Default)]
pub struct NodeSecurity {
    listeners: Vec<(ListenerSpec, Result<SecuredListener, SecurityError>)>,
    credentials: Arc<Mutex<Option<Box<ScramLookup>>>>,
}

impl NodeSecurity {
    /// Loads the listeners with the node's settings.
    pub fn new(specs: Vec<ListenerSpec>, properties: &Properties) -> Self {
        let mut node = Self::default();
        let current = Arc::clone(&node.credentials);
        let lookup: Arc<ScramLookup> = Arc::new(move |mechanism, user| current.lock().as_ref()?(mechanism, user));
        for spec in specs.into_iter().filter(|spec| spec.protocol != Protocol::default()) {
            node.listeners.push((spec.clone(), SecuredListener::new(spec, properties, Arc::clone(&lookup))));
        }
        node
    }

    /// The listeners that are not PLAINTEXT.
    pub fn specs(&self) -> impl Iterator<Item = &ListenerSpec> {
        self.listeners.iter().map(|(spec, _)| spec)
    }

    /// The listener of this name; `None` for PLAINTEXT.
    ///
    /// # Errors
    /// When its settings are invalid.
    pub fn listener(&self, name: &str) -> Result<Option<&SecuredListener>, SecurityError> {
        self.find(|spec| spec.name == name)
    }

    /// The security for the next connection to `target`.
    ///
    /// # Errors
    /// When its settings are invalid.
    pub fn client(&self, target: Target) -> Result<ClientSecurity, SecurityError> {
        self.find(|spec| spec.target == Some(target))?.map_or(Ok(ClientSecurity::default()), SecuredListener::client)
    }

    fn find(&self, is_wanted: impl Fn(&ListenerSpec) -> bool) -> Result<Option<&SecuredListener>, SecurityError> {
        let found = self.listeners.iter().find(|(spec, _)| is_wanted(spec));
        found.map(|(_, listener)| listener.as_ref().map_err(Clone::clone)).transpose()
    }

    /// Replaces the SCRAM credentials. There are none at first.
    pub fn set_credentials(&self, lookup: Box<ScramLookup>) {
        *self.credentials.lock() = Some(lookup);
    }

    /// Checks new settings of the node, for the listeners whose stores the `changed` keys belong to.
    ///
    /// # Errors
    /// When [`reload`](Self::reload) would reject the stores.
    pub fn validate(&self, properties: &Properties, changed: &[&str]) -> Result<(), SecurityError> {
        self.with_tls().try_for_each(|(name, listener)| {
            let prefix = format!("listener.name.{}.ssl.", name.to_lowercase());
            if changed.iter().any(|key| key.starts_with(&prefix)) { listener.validate(properties) } else { Ok(()) }
        })
    }

    /// Loads the stores of a starting node whose `properties` include the dynamic ones.
    ///
    /// # Errors
    /// When they cannot be used. The static stores are no substitute, because they may trust more.
    pub fn restore(&self, properties: &Properties) -> Result<(), SecurityError> {
        self.with_tls().try_for_each(|(_, listener)| listener.restore(properties))
    }

    /// Loads the stores whose files have changed, or whose settings differ in `properties`. Returns the outcome by
    /// listener. After an error, the listener keeps its stores.
    pub fn reload(&self, properties: Option<&Properties>) -> Vec<(&str, Result<(), SecurityError>)> {
        self.with_tls().filter_map(|(name, listener)| Some((name, listener.reload(properties)?))).collect()
    }

    /// Fetches the keys for OAUTHBEARER that are due, and returns the failures. It blocks.
    pub fn refresh_keys(&self) -> Vec<SecurityError> {
        self.listeners.iter().filter_map(|(_, listener)| listener.as_ref().ok()?.sasl()?.refresh_keys().err()).collect()
    }

    fn with_tls(&self) -> impl Iterator<Item = (&str, &SecuredListener)> {
        let with_tls = self.listeners.iter().filter(|(spec, _)| spec.protocol.tls);
        with_tls.filter_map(|(spec, listener)| Some((&*spec.name, listener.as_ref().ok()?)))
    }
}
