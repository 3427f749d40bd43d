//! Where a partition's copier is between two fetch sessions: it waits for its leader to be looked up, and then for that
//! leader's link to take it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::Notify;

use super::copier::{Copier, Failure};
use super::pace::Throttle;

/// A leader at the source. A session names all its topics either by id or by name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Leader {
    pub host: String,
    pub port: u16,
    pub has_topic_ids: bool,
}

#[derive(Default)]
pub(super) struct Queues {
    pub waiting: RefCell<Vec<Copier>>,
    pub has_waiting: Notify,
    /// The copiers whose last records must be read from tiered storage first.
    pub remote: RefCell<Vec<Copier>>,
    pub has_remote: Notify,
    /// A leader has an entry while its link runs.
    pub inboxes: RefCell<BTreeMap<Leader, Vec<Copier>>>,
    /// The leaders whose links must end, because the source may have replaced them.
    pub unlisted: RefCell<BTreeSet<Leader>>,
    /// Changes when the links must look for revoked assignments.
    pub generation: Cell<u64>,
    pub halted: Notify,
    pub start_moved: Notify,
    pub throttle: RefCell<Throttle>,
}

impl Queues {
    pub(super) fn wait(&self, copier: Copier) {
        self.waiting.borrow_mut().push(copier);
        self.has_waiting.notify_one();
    }

    /// Reports a failure, and has the copier start again after a backoff unless it has halted.
    pub(super) fn fail(&self, mut copier: Copier, failure: &Failure) {
        copier.fail(failure);
        if matches!(failure, Failure::Halt(_)) { self.halted.notify_one() } else { self.wait(copier) }
    }

    pub(super) fn drop_revoked(&self) {
        self.waiting.borrow_mut().retain(|copier| !copier.assignment.is_revoked());
        self.generation.set(self.generation.get() + 1);
    }
}
