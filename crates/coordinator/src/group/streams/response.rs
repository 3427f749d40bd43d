//! The StreamsGroupHeartbeat response: tasks and statuses.

use milena_config::group_key;
use milena_protocol::messages::StreamsGroupHeartbeatResponse;
use milena_protocol::messages::create_topics_request::CreatableTopic;
use milena_protocol::messages::streams_group_heartbeat_response::{Status, TaskIds};

use super::StreamsGroup;
use super::endpoints::{NO_TAGS, Sources};
use super::heartbeat::Step;
use super::member::{Member, by_role};
use crate::group::GroupCx;
use crate::group::api::clipped;
use crate::group::membership::{JOIN, Protocol, owned_str};

/// First version with topology descriptions and the status for missing client tags.
const FIRST_DESCRIPTION_VERSION: i16 = 1;
/// The number of items that a status lists.
const MAX_LISTED: usize = 3;
/// The encoding of a null array in a flexible version.
const NULL_ARRAY: u8 = 0;

#[derive(Debug, Clone, Copy)]
pub(super) enum StatusCode {
    StaleTopology = 0,
    MissingSourceTopics = 1,
    IncorrectlyPartitionedTopics = 2,
    MissingInternalTopics = 3,
    ShutdownApplication = 4,
    AssignmentDelayed = 5,
    MissingClientTags = 6,
}

impl StatusCode {
    pub(super) fn with(self, detail: String) -> Status<'static> {
        Status { status_code: self as i8, status_detail: clipped(detail) }
    }
}

/// Lists the first items and counts the others.
pub(super) fn summary(items: impl IntoIterator<Item: ToString>) -> String {
    let mut items = items.into_iter().fuse();
    let listed = items.by_ref().take(MAX_LISTED).map(|item| item.to_string()).collect::<Vec<_>>().join(", ");
    match items.count() {
        0 => listed,
        more => format!("{listed} and {more} more"),
    }
}

/// The result of a StreamsGroupHeartbeat.
#[derive(Debug, PartialEq)]
pub struct StreamsReply {
    /// The response, without its endpoints.
    pub response: StreamsGroupHeartbeatResponse<'static>,
    /// The encoded field PartitionsByUserEndpoint, unless it is null.
    pub endpoints: Option<Vec<u8>>,
    /// The internal topics that the broker should create in the member's name.
    pub missing_topics: Vec<CreatableTopic<'static>>,
}

impl StreamsReply {
    /// Puts the endpoints into `encoded`, which ends with the encoded [`response`](Self::response).
    pub fn insert_endpoints(&self, encoded: &mut Vec<u8>) {
        let Some(endpoints) = &self.endpoints else { return };
        // The endpoints are the last field, and the response has no tagged fields.
        assert!(encoded.ends_with(&[NULL_ARRAY, NO_TAGS]), "the response ends with {:?}", encoded.last_chunk::<2>());
        encoded.truncate(encoded.len() - 2);
        encoded.extend_from_slice(endpoints);
        encoded.push(NO_TAGS);
    }

    /// Adds the reasons why topics were not created to the status that reports them as missing.
    pub fn add_creation_errors(&mut self, errors: &[String]) {
        let code = StatusCode::MissingInternalTopics;
        let status = self.response.status.iter_mut().flatten().find(|status| status.status_code == code as i8);
        if let Some(status) = status.filter(|_| !errors.is_empty()) {
            *status = code.with(format!("{} Could not create {}.", status.status_detail, summary(errors)));
        }
    }
}

impl Step<'_> {
    /// Builds the response, given the member's state before and after the heartbeat.
    pub(super) fn reply(self, before: &Member, member: &Member, cx: &mut GroupCx<'_, '_>) -> StreamsReply {
        let request = self.heartbeat.request;
        let has_new_tasks = !std::ptr::eq(member, before) && member.assigned != before.assigned;

        let stored_epoch = self.group.endpoint_epoch;
        if member.metadata.endpoint != before.metadata.endpoint || (has_new_tasks && member.metadata.endpoint.is_some())
        {
            self.group.endpoint_epoch = stored_epoch.wrapping_add(1);
        }
        // A new group is created from its records, which do not have this epoch.
        let is_new_group = self.group.topology.is_none();
        let endpoint_information_epoch = if is_new_group { stored_epoch } else { self.group.endpoint_epoch };

        let may_describe = self.heartbeat.version >= FIRST_DESCRIPTION_VERSION
            && member.metadata.topology_epoch == self.topology.epoch();
        let topology_description_required = may_describe && self.group.description.request(&self.id, cx);

        let config = |key| self.metadata.group_config(&self.id, key);
        let mut response = StreamsGroupHeartbeatResponse {
            member_id: owned_str(&self.member_id),
            member_epoch: member.epoch,
            heartbeat_interval_ms: StreamsGroup::heartbeat_interval_ms(&self.id, self.metadata),
            task_offset_interval_ms: i32::try_from(config(group_key::STREAMS_TASK_OFFSET_INTERVAL_MS))
                .unwrap_or(i32::MAX),
            acceptable_recovery_lag: config(group_key::STREAMS_ACCEPTABLE_RECOVERY_LAG),
            status: Some(self.statuses(member)),
            topology_description_required,
            endpoint_information_epoch,
            ..Default::default()
        };

        // A member that reports other tasks may have missed a response. Without a repetition they would stay
        // unprocessed.
        if has_new_tasks || request.member_epoch == JOIN || self.heartbeat.reports_other_than(&member.assigned) {
            let tasks =
                by_role(&member.assigned, |id, all| TaskIds { subtopology_id: owned_str(id), partitions: all.into() });
            [response.active_tasks, response.standby_tasks, response.warmup_tasks] = tasks.map(Some);
        }

        let StreamsGroup { members, endpoints, endpoint_epoch, .. } = self.group;
        let sources = Sources { members, topology: &self.topology, layout: &self.layout };
        let is_outdated = request.endpoint_information_epoch != *endpoint_epoch;
        let endpoints = is_outdated.then(|| endpoints.encode(&self.known_id, member, &sources));

        StreamsReply { response, endpoints, missing_topics: self.layout.missing_topics.clone() }
    }

    fn statuses(&self, member: &Member) -> Vec<Status<'static>> {
        let mut statuses = Vec::new();

        let own = member.metadata.topology_epoch;
        let current = self.topology.epoch();
        if own < current {
            statuses.push(StatusCode::StaleTopology.with(format!("The topology epoch is {current}, not {own}.")));
        }
        if let Some(config) = self.delayed_by {
            statuses.push(StatusCode::AssignmentDelayed.with(format!("The assignment waits for {config}.")));
        }
        if let Some(problem) = &self.layout.problem {
            statuses.push(problem.clone());
        }
        if let Some(id) = &self.group.shutdown_requester {
            statuses.push(StatusCode::ShutdownApplication.with(format!("Member {id} asked all members to shut down.")));
        }

        let tags = self.metadata.group_config_text(&self.id, group_key::STREAMS_RACK_AWARE_ASSIGNMENT_TAGS);
        let missing_tags = summary(tags.split_terminator(',').filter(|tag| !member.metadata.tags.contains_key(*tag)));
        if !missing_tags.is_empty() && self.heartbeat.version >= FIRST_DESCRIPTION_VERSION {
            statuses.push(StatusCode::MissingClientTags.with(format!("Set client.tag.NAME for: {missing_tags}.")));
        }

        statuses
    }
}
