//! Keeps the listeners' credentials, stores and OAuth keys current. Nodes of every role have the metadata log, and a
//! change is applied before the broker sees it or its request gets a response.

use std::io;
use std::time::Duration;

use milena_config::BrokerConfig;
use milena_controller::with_overrides;
use milena_metadata::{ConfigResource, Image, Update};
use milena_quorum::MetadataLog;
use milena_runtime::{Env, Task};
use milena_security::sasl::ScramCredential;

/// How often the files of the stores are read for changes.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct SecurityUpdater {
    env: Env,
    /// The static config.
    config: BrokerConfig,
    has_caught_up: bool,
    /// Ends when it is dropped.
    _watcher: Task,
}

impl SecurityUpdater {
    /// Returns `None` if all listeners are PLAINTEXT.
    pub(super) fn start(env: &Env, config: &BrokerConfig, log: &MetadataLog) -> io::Result<Option<Self>> {
        if env.security().specs().next().is_none() {
            return Ok(None);
        }
        let watched = env.clone();
        let _watcher = env.spawn("security", |shutdown| async move {
            while shutdown.sleep(WATCH_INTERVAL).await {
                watched.reload_stores(None);
                for error in watched.security().refresh_keys() {
                    tracing::warn!("keeping the previous keys for OAUTHBEARER: {error}");
                }
            }
        })?;
        let updater = Self { env: env.clone(), config: config.clone(), has_caught_up: false, _watcher };
        // Nodes must authenticate to each other before they can learn what is committed.
        updater.apply(&log.unconfirmed_image(), true);
        Ok(Some(updater))
    }

    /// Follows the log after it has loaded `updates`.
    pub(super) fn follow(&mut self, log: &MetadataLog, updates: &[Update]) {
        let is_first = log.has_caught_up() && !std::mem::replace(&mut self.has_caught_up, true);
        if is_first || !updates.is_empty() {
            let own = ConfigResource::broker(self.config.node_id());
            self.apply(log.image(), is_first || updates.iter().any(|it| it.loaded.delta.configs.contains(&own)));
        }
    }

    fn apply(&self, image: &Image, has_new_settings: bool) {
        let credentials = image.scram().clone();
        self.env.security().set_credentials(Box::new(move |mechanism, user| {
            let milena_metadata::ScramCredential { salt, stored_key, server_key, iterations } =
                credentials.get(mechanism.id(), user)?.as_ref().clone();
            Some(ScramCredential { salt, stored_key, server_key, iterations })
        }));
        if has_new_settings {
            self.env.reload_stores(Some(&with_overrides(&self.config, image).effective().iter().collect()));
        }
    }
}
