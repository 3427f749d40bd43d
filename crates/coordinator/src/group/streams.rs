//! A Streams group (KIP-1071). Its members run one topology, and the coordinator assigns the topology's tasks.
//!
//! The group has the states of a consumer group (Empty, Assigning, Reconciling and Stable), and one more: it is
//! NotReady, and assigns no tasks, while a topic of its topology is missing or has the wrong partition count.
//!
//! A task is one partition of a subtopology's inputs, and is active on at most one member. For example, a subtopology
//! reads a topic of two partitions, and has no standbys:
//!
//! ```text
//! heartbeat                   group epoch  sender's state  epoch  active  revoking
//! A joins                     2            Stable          1      none
//! A, after the initial delay  2            Stable          2      0, 1
//! B joins                     3            Unreleased      3      none
//! A reports 0, 1              3            Unrevoked       2      0       1
//! A reports 0                 3            Stable          3      0
//! B reports none              3            Stable          3      1
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `request` | the heartbeat request and its validation |
//! | `topology`, `layout`, `sizes` | the topology; its partition counts and tasks in the current cluster |
//! | `member` | a member, and its reconciliation to the target assignment |
//! | `assign` | the assignor |
//! | `heartbeat`, `response`, `leave` | StreamsGroupHeartbeat; its response; members that leave or time out |
//! | `endpoints` | the endpoints for interactive queries |
//! | `record` | writing and replaying the group's records |
//! | `describe`, `description` | StreamsGroupDescribe; the processor graph that members send for it |

mod assign;
mod describe;
mod description;
mod endpoints;
mod heartbeat;
mod layout;
mod leave;
mod member;
mod record;
mod request;
mod response;
mod sizes;
mod topology;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_protocol::ErrorCode;
use milena_protocol::messages::{OffsetCommitRequest, StreamsGroupMetadataValue};

use super::membership::{Epochs, MemberState, Protocol, check_commit_epoch, check_instance, unknown_member};
use super::{GroupCx, GroupError, Timer};
use crate::cost::are_few;
use description::Description;
pub use description::DescriptionUpdate;
use endpoints::Endpoints;
use layout::Layout;
use member::{Member, Role, Task, TaskOffsets, Tasks};
pub use request::StreamsHeartbeat;
pub use response::StreamsReply;
use topology::Topology;

type GroupWriter<'w> = super::record::GroupWriter<'w, StreamsGroup>;

/// Limit on the tasks of a topology, which bounds the assignor's time and memory.
const MAX_TASKS: usize = 100_000;

#[derive(Debug, Default)]
pub(super) struct StreamsGroup {
    epochs: Epochs,
    /// The last record of the group epoch, which holds the inputs of that epoch's assignment.
    recorded: StreamsGroupMetadataValue<'static>,
    topology: Option<Arc<Topology>>,
    members: BTreeMap<Arc<str>, Arc<Member>>,
    targets: BTreeMap<Arc<str>, Tasks>,

    // The remaining fields are not in the log.
    /// The members that have each task, also if they are revoking it.
    holders: BTreeSet<(Task, Arc<str>)>,
    layout: Option<Arc<Layout>>,
    endpoints: Endpoints,
    offsets: BTreeMap<Arc<str>, TaskOffsets>,
    /// Bumped when an endpoint or its tasks change. A member with another value gets all endpoints.
    endpoint_epoch: i32,
    /// The member that asked the application to shut down. The request lasts until the group is empty.
    shutdown_requester: Option<Arc<str>>,
    description: Description,
}

impl StreamsGroup {
    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Whether it is cheap to list the members, their tasks and the topology.
    pub(super) fn is_small(&self) -> bool {
        let members = self.members.values().map(|it| it.assigned.len() + it.metadata.tags.len());
        let offsets = self.offsets.values().map(|it| it.restored.len() + it.end.len());
        let topology = self.topology.iter().flat_map(|it| it.sizes());
        are_few(members.chain(self.targets.values().map(Tasks::len)).chain(offsets).chain(topology))
    }

    pub(super) fn state(&self) -> &'static str {
        if self.is_empty() {
            "Empty"
        } else if self.topology.as_ref().is_none_or(|it| it.epoch() != self.recorded.validated_topology_epoch) {
            "NotReady"
        } else {
            self.epochs.state(self.members.values().map(|member| (member.state, member.epoch)))
        }
    }

    /// The id of the subtopology that reads a topic.
    fn reader_of(&self, topic: &str) -> Option<&Arc<str>> {
        self.topology.as_ref()?.readers.get(topic)
    }

    pub(super) fn is_subscribed_to(&self, topic: &str) -> bool {
        !self.is_empty() && self.reader_of(topic).is_some()
    }

    fn static_member(&self, instance: &str) -> Option<(&Arc<str>, &Arc<Member>)> {
        self.members.iter().find(|(_, member)| member.metadata.instance.as_deref() == Some(instance))
    }

    /// Whether no member but `id`, which runs in `process`, is in the way of a task.
    fn is_free(&self, task: &Task, role: Role, id: &str, process: &str) -> bool {
        let holders = self.holders.range((task.clone(), Arc::default())..).take_while(|(held, _)| held == task);
        !holders
            .filter(|(_, holder)| **holder != *id)
            .any(|(_, holder)| self.members[holder].blocks(task, role, process))
    }

    /// Removes a member's tasks from `holders`.
    fn release(&mut self, id: &str) {
        let Some((id, member)) = self.members.get_key_value(id) else { return };
        for task in member.held() {
            self.holders.remove(&(task.clone(), Arc::clone(id)));
        }
    }

    /// Adds a member's tasks to `holders`.
    fn claim(&mut self, id: &str) {
        let Some((id, member)) = self.members.get_key_value(id) else { return };
        self.holders.extend(member.held().map(|task| (task.clone(), Arc::clone(id))));
    }

    /// Looks up the sender of a request. Fails with UNKNOWN_MEMBER_ID or FENCED_INSTANCE_ID.
    fn member(&self, id: &str, member: &str, instance: Option<&str>) -> Result<&Arc<Member>, GroupError> {
        match (self.members.get(member), instance) {
            (Some(known), _) if instance.is_none() || known.metadata.instance.as_deref() == instance => Ok(known),
            (_, Some(instance)) => check_instance(self.static_member(instance), member, instance),
            (_, None) => Err(unknown_member(id, member)),
        }
    }

    /// Checks a member's commit. Fails with UNKNOWN_MEMBER_ID, UNSUPPORTED_VERSION or STALE_MEMBER_EPOCH.
    pub(super) fn may_commit(&self, request: &OffsetCommitRequest<'_>, version: i16) -> Result<(), ErrorCode> {
        let member = self.members.get(&*request.member_id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        let epoch = request.generation_id_or_member_epoch;

        let has_run = |topic: &str, partition: i32| {
            let task = self.reader_of(topic).map(|id| Task { subtopology: Arc::clone(id), partition });
            task.is_some_and(|task| member.has_run_since(&task, epoch))
        };
        check_commit_epoch(epoch, member.epoch, version, || {
            request
                .topics
                .iter()
                .all(|topic| topic.partitions.iter().all(|it| has_run(&topic.name, it.partition_index)))
        })
    }

    /// Checks a member's OffsetFetch. Fails with UNKNOWN_MEMBER_ID or STALE_MEMBER_EPOCH.
    pub(super) fn may_fetch(&self, member: &str, epoch: i32) -> Result<(), ErrorCode> {
        let member = self.members.get(member).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        if member.epoch == epoch { Ok(()) } else { Err(ErrorCode::STALE_MEMBER_EPOCH) }
    }

    pub(super) fn loaded(&self, id: &Arc<str>, cx: &mut GroupCx<'_, '_>) {
        for (member_id, member) in &self.members {
            Self::start_session(id, member_id, cx);
            update_revocation_timer(id, member_id, member, cx);
        }
    }
}

/// Restarts the revocation timer of a member that has tasks to revoke, and cancels that of any other member.
fn update_revocation_timer(group: &Arc<str>, id: &Arc<str>, member: &Member, cx: &mut GroupCx<'_, '_>) {
    let timer = Timer::Revocation { group: Arc::clone(group), member: Arc::clone(id) };
    if member.state == MemberState::Unrevoked {
        cx.set_timer(timer, member.metadata.rebalance_timeout_ms.into());
    } else {
        cx.cancel_timer(&timer);
    }
}
