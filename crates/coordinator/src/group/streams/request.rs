//! The StreamsGroupHeartbeat request. A null field is unchanged since the member's last heartbeat.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_protocol::Str;
use milena_protocol::messages::StreamsGroupHeartbeatRequest;
use milena_protocol::messages::streams_group_heartbeat_request::{TaskIds, TaskOffset};

use super::member::{Member, MemberMetadata, ROLES, Role, Task, Tasks, tasks_of};
use super::{Layout, MAX_TASKS, topology};
use crate::cost::are_few;
use crate::group::GroupError;
use crate::group::membership::{JOIN, LEAVE_TEMPORARILY, MemberState, check_ids, fenced_epoch};

/// A StreamsGroupHeartbeat request with its context.
#[derive(Debug)]
pub struct StreamsHeartbeat<'r> {
    /// The request.
    pub request: &'r StreamsGroupHeartbeatRequest<'r>,
    /// The request version.
    pub version: i16,
    /// The client id from the request header.
    pub client_id: &'r str,
    /// The client's address in Kafka's format, with a leading slash.
    pub client_host: &'r str,
}

impl StreamsHeartbeat<'_> {
    /// All topics that the request's topology names.
    pub fn topics(&self) -> impl Iterator<Item = &str> {
        self.request.topology.iter().flat_map(topology::topic_names)
    }

    /// Validates the request's fields. Any broker does this, before it looks up the coordinator.
    ///
    /// # Errors
    /// INVALID_REQUEST or STREAMS_INVALID_TOPOLOGY.
    pub fn check(&self) -> Result<(), GroupError> {
        let request = self.request;
        let ids = [
            ("MemberId", Some(&request.member_id)),
            ("GroupId", Some(&request.group_id)),
            ("InstanceId", request.instance_id.as_ref()),
            ("RackId", request.rack_id.as_ref()),
        ];
        check_ids(self.client_id, &ids)?;

        if let Some(problem) = self.field_problem() {
            return Err(GroupError::invalid(problem));
        }
        match &request.topology {
            Some(sent) => topology::check(sent),
            None => Ok(()),
        }
    }

    /// The message for the first rule that the epoch, the task lists or the task offsets break, if any.
    fn field_problem(&self) -> Option<&'static str> {
        let request = self.request;
        let lists = self.task_lists();
        let tasks: usize = lists.into_iter().flatten().flatten().map(|it| it.partitions.len().max(1)).sum();
        let offsets = [&request.task_offsets, &request.task_end_offsets].map(|it| it.as_ref().map_or(0, Vec::len));

        let problem = match request.member_epoch {
            ..LEAVE_TEMPORARILY => "MemberEpoch is invalid.",
            LEAVE_TEMPORARILY if request.instance_id.is_none() => "Only a static member can leave temporarily.",
            JOIN if request.rebalance_timeout_ms == -1 => "A joining member must send RebalanceTimeoutMs.",
            JOIN if !lists.iter().all(|list| list.is_some_and(<[_]>::is_empty)) => {
                "A joining member must send empty task lists."
            }
            epoch if (epoch == JOIN) != request.topology.is_some() => {
                "A member must send Topology when it joins, and only then."
            }
            _ if lists.iter().any(|list| list.is_some() != self.reports_tasks()) => {
                "The three task lists must be sent together."
            }
            _ if offsets.into_iter().fold(tasks, usize::max) > MAX_TASKS => "The member reports too many tasks.",
            _ => return None,
        };
        Some(problem)
    }

    /// Whether the request reports few tasks, offsets and tags.
    pub(in crate::group) fn is_small(&self) -> bool {
        let request = self.request;
        let tasks = self.task_lists().into_iter().flatten().flatten().map(|it| it.partitions.len());
        let offsets = [&request.task_offsets, &request.task_end_offsets].into_iter().flatten().map(Vec::len);
        are_few(tasks.chain(offsets).chain(request.client_tags.as_ref().map(Vec::len)))
    }

    fn task_lists(&self) -> [Option<&[TaskIds<'_>]>; 3] {
        [&self.request.active_tasks, &self.request.standby_tasks, &self.request.warmup_tasks].map(Option::as_deref)
    }

    fn reports_tasks(&self) -> bool {
        self.request.active_tasks.is_some()
    }

    fn owned_tasks(&self) -> impl Iterator<Item = (Task, Role)> {
        self.task_lists().into_iter().zip(ROLES).flat_map(|(list, role)| {
            list.into_iter()
                .flatten()
                .flat_map(|it| tasks_of(&it.subtopology_id, &it.partitions))
                .map(move |task| (task, role))
        })
    }

    /// Whether the member still has one of `tasks`. True if it does not report its tasks.
    pub(super) fn owns_any(&self, tasks: &Tasks) -> bool {
        !self.reports_tasks() || self.owned_tasks().any(|(task, role)| tasks.get(&task) == Some(&role))
    }

    /// Whether the member reports its tasks, and all of them are in `tasks` with the same role.
    fn owns_only(&self, tasks: &Tasks) -> bool {
        self.reports_tasks() && self.owned_tasks().all(|(task, role)| tasks.get(&task) == Some(&role))
    }

    /// Whether the member reports its tasks, and they differ from `tasks`.
    pub(super) fn reports_other_than(&self, tasks: &Tasks) -> bool {
        self.reports_tasks() && !(self.owns_only(tasks) && self.owned_tasks().count() == tasks.len())
    }

    /// Checks the member epoch. The previous epoch is accepted if the member has only assigned tasks, because the last
    /// response may have been lost.
    pub(super) fn check_epoch(&self, member: &Member) -> Result<(), GroupError> {
        let received = self.request.member_epoch;
        let is_lost =
            || received < member.epoch && received == member.previous_epoch && self.owns_only(&member.assigned);
        // A member in a state that this release does not know is fenced, unless it reports that it has no tasks.
        let is_known = member.state != MemberState::Unknown || self.owns_only(&Tasks::new());
        if is_known && (received == member.epoch || is_lost()) {
            Ok(())
        } else {
            Err(fenced_epoch(received, member.epoch))
        }
    }

    /// Checks that the member's tasks exist, once the topology has tasks.
    pub(super) fn check_tasks(&self, layout: &Layout) -> Result<(), GroupError> {
        for TaskIds { subtopology_id: id, partitions } in self.task_lists().into_iter().flatten().flatten() {
            let exist = layout
                .subtopologies
                .get(&**id)
                .is_some_and(|tasks| partitions.iter().all(|it| (0..tasks.count).contains(it)));
            if !exist && layout.problem.is_none() {
                return Err(GroupError::invalid(format!("The member reports unknown tasks of subtopology {id}.")));
            }
        }
        Ok(())
    }

    /// Whether [`update`](Self::update) would change nothing, in a heartbeat that does not join.
    pub(super) fn keeps(&self, member: &MemberMetadata) -> bool {
        let request = self.request;
        let keeps = |sent: &Option<Str<'_>>, known: Option<&str>| sent.is_none() || sent.as_deref() == known;
        let endpoint = member.endpoint.as_ref().map(|(host, port)| (&**host, *port));
        let tags = member.tags.iter().map(|(key, value)| (&**key, &**value));

        keeps(&request.instance_id, member.instance.as_deref())
            && keeps(&request.rack_id, member.rack.as_deref())
            && keeps(&request.process_id, Some(&member.process))
            && self.client_id == member.client_id
            && self.client_host == member.client_host
            && [-1, member.rebalance_timeout_ms].contains(&request.rebalance_timeout_ms)
            && request.user_endpoint.as_ref().is_none_or(|sent| endpoint == Some((&*sent.host, sent.port)))
            && (request.client_tags.as_ref()).is_none_or(|sent| {
                sent.iter().map(|tag| (&*tag.key, &*tag.value)).collect::<BTreeMap<_, _>>().into_iter().eq(tags)
            })
    }

    /// Applies the fields that the request has to the member's metadata.
    pub(super) fn update(&self, member: &mut MemberMetadata) {
        let request = self.request;
        let text = |text: &Option<Str<'_>>| text.as_deref().map(str::to_owned);

        member.instance = text(&request.instance_id).or(member.instance.take());
        member.rack = text(&request.rack_id).or(member.rack.take());
        self.client_id.clone_into(&mut member.client_id);
        self.client_host.clone_into(&mut member.client_host);

        if request.rebalance_timeout_ms != -1 {
            member.rebalance_timeout_ms = request.rebalance_timeout_ms;
        }
        if let Some(topology) = &request.topology {
            member.topology_epoch = topology.epoch;
        }
        if let Some(process) = text(&request.process_id) {
            member.process = process;
        }
        // In a joining heartbeat, a null endpoint means that the member has none.
        if request.member_epoch == JOIN || request.user_endpoint.is_some() {
            member.endpoint = request.user_endpoint.as_ref().map(|it| (it.host.to_string(), it.port));
        }
        if let Some(tags) = &request.client_tags {
            member.tags = tags.iter().map(|tag| (tag.key.to_string(), tag.value.to_string())).collect();
        }
    }
}

/// Converts the reported offsets of tasks that exist. Fails with INVALID_REQUEST.
pub(super) fn task_offsets(reported: &[TaskOffset<'_>], layout: &Layout) -> Result<BTreeMap<Task, i64>, GroupError> {
    let mut seen = BTreeSet::new();
    if !reported.iter().all(|it| seen.insert((it.partition, &it.subtopology_id))) {
        return Err(GroupError::invalid("A task has two offsets."));
    }

    let offsets = reported.iter().filter_map(|it| {
        let (id, tasks) = layout.subtopologies.get_key_value(&*it.subtopology_id)?;
        let task = Task { subtopology: Arc::clone(id), partition: it.partition };
        (0..tasks.count).contains(&it.partition).then_some((task, it.offset))
    });
    Ok(offsets.collect())
}
