//! A Streams group member, which is one stream thread, and its reconciliation to the target assignment.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::group::membership::MemberState;

/// One partition of a subtopology's input topics.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Task {
    pub(super) subtopology: Arc<str>,
    pub(super) partition: i32,
}

/// An active task processes records. The other roles only replicate its state stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    Active,
    Standby,
    Warmup,
}

/// The roles in the order of the protocol's fields.
pub(super) const ROLES: [Role; 3] = [Role::Active, Role::Standby, Role::Warmup];

pub(super) type Tasks = BTreeMap<Task, Role>;

/// The tasks of one entry of a message.
pub(super) fn tasks_of<'p>(subtopology: &str, partitions: &'p [i32]) -> impl Iterator<Item = Task> + use<'p> {
    let subtopology = Arc::<str>::from(subtopology);
    partitions.iter().map(move |&partition| Task { subtopology: Arc::clone(&subtopology), partition })
}

/// The partitions by subtopology, for each of [`ROLES`].
pub(super) fn by_role<T>(tasks: &Tasks, entry: impl Fn(&str, Vec<i32>) -> T) -> [Vec<T>; 3] {
    ROLES.map(|role| {
        let tasks: Vec<_> = tasks.iter().filter(|(_, it)| **it == role).map(|(task, _)| task).collect();
        let subtopologies = tasks.chunk_by(|a, b| a.subtopology == b.subtopology);
        subtopologies.map(|all| entry(&all[0].subtopology, all.iter().map(|task| task.partition).collect())).collect()
    })
}

/// The sums of changelog offsets that a member has reported for its local state.
#[derive(Debug, Default)]
pub(super) struct TaskOffsets {
    pub(super) restored: BTreeMap<Task, i64>,
    pub(super) end: BTreeMap<Task, i64>,
}

/// The fields that a member reports about itself.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct MemberMetadata {
    pub(super) instance: Option<String>,
    pub(super) rack: Option<String>,
    pub(super) client_id: String,
    pub(super) client_host: String,
    pub(super) rebalance_timeout_ms: i32,
    pub(super) topology_epoch: i32,
    /// The members of a process share its state directory, so only one of them can have a task.
    pub(super) process: String,
    /// Host and port for interactive queries.
    pub(super) endpoint: Option<(String, u16)>,
    pub(super) tags: BTreeMap<String, String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Member {
    pub(super) metadata: MemberMetadata,
    pub(super) epoch: i32,
    pub(super) previous_epoch: i32,
    pub(super) state: MemberState,
    pub(super) assigned: Tasks,
    /// Tasks pending revocation. An active one can be assigned as a standby at the same time.
    pub(super) revoking: Tasks,
    /// The epoch in which each active task was assigned, including those pending revocation.
    pub(super) active_since: BTreeMap<Task, i32>,
}

/// The inputs of a reconciliation step.
pub(super) struct Target<'t> {
    pub(super) epoch: i32,
    pub(super) tasks: &'t Tasks,
    /// Whether no other member is in the way of a task.
    pub(super) is_free: &'t dyn Fn(&Task, Role) -> bool,
    /// Whether the member may still have one of these tasks.
    pub(super) owns_any: &'t dyn Fn(&Tasks) -> bool,
}

impl Member {
    /// Whether a task has been active on this member continuously since `epoch`.
    pub(super) fn has_run_since(&self, task: &Task, epoch: i32) -> bool {
        self.active_since.get(task).is_some_and(|since| *since <= epoch)
    }

    /// The tasks that are assigned or pending revocation.
    pub(super) fn held(&self) -> impl Iterator<Item = &Task> {
        self.assigned.keys().chain(self.revoking.keys())
    }

    /// Whether this member must release a task before another member, in `process`, gets it in `role`.
    pub(super) fn blocks(&self, task: &Task, role: Role, process: &str) -> bool {
        (role == Role::Active && self.active_since.contains_key(task))
            || (self.metadata.process == process
                && (self.assigned.contains_key(task) || self.revoking.contains_key(task)))
    }

    /// Takes one step towards the target. The member gets the target's epoch and new tasks once it has nothing
    /// to revoke.
    pub(super) fn reconcile(&mut self, to: &Target<'_>) {
        let epoch_while_revoking = match self.state {
            MemberState::Stable if self.epoch == to.epoch => return,
            MemberState::Unrevoked if (to.owns_any)(&self.revoking) => return,
            // A second revocation has its own epoch, so that a lost response is detected.
            MemberState::Unrevoked => self.epoch + 1,
            _ => self.epoch,
        };

        self.revoking.clear();
        for (task, role) in std::mem::take(&mut self.assigned) {
            // A task changes its role in place, so that its state stores stay open.
            let kept = match to.tasks.get(&task) {
                // A promotion waits for `acquire`, which checks that the previous active member has released the task.
                Some(Role::Active) => Some(role),
                other => other.copied(),
            };
            if kept.is_none() || (role == Role::Active && kept != Some(role)) {
                self.revoking.insert(task.clone(), role);
            }
            if let Some(role) = kept {
                self.assigned.insert(task, role);
            }
        }

        self.previous_epoch = self.epoch;
        if !self.revoking.is_empty() && (to.owns_any)(&self.revoking) {
            self.state = MemberState::Unrevoked;
            self.epoch = epoch_while_revoking;
        } else {
            self.revoking.clear();
            self.acquire(to);
        }

        // A task pending revocation keeps its entry, which blocks other members and lets this one commit its offsets.
        self.active_since
            .retain(|task, _| [self.assigned.get(task), self.revoking.get(task)].contains(&Some(&Role::Active)));
    }

    /// Enters the target's epoch, and takes the tasks and roles of the target that no other member blocks.
    fn acquire(&mut self, to: &Target<'_>) {
        self.state = MemberState::Stable;
        self.epoch = to.epoch;

        for (task, role) in to.tasks {
            if self.assigned.get(task) == Some(role) {
                continue;
            }
            if (to.is_free)(task, *role) {
                self.assigned.insert(task.clone(), *role);
                if *role == Role::Active {
                    self.active_since.insert(task.clone(), to.epoch);
                }
            } else {
                self.state = MemberState::Unreleased;
            }
        }
    }
}
