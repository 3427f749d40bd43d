//! The members' loads while an assignor distributes partitions or tasks evenly.

use std::collections::BTreeSet;

/// The number of items of each member, by its index.
pub(super) struct Loads {
    counts: Vec<usize>,
    /// Pairs of count and member index.
    by_count: BTreeSet<(usize, usize)>,
    /// In an even distribution each member has this many items, and `extra` further members have one more.
    quota: usize,
    extra: usize,
}

impl Loads {
    pub(super) fn new(members: usize, total: usize) -> Self {
        let by_count = (0..members).map(|member| (0, member)).collect::<BTreeSet<_>>();
        let mut loads = Self { counts: vec![0; members], by_count, quota: 0, extra: 0 };
        loads.set_total(total);
        loads
    }

    /// Sets the number of items to distribute, including those that members already have.
    pub(super) fn set_total(&mut self, total: usize) {
        let members = self.counts.len().max(1);
        self.quota = total / members;

        // Members that are already above the quota have used up one of the extra items each.
        let above_quota = self.by_count.range((self.quota + 1, 0)..).count();
        self.extra = (total % members).saturating_sub(above_quota);
    }

    /// Whether an even distribution is still possible if the member gets another item.
    pub(super) fn has_capacity(&self, member: usize) -> bool {
        self.counts[member] < self.quota + usize::from(self.extra > 0)
    }

    pub(super) fn add(&mut self, member: usize) {
        let count = &mut self.counts[member];
        if *count == self.quota {
            self.extra = self.extra.saturating_sub(1);
        }

        self.by_count.remove(&(*count, member));
        *count += 1;
        self.by_count.insert((*count, member));
    }

    /// The members, from the least loaded one. The lower index wins a tie.
    pub(super) fn ascending(&self) -> impl Iterator<Item = usize> {
        self.by_count.iter().map(|(_, member)| *member)
    }
}
