//! Keeps the listeners' credentials, stores and SASL keys current. Nodes of every role have the metadata log, and a
//! change is applied before the broker sees it or its request gets a response.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use milena_config::BrokerConfig;
use milena_config::dynamic::{is_security, listener_base};
use milena_controller::with_overrides;
use milena_metadata::{ConfigMap, ConfigResource, Image, Revoked, Update};
use milena_quorum::MetadataLog;
use milena_runtime::{Env, Fatal, Task};
use milena_security::sasl::{ScramAccount, ScramCredential, ScramName, TokenSecret};
use milena_security::{CertificateProblem, Properties, SecurityError, Severity, Target};

use crate::certificates::Certificates;
use crate::controller::ControllerTaskError;

/// How often the files of the stores are read for changes.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);
const UNRESOLVED: &str = "its reference cannot be resolved; restore the provider and the file that it names";

pub(super) struct SecurityUpdater {
    env: Env,
    /// The static config.
    config: BrokerConfig,
    /// False for the only voter, whose log is complete and whose broker may open listeners before the first round.
    may_start_behind: bool,
    has_caught_up: bool,
    /// The image whose credentials are valid until the log has caught up.
    unconfirmed: Option<Image>,
    /// The dynamic TLS and SASL settings that were applied last.
    dynamic: ConfigMap,
    certificates: Arc<Certificates>,
    /// `None` while no listener has TLS or SASL. Ends when it is dropped.
    watcher: Option<Task>,
}

impl SecurityUpdater {
    pub(super) fn start(env: &Env, config: &BrokerConfig, log: &MetadataLog) -> Result<Self, ControllerTaskError> {
        let mut updater = Self {
            env: env.clone(),
            config: config.clone(),
            may_start_behind: !log.is_only_voter(),
            has_caught_up: false,
            unconfirmed: None,
            dynamic: ConfigMap::new(),
            certificates: Certificates::start(env, config),
            watcher: None,
        };
        if env.security().specs().next().is_none() && !updater.certificates.has_stores() {
            return Ok(updater);
        }
        updater.watch().map_err(ControllerTaskError::Thread)?;
        let image = log.unconfirmed_image();
        // Nodes must authenticate to each other before they can learn what is committed.
        updater.set_credentials(&image);
        updater.restore(&image)?;
        updater.check_certificates(&image)?;
        updater.unconfirmed = Some(image);
        log_warnings(env);
        Ok(updater)
    }

    fn restore(&mut self, image: &Image) -> Result<(), ControllerTaskError> {
        let Some(settings) = self.store_settings(image) else { return Ok(()) };
        settings.and_then(|settings| self.env.security().restore(&settings)).map_err(ControllerTaskError::Stores)
    }

    /// Runs once the dynamic stores are loaded, because the static ones that they replace may have expired.
    fn check_certificates(&self, image: &Image) -> Result<(), ControllerTaskError> {
        let has_other_brokers = image.cluster().brokers().any(|broker| broker.id != self.config.node_id());
        for spec in self.env.security().specs() {
            let Some(CertificateProblem { severity, error }) = take_problem(&self.env, &spec.name) else { continue };
            let has_peers = self.may_start_behind || (spec.target == Some(Target::Broker) && has_other_brokers);
            if severity == Severity::Certain && has_peers {
                return Err(ControllerTaskError::Certificate(spec.name, error));
            }
            tracing::warn!("listener {}: {error}", spec.name);
        }
        Ok(())
    }

    fn watch(&mut self) -> io::Result<()> {
        let watched = self.env.clone();
        let certificates = Arc::clone(&self.certificates);
        let watcher = self.env.spawn("security", |shutdown| async move {
            while shutdown.sleep(WATCH_INTERVAL).await {
                watched.reload_stores(None);
                certificates.check();
                log_warnings(&watched);
                for error in watched.security().refresh_keys() {
                    tracing::warn!("keeping the previous keys for SASL: {error}");
                }
            }
        });
        watcher.map(|task| self.watcher = Some(task))
    }

    /// Follows the log after it has loaded `updates`.
    pub(super) fn follow(&mut self, log: &MetadataLog, updates: &[Update]) {
        let is_first = log.has_caught_up() && !std::mem::replace(&mut self.has_caught_up, true);
        if !is_first && updates.is_empty() {
            return;
        }
        let own = ConfigResource::broker(self.config.node_id());
        if self.watcher.is_none() {
            let is_dynamic = |key: &&str| log.image().configs().value(&own, key).is_some();
            if !["listeners", "listener.security.protocol.map"].iter().any(is_dynamic) {
                return;
            }
            if let Err(error) = self.watch() {
                tracing::error!("cannot start the thread that reloads TLS stores: {error}");
            }
        }
        self.set_credentials(log.image());
        let missed = self.unconfirmed.take().map(|unconfirmed| Revoked::between(&unconfirmed, log.image()));
        for revoked in missed.iter().chain(updates.iter().map(|update| &update.loaded.delta.revoked)) {
            self.env.security().revoke(&revoked.credentials, &revoked.tokens);
        }

        if is_first && self.may_start_behind && self.dynamic != self.dynamic_in(log.image()) {
            if let Err(error) = self.restore(log.image()) {
                self.env.fatal().report(Fatal::Quorum { reason: error.to_string() });
            }
        } else if (is_first || updates.iter().any(|it| it.loaded.delta.configs.contains(&own)))
            && let Some(settings) = self.store_settings(log.image())
        {
            match settings {
                Ok(settings) => self.env.reload_stores(Some(&settings)),
                Err(error) => tracing::warn!("keeping the previous TLS stores: {error}"),
            }
        }
    }

    /// The node's settings, if dynamic ones concern TLS or SASL now or did before. Otherwise this thread reads no store.
    fn store_settings(&mut self, image: &Image) -> Option<Result<Properties, SecurityError>> {
        let had_before = !self.dynamic.is_empty();
        self.dynamic = self.dynamic_in(image);
        (had_before || !self.dynamic.is_empty()).then(|| {
            let config = with_overrides(&self.config, image);
            // The static value is no substitute for a dropped one, because it may trust more.
            let mut dropped = self.dynamic.iter().filter(|(key, _)| !config.dynamic().broker.contains_key(*key));
            match dropped.find(|(_, value)| value.contains("${")) {
                Some((key, _)) => Err(SecurityError { key: key.clone(), reason: UNRESOLVED.to_owned() }),
                None => Ok(config.effective().iter().collect()),
            }
        })
    }

    fn dynamic_in(&self, image: &Image) -> ConfigMap {
        let own = image.configs().get(&ConfigResource::broker(self.config.node_id()));
        let mut own = own.map(|own| ConfigMap::clone(own)).unwrap_or_default();
        own.retain(|key, _| is_security(listener_base(key).unwrap_or(key)));
        own
    }

    fn set_credentials(&self, image: &Image) {
        let (credentials, tokens) = (image.scram().clone(), image.delegation_tokens().clone());
        let secret = TokenSecret::new(self.config.delegation_token_secret_key());
        self.env.security().set_credentials(Box::new(move |mechanism, name| match name {
            ScramName::User(user) => {
                let milena_metadata::ScramCredential { salt, stored_key, server_key, iterations } =
                    credentials.get(mechanism.id(), user)?.as_ref().clone();
                Some(ScramAccount::User(ScramCredential { salt, stored_key, server_key, iterations }))
            }
            ScramName::Token(id) => {
                let token = tokens.get(id)?;
                let expiry = Duration::from_millis(token.expires_at().try_into().ok()?);
                Some(ScramAccount::Token {
                    owner: token.owner.strip_prefix("User:")?.to_owned(),
                    hmac: secret.as_ref()?.hmac(id),
                    remaining: expiry.checked_sub(std::time::UNIX_EPOCH.elapsed().ok()?)?,
                })
            }
        }));
    }
}

fn take_problem(env: &Env, listener: &str) -> Option<CertificateProblem> {
    env.security().listener(listener).ok()??.take_problem()
}

/// Logs the warnings of the listeners that were loaded since the last call.
fn log_warnings(env: &Env) {
    for spec in env.security().specs() {
        if let Some(problem) = take_problem(env, &spec.name) {
            tracing::warn!("listener {}: {}", spec.name, problem.error);
        }
        if let Some(warning) =
            env.security().listener(&spec.name).ok().flatten().and_then(|it| it.sasl()?.take_warning())
        {
            tracing::warn!("listener {}: {warning}", spec.name);
        }
    }
}
