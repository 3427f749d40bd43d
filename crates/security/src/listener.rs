//! The security of one listener: for the connections that it accepts, and for those that the node opens to the same
//! listener of other nodes.

mod roles;

use std::collections::BTreeSet;
use std::sync::Arc;

use aws_lc_rs::digest;
use parking_lot::Mutex;
use rustls::ClientConfig;

use crate::certificate::Certificate;
use crate::client::ClientSecurity;
use crate::expiry::UsedCertificate;
use crate::properties::{Properties, Protocol, SecurityError, read_file};
use crate::sasl::{Accounts, Login, SaslServer};
use crate::store::{KEYSTORE, STORE_KEYS, Stores, TRUSTSTORE, key_setting};
use crate::tls::{ServerTls, client_config};
pub use roles::{CertificateProblem, Severity};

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
    /// Keeps the key store for the identity provider among the node's certificates.
    pub(crate) provider_stores: Option<Arc<Self>>,
}

#[derive(Default, Clone)]
struct Tls {
    server: Option<Arc<ServerTls>>,
    /// An error does not stop a node that is the whole cluster.
    client: Option<Result<Arc<ClientConfig>, SecurityError>>,
    /// The client that ignores host names, if the node has both roles.
    probe: Option<Arc<ClientConfig>>,
    /// Those of all keys.
    certificates: Vec<Certificate>,
    used: Vec<UsedCertificate>,
    problem: Option<CertificateProblem>,
    is_problem_taken: bool,
}

impl Tls {
    /// A handshake with a node that has the stores of `peer`.
    fn connect(&self, peer: &Self) -> Option<Result<(), rustls::Error>> {
        Some(roles::handshake(self.probe.as_ref()?, &peer.server.as_ref()?.config))
    }

    /// Rejects a renewal after which peers would reject the node. A problem that the node has already is no obstacle.
    fn check_roles(&self, old: &Self) -> Result<(), SecurityError> {
        let tolerated = old.problem.as_ref().map_or(Severity::Possible, |problem| problem.severity);
        self.problem.clone().filter(|problem| problem.severity > tolerated).map_or(Ok(()), |problem| Err(problem.error))
    }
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
        let mut tls = Tls {
            server: server.transpose()?.map(Arc::new),
            client: self.target.map(|_| client_config(properties, &stores)),
            probe: self.target.filter(|_| self.accepts).and_then(|_| roles::probe(properties, &stores)),
            certificates: stores.identities.0.iter().map(|identity| identity.certificate.clone()).collect(),
            ..Tls::default()
        };
        tls.used = UsedCertificate::of_stores(&stores, tls.server.as_ref().is_some_and(|server| server.is_mutual));
        tls.problem = roles::check(self, properties, &stores, tls.connect(&tls));
        Ok(tls)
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
    pub fn new(spec: ListenerSpec, node: &Properties, accounts: Arc<Accounts>) -> Result<Self, SecurityError> {
        let properties = spec.scope(node);
        properties.check_class("principal.builder.class", &["authenticator.DefaultKafkaPrincipalBuilder"])?;
        // Taken first, so that a change during the load causes another.
        let fingerprint = fingerprint(&properties);
        let tls = if spec.protocol.tls { spec.load_tls(&properties)? } else { Tls::default() };
        let sasl = (spec.protocol.sasl && spec.accepts).then(|| SaslServer::new(&properties, &spec.name, accounts));
        let sasl = sasl.transpose()?;
        let login = spec.login(&properties, sasl.as_ref());
        let own_login = login.as_ref().ok().and_then(Option::as_deref);
        let sasl = sasl.map(|server| Arc::new(server.with_own_login(own_login)));
        let source = Mutex::new(Source { properties, fingerprint, should_retry: false });
        Ok(Self { spec, sasl, login, tls: Mutex::new(tls), source, provider_stores: None })
    }

    /// The TLS configuration for the next accepted connection.
    pub fn tls(&self) -> Option<Arc<ServerTls>> {
        self.tls.lock().server.clone()
    }

    /// The certificates that the listener depends on.
    pub fn certificates(&self) -> Vec<UsedCertificate> {
        self.tls.lock().used.clone()
    }

    /// Loads the stores of [`NodeSecurity::observe`](crate::NodeSecurity::observe) if their files have changed.
    pub fn follow_files(&self) {
        // The component that uses the stores reports an error.
        _ = self.reload(None);
    }

    /// Why peers may reject the node's certificate. It is returned once for each version of the stores.
    pub fn take_problem(&self) -> Option<CertificateProblem> {
        let mut tls = self.tls.lock();
        let was_taken = std::mem::replace(&mut tls.is_problem_taken, true);
        tls.problem.clone().filter(|_| !was_taken)
    }

    /// The SASL settings for accepted connections.
    pub fn sasl(&self) -> Option<&Arc<SaslServer>> {
        self.sasl.as_ref()
    }

    /// The security for the next connection to another node.
    ///
    /// # Errors
    /// When the node has no valid login, or trusts no authority.
    pub fn client(&self) -> Result<ClientSecurity, SecurityError> {
        Ok(ClientSecurity { tls: self.tls.lock().client.clone().transpose()?, login: self.login.clone()? })
    }

    /// Checks the stores that the node's new settings name.
    pub(crate) fn validate(&self, node: &Properties) -> Result<(), SecurityError> {
        let properties = self.source.lock().properties.with_keys_of(&self.spec.scope(node), &STORE_KEYS);
        let old = self.tls.lock().clone();
        let new = self.load_replacement(&properties, &old)?;
        new.check_roles(&old)?;
        let connects = |client: &Tls, server| client.connect(server) == Some(Ok(()));
        let needs_old_peers = self.spec.target == Some(Target::Broker) && connects(&old, &old);
        if needs_old_peers && !(connects(&old, &new) && connects(&new, &old)) {
            let reason = "brokers with the previous stores could not connect; first let all trust both CAs";
            return Err(properties.error(key_setting(&properties), reason));
        }
        Ok(())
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
        let old = self.tls.lock().clone();
        let loaded = self.load_replacement(&source.properties, &old);
        // A certificate of the chain may not be valid yet.
        source.should_retry = loaded.as_ref().is_ok_and(|new| new.check_roles(&old).is_err());
        let outcome = loaded.and_then(|new| new.check_roles(&old).map(|()| *self.tls.lock() = new));
        (has_changed || outcome.is_ok()).then_some(outcome)
    }

    /// As in Kafka, new stores must keep the names that clients and ACLs rely on.
    fn load_replacement(&self, properties: &Properties, old: &Tls) -> Result<Tls, SecurityError> {
        let new = self.spec.load_tls(properties)?;
        if let (Some(Ok(_)), Some(Err(error))) = (&old.client, &new.client) {
            return Err(error.clone());
        }
        if new.certificates.is_empty() && !old.certificates.is_empty() && properties.get(KEYSTORE).is_some() {
            return Err(properties.error(KEYSTORE, "it has no private key"));
        }
        if !self.spec.accepts {
            return Ok(new);
        }
        let [before, after] = [old, &new].map(|tls| {
            let subjects = tls.certificates.iter().map(|it| it.subject.as_str()).collect::<BTreeSet<_>>();
            Vec::from_iter(subjects).join("; ")
        });
        let mut names = old.certificates.iter().flat_map(|it| &it.alternative_names);
        let lost = names.find(|name| new.certificates.iter().all(|it| !it.alternative_names.contains(*name)));
        let reason = if before.to_lowercase() != after.to_lowercase() && !properties.is_true("ssl.allow.dn.changes") {
            format!("the subject changes from {before:?} to {after:?} (ssl.allow.dn.changes)")
        } else if let Some(name) = lost.filter(|_| !properties.is_true("ssl.allow.san.changes")) {
            format!("the new certificate lacks the name {name} (ssl.allow.san.changes)")
        } else {
            return Ok(new);
        };
        Err(properties.error(key_setting(properties), reason))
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
