//! Compares the records in the store with the [`History`] in the backup. A restore leaves out those that a later leader has
//! truncated. If the backup leaves a doubt, it keeps them. It warns in both cases.

use anyhow::Result;
use milena_metadata::may_span_step;
use milena_remote::backup::{RecoveryPointBackup, TopicBackup};
use milena_remote::history::History;
use milena_remote::rehearsal;
use milena_types::{LeaderEpoch, Offset};

use super::bucket::Bucket;
use super::extent::{self, Extent};
use super::plan::TopicPlan;

/// The log that the newest records in the store make up.
struct Stored {
    start: Offset,
    end: Offset,
    /// Each with an offset that it has. The first of an epoch is where it begins.
    epochs: Vec<(LeaderEpoch, Offset)>,
    /// The latest epoch in the store, even if a gap cuts its records off.
    latest_epoch: LeaderEpoch,
}

/// What the newest backup knows about a partition.
struct Known {
    history: History,
    point: RecoveryPointBackup,
    /// That of its metadata. The leader of this epoch may have reported nothing.
    leader_epoch: LeaderEpoch,
    /// Whether more records were committed between that backup and the end of a clean stop.
    has_grown: bool,
    /// Whether an earlier restore has built the log by this history, so that later leaders have followed it.
    is_restored: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Agrees,
    /// The log had none of the stored records from this offset on.
    Truncated(Offset),
    /// A later leader may have truncated some.
    Unsure,
}

/// Reads the extents again that end with truncated records, and returns their partitions. Call it once the tails are found.
/// Those of the returned partitions are empty again.
pub(crate) async fn leave_out_truncated(
    plan: &mut TopicPlan,
    bucket: &Bucket,
    skips_unreadable: bool,
) -> Result<Vec<i32>> {
    let earlier = std::mem::take(&mut plan.claim.histories);
    // The records are always the newest, also with the offsets of an older backup.
    let id = rehearsal::original(plan.topic.id);
    let newest = bucket.others.get(&plan.source).and_then(|backup| backup.topics.get(&plan.name));
    let newest = newest.filter(|topic| topic.id == id);

    for (index, position) in (0..).zip(0..plan.extents.len()) {
        let extent = &plan.extents[position];
        // The previous restore went without that segment. The plan names its return.
        if plan.claim.unreadable.contains(&extent.last_id) {
            continue;
        }
        let Some(stored) = Stored::of(extent) else { continue };
        let known = newest.and_then(|newest| Known::of(newest, &plan.topic, index));
        let known = match earlier.get(&index) {
            // The restored cluster was lost before a backup had its own history.
            Some(history) if known.as_ref().is_none_or(|it| it.history.latest().is_none()) => {
                Known::after_restore(history, &stored).or(known)
            }
            _ => known,
        };
        let Some(known) = known else { continue };

        let last = stored.end - 1;
        match judge(&stored, &known) {
            Verdict::Agrees => {}
            Verdict::Unsure => plan.warnings.push(format!(
                "partition {index} ends at offset {last} with the records of a former leader; leader epoch {} may have \
                 truncated some, which consumers then get again in place of that leader's",
                known.leader_epoch.max(stored.latest_epoch)
            )),
            Verdict::Truncated(first) => {
                plan.warnings.push(format!(
                    "partition {index} goes without a former leader's offsets {first} to {last}, which the cluster had truncated"
                ));
                plan.extents[position] = read_again(plan, position, &known.history, bucket).await?;
                plan.claim.histories.insert(index, known.history);
            }
        }
    }

    if !skips_unreadable {
        extent::check_unreadable(&plan.extents)?;
    }
    Ok(plan.claim.histories.keys().copied().collect())
}

async fn read_again(plan: &TopicPlan, position: usize, history: &History, bucket: &Bucket) -> Result<Extent> {
    let partition = plan.partition(position as i32);
    let log_start = plan.topic.log_start_offsets[position];
    let abandoned = &plan.claim.abandoned;
    Ok(Extent::read(&bucket.store, partition, log_start, abandoned, i32::MAX, history, bucket.patience).await?)
}

impl Stored {
    /// `None` without records.
    fn of(extent: &Extent) -> Option<Self> {
        let epochs = Vec::from_iter(extent.tail.epochs());
        let (last_epoch, _) = *epochs.last()?;
        Some(Self {
            start: Offset(extent.offsets.start),
            end: extent.tail.offsets().end,
            epochs,
            latest_epoch: extent.tail.latest_epoch.unwrap_or(last_epoch).max(last_epoch),
        })
    }

    fn last_epoch(&self) -> LeaderEpoch {
        self.epochs.last().map_or(self.latest_epoch, |(epoch, _)| *epoch)
    }
}

impl Known {
    /// `restored` also has the facts of the shutdown snapshots. `None` if no leader has reported the partition.
    fn of(newest: &TopicBackup, restored: &TopicBackup, index: i32) -> Option<Self> {
        let point = *newest.recovery_points.get(&index)?;
        let in_metadata = newest.offset_epochs.get(index as usize).copied().unwrap_or_default();
        Some(Self {
            history: newest.histories.get(&index).cloned().unwrap_or_default(),
            point,
            leader_epoch: LeaderEpoch(point.leader_epoch.max(in_metadata)),
            has_grown: restored.recovery_points.get(&index).is_some_and(|it| it.high_watermark > point.high_watermark),
            is_restored: false,
        })
    }

    /// What the claim of an earlier restore knows. `None` if the stored log goes on after that restore.
    fn after_restore(history: &History, stored: &Stored) -> Option<Self> {
        let leader_epoch = history.latest().filter(|latest| *latest >= stored.last_epoch())?;
        let point = RecoveryPointBackup::default();
        Some(Self { history: history.clone(), point, leader_epoch, has_grown: false, is_restored: true })
    }
}

fn judge(stored: &Stored, known: &Known) -> Verdict {
    let Known { history, point, leader_epoch, .. } = known;

    // A later leader's uploads show its own history. After an unclean election, that may have the truncated records again.
    let is_current = |latest: &LeaderEpoch| {
        *latest >= stored.last_epoch()
            && (known.is_restored || *latest >= stored.latest_epoch || !may_span_step(*latest, stored.latest_epoch))
    };
    if let Some(latest) = history.latest().filter(is_current) {
        let kept_end = history.kept_end_of_log(&stored.epochs, stored.end).unwrap_or(stored.start).max(stored.start);
        let is_truncated = kept_end < stored.end;

        // An unclean election since then may have chosen any replica's log. The uploads show who has added the last records.
        let has_unknown_writer = known.has_grown && stored.latest_epoch < latest;
        return if may_span_step(latest, *leader_epoch) || (is_truncated && has_unknown_writer) {
            Verdict::Unsure
        } else if is_truncated {
            Verdict::Truncated(kept_end)
        } else {
            Verdict::Agrees
        };
    }

    // The winner of an unclean election has uploaded records that the stored log does not lead to.
    if stored.latest_epoch > stored.last_epoch() && may_span_step(stored.last_epoch(), stored.latest_epoch) {
        return Verdict::Unsure;
    }

    // Without a history, only the recovery point of the last leader vouches for records.
    let is_reported = point.leader_epoch == leader_epoch.0;
    let is_vouched = *leader_epoch <= stored.latest_epoch || (is_reported && stored.end.0 <= point.offset);
    let is_longer = is_reported && stored.end.0 > point.high_watermark;
    if !is_vouched && (is_longer || may_span_step(stored.latest_epoch, *leader_epoch)) {
        Verdict::Unsure
    } else {
        Verdict::Agrees
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Agrees, Truncated, Unsure};
    use super::*;

    /// The store has epoch 0 at the offsets 10 to 89.
    fn stored(latest_epoch: i32) -> Stored {
        let epochs = vec![(LeaderEpoch(0), Offset(0))];
        Stored { start: Offset(10), end: Offset(90), epochs, latest_epoch: LeaderEpoch(latest_epoch) }
    }

    #[test]
    fn records_are_left_out_only_if_the_backup_has_the_history_of_the_last_leader() {
        for (case, history, leader_epoch, in_store, has_grown, expected) in [
            ("the same leader", &[(0, 0)][..], 0, 0, true, Agrees),
            ("a handover", &[(0, 0), (1, 90)], 1, 0, true, Agrees),
            ("an unclean election", &[(0, 0), (1000, 50)], 1000, 0, false, Truncated(Offset(50))),
            ("and then a stop", &[(0, 0), (1000, 50)], 1001, 0, false, Truncated(Offset(50))),
            ("and commits during it", &[(0, 0), (1000, 50)], 1001, 0, true, Unsure),
            ("below the log start", &[(1000, 5)], 1000, 0, false, Truncated(Offset(10))),
            ("a second one without a report", &[(0, 0), (1000, 50)], 2000, 0, false, Unsure),
            ("a first one without a report", &[(0, 0)], 1000, 0, false, Unsure),
            ("a second one after the backup", &[(0, 0), (1000, 50)], 1000, 2000, false, Unsure),
            ("a handover after the backup", &[(0, 0), (1000, 50)], 1000, 1001, false, Truncated(Offset(50))),
            ("uploaded commits during a stop", &[(0, 0), (1000, 50)], 1001, 1000, true, Truncated(Offset(50))),
            ("a first one after the backup", &[(0, 0)], 0, 1000, false, Unsure),
        ] {
            let history = History(history.to_vec());
            let point = RecoveryPointBackup { leader_epoch: history.latest().unwrap().0, ..Default::default() };
            let known =
                Known { history, point, leader_epoch: LeaderEpoch(leader_epoch), has_grown, is_restored: false };
            assert_eq!(judge(&stored(in_store), &known), expected, "{case}");
        }
    }

    #[test]
    fn a_second_restore_follows_the_history_of_the_first_until_a_later_leader_continues_the_stored_log() {
        let history = History(vec![(0, 0), (1000, 50)]);
        for mut stored in [stored(0), stored(3000)] {
            let known = Known::after_restore(&history, &stored).unwrap();
            assert_eq!(judge(&stored, &known), Truncated(Offset(50)));

            stored.epochs.push((LeaderEpoch(3000), Offset(50)));
            assert!(Known::after_restore(&history, &stored).is_none());
        }
    }

    #[test]
    fn a_backup_without_histories_causes_a_warning_at_most() {
        for (case, leader_epoch, offset, high_watermark, expected) in [
            ("the same leader", 0, 50, 50, Agrees),
            ("a handover", 1, 50, 95, Agrees),
            ("a shorter log", 1, 50, 50, Unsure),
            ("an unclean election", 1000, 50, 95, Unsure),
            ("whose winner has all records", 1000, 90, 95, Agrees),
        ] {
            let point = RecoveryPointBackup { offset, high_watermark, leader_epoch };
            let leader_epoch = LeaderEpoch(leader_epoch);
            let known =
                Known { history: History::default(), point, leader_epoch, has_grown: false, is_restored: false };
            assert_eq!(judge(&stored(0), &known), expected, "{case}");
        }
    }
}
