//! The security of all listeners of a node.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use crate::client::ClientSecurity;
use crate::expiry::UsedCertificate;
use crate::listener::{ListenerSpec, SecuredListener, Target};
use crate::properties::{Properties, Protocol, SecurityError};
use crate::sasl::{Accounts, ScramLookup};
use crate::store::key_setting;

type Entry = (ListenerSpec, Result<Arc<SecuredListener>, SecurityError>);

/// The listeners that are not PLAINTEXT. One with invalid settings keeps its error, so it is never taken for PLAINTEXT.
#[derive(Default)]
pub struct NodeSecurity {
    listeners: Mutex<Vec<Entry>>,
    accounts: Arc<Accounts>,
    /// The newest settings of a reload, because a listener may be inserted later with older ones. Locked during a reload.
    latest: Mutex<Option<Properties>>,
    observed: Mutex<Vec<(String, Weak<SecuredListener>)>>,
}

impl NodeSecurity {
    /// Loads the listeners with the node's settings, and waits for their identity providers.
    pub fn new(specs: Vec<ListenerSpec>, properties: &Properties) -> Self {
        crate::jvm::include_server_options();
        let node = Self::default();
        let secured = specs.into_iter().filter(|spec| spec.protocol != Protocol::default());
        *node.listeners.lock() = secured.map(|spec| (spec.clone(), node.load(spec, properties))).collect();
        for (_, listener) in node.listeners.lock().iter_mut() {
            if let Some(error) = listener.as_ref().ok().and_then(|it| it.sasl()?.wait_for_keys(Duration::MAX).err()) {
                *listener = Err(error);
            }
        }
        node
    }

    fn load(&self, spec: ListenerSpec, properties: &Properties) -> Result<Arc<SecuredListener>, SecurityError> {
        let name = format!("OAuth {}", spec.name);
        let mut listener = SecuredListener::new(spec, properties, Arc::clone(&self.accounts))?;
        let options = listener.sasl().and_then(|sasl| sasl.provider_options.as_ref());
        listener.provider_stores = options.and_then(|options| self.observe(&name, false, options));
        Ok(Arc::new(listener))
    }

    /// Loads a listener in place of one with its name. Open connections keep the old one.
    ///
    /// # Errors
    /// When its settings are invalid. Nothing has changed then.
    pub fn insert(&self, spec: ListenerSpec, properties: &Properties) -> Result<(), SecurityError> {
        let loaded = (spec.protocol != Protocol::default()).then(|| self.load(spec.clone(), properties)).transpose()?;
        let mut listeners = self.listeners.lock();
        listeners.retain(|(other, _)| other.name != spec.name);
        listeners.extend(loaded.map(|listener| (spec, Ok(listener))));
        Ok(())
    }

    /// Adds the stores of another component, such as a mirror, to the [`certificates`](Self::certificates) for as long as
    /// the result lives. `None` if they have no key, or cannot be used.
    pub fn observe(&self, name: &str, accepts: bool, properties: &Properties) -> Option<Arc<SecuredListener>> {
        if !accepts && properties.get(key_setting(properties)).is_none() {
            return None;
        }
        let protocol = Protocol { tls: true, sasl: false };
        let stores =
            self.load(ListenerSpec { name: name.to_owned(), protocol, accepts, target: None }, properties).ok()?;

        let mut observed = self.observed.lock();
        observed.retain(|(_, stores)| stores.strong_count() > 0);
        observed.push((name.to_owned(), Arc::downgrade(&stores)));
        Some(stores)
    }

    /// The certificates that the node depends on, each with the name of its listener or component. It reads no file.
    pub fn certificates(&self) -> Vec<(String, UsedCertificate)> {
        let mut all = Vec::new();
        for (name, stores) in self.with_tls().chain(self.observed()) {
            all.extend(stores.certificates().into_iter().map(|certificate| (name.clone(), certificate)));
        }
        all
    }

    /// Loads the [observed](Self::observe) stores whose files have changed.
    pub fn follow_observed(&self) {
        self.observed().for_each(|(_, stores)| stores.follow_files());
    }

    fn observed(&self) -> impl Iterator<Item = (String, Arc<SecuredListener>)> {
        self.observed.lock().clone().into_iter().filter_map(|(name, stores)| Some((name, stores.upgrade()?)))
    }

    /// Unloads a listener that is closed.
    pub fn remove(&self, name: &str) {
        self.listeners.lock().retain(|(spec, _)| spec.name != name);
    }

    /// The listeners that are not PLAINTEXT.
    pub fn specs(&self) -> impl Iterator<Item = ListenerSpec> {
        self.listeners.lock().clone().into_iter().map(|(spec, _)| spec)
    }

    /// The listener of this name; `None` for PLAINTEXT.
    ///
    /// # Errors
    /// When its settings are invalid.
    pub fn listener(&self, name: &str) -> Result<Option<Arc<SecuredListener>>, SecurityError> {
        self.find(|spec| spec.name == name)
    }

    /// The security for the next connection to `target`.
    ///
    /// # Errors
    /// When its settings are invalid.
    pub fn client(&self, target: Target) -> Result<ClientSecurity, SecurityError> {
        self.find(|spec| spec.target == Some(target))?.map_or(Ok(ClientSecurity::default()), |it| it.client())
    }

    fn find(&self, is_wanted: impl Fn(&ListenerSpec) -> bool) -> Result<Option<Arc<SecuredListener>>, SecurityError> {
        self.listeners.lock().iter().find(|(spec, _)| is_wanted(spec)).map(|(_, it)| it.clone()).transpose()
    }

    /// Replaces the SCRAM credentials. There are none at first.
    pub fn set_credentials(&self, lookup: Box<ScramLookup>) {
        self.accounts.set(lookup);
    }

    /// Ends the sessions and the logins in progress of these SCRAM credentials, by mechanism and user, and of these tokens.
    /// The credentials must have been replaced before.
    pub fn revoke(&self, credentials: &BTreeSet<(i8, String)>, tokens: &BTreeSet<String>) {
        self.accounts.revoke(credentials, tokens);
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

    /// Loads the listeners of a starting node again, now that its `properties` include the dynamic ones.
    ///
    /// # Errors
    /// When they cannot be used. The static settings are no substitute, because they may trust more.
    pub fn restore(&self, properties: &Properties) -> Result<(), SecurityError> {
        self.valid().try_for_each(|(spec, _)| self.insert(spec, properties))
    }

    /// Loads the stores whose files have changed, or whose settings differ in `properties`. Returns the outcome by
    /// listener. After an error, the listener keeps its stores.
    pub fn reload(&self, properties: Option<&Properties>) -> Vec<(String, Result<(), SecurityError>)> {
        let mut latest = self.latest.lock();
        if properties.is_some() {
            *latest = properties.cloned();
        }
        self.with_tls().filter_map(|(name, listener)| Some((name, listener.reload(latest.as_ref())?))).collect()
    }

    /// Waits up to `limit` for each fetch of OAUTHBEARER keys. [`insert`](Self::insert) and [`restore`](Self::restore) only start it.
    ///
    /// # Errors
    /// When one has failed or has not ended.
    pub fn wait_for_keys(&self, limit: Duration) -> Result<(), SecurityError> {
        self.valid().try_for_each(|(_, listener)| listener.sasl().map_or(Ok(()), |sasl| sasl.wait_for_keys(limit)))
    }

    /// Reloads the SASL keys that are due, without waiting for a provider. Returns the failures since the last call.
    pub fn refresh_keys(&self) -> Vec<SecurityError> {
        self.valid().filter_map(|(_, listener)| listener.sasl()?.refresh_keys().err()).collect()
    }

    fn with_tls(&self) -> impl Iterator<Item = (String, Arc<SecuredListener>)> {
        self.valid().filter(|(spec, _)| spec.protocol.tls).map(|(spec, listener)| (spec.name, listener))
    }

    /// A copy, so that the lock is not held while files are read.
    fn valid(&self) -> impl Iterator<Item = (ListenerSpec, Arc<SecuredListener>)> {
        self.listeners.lock().clone().into_iter().filter_map(|(spec, listener)| Some((spec, listener.ok()?)))
    }
}
