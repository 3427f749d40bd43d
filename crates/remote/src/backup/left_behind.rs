//! The names of the state that a backup does not carry, so that the plan of a restore can list it. Values may be secret.

use std::collections::BTreeSet;

use milena_config::mirror::{self, Mirror};
use milena_config::{BrokerConfig, policy};
use milena_metadata::{ConfigResourceType, Image};
use milena_types::min_isr;
use serde::{Deserialize, Serialize};

const TRANSACTIONS_TOPIC: &str = "__transaction_state";

/// What a cluster had beside the content of its backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LeftBehind {
    /// The names of the topic policies, also of those in the writer's file.
    pub policies: BTreeSet<String>,
    /// The owners of delegation tokens.
    pub token_owners: BTreeSet<String>,
    /// The keys of the dynamic configs of all brokers.
    pub broker_configs: BTreeSet<String>,
    /// The names of the client metrics subscriptions.
    pub client_metrics: BTreeSet<String>,
    /// The names of the mirrors.
    pub mirrors: BTreeSet<String>,
    /// Whether a client has ever used a transactional id.
    pub has_transactions: bool,
}

impl LeftBehind {
    pub(super) fn new(image: &Image, config: &BrokerConfig) -> Self {
        let configs = image.configs();
        // The controller sets this default by itself, to its static value (KIP-966).
        let static_min_isr = config.statics().get(min_isr::KEY).map_or("1", String::as_str);
        let entries = configs.of_kind(ConfigResourceType::BROKER).flat_map(|configs| configs.iter());
        let chosen = entries.filter(|(key, value)| *key != min_isr::KEY || *value != static_min_isr);
        let is_hidden = |key: &str| mirror::is_key(key) || policy::is_key(key) || key == min_isr::ORIGIN_KEY;
        let broker_keys = chosen.map(|(key, _)| key).filter(|key| !is_hidden(key));

        let subscriptions = configs.iter().filter(|(resource, _)| resource.kind == ConfigResourceType::CLIENT_METRICS);
        Self {
            policies: config.policies().all().iter().map(|policy| policy.name.clone()).collect(),
            token_owners: image.delegation_tokens().iter().map(|(_, token)| token.owner.clone()).collect(),
            broker_configs: broker_keys.cloned().collect(),
            client_metrics: subscriptions.map(|(resource, _)| resource.name.clone()).collect(),
            mirrors: configs.cluster().into_iter().flat_map(|it| Mirror::all(it).into_keys()).collect(),
            has_transactions: image.topics().get(TRANSACTIONS_TOPIC).is_some(),
        }
    }
}
