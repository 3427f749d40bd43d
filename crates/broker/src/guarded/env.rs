//! The node's environment without its disk and its own connections.

use std::sync::Arc;

use milena_api::Guarded;
use milena_config::BrokerConfig;
use milena_io::{Clock, Rng};
use milena_memory::{Share, Use};
use milena_metrics::Collector;
use milena_runtime::Env;

use crate::listeners;

#[derive(Clone)]
pub(crate) struct GuardedEnv(Env);

impl Guarded for GuardedEnv {}

impl GuardedEnv {
    pub(crate) fn new(env: Env) -> Self {
        Self(env)
    }

    pub(crate) fn clock(&self) -> Arc<dyn Clock> {
        Arc::clone(self.0.clock())
    }

    pub(crate) fn memory(&self, purpose: Use) -> &Share {
        self.0.memory(purpose)
    }

    pub(crate) fn random_seed(&self) -> u64 {
        self.0.rng().next_u64()
    }

    /// Exports a collector's metrics for as long as it lives.
    pub(crate) fn register<T: Collector>(&self, collector: T) -> Arc<T> {
        self.0.metrics().register(Arc::new(collector))
    }

    /// Checks that the listeners which `new` adds can be opened, and that the stores of the `changed` keys can be loaded.
    pub(crate) fn check_listeners(
        &self,
        old: &BrokerConfig,
        new: &BrokerConfig,
        changed: &[&str],
    ) -> Result<(), String> {
        let check = || {
            listeners::check_added(old, new, &self.0).map_err(|error| error.to_string())?;
            self.0.security().validate(&new.effective().iter().collect(), changed).map_err(|error| error.to_string())
        };
        check().map_err(|error| {
            let Some(name) = quotable_reference(new) else { return error };
            tracing::warn!("rejected a config change: {error}");
            format!(
                "A listener cannot use these settings. The broker logs the cause, which may quote the value of {name}"
            )
        })
    }
}

/// A dynamic setting with a provider's text that a listener's error may quote. A client must not read files that way.
fn quotable_reference(config: &BrokerConfig) -> Option<&String> {
    let resolved =
        config.dynamic().broker.iter().filter(|(name, written)| config.effective().get(*name) != Some(written));
    let is_quotable =
        |name: &&String| ["store.location", "store.type", "jaas.config"].iter().any(|it| name.ends_with(it));
    resolved.map(|(name, _)| name).find(is_quotable)
}
