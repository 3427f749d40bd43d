//! Lists the backups of all clusters in a store.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use jiff::Timestamp;
use milena_cli::failure::NotFound;
use milena_cli::output::{Output, Table, warn};
use milena_remote::backup::{Backup, Backups, Newest};
use milena_remote::layout::SegmentStore;
use milena_remote::retry::retry;
use serde_json::{Value, json};

use super::bucket::FIRST_PATIENCE;

/// Prints each cluster's backups, the newest first. One that cannot be read gets a warning.
pub(crate) async fn print(store: &SegmentStore, patience: Duration, output: Output) -> Result<()> {
    let backups = Backups::new(Arc::clone(store.objects()), store.prefix());
    let all = retry(FIRST_PATIENCE, async |_| backups.list_all().await).await.with_context(|| store.to_string())?;
    if all.is_empty() {
        return Err(NotFound(format!("{store} has no backups; check the bucket and the prefix")).into());
    }

    let mut table =
        Table::new(["cluster_id", "source", "backup", "time", "topics", "groups", "has_schemas", "before_loss"]);
    for (cluster, listed) in all {
        let mut before_losses = BTreeSet::new();
        for same_number in listed.chunk_by(|one, other| one.number == other.number).rev() {
            match retry(patience, async |_| backups.read(cluster, same_number).await).await {
                Ok(Newest { backup: Some(backup), .. }) => {
                    table.row(row(&backup, before_losses.contains(&backup.number)));
                    before_losses.extend(backup.losses.iter().map(|loss| loss.backup));
                }
                Ok(Newest { damaged, .. }) => damaged.iter().for_each(|error| warn(&error.to_string())),
                Err(error) => warn(&error.to_string()),
            }
        }
    }
    output.table(&table);
    Ok(())
}

fn row(backup: &Backup, is_before_loss: bool) -> [Value; 8] {
    let groups =
        backup.topics.values().flat_map(|topic| topic.group_offsets()).map(|(_, id, _)| id).collect::<BTreeSet<_>>();
    [
        json!(backup.cluster_id),
        json!(backup.incarnation.to_string()),
        json!(backup.number),
        json!(format!("{:.0}", Timestamp::from_millisecond(backup.time_ms).unwrap_or_default())),
        json!(backup.topics.len()),
        json!(groups.len()),
        json!(backup.registry.is_some()),
        json!(is_before_loss),
    ]
}
