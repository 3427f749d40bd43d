//! Requests, replies and settings of the group state machine.

use std::collections::BTreeSet;
use std::sync::Arc;

use milena_acl::Caller;
use milena_protocol::messages::delete_groups_response::DeletableGroupResult;
use milena_protocol::messages::describe_groups_response::DescribedGroup;
use milena_protocol::messages::list_groups_response::ListedGroup;
use milena_protocol::messages::offset_commit_response::OffsetCommitResponseTopic;
use milena_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use milena_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, HeartbeatRequest, HeartbeatResponse,
    JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse, OffsetCommitRequest,
    OffsetDeleteRequest, OffsetDeleteResponse, ShareGroupHeartbeatResponse, SyncGroupRequest, SyncGroupResponse,
    consumer_group_describe_response, share_group_describe_response, streams_group_describe_response,
};
use milena_protocol::{ErrorCode, Str, Uuid};

use super::fetch::FetchedGroup;
use super::{
    DescriptionUpdate, Metadata, PartitionChange, Partitions, ShareHeartbeat, StateChange, StreamsHeartbeat,
    StreamsReply,
};
use crate::cost::Page;
use crate::engine::DeletedTopic;
use crate::transaction::Producer;

/// Maximum length of an error message, bytes.
const MAX_MESSAGE_BYTES: usize = 4096;

/// Why a request was rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupError {
    /// The error code.
    pub code: ErrorCode,
    /// The error message.
    pub message: Option<Str<'static>>,
}

impl GroupError {
    /// An error with a message.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: Some(clipped(message.into())) }
    }

    pub(super) fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::INVALID_REQUEST, message)
    }
}

impl From<ErrorCode> for GroupError {
    fn from(code: ErrorCode) -> Self {
        Self { code, message: None }
    }
}

/// Truncates a message to fit its field. Messages can quote request strings of the maximum length.
pub(super) fn clipped(mut message: String) -> Str<'static> {
    message.truncate(message.floor_char_boundary(MAX_MESSAGE_BYTES));
    message.into()
}

/// Allowed directions of online protocol migration (`group.consumer.migration.policy`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Migration {
    /// From classic groups to consumer groups.
    pub upgrades: bool,
    /// From consumer groups to classic groups.
    pub downgrades: bool,
}

/// Configuration of the group coordinator.
#[derive(Debug, Clone)]
pub struct GroupSettings {
    /// Minimum session timeout, ms (`group.min.session.timeout.ms`).
    pub min_session_timeout_ms: i32,
    /// Maximum session timeout, ms (`group.max.session.timeout.ms`).
    pub max_session_timeout_ms: i32,
    /// Maximum number of members in a classic group (`group.max.size`).
    pub max_size: usize,
    /// How long an empty group waits for further members, ms (`group.initial.rebalance.delay.ms`).
    pub initial_rebalance_delay_ms: i32,
    /// Maximum metadata length of a committed offset, UTF-16 units (`offset.metadata.max.bytes`).
    pub offset_metadata_max_bytes: usize,
    /// How long offsets are kept, ms (`offsets.retention.minutes`).
    pub offsets_retention_ms: i64,
    /// How long they are kept while a shard has few, if that is longer, ms.
    pub spare_offsets_retention_ms: i64,
    /// Interval between scans for expired offsets, ms (`offsets.retention.check.interval.ms`).
    pub offsets_retention_check_interval_ms: i64,
    /// Maximum number of members in a consumer group (`group.consumer.max.size`).
    pub consumer_max_size: usize,
    /// Maximum number of members in a share group (`group.share.max.size`).
    pub share_max_size: usize,
    /// Maximum number of members in a Streams group (`group.streams.max.size`).
    pub streams_max_size: usize,
    /// The time after which a change of share state counts as failed (`group.share.initialize.retry.interval.ms`).
    pub share_retry_interval_ms: i64,
    /// Allowed directions of online protocol migration.
    pub migration: Migration,
    /// The cluster metadata.
    pub metadata: Arc<dyn Metadata>,
}

/// A JoinGroup request with its context.
#[derive(Debug)]
pub struct Join<'r> {
    /// The request.
    pub request: JoinGroupRequest<'r>,
    /// The client id from the request header.
    pub client_id: &'r str,
    /// The client's address in Kafka's format, with a leading slash.
    pub client_host: &'r str,
    /// A new member is first given an id and must rejoin with it (from version 4).
    pub requires_member_id: bool,
    /// The response can let a rejoining static leader skip the assignment (from version 9).
    pub skips_assignment: bool,
}

/// A ConsumerGroupHeartbeat request with its context.
#[derive(Debug)]
pub struct ConsumerHeartbeat<'r> {
    /// The request.
    pub request: ConsumerGroupHeartbeatRequest<'r>,
    /// The client id from the request header.
    pub client_id: &'r str,
    /// The client's address in Kafka's format, with a leading slash.
    pub client_host: &'r str,
    /// The member must supply its own id (from version 1).
    pub requires_member_id: bool,
    /// The sender. Regex subscriptions resolve only to the topics that it may describe.
    pub caller: &'r Caller,
}

/// The ListGroups filter. An empty set matches all groups.
#[derive(Debug, Default)]
pub struct ListFilter {
    /// States, in lower case.
    pub states: BTreeSet<String>,
    /// Types, in lower case.
    pub types: BTreeSet<String>,
}

/// A request to one partition's groups.
#[derive(Debug)]
pub enum Request<'r> {
    /// JoinGroup.
    Join(Join<'r>),
    /// SyncGroup.
    Sync(SyncGroupRequest<'r>),
    /// Heartbeat.
    Heartbeat(HeartbeatRequest<'r>),
    /// LeaveGroup. The members are in the list field, whatever the request version.
    Leave(LeaveGroupRequest<'r>),
    /// ConsumerGroupHeartbeat.
    ConsumerHeartbeat(ConsumerHeartbeat<'r>),
    /// ConsumerGroupDescribe of one group.
    DescribeConsumers(&'r str),
    /// ShareGroupHeartbeat, after [`ShareHeartbeat::check`].
    ShareHeartbeat(ShareHeartbeat<'r>),
    /// ShareGroupDescribe of one group.
    DescribeShare(&'r str),
    /// Lists the partitions for which a share group has state.
    SharePartitions(&'r str),
    /// AlterShareGroupOffsets, with the group id and partitions that exist.
    AlterShareOffsets(&'r str, Vec<PartitionChange>),
    /// DeleteShareGroupOffsets, with the group id and the topic ids.
    DeleteShareOffsets(&'r str, BTreeSet<Uuid>),
    /// The result of an effect.
    ShareStateChanged(StateChange),
    /// StreamsGroupHeartbeat, after [`StreamsHeartbeat::check`].
    StreamsHeartbeat(StreamsHeartbeat<'r>),
    /// StreamsGroupDescribe of one group.
    DescribeStreams {
        /// The group id.
        id: &'r str,
        /// Whether to include the topology description.
        with_description: bool,
    },
    /// StreamsGroupTopologyDescriptionUpdate, after [`DescriptionUpdate::check`].
    UpdateDescription(DescriptionUpdate<'r>),
    /// OffsetCommit. All topics exist and have both name and id filled in.
    Commit {
        /// The request.
        request: OffsetCommitRequest<'r>,
        /// The request version.
        version: i16,
    },
    /// TxnOffsetCommit, converted to an OffsetCommit. The offsets take effect when the producer's transaction commits.
    /// All topics exist and have both name and id filled in.
    CommitInTransaction {
        /// The request.
        request: OffsetCommitRequest<'r>,
        /// Version of the TxnOffsetCommit.
        version: i16,
        /// The transaction's producer.
        producer: Producer,
    },
    /// OffsetFetch for one group. Topic names are filled in.
    Fetch {
        /// The group.
        group: OffsetFetchRequestGroup<'r>,
        /// Return UNSTABLE_OFFSET_COMMIT for offsets that are pending in an open transaction.
        require_stable: bool,
        /// Memory limit for the response, bytes. A larger one is rejected with INVALID_REQUEST.
        max_bytes: usize,
    },
    /// OffsetDelete. All topics exist.
    DeleteOffsets(OffsetDeleteRequest<'r>),
    /// One page of ListGroups.
    List {
        /// The filter.
        filter: Arc<ListFilter>,
        /// The [`Page::next`] of the previous page, or empty.
        from: Arc<str>,
    },
    /// DescribeGroups of one group.
    Describe(&'r str),
    /// DeleteGroups of one group.
    Delete(&'r str),
    /// Removes the offsets of deleted topics.
    TopicsDeleted(&'r [DeletedTopic]),
}

/// The reply to a [`Request`].
#[derive(Debug, PartialEq)]
pub enum Reply {
    /// To [`Request::Join`].
    Join(JoinGroupResponse<'static>),
    /// To [`Request::Sync`].
    Sync(SyncGroupResponse<'static>),
    /// To [`Request::Heartbeat`].
    Heartbeat(HeartbeatResponse),
    /// To [`Request::Leave`].
    Leave(LeaveGroupResponse<'static>),
    /// To [`Request::ConsumerHeartbeat`].
    ConsumerHeartbeat(ConsumerGroupHeartbeatResponse<'static>),
    /// To [`Request::DescribeConsumers`].
    DescribeConsumers(consumer_group_describe_response::DescribedGroup<'static>),
    /// To [`Request::ShareHeartbeat`].
    ShareHeartbeat(ShareGroupHeartbeatResponse<'static>),
    /// To [`Request::DescribeShare`].
    DescribeShare(share_group_describe_response::DescribedGroup<'static>),
    /// To [`Request::SharePartitions`].
    SharePartitions(Partitions),
    /// To [`Request::AlterShareOffsets`] and [`Request::DeleteShareOffsets`], which omits topics without state.
    ShareState(Vec<PartitionChange>),
    /// To [`Request::StreamsHeartbeat`].
    StreamsHeartbeat(Box<StreamsReply>),
    /// To [`Request::DescribeStreams`].
    DescribeStreams(Box<streams_group_describe_response::DescribedGroup<'static>>),
    /// To [`Request::Commit`] and [`Request::CommitInTransaction`], with names and ids of the topics.
    Commit(Vec<OffsetCommitResponseTopic<'static>>),
    /// To [`Request::Fetch`].
    Fetch(FetchedGroup),
    /// To [`Request::DeleteOffsets`].
    DeleteOffsets(OffsetDeleteResponse<'static>),
    /// To [`Request::List`].
    List(Page<ListedGroup<'static>>),
    /// To [`Request::Describe`]; a group that does not exist is Dead.
    Describe(DescribedGroup<'static>),
    /// To [`Request::Delete`].
    Delete(DeletableGroupResult<'static>),
    /// To a request without a result.
    Done,
    /// To a failed request about a share or Streams group, and to a failed [`Request::DescribeConsumers`].
    Rejected(GroupError),
}

impl Reply {
    pub(super) fn deleted(id: &str, error: ErrorCode) -> Self {
        Self::Delete(DeletableGroupResult { group_id: id.to_owned().into(), error_code: error.0, ..Default::default() })
    }

    /// Returns this reply, or an error reply if the write failed.
    pub(super) fn or_failed(self, outcome: Result<(), ErrorCode>) -> Self {
        let Err(error) = outcome else { return self };
        match self {
            Self::DeleteOffsets(_) => {
                Self::DeleteOffsets(OffsetDeleteResponse { error_code: error.0, ..Default::default() })
            }
            Self::Delete(deleted) if deleted.error_code == 0 => {
                Self::Delete(DeletableGroupResult { error_code: error.0, ..deleted })
            }
            _ => Self::Rejected(error.into()),
        }
    }
}
