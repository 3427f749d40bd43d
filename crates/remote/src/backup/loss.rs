//! Tells when a cluster has lost offsets or schemas that its previous backup has, or records that a share group has
//! acknowledged. That backup then stays for a week.
//!
//! Offsets also expire and are deleted, so a missing one counts only if a log of the coordinators has lost committed
//! records. A deleted schema leaves a tombstone, so any missing one counts, unless a rejoin has cut it.

use std::collections::{BTreeMap, BTreeSet};

use milena_config::mirror::rejoin_points;
use milena_metadata::Image;
use serde::{Deserialize, Serialize};

use super::{Backup, RecoveryPointBackup, SchemaRecord};

/// The partitions of one lost disk may be elected one after the other. The backup before the first has all that they lose.
const SAME_LOSS_MS: i64 = 3600 * 1000;
const KEPT_MS: i64 = 7 * 24 * 3600 * 1000;

/// A loss of the last week.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// The number of the last backup before it.
    pub backup: u64,
    /// When it was found, in milliseconds since the Unix epoch.
    pub time_ms: i64,
    /// Whether the cluster has restored that backup since.
    pub is_restored: bool,
}

impl Loss {
    /// The name with which a cluster marks one of its own backups as restored.
    pub fn marker(backup: u64) -> String {
        format!("backup-{backup}")
    }

    pub(crate) fn has_expired(&self, now_ms: i64) -> bool {
        now_ms.saturating_sub(self.time_ms) > KEPT_MS
    }
}

impl Backup {
    pub(crate) fn add_loss(&mut self, loss: Loss) {
        if self.latest_loss().is_none_or(|last| loss.time_ms.saturating_sub(last.time_ms) > SAME_LOSS_MS) {
            self.losses.push(loss);
        }
    }

    /// The losses that no restore has followed, oldest first.
    pub fn pending_losses(&self) -> impl DoubleEndedIterator<Item = Loss> {
        self.losses.iter().copied().filter(|loss| !loss.is_restored)
    }

    /// The one to restore first, because an offset that a restore has added is not replaced.
    pub fn latest_loss(&self) -> Option<Loss> {
        self.pending_losses().next_back()
    }
}

/// Whether `earlier` has an offset that `later` lacks, in a topic that is still tiered.
pub(crate) fn lacks_offsets(later: &Backup, earlier: &Backup) -> bool {
    earlier.topics.iter().any(|(name, before)| {
        let Some(topic) = later.topics.get(name).filter(|it| it.id == before.id && it.is_tiered) else { return false };
        before.group_offsets().any(|(kind, group, offsets)| {
            let known = topic.groups.get(&kind).and_then(|groups| groups.get(group));
            offsets.keys().any(|partition| known.is_none_or(|known| !known.contains_key(partition)))
        })
    })
}

/// Whether `earlier` has a record that `later` has neither kept nor replaced nor deleted.
pub(crate) fn lacks_schemas(later: &[SchemaRecord], earlier: &[SchemaRecord]) -> bool {
    let keys = later.iter().map(|(key, ..)| key).collect::<BTreeSet<_>>();
    earlier.iter().any(|(key, value, ..)| value.is_some() && !keys.contains(key))
}

/// The recovery points of the topics that share groups read, by topic.
pub(crate) type SharedPoints = BTreeMap<String, BTreeMap<i32, RecoveryPointBackup>>;

impl Backup {
    pub(crate) fn shared_points(&self) -> SharedPoints {
        let shared = self.topics.iter().filter(|(_, topic)| topic.share_groups().next().is_some());
        shared.map(|(name, topic)| (name.clone(), topic.recovery_points.clone())).collect()
    }
}

/// Whether a partition has lost committed records since the `earlier` points, and a share group is past the first of
/// them. Unlike a consumer, such a group has no leader epoch to notice that, so it skips the records that replace them.
pub(crate) fn strands_share_group(later: &Backup, earlier: &SharedPoints, image: &Image) -> bool {
    earlier.iter().any(|(name, points)| {
        let Some(topic) = later.topics.get(name) else { return false };
        points.iter().any(|(index, point)| {
            let mut epochs = topic.histories.get(index).into_iter().flat_map(|history| &history.0);
            let Some(&(_, end)) = epochs.find(|(epoch, _)| *epoch > point.leader_epoch) else { return false };
            end < point.high_watermark
                && topic.share_groups().any(|(_, starts)| starts.get(index).is_some_and(|(start, _)| *start > end))
                && !has_rejoined_since(image, name, *index, point.leader_epoch)
        })
    })
}

/// Whether a partition has given up records in a rejoin after this leader epoch.
pub(crate) fn has_rejoined_since(image: &Image, topic: &str, partition: i32, leader_epoch: i32) -> bool {
    let mut points = image.configs().topic(topic).into_iter().flat_map(|configs| rejoin_points(configs));
    points.any(|(index, points)| index == partition && points.iter().any(|point| point.epoch.0 > leader_epoch))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_loss_keeps_a_backup_of_its_own() {
        let mut backup = Backup::default();
        for (number, time_ms) in [(1, 0), (2, SAME_LOSS_MS), (3, 2 * SAME_LOSS_MS)] {
            backup.add_loss(Loss { backup: number, time_ms, is_restored: false });
        }
        assert_eq!(Vec::from_iter(backup.losses.iter().map(|loss| loss.backup)), [1, 3]);
    }

    #[test]
    fn a_schema_is_lost_only_without_a_tombstone() {
        let record = |key: &str, value: Option<&str>| (key.to_owned(), value.map(str::to_owned), 0, 0);
        let earlier = [record("live", Some("1")), record("deleted", None)];
        for (later, expected) in
            [(record("live", Some("2")), false), (record("live", None), false), (record("new", Some("1")), true)]
        {
            assert_eq!(lacks_schemas(std::slice::from_ref(&later), &earlier), expected, "{later:?}");
        }
    }
}
