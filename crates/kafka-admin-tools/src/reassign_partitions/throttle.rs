//! Sets and removes throttles, with the output of Kafka's tool.

use std::collections::BTreeSet;

use milena_cli::output::{print, warn};
use milena_client::Admin;
use milena_client::admin::{ConfigChange, ConfigResource, Reassignment};
use milena_operations::cluster_state::unless_fenced;
use milena_operations::throttle::{RATES, REPLICAS, broker, deletions, moves, settings};

use super::plan::{Moves, Plan};
use super::{Assignment, ToolError, commas};

const DIRS_RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";

const WARNING: &str = "Warning: You must run --verify periodically, until the reassignment completes, to ensure the \
    throttle is removed.\n";

/// Throttle rates in bytes per second; `None` for no throttle.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// The rate between brokers.
    pub between_brokers: Option<i64>,
    /// The rate between log directories of a broker.
    pub between_dirs: Option<i64>,
}

/// Sets the throttles.
pub(crate) async fn set(
    admin: &Admin,
    limits: Limits,
    in_progress: &[Reassignment],
    target: &Assignment,
    current: &Assignment,
    dirs: &Moves,
) -> Result<(), ToolError> {
    if limits.between_brokers.is_none() && limits.between_dirs.is_none() {
        return Ok(());
    }
    print(WARNING);
    if let Some(limit) = limits.between_brokers {
        alter(admin, settings(&moves(in_progress, target, current), limit)).await?;
        print(&format!("The inter-broker throttle limit was set to {limit} B/s\n"));
    }
    if let Some(limit) = limits.between_dirs {
        let brokers = dirs.keys().map(|(broker, _)| *broker).collect::<BTreeSet<_>>();
        let rate = ConfigChange::Set(DIRS_RATE.to_owned(), limit.to_string());
        alter(admin, brokers.into_iter().map(|id| (broker(id), vec![rate.clone()])).collect()).await?;
        print(&format!("The replica-alter-dir throttle limit was set to {limit} B/s\n"));
    }
    Ok(())
}

/// Removes the throttles from all brokers in the cluster or the plan, and from the plan's topics.
pub(crate) async fn clear(admin: &Admin, plan: &Plan) -> Result<(), ToolError> {
    let mut brokers = admin.describe_cluster().await?.brokers.iter().map(|broker| broker.id).collect::<BTreeSet<_>>();
    brokers.extend(plan.partitions.iter().flat_map(|(_, replicas)| replicas));
    let s = if brokers.len() == 1 { "" } else { "s" };
    print(&format!("Clearing broker-level throttles on broker{s} {}\n", commas(&brokers)));
    let rates = [deletions(&RATES), deletions(&[DIRS_RATE])].concat();
    alter(admin, brokers.into_iter().map(|id| (broker(id), rates.clone())).collect()).await?;
    let topics = plan.topics();
    let s = if topics.len() == 1 { "" } else { "s" };
    print(&format!("Clearing topic-level throttles on topic{s} {}\n", commas(&topics)));
    let replicas = deletions(&REPLICAS);
    alter(admin, topics.into_iter().map(|topic| (ConfigResource::topic(topic), replicas.clone())).collect()).await
}

/// Only a broker itself accepts changes of its configs. One that is down copies nothing, so it is skipped.
async fn alter(admin: &Admin, changes: Vec<(ConfigResource, Vec<ConfigChange>)>) -> Result<(), ToolError> {
    for (resource, configs) in changes {
        match unless_fenced(admin.alter_configs(vec![(resource.clone(), configs)], false).await)? {
            Some(outcomes) => outcomes.into_iter().try_for_each(|(_, outcome)| outcome)?,
            None => warn(&format!("the throttle of broker {} is unchanged: it is not running", resource.name)),
        }
    }
    Ok(())
}
