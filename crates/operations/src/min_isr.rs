//! Tells a `min.insync.replicas` of 1 that a user has set from one that a node has stored by itself.

use milena_client::admin::{ConfigChange, ConfigEntry, ConfigResource, ConfigSource};
use milena_client::{Admin, Error, Target};
use milena_config::Overrides;
use milena_config::alter::Resource;
pub use milena_types::min_isr::{CHOSEN, DERIVED, KEY};
use milena_types::min_isr::{ORIGIN_KEY, SAFE_REPLICAS};

use crate::configs::describe;
use crate::rebalance::Moves;

/// The topics that a node creates with a minimum of their own.
const OWN_TOPICS: [&str; 4] = ["__remote_log_metadata", "__share_group_state", "__transaction_state", "_schemas"];

/// Where the cluster's default comes from, if it knows: [`CHOSEN`] or [`DERIVED`].
pub async fn origin(admin: &Admin) -> Result<Option<String>, Error> {
    let described = describe(admin, Target::Any, Resource::Broker, &[String::new()], &[ORIGIN_KEY]).await?;
    Ok(described.into_values().find_map(|mut values| values.remove(ORIGIN_KEY)))
}

/// Removes a minimum of 1.
pub fn remove_1(configs: &mut Overrides) {
    configs.retain(|key, value| key != KEY || value != "1");
}

/// The nodes' own topics that have a minimum of 1, and get their third replica by these moves.
pub async fn outgrown(admin: &Admin, moves: &Moves) -> Result<Vec<String>, Error> {
    let grows = |topic: &&str| {
        let mut partitions = moves.target.iter().filter(|(name, _)| *name.topic == **topic);
        partitions.any(|(name, new)| new.len() >= SAFE_REPLICAS && moves.current[name].len() < SAFE_REPLICAS)
    };
    let growing = OWN_TOPICS.into_iter().filter(grows).map(ConfigResource::topic).collect();

    let is_stored_1 = |it: &ConfigEntry| {
        it.name == KEY && it.source == ConfigSource::DynamicTopic && it.value.as_deref() == Some("1")
    };
    let described = admin.describe_configs(growing, false).await?.into_iter();
    let outgrown = described.filter(|(_, entries)| entries.iter().flatten().any(is_stored_1));
    Ok(outgrown.map(|(resource, _)| resource.name).collect())
}

/// Removes the topics' own minimum.
pub async fn unset(admin: &Admin, topics: Vec<String>) -> Result<(), Error> {
    let change = |topic| (ConfigResource::topic(topic), vec![ConfigChange::Delete(KEY.to_owned())]);
    let outcomes = admin.alter_configs(topics.into_iter().map(change).collect(), false).await?;
    outcomes.into_iter().try_for_each(|(_, outcome)| outcome)
}
