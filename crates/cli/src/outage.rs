//! Warnings for output that lacks the part of a broker that is down. Brokers leave that part out without an error.

use std::collections::BTreeSet;

use milena_client::admin::{GroupListing, TransactionFilter, TransactionListing};
use milena_client::{Admin, Error, TopicPartition};
use milena_operations::abbreviate;
use milena_operations::cluster_state::{offline_partitions, with_fenced};

use crate::output::warn;

/// The topic of the group coordinators.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// The topic of the transaction coordinators.
pub const TRANSACTIONS_TOPIC: &str = "__transaction_state";

/// As [`Admin::list_groups`], with a warning if some groups have no coordinator.
pub async fn list_groups(admin: &Admin, states: &[String], kinds: &[String]) -> Result<Vec<GroupListing>, Error> {
    let groups = admin.list_groups(states, kinds).await?;
    warn_of_offline_coordinators(admin, OFFSETS_TOPIC, "groups").await;
    Ok(groups)
}

/// As [`Admin::list_transactions`], with a warning if some transactional ids have no coordinator.
pub async fn list_transactions(admin: &Admin, filter: &TransactionFilter) -> Result<Vec<TransactionListing>, Error> {
    let transactions = admin.list_transactions(filter).await?;
    warn_of_offline_coordinators(admin, TRANSACTIONS_TOPIC, "transactions").await;
    Ok(transactions)
}

/// The partitions of a coordinators' topic that are known to have no leader.
pub async fn offline_coordinators(admin: &Admin, topic: &str) -> BTreeSet<TopicPartition> {
    // A request that named the topic would log a denial for each user who may not describe it.
    let mut offline = offline_partitions(admin).await.unwrap_or_default();
    offline.retain(|partition| &*partition.topic == topic);
    offline
}

async fn warn_of_offline_coordinators(admin: &Admin, topic: &str, items: &str) {
    let offline = offline_coordinators(admin, topic).await;
    if !offline.is_empty() {
        warn(&format!("{items} may be missing: there is no leader for {}", abbreviate(offline)));
    }
}

/// Warns if the lag of a group is unknown in any partitions.
pub fn warn_of_partial_lag(group: &str, unknown: Vec<&TopicPartition>) {
    if !unknown.is_empty() {
        warn(&format!("the lag of group {group} leaves out unavailable partitions: {}", abbreviate(unknown)));
    }
}

/// Warns that the output lacks the `items` of each fenced broker.
pub async fn warn_of_fenced_brokers(admin: &Admin, items: &str) {
    let Ok(cluster) = with_fenced(admin).await else { return };
    for broker in cluster.brokers.iter().filter(|broker| broker.fenced) {
        warn_left_out(items, broker.id);
    }
}

/// Warns that the output lacks the `items` of a fenced broker.
pub fn warn_left_out(items: &str, broker: i32) {
    warn(&format!("the {items} of broker {broker} are left out: it is not running"));
}
