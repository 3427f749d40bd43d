//! A partition's replicas during a reassignment. The replica list holds the target replicas followed by those being
//! removed, until the new ones have joined the ISR.

use std::borrow::Cow;

use milena_metadata::Partition;
use milena_types::BrokerId;

/// The replicas of a partition, and those among them that a reassignment adds and removes.
#[derive(Default)]
pub(crate) struct Assignment<'a> {
    pub(crate) replicas: Cow<'a, [BrokerId]>,
    pub(crate) adding: Cow<'a, [BrokerId]>,
    pub(crate) removing: Cow<'a, [BrokerId]>,
}

impl<'a> Assignment<'a> {
    /// The current assignment.
    pub(crate) fn of(partition: &'a Partition) -> Self {
        Self {
            replicas: Cow::Borrowed(&partition.replicas),
            adding: Cow::Borrowed(&partition.adding_replicas),
            removing: Cow::Borrowed(&partition.removing_replicas),
        }
    }

    pub(crate) fn is_reassigning(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }

    /// A reassignment to `target`, which replaces an ongoing one.
    pub(crate) fn moving_to(&self, target: &[BrokerId]) -> Self {
        let mut adding = without(target, &self.reverted().replicas);
        let mut removing = without(&self.replicas, target);
        adding.sort_unstable();
        removing.sort_unstable();
        Self { replicas: [target, &removing].concat().into(), adding: adding.into(), removing: removing.into() }
    }

    /// The assignment without the ongoing reassignment.
    pub(crate) fn reverted(&self) -> Self {
        Self { replicas: without(&self.replicas, &self.adding).into(), ..Self::default() }
    }

    /// Ends the reassignment and takes the removed replicas out of `isr`, once all added replicas are in it. A lower
    /// replication factor waits for all remaining replicas, so that the ISR shrinks no more than necessary.
    pub(crate) fn complete_if_ready(&mut self, isr: &mut Vec<BrokerId>) {
        if !self.is_reassigning() {
            return;
        }

        let replicas = without(&self.replicas, &self.removing);
        let remaining_isr = without(isr, &self.removing);
        let required = if self.adding.len() < self.removing.len() { &replicas[..] } else { &self.adding[..] };
        if !remaining_isr.is_empty() && required.iter().all(|id| remaining_isr.contains(id)) {
            *self = Self { replicas: replicas.into(), ..Self::default() };
            *isr = remaining_isr;
        }
    }
}

/// The members of `list` that are not in `excluded`, in order.
pub(crate) fn without(list: &[BrokerId], excluded: &[BrokerId]) -> Vec<BrokerId> {
    list.iter().copied().filter(|id| !excluded.contains(id)).collect()
}
