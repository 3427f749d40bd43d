//! The state machine of one `__consumer_offsets` partition: its groups and their committed offsets.
//!
//! A request enters at `Groups::try_handle`. Most handlers change no durable state themselves: they write records,
//! which take effect in [`Engine::replay`] once they are appended. The response is sent from [`Engine::settle`]
//! once the records are committed. Classic groups are the exception: they change in memory first.
//!
//! `offsets`, `classic`, `consumer`, `share` and `streams` each open with their states and an example.
//!
//! | module | contents |
//! |---|---|
//! | `api` | requests, replies, settings |
//! | `offsets` | committed offsets, and pending offsets of open transactions |
//! | `commit`, `fetch`, `expire` | OffsetCommit; OffsetFetch; expiry of offsets and groups |
//! | `deleted` | removal of the offsets of deleted topics |
//! | `scan`, `summary` | all groups and offsets in pages; their view for metrics and backups |
//! | `classic` | classic groups (client-side assignment) |
//! | `consumer` | consumer groups (server-side assignment) |
//! | `join`, `sync`, `leave`, `timeouts` | requests and timeouts of classic group members |
//! | `share`, `streams` | share groups; Streams groups |
//! | `membership`, `record`, `balance` | rules, records and load counts common to consumer, share and Streams groups |
//! | `map` | the groups by id |
//! | `metadata` | the groups' view of the cluster metadata |
//! | `cost` | the events that are cheap enough for a network thread |
//! | `events` | log lines |
//! | `admin` | ListGroups, DescribeGroups, DeleteGroups, OffsetDelete |

mod admin;
mod api;
mod balance;
pub mod classic;
mod commit;
pub mod consumer;
mod cost;
mod deleted;
mod events;
mod expire;
mod fetch;
mod join;
mod leave;
mod map;
mod membership;
mod metadata;
mod offsets;
mod record;
mod scan;
mod share;
mod streams;
mod summary;
mod sync;
mod timeouts;

use std::sync::Arc;

use milena_protocol::messages::{
    GroupMetadataKey, GroupMetadataValue, LegacyOffsetCommitKey, OffsetCommitKey, OffsetCommitValue,
};
use milena_protocol::{DecodeError, ErrorCode, Uuid};
use milena_types::Offset;

use crate::engine::{Cx, Engine, Now, Replayed, Ticket};
use crate::records::{decode, versioned};

pub use api::{ConsumerHeartbeat, GroupError, GroupSettings, Join, ListFilter, Migration, Reply, Request};
pub use classic::State;
use classic::{ClassicGroup, Identity};
pub use commit::MIRROR_EPOCH;
use commit::Origin;
use consumer::ConsumerGroup;
use events::Timeout;
pub use fetch::{FetchedGroup, FetchedOffset};
pub use join::check_join;
use map::{Group, GroupMap, GroupType};
use membership::Protocol;
pub use membership::{FIRST_EPOCH, Partitions};
pub use metadata::{Metadata, TopicInfo};
use offsets::{CommittedOffset, Offsets};
pub use scan::Cursor;
use share::ShareGroup;
pub use share::{PartitionChange, ShareHeartbeat, StateChange};
use streams::StreamsGroup;
pub use streams::{DescriptionUpdate, StreamsHeartbeat, StreamsReply};
pub use summary::{GroupSummary, Progress, TopicOffsets};

pub(crate) type GroupCx<'c, 'i> = Cx<'c, 'i, Groups>;

/// Record type of classic group metadata.
const GROUP_METADATA: i16 = 2;
/// Record types of an offset commit: legacy and current.
const OFFSET_COMMITS: [i16; 2] = [0, 1];

/// All groups of one partition.
#[derive(Debug, Default)]
pub struct Groups {
    groups: GroupMap,
    offsets: Offsets,
    replayed_commits: u64,
    /// The log offset of the last offset commit record.
    last_commit: Offset,
    /// The scan for expired offsets, while it is in progress.
    sweep: Option<expire::Sweep>,
    /// The scans in a row that have begun with many offsets.
    crowded_scans: u32,
    deletions: deleted::Deletions,
}

/// Keys of the group timers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// Session timeout of a classic group member.
    Session {
        /// The group id.
        group: Arc<str>,
        /// The member id.
        member: Arc<str>,
    },
    /// End of a classic group's join phase.
    Join(Arc<str>),
    /// Deadline for a classic group's members to send SyncGroup.
    Sync(Arc<str>),
    /// Session timeout of a member of a consumer, share or Streams group.
    MemberSession {
        /// The group id.
        group: Arc<str>,
        /// The member id.
        member: Arc<str>,
    },
    /// Deadline for a member to revoke its partitions or tasks.
    Revocation {
        /// The group id.
        group: Arc<str>,
        /// The member id.
        member: Arc<str>,
    },
    /// Deadline for a classic-protocol member of a consumer group to rejoin.
    ClassicJoin {
        /// The group id.
        group: Arc<str>,
        /// The member id.
        member: Arc<str>,
    },
    /// Deadline for a classic-protocol member of a consumer group to send SyncGroup.
    ClassicSync {
        /// The group id.
        group: Arc<str>,
        /// The member id.
        member: Arc<str>,
    },
    /// The next turn of resolving a consumer group's regular expressions.
    Resolution(Arc<str>),
    /// Set while a share group's state of a topic is being changed.
    ShareState {
        /// The group id.
        group: Arc<str>,
        /// The topic id.
        topic: Uuid,
    },
    /// Set while a Streams group waits for further members before its first assignment.
    InitialDelay(Arc<str>),
    /// Set while a Streams group waits for the topology description that it has asked for.
    TopologyDescription(Arc<str>),
    /// Periodic scan for expired offsets, or its next page.
    Expiry,
    /// The next page of the offsets of deleted topics.
    Deletions,
}

/// The continuation of a write of group or offset records.
#[derive(Debug)]
pub enum After {
    /// No request depends on the write.
    Nothing,
    /// Offsets were committed.
    Commit(Ticket, commit::Response),
    /// A reply waits for the write.
    Reply(Ticket, Reply),
    /// A change of share state was recorded and can be performed. The boxed continuation runs afterwards.
    ShareState(StateChange, Box<After>),
    /// A ConsumerGroupHeartbeat was processed.
    PendingHeartbeat(consumer::PendingHeartbeat),
    /// A classic-protocol member joined a consumer group.
    Joined(consumer::Joined),
    /// A consumer group was downgraded to a classic group. The boxed continuation runs afterwards.
    Downgraded(consumer::Downgraded, Box<After>),
    /// A classic group was created.
    Created(Box<join::Created>),
    /// The leader's assignment was stored.
    Assigned(sync::Assigned),
    /// A static member replaced its previous incarnation.
    Replaced(join::Replaced),
    /// Members have left.
    Left(Ticket, leave::Response),
}

impl Groups {
    /// Creates an empty state machine.
    pub fn new() -> Self {
        Self::default()
    }

    /// Number of offset commit records replayed.
    pub fn replayed_commits(&self) -> u64 {
        self.replayed_commits
    }

    /// Number of committed offsets, summed over all groups.
    pub fn committed_keys(&self) -> usize {
        self.offsets.len()
    }

    /// Number of groups.
    pub fn len(&self) -> usize {
        self.groups.iter().len()
    }

    /// Whether there are no groups.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn group(&mut self, id: &str) -> Option<&mut ClassicGroup> {
        self.groups.get_mut(id)
    }

    fn try_handle(&mut self, ticket: Ticket, request: Request<'_>, cx: &mut GroupCx<'_, '_>) -> Result<(), GroupError> {
        match request {
            Request::Join(join) => self.join(ticket, &join, cx),
            Request::Sync(request) => self.sync(ticket, &request, cx),
            Request::Heartbeat(request) => self.heartbeat(ticket, &request, cx),
            Request::Leave(request) => self.leave(ticket, &request, cx),
            Request::ConsumerHeartbeat(heartbeat) => self.consumer_heartbeat(ticket, &heartbeat, cx),
            Request::DescribeConsumers(id) => {
                let described = self.groups.require::<ConsumerGroup>(id)?.describe(id, &*cx.settings().metadata);
                cx.reply_when_committed(ticket, Reply::DescribeConsumers(described));
            }
            Request::ShareHeartbeat(heartbeat) => self.share_heartbeat(ticket, &heartbeat, cx)?,
            Request::DescribeShare(id) => {
                let described = self.groups.require::<ShareGroup>(id)?.describe(id, &*cx.settings().metadata);
                cx.reply_when_committed(ticket, Reply::DescribeShare(described));
            }
            Request::SharePartitions(id) => {
                let partitions = self.groups.get(id).map(ShareGroup::initialized).cloned().unwrap_or_default();
                cx.reply_when_committed(ticket, Reply::SharePartitions(partitions));
            }
            Request::AlterShareOffsets(id, partitions) => self.alter_share_offsets(ticket, id, partitions, cx)?,
            Request::DeleteShareOffsets(id, topics) => {
                self.groups.require::<ShareGroup>(id)?.require_empty()?.delete_state(ticket, id, Some(&topics), cx);
            }
            Request::ShareStateChanged(change) => {
                self.share_state_changed(change, cx);
                cx.reply(ticket, Reply::Done);
            }
            Request::StreamsHeartbeat(heartbeat) => self.streams_heartbeat(ticket, &heartbeat, cx)?,
            Request::DescribeStreams { id, with_description } => {
                let described = self.groups.require::<StreamsGroup>(id)?.describe(id, with_description);
                cx.reply_when_committed(ticket, Reply::DescribeStreams(Box::new(described)));
            }
            Request::UpdateDescription(update) => {
                self.update_description(&update, cx)?;
                cx.reply(ticket, Reply::Done);
            }
            Request::Commit { request, version } => self.commit(ticket, &request, Origin::Client { version }, cx),
            Request::CommitInTransaction { request, version, producer } => {
                self.commit(ticket, &request, Origin::Transaction { producer, version }, cx);
            }
            Request::Fetch { group, require_stable, max_bytes } => {
                self.fetch(ticket, &group, require_stable, max_bytes, cx);
            }
            Request::DeleteOffsets(request) => self.delete_offsets(ticket, &request, cx),
            Request::List { filter, from } => self.list(ticket, &filter, &from, cx),
            Request::Describe(id) => self.describe(ticket, id, cx),
            Request::Delete(id) => self.delete(ticket, id, cx),
            Request::TopicsDeleted(topics) => self.topics_deleted(ticket, topics, cx),
        }
        Ok(())
    }

    fn replay_group(&mut self, record: &Replayed<'_>) -> Result<(), DecodeError> {
        let key: GroupMetadataKey<'_> = decode(record.key, 0)?;
        let Some((version, value)) = versioned(record.value)? else {
            self.groups.remove::<ClassicGroup>(&key.group);
            return Ok(());
        };

        let value: GroupMetadataValue<'_> = decode(value, version)?;
        let id: Arc<str> = key.group.into();
        self.groups.insert(Arc::clone(&id), ClassicGroup::from_record(id, &value).into_group());
        Ok(())
    }

    fn replay_commit(&mut self, record: &Replayed<'_>) -> Result<(), DecodeError> {
        let (group, topic, partition) = if record.kind == 1 {
            let key: OffsetCommitKey<'_> = decode(record.key, 0)?;
            (key.group, key.topic, key.partition)
        } else {
            let key: LegacyOffsetCommitKey<'_> = decode(record.key, 0)?;
            (key.group, key.topic, key.partition)
        };
        self.replayed_commits += 1;
        self.last_commit = record.offset;

        let Some((version, value)) = versioned(record.value)? else {
            self.offsets.remove(&group, &topic, partition);
            return Ok(());
        };
        let value: OffsetCommitValue<'_> = decode(value, version)?;

        if self.groups.any(&group).is_none() {
            // A simple group, which only stores offsets, has no group record.
            let id: Arc<str> = Arc::from(&*group);
            self.groups.insert(Arc::clone(&id), ClassicGroup::simple(id).into_group());
        }

        let committed = CommittedOffset::from_record(&value, record.offset);
        match record.producer_id {
            None => self.offsets.put(&group, &topic, partition, committed),
            Some(producer) => self.offsets.put_pending(producer, &group, &topic, partition, committed),
        }
        Ok(())
    }
}

impl Engine for Groups {
    type Settings = GroupSettings;
    type Request<'r> = Request<'r>;
    type Reply = Reply;
    type Timer = Timer;
    type After = After;
    type Effect = StateChange;

    fn replay(&mut self, record: &Replayed<'_>) -> Result<(), DecodeError> {
        match record.kind {
            GROUP_METADATA => self.replay_group(record),
            kind if OFFSET_COMMITS.contains(&kind) => self.replay_commit(record),
            kind if ConsumerGroup::RECORDS.contains(kind) => self.replay_as::<ConsumerGroup>(record),
            kind if ShareGroup::RECORDS.contains(kind) => self.replay_as::<ShareGroup>(record),
            kind if StreamsGroup::RECORDS.contains(kind) => self.replay_as::<StreamsGroup>(record),
            _ => Ok(()),
        }
    }

    fn replay_end_of_transaction(&mut self, producer_id: i64, committed: bool) {
        self.offsets.end_transaction(producer_id, committed);
    }

    fn loaded(&mut self, cx: &mut GroupCx<'_, '_>) {
        for (id, group) in self.groups.iter_mut() {
            match group {
                Group::Classic(group) => group.loaded(cx),
                Group::Consumer(group) => group.loaded(id, cx),
                Group::Share(group) => group.loaded(id, cx),
                Group::Streams(group) => group.loaded(id, cx),
            }
        }

        self.remove_orphans(cx);
    }

    fn handle(&mut self, ticket: Ticket, request: Request<'_>, cx: &mut GroupCx<'_, '_>) {
        if let Err(error) = self.try_handle(ticket, request, cx) {
            cx.reply_when_committed(ticket, Reply::Rejected(error));
        }
    }

    fn fire(&mut self, timer: Timer, cx: &mut GroupCx<'_, '_>) {
        match timer {
            Timer::Session { group, member } => self.session_timeout(&group, &member, cx),
            Timer::Join(group) => self.join_timeout(&group, cx),
            Timer::Sync(group) => self.sync_timeout(&group, cx),
            Timer::MemberSession { group, member } => self.member_timeout(&group, &member, Timeout::Session, cx),
            Timer::Revocation { group, member } => self.member_timeout(&group, &member, Timeout::Revocation, cx),
            Timer::ClassicJoin { group, member } => self.member_timeout(&group, &member, Timeout::Join, cx),
            Timer::ClassicSync { group, member } => self.member_timeout(&group, &member, Timeout::Sync, cx),
            Timer::Resolution(group) => self.continue_resolution(&group, cx),
            // The next heartbeat acts on the end of these waits.
            Timer::ShareState { .. } | Timer::InitialDelay(_) | Timer::TopologyDescription(_) => {}
            Timer::Expiry => self.expire(cx),
            Timer::Deletions => self.continue_deletions(After::Nothing, cx),
        }
    }

    fn settle(&mut self, after: After, outcome: Result<(), ErrorCode>, cx: &mut GroupCx<'_, '_>) {
        match (after, outcome) {
            (After::Nothing | After::Created(..), Ok(())) | (After::Nothing, Err(_)) => {}
            (After::Commit(ticket, response), outcome) => {
                cx.reply(ticket, Reply::Commit(response.or_failed(outcome)));
            }
            (After::ShareState(change, after), outcome) => {
                change.recorded(outcome, cx);
                self.settle(*after, outcome, cx);
            }
            (After::Reply(ticket, reply), outcome) => cx.reply(ticket, reply.or_failed(outcome)),
            (After::PendingHeartbeat(pending), outcome) => self.complete_heartbeat(pending, outcome, cx),
            (After::Joined(joined), outcome) => self.classic_joined(joined, outcome, cx),
            (After::Downgraded(downgraded, after), outcome) => {
                if outcome.is_ok() {
                    self.downgraded(downgraded, cx);
                }
                self.settle(*after, outcome, cx);
            }
            (After::Created(created), Err(error)) => self.not_created(*created, error, cx),
            (After::Assigned(assigned), outcome) => self.assigned(assigned, outcome, cx),
            (After::Replaced(replaced), outcome) => self.replaced(replaced, outcome, cx),
            (After::Left(ticket, response), outcome) => cx.reply(ticket, Reply::Leave(response.or_failed(outcome))),
        }
    }

    fn is_cheap(&self, request: &Request<'_>, settings: &GroupSettings, now: Now) -> bool {
        self.is_cheap_request(request, settings, now)
    }

    fn is_cheap_to_settle(&self, after: &After) -> bool {
        self.is_cheap_continuation(after)
    }

    fn is_cheap_to_end(&self, producer_id: i64) -> bool {
        self.offsets.has_few_pending(producer_id)
    }

    fn assert_invariants(&self) {
        if cfg!(debug_assertions) {
            self.groups.assert_invariants();
            self.offsets.assert_invariants();
        }
    }
}

/// Builds the identity of a request's member from its member id and instance id.
fn identity<'r>(member: &'r str, instance: Option<&'r str>) -> Identity<'r> {
    Identity { member, instance }
}

/// The timestamp of a group state change, ms since 1970.
fn stamp(now: Now) -> Option<i64> {
    Some(now.wall_ms)
}

#[cfg(test)]
pub(crate) mod tests;
