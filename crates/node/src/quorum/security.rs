//! Keeps the listeners' credentials, stores and OAuth keys current. Nodes of every role have the metadata log, and a
//! change is applied before the broker sees it or its request gets a response.

use std::time::Duration;

use milena_config::BrokerConfig;
use milena_controller::with_overrides;
use milena_metadata::{ConfigResource, Image, Update};
use milena_quorum::MetadataLog;
use milena_runtime::{Env, Task};
use milena_security::Properties;
use milena_security::sasl::ScramCredential;

use crate::controller::ControllerTaskError;

/// How often the files of the stores are read for changes.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct SecurityUpdater {
    env: Env,
    /// The static config.
    config: BrokerConfig,
    has_caught_up: bool,
    has_dynamic_stores: bool,
    /// Ends when it is dropped.
    _watcher: Task,
}

impl SecurityUpdater {
    /// Returns `None` if all listeners are PLAINTEXT.
    pub(super) fn start(
        env: &Env,
        config: &BrokerConfig,
        log: &MetadataLog,
    ) -> Result<Option<Self>, ControllerTaskError> {
        if env.security().specs().next().is_none() {
            return Ok(None);
        }
        let watched = env.clone();
        let watcher = env.spawn("security", |shutdown| async move {
            while shutdown.sleep(WATCH_INTERVAL).await {
                watched.reload_stores(None);
                for error in watched.security().refresh_keys() {
                    tracing::warn!("keeping the previous keys for OAUTHBEARER: {error}");
                }
            }
        });
        let (_watcher, image) = (watcher.map_err(ControllerTaskError::Thread)?, log.unconfirmed_image());
        let mut updater = Self {
            env: env.clone(),
            config: config.clone(),
            has_caught_up: false,
            has_dynamic_stores: false,
            _watcher,
        };
        // Nodes must authenticate to each other before they can learn what is committed.
        updater.set_credentials(&image);
        if let Some(settings) = updater.store_settings(&image) {
            env.security().restore(&settings).map_err(ControllerTaskError::Stores)?;
        }
        Ok(Some(updater))
    }

    /// Follows the log after it has loaded `updates`.
    pub(super) fn follow(&mut self, log: &MetadataLog, updates: &[Update]) {
        let is_first = log.has_caught_up() && !std::mem::replace(&mut self.has_caught_up, true);
        if !is_first && updates.is_empty() {
            return;
        }
        self.set_credentials(log.image());
        let own = ConfigResource::broker(self.config.node_id());
        if (is_first || updates.iter().any(|it| it.loaded.delta.configs.contains(&own)))
            && let Some(settings) = self.store_settings(log.image())
        {
            self.env.reload_stores(Some(&settings));
        }
    }

    /// The node's settings, if dynamic ones concern TLS now or did before. Otherwise this thread reads no store.
    fn store_settings(&mut self, image: &Image) -> Option<Properties> {
        let own = image.configs().get(&ConfigResource::broker(self.config.node_id()));
        let has_now = own.is_some_and(|own| own.keys().any(|key| key.contains(".ssl.")));
        let had_before = std::mem::replace(&mut self.has_dynamic_stores, has_now);
        (has_now || had_before).then(|| with_overrides(&self.config, image).effective().iter().collect())
    }

    fn set_credentials(&self, image: &Image) {
        let credentials = image.scram().clone();
        self.env.security().set_credentials(Box::new(move |mechanism, user| {
            let milena_metadata::ScramCredential { salt, stored_key, server_key, iterations } =
                credentials.get(mechanism.id(), user)?.as_ref().clone();
            Some(ScramCredential { salt, stored_key, server_key, iterations })
        }));
    }
}
