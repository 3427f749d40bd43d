//! Decides whose backup a restore uses: that of another cluster, or this cluster's own, to regain what it has lost.
//!
//! The plan for the other clusters is made first. The first rule that matches applies:
//!
//! | Case | [`Choice`] |
//! |---|---|
//! | `--source` names a cluster | `Others` |
//! | This cluster has recorded a loss, and the others have no backup or nothing to change | `Own` |
//! | Its newest backup has stale offsets, and the others have no backup | `OwnUnlessIdle` |
//! | Any other | `Others` |
//!
//! Stale offsets can come from a loss that is not recorded yet, but also from a broker that was only slow. The others'
//! plan, or its error, also stands if no plan can be made from the own backup.
//!
//! # Example
//!
//! A cluster was restored from the backup of `old`, and has run since. Then its only disk is lost, with a group's offset
//! of 500. The backup of `old` is still in the bucket and has the offset 100, but the cluster has all of its topics, so
//! that plan is idle. The loss is recorded, so the own backup brings back 500.

/// What the plan from the other clusters' backups has come to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OthersPlan {
    /// No other cluster has a backup with the topics.
    NoBackup,
    /// It changes no topic.
    Idle,
    /// It changes a topic, or has failed for another reason.
    Other,
}

/// What the choice depends on.
#[derive(Debug, Clone, Copy)]
pub(super) struct Facts {
    pub is_source_named: bool,
    pub others: OthersPlan,
    /// This cluster's newest backup records a loss.
    pub has_recorded_loss: bool,
    /// That backup has some offsets of an earlier one, because a broker did not report its own.
    pub has_stale_offsets: bool,
}

/// Whose backup is restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Choice {
    Others,
    Own,
    /// The own one if it changes something.
    OwnUnlessIdle,
}

impl Facts {
    pub(super) fn choice(self) -> Choice {
        match self.others {
            _ if self.is_source_named => Choice::Others,
            OthersPlan::NoBackup | OthersPlan::Idle if self.has_recorded_loss => Choice::Own,
            OthersPlan::NoBackup if self.has_stale_offsets => Choice::OwnUnlessIdle,
            _ => Choice::Others,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Choice::{Others, Own, OwnUnlessIdle};
    use super::*;

    #[test]
    fn the_own_backup_is_chosen_only_after_a_sign_of_loss_and_if_no_other_has_anything_to_give() {
        // The choices: with stale offsets alone, and with a recorded loss.
        for (others, [if_stale, after_loss]) in [
            (OthersPlan::NoBackup, [OwnUnlessIdle, Own]),
            (OthersPlan::Idle, [Others, Own]),
            (OthersPlan::Other, [Others, Others]),
        ] {
            let whole = Facts { is_source_named: false, others, has_recorded_loss: false, has_stale_offsets: false };
            let stale = Facts { has_stale_offsets: true, ..whole };
            for (facts, choice) in [
                (whole, Others),
                (stale, if_stale),
                (Facts { has_recorded_loss: true, ..whole }, after_loss),
                (Facts { has_recorded_loss: true, ..stale }, after_loss),
            ] {
                assert_eq!(facts.choice(), choice, "{facts:?}");
                assert_eq!(Facts { is_source_named: true, ..facts }.choice(), Others, "{facts:?}");
            }
        }
    }
}
