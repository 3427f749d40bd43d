//! Decides which backups a cluster keeps: its newest ones, and the last of each period that has any. Since only such
//! periods count, a cluster that was stopped for a month still has its week before that.

use std::collections::BTreeSet;

use super::BackupId;

/// The newest backups stay in case one is damaged.
pub(super) const NEWEST: usize = 5;
const MINUTE_MS: i64 = 60_000;
/// The length and the number of the periods: an hour in steps of five minutes, a day in hours, and a week in days.
const PERIODS: [(i64, usize); 3] = [(5 * MINUTE_MS, 12), (60 * MINUTE_MS, 24), (24 * 60 * MINUTE_MS, 9)];

/// The backups to delete once another follows them. They are listed oldest first.
pub(super) fn expired(listed: &[BackupId]) -> Vec<BackupId> {
    let mut kept = BTreeSet::from_iter(listed.iter().rev().take(NEWEST - 1));
    for (length_ms, count) in PERIODS {
        let periods = listed.chunk_by(|one, other| one.modified_ms / length_ms == other.modified_ms / length_ms);
        kept.extend(periods.rev().take(count).filter_map(<[_]>::last));
    }
    listed.iter().filter(|id| !kept.contains(id)).copied().collect()
}

/// The copies of `_schemas` that the backups may name. A copy has the number of the backup that it was written for, which
/// may have failed. So a backup names the last copy up to its own number, or the one before that.
pub(super) fn named_schemas(copies: &BTreeSet<u64>, listed: &[BackupId]) -> BTreeSet<u64> {
    listed.iter().flat_map(|id| copies.range(..=id.number).rev().take(2)).copied().collect()
}

#[cfg(test)]
mod tests {
    use milena_types::BrokerId;

    use super::*;

    const DAY: i64 = 24 * 60;

    /// The ages of the kept backups in minutes, after one was written in each of these minutes.
    fn kept(minutes: impl Iterator<Item = i64>) -> Vec<i64> {
        let mut listed = Vec::new();
        for (number, minute) in (1..).zip(minutes) {
            let expired = expired(&listed);
            listed.retain(|id| !expired.contains(id));
            listed.push(BackupId { number, writer: BrokerId(1), modified_ms: minute * MINUTE_MS });
        }
        let now_ms = listed.last().unwrap().modified_ms;
        listed.iter().rev().map(|id| (now_ms - id.modified_ms) / MINUTE_MS).collect()
    }

    #[test]
    fn the_gaps_grow_with_the_age_up_to_a_week() {
        let ages = kept(0..10 * DAY + 2);
        assert_eq!(ages[..NEWEST], [0, 1, 2, 3, 4]);
        assert!(ages.len() < 50 && (7 * DAY..9 * DAY).contains(ages.last().unwrap()), "{ages:?}");
        for pair in ages.windows(2) {
            let limit = if pair[0] < 50 {
                5
            } else if pair[0] < 22 * 60 {
                60
            } else {
                DAY
            };
            assert!(pair[1] - pair[0] <= limit, "{ages:?}");
        }
    }

    #[test]
    fn the_last_backup_before_a_long_stop_stays() {
        assert!(kept((0..100).chain(30 * DAY..31 * DAY)).contains(&(31 * DAY - 100)));
    }
}
