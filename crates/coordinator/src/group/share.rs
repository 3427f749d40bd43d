//! A share group (KIP-932). Several members can have the same partition, so an assignment applies without revocation.
//! A partition is assigned once the share coordinator has initialized its state.
//!
//! The group is Empty or Stable: with nothing to revoke, a member reaches its target in one heartbeat. A partition goes
//! from `initializing` to `initialized` to `deleting` (see `state`). For example, with a topic of one partition, and
//! with the assignment interval passing between the events:
//!
//! ```text
//! event                    group epoch  partition 0   sender's epoch and assignment
//! A joins                  2            initializing  2, none
//! the state is written     2            initialized
//! heartbeat of A           3            initialized   3, partition 0
//! B joins                  4            initialized   4, partition 0
//! heartbeat of A           4            initialized   4, partition 0
//! ```
//!
//! Partition 0 starts where `share.auto.offset.reset` decides. A partition that is added later starts at offset 0.
//!
//! | module | contents |
//! |---|---|
//! | `heartbeat` | ShareGroupHeartbeat and session timeouts |
//! | `subscriptions` | the members' subscriptions in sum |
//! | `refresh` | the comparison of the group with the cluster metadata |
//! | `assign` | the assignor |
//! | `state` | initializing, resetting and deleting the state of share partitions |
//! | `record` | writing and replaying the group's records |

mod assign;
mod heartbeat;
mod record;
mod refresh;
mod state;
mod subscriptions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_protocol::messages::share_group_describe_response::{
    self as response, Assignment, DescribedGroup, TopicPartitions,
};

use super::membership::{Epochs, Partitions, Protocol, owned_str};
use super::record::listed;
use super::{GroupCx, Metadata};
use crate::cost::are_few;
pub use heartbeat::ShareHeartbeat;
use refresh::Findings;
use state::StatePartitions;
pub use state::{PartitionChange, StateChange};
use subscriptions::{Names, Subscriptions};

type GroupWriter<'w> = super::record::GroupWriter<'w, ShareGroup>;

#[derive(Debug, Default)]
pub(super) struct ShareGroup {
    epochs: Epochs,
    members: BTreeMap<Arc<str>, Member>,
    targets: BTreeMap<Arc<str>, Partitions>,
    partitions: StatePartitions,
    subscriptions: Subscriptions,
    findings: Option<Findings>,
    /// The metadata version in which all subscribed partitions were found initialized and assigned. Any record but that
    /// of a member's current assignment clears it.
    settled_version: Option<i64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Member {
    rack: Option<String>,
    client_id: String,
    client_host: String,
    names: Names,
    epoch: i32,
    previous_epoch: i32,
    assigned: Partitions,
}

impl ShareGroup {
    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Whether it is cheap to list the members and the partitions.
    pub(super) fn is_small(&self) -> bool {
        let members = self.members.values();
        let sizes = members.flat_map(|it| it.assigned.values().map(BTreeSet::len).chain([it.names.len()]));
        are_few(sizes) && are_few(self.initialized().values().map(BTreeSet::len))
    }

    pub(super) fn state(&self) -> &'static str {
        if self.is_empty() { "Empty" } else { "Stable" }
    }

    /// The partitions whose state is initialized.
    pub(super) fn initialized(&self) -> &Partitions {
        &self.partitions.initialized
    }

    pub(super) fn loaded(&self, id: &Arc<str>, cx: &mut GroupCx<'_, '_>) {
        for member in self.members.keys() {
            Self::start_session(id, member, cx);
        }
        self.await_deletions(id, cx);
    }

    pub(super) fn describe(&self, id: &str, metadata: &dyn Metadata) -> DescribedGroup<'static> {
        let members = self.members.iter().map(|(id, member)| {
            let topics = member.assigned.iter().filter_map(|(id, all)| {
                Some(TopicPartitions { topic_id: *id, topic_name: metadata.name(*id)?.into(), partitions: listed(all) })
            });
            response::Member {
                member_id: owned_str(id),
                rack_id: member.rack.as_ref().map(owned_str),
                member_epoch: member.epoch,
                client_id: owned_str(&member.client_id),
                client_host: owned_str(&member.client_host),
                subscribed_topic_names: member.names.iter().map(owned_str).collect(),
                assignment: Assignment { topic_partitions: topics.collect() },
            }
        });

        DescribedGroup {
            group_id: owned_str(id),
            group_state: self.state().into(),
            group_epoch: self.epochs.group,
            assignment_epoch: self.epochs.target,
            assignor_name: assign::NAME.into(),
            members: members.collect(),
            ..Default::default()
        }
    }
}
