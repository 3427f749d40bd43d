//! The security of one listener: for the connections that it accepts, and for those that the node opens to the same
//! listener of other nodes.

use std::sync::Arc;

use aws_lc_rs::digest;
use parking_lot::Mutex;
use rustls::ClientConfig;

use crate::client::ClientSecurity;
use crate::properties::{Properties, Protocol, SecurityError, read_file};
use crate::sasl::{Login, SaslServer, ScramLookup};
use crate::store::{KEYSTORE, STORE_KEYS, Stores, TRUSTSTORE};
use crate::tls::{ServerTls, client_config, trusts_itself};

/// The only rejection that is retried, because the certificate may not be valid yet.
const UNTRUSTED: &str = "the trust store rejects the certificate, so nodes could not connect to each other";

/// The kind of node that a connection goes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// A broker, at the inter-broker listener.
    Broker,
    /// A controller, at the first controller listener.
    Controller,
}

/// How a node uses a listener.
#[derive(Debug, Clone)]
pub struct ListenerSpec {
    /// The listener's name.
    pub name: String,
    /// Its protocol.
    pub protocol: Protocol,
    /// Whether this node listens on it.
    pub accepts: bool,
    /// The nodes that this node reaches through it.
    pub target: Option<Target>,
}

/// A listener with TLS, SASL or both.
pub struct SecuredListener {
    spec: ListenerSpec,
    sasl: Option<Arc<SaslServer>>,
    login: Result<Option<Arc<Login>>, SecurityError>,
    tls: Mutex<Tls>,
    /// Held during a reload, so a reactor never takes it.
    source: Mutex<Source>,
}

#[derive(Default, Clone)]
struct Tls {
    server: Option<Arc<ServerTls>>,
    client: Option<Arc<ClientConfig>>,
    trusts_itself: bool,
}

/// The last attempt to load the stores.
struct Source {
    properties: Properties,
    fingerprint: Vec<u8>,
    should_retry: bool,
}

impl ListenerSpec {
    fn scope(&self, node: &Properties) -> Properties {
        node.scoped(&format!("listener.name.{}", self.name))
    }

    fn load_tls(&self, properties: &Properties) -> Result<Tls, SecurityError> {
        let stores = Stores::load(properties)?;
        let server = self.accepts.then(|| ServerTls::new(properties, &stores, self.protocol.sasl));
        Ok(Tls {
            server: server.transpose()?.map(Arc::new),
            client: self.target.map(|_| client_config(properties, &stores)).transpose()?,
            trusts_itself: self.accepts && self.target.is_some() && trusts_itself(&stores),
        })
    }

    fn login(&self, properties: &Properties, server: Option<&SaslServer>) -> Result<Option<Arc<Login>>, SecurityError> {
        let key = match self.target.filter(|_| self.protocol.sasl) {
            Some(Target::Broker) => "sasl.mechanism.inter.broker.protocol",
            Some(Target::Controller) => "sasl.mechanism.controller.protocol",
            None => return Ok(None),
        };
        let login = Login::new(properties, key, Some(&self.name))?;
        if server.is_some_and(|server| server.mechanisms().all(|enabled| enabled != login.mechanism)) {
            return Err(properties.error(key, format!("{} is not in sasl.enabled.mechanisms", login.mechanism)));
        }
        Ok(Some(Arc::new(login)))
    }
}

impl SecuredListener {
    /// Reads the stores and JAAS entries that the node's settings give the listener.
    ///
    /// # Errors
    /// The first setting that cannot be used. Only [`client`](Self::client) fails for the node's own login.
    pub fn new(spec: ListenerSpec, node: &Properties, credentials: Arc<ScramLookup>) -> Result<Self, SecurityError> {
        let properties = spec.scope(node);
        properties.check_class("principal.builder.class", &["authenticator.DefaultKafkaPrincipalBuilder"])?;
        // Taken first, so that a change during the load causes another.
        let fingerprint = fingerprint(&properties);
        let tls = if spec.protocol.tls { spec.load_tls(&properties)? } else { Tls::default() };
        let sasl = (spec.protocol.sasl && spec.accepts).then(|| SaslServer::new(&properties, &spec.name, credentials));
        let sasl = sasl.transpose()?.map(Arc::new);
        let login = spec.login(&properties, sasl.as_deref());
        let source = Mutex::new(Source { properties, fingerprint, should_retry: false });
        Ok(Self { spec, sasl, login, tls: Mutex::new(tls), source })
    }

    /// The TLS configuration for the next accepted connection.
    pub fn tls(&self) -> Option<Arc<ServerTls>> {
        self.tls.lock().server.clone()
    }

    /// The SASL settings for accepted connections.
    pub fn sasl(&self) -> Option<&Arc<SaslServer>> {
        self.sasl.as_ref()
    }

    /// The security for the next connection to another node.
    ///
    /// # Errors
    /// When the node has no valid login.
    pub fn client(&self) -> Result<ClientSecurity, SecurityError> {
        Ok(ClientSecurity { tls: self.tls.lock().client.clone(), login: self.login.clone()? })
    }

    /// Checks the stores that the node's new settings name.
    pub(crate) fn validate(&self, node: &Properties) -> Result<(), SecurityError> {
        let properties = self.source.lock().properties.with_keys_of(&self.spec.scope(node), &STORE_KEYS);
        self.load_replacement(&properties).map(drop)
    }

    /// Loads the stores if their settings or files have changed since the last attempt. A retry reports only success.
    pub(crate) fn reload(&self, node: Option<&Properties>) -> Option<Result<(), SecurityError>> {
        let mut source = self.source.lock();
        if let Some(node) = node {
            source.properties = source.properties.with_keys_of(&self.spec.scope(node), &STORE_KEYS);
        }
        let fingerprint = fingerprint(&source.properties);
        let has_changed = std::mem::replace(&mut source.fingerprint, fingerprint) != source.fingerprint;
        if !has_changed && !source.should_retry {
            return None;
        }
        let outcome = self.load_replacement(&source.properties).map(|tls| *self.tls.lock() = tls);
        source.should_retry = outcome.as_ref().is_err_and(|error| error.reason == UNTRUSTED);
        (has_changed || outcome.is_ok()).then_some(outcome)
    }

    /// As in Kafka, new stores must not lock out clients or other nodes.
    fn load_replacement(&self, properties: &Properties) -> Result<Tls, SecurityError> {
        let new = self.spec.load_tls(properties)?;
        let old = self.tls.lock().clone();
        let (Some(before), Some(after)) = (&old.server, &new.server) else { return Ok(new) };
        let (before, after) = (&before.certificate, &after.certificate);
        let lost = before.alternative_names.difference(&after.alternative_names).next();
        let is_renamed = before.subject.to_lowercase() != after.subject.to_lowercase();
        let reason = if is_renamed && !properties.is_true("ssl.allow.dn.changes") {
            format!("the subject changes from {:?} to {:?} (ssl.allow.dn.changes)", before.subject, after.subject)
        } else if let Some(name) = lost.filter(|_| !properties.is_true("ssl.allow.san.changes")) {
            format!("the new certificate lacks the name {name} (ssl.allow.san.changes)")
        } else if old.trusts_itself && !new.trusts_itself {
            UNTRUSTED.to_owned()
        } else {
            return Ok(new);
        };
        Err(properties.error(KEYSTORE, reason))
    }
}

/// A hash of the stores' settings and files. Modification times would miss a replaced symbolic link.
fn fingerprint(properties: &Properties) -> Vec<u8> {
    let values = STORE_KEYS.map(|key| properties.get(key).map(Vec::from));
    let files = [KEYSTORE, TRUSTSTORE].map(|key| read_file(properties.get(key)?).ok());
    let mut hash = digest::Context::new(&digest::SHA256);
    for part in values.into_iter().chain(files).map(Option::unwrap_or_default) {
        hash.update(&part.len().to_be_bytes());
        hash.update(&part);
    }
    hash.finish().as_ref().to_vec()
}
