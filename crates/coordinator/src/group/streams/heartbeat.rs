//! StreamsGroupHeartbeat. Changes are computed on a copy of the member, and apply when their records are replayed.

use std::sync::Arc;

use milena_config::group_key::{
    STREAMS_INITIAL_REBALANCE_DELAY_MS, STREAMS_NUM_STANDBY_REPLICAS, STREAMS_RACK_AWARE_ASSIGNMENT_TAGS,
};
use milena_protocol::ErrorCode;
use milena_protocol::messages::StreamsGroupMetadataValue;
use milena_protocol::messages::streams_group_metadata_value::LastAssignmentConfig;

use super::assign::{Assignee, assign};
use super::member::{Member, MemberMetadata, Target, Task, Tasks};
use super::request::task_offsets;
use super::{GroupWriter, Layout, StreamsGroup, StreamsHeartbeat, Topology, update_revocation_timer};
use crate::engine::Ticket;
use crate::group::expire::group_key;
use crate::group::map::Group;
use crate::group::membership::{JOIN, LEAVE_TEMPORARILY, MemberState, Protocol, check_size, unreleased_instance};
use crate::group::{After, GroupCx, GroupError, Groups, Metadata, Reply, Timer, events};

/// The state of one heartbeat's processing.
pub(super) struct Step<'s> {
    pub(super) group: &'s mut StreamsGroup,
    pub(super) id: Arc<str>,
    pub(super) member_id: Arc<str>,
    /// The id under which the group knows the member. A static member rejoins with another one.
    pub(super) known_id: Arc<str>,
    pub(super) heartbeat: &'s StreamsHeartbeat<'s>,
    pub(super) metadata: &'s dyn Metadata,
    pub(super) topology: Arc<Topology>,
    pub(super) layout: Arc<Layout>,
    /// The group config that delays the next target assignment.
    pub(super) delayed_by: Option<&'static str>,
    writer: GroupWriter<'s>,
}

impl Groups {
    /// Handles StreamsGroupHeartbeat.
    pub(in crate::group) fn streams_heartbeat(
        &mut self,
        ticket: Ticket,
        heartbeat: &StreamsHeartbeat<'_>,
        cx: &mut GroupCx<'_, '_>,
    ) -> Result<(), GroupError> {
        let request = heartbeat.request;
        let id = &*request.group_id;
        let joins = request.member_epoch == JOIN;
        let mut records = cx.records();

        match self.groups.any(id) {
            None if joins => {}
            // An application that moves from the classic protocol keeps its offsets.
            Some(Group::Classic(classic)) if joins && classic.is_empty() => records.remove(&group_key(id)),
            // A member that arrives from a mirror's source joins again. GROUP_ID_NOT_FOUND would be fatal to it.
            Some(Group::Classic(classic)) if classic.is_simple() => return Err(ErrorCode::UNKNOWN_MEMBER_ID.into()),
            _ => {
                self.groups.require::<StreamsGroup>(id)?;
            }
        }

        // A new group is not in the map until its records are replayed.
        let mut new = StreamsGroup::default();
        let group = self.groups.get_mut(id).unwrap_or(&mut new);
        if request.member_epoch < JOIN {
            return group.leave(ticket, request, cx);
        }

        let metadata = Arc::clone(&cx.settings().metadata);
        let metadata = &*metadata;
        let mut writer = GroupWriter::new(id, &mut records);
        let (known_id, before) = group.admit(heartbeat, cx.settings().streams_max_size, &mut writer)?;
        let topology = group.agree_on_topology(heartbeat)?;
        let layout = group.current_layout(&topology, metadata)?;
        heartbeat.check_tasks(&layout)?;

        let is_steady = group.is_steady(heartbeat, metadata);
        let id = Arc::from(id);
        let member_id = Arc::from(&*request.member_id);
        let mut step =
            Step { group, id, member_id, known_id, heartbeat, metadata, topology, layout, delayed_by: None, writer };
        step.store_reports()?;

        // Update the member, bump the group epoch if necessary, and move the member one step towards its target.
        let mut member = Arc::clone(&before);
        if !is_steady {
            let member = Arc::make_mut(&mut member);
            heartbeat.update(&mut member.metadata);
            let epoch = step.update_epoch(&before.metadata, &member.metadata);
            step.reconcile(member, epoch, cx);
        }

        StreamsGroup::start_session(&step.id, &step.member_id, cx);
        let reply = step.reply(&before, &member, cx);
        cx.write(records, After::Reply(ticket, Reply::StreamsHeartbeat(Box::new(reply))));
        Ok(())
    }
}

impl StreamsGroup {
    /// Whether a heartbeat changes no record, and its response needs no tasks, endpoints or topics.
    pub(in crate::group) fn is_steady(&self, heartbeat: &StreamsHeartbeat<'_>, metadata: &dyn Metadata) -> bool {
        let request = heartbeat.request;
        let Some(member) = self.members.get(&*request.member_id) else { return false };
        let (Some(topology), Some(layout)) = (&self.topology, &self.layout) else { return false };

        member.state == MemberState::Stable
            && [request.member_epoch, self.epochs.target, self.epochs.group] == [member.epoch; 3]
            && request.endpoint_information_epoch == self.endpoint_epoch
            && layout.version == metadata.version()
            && layout.missing_topics.is_empty()
            && heartbeat.keeps(&member.metadata)
            && !heartbeat.reports_other_than(&member.assigned)
            && self.inputs(&request.group_id, topology, layout, metadata) == self.recorded
    }

    /// The current inputs of the assignment, as the record of the group epoch stores them.
    fn inputs(
        &self,
        id: &str,
        topology: &Topology,
        layout: &Layout,
        metadata: &dyn Metadata,
    ) -> StreamsGroupMetadataValue<'static> {
        let standbys = metadata.group_config(id, STREAMS_NUM_STANDBY_REPLICAS).to_string();
        let tags = metadata.group_config_text(id, STREAMS_RACK_AWARE_ASSIGNMENT_TAGS);
        let configs = [(STREAMS_NUM_STANDBY_REPLICAS.name, standbys), (STREAMS_RACK_AWARE_ASSIGNMENT_TAGS.name, tags)];
        let configs = configs.into_iter().map(|(name, value)| LastAssignmentConfig {
            key: name.trim_start_matches("streams.").into(),
            value: value.into(),
        });

        StreamsGroupMetadataValue {
            epoch: self.epochs.group,
            metadata_hash: layout.metadata_hash,
            validated_topology_epoch: if layout.problem.is_none() { topology.epoch() } else { -1 },
            last_assignment_configs: Some(configs.filter(|config| !config.value.is_empty()).collect()),
            ..self.recorded
        }
    }

    /// Validates the sender, and returns its id and its state before the request.
    fn admit(
        &self,
        heartbeat: &StreamsHeartbeat<'_>,
        max_size: usize,
        writer: &mut GroupWriter<'_>,
    ) -> Result<(Arc<str>, Arc<Member>), GroupError> {
        let request = heartbeat.request;
        let id = &*request.member_id;
        let instance = request.instance_id.as_deref();
        if request.member_epoch != JOIN {
            let member = self.member(&request.group_id, id, instance)?;
            heartbeat.check_epoch(member)?;
            return Ok((id.into(), Arc::clone(member)));
        }

        let known = self.members.get(id);
        let Some((old_id, old)) = instance.and_then(|instance| self.static_member(instance)) else {
            if known.is_none() {
                check_size::<Self>(self.members.len(), max_size)?;
            }
            return Ok((id.into(), known.cloned().unwrap_or_default()));
        };

        // A joining static member takes over its instance id only from a member that has left temporarily.
        if old.epoch != LEAVE_TEMPORARILY {
            // The holder itself joins again after it was fenced, or if the response to its join was lost.
            if **old_id == *id {
                return Ok((id.into(), Arc::new(Member::clone(old))));
            }
            return Err(unreleased_instance(instance.unwrap_or_default(), old_id));
        }
        if known.is_some() && **old_id != *id {
            return Err(GroupError::invalid(format!("Member id {id} belongs to another member.")));
        }

        // The tasks and the target move to the new member id.
        let member = Member { epoch: JOIN, previous_epoch: JOIN, ..Member::clone(old) };
        writer.remove_member(old_id);
        writer.member(id, &member.metadata);
        writer.target_tasks(id, self.targets.get(old_id).unwrap_or(&Tasks::new()));
        writer.current(id, &member);
        Ok((Arc::clone(old_id), Arc::new(member)))
    }

    /// Returns the layout of `topology`, which is derived again only if one of its topics may have changed.
    fn current_layout(&mut self, topology: &Topology, metadata: &dyn Metadata) -> Result<Arc<Layout>, GroupError> {
        if let Some(layout) = self.layout.as_mut().and_then(Arc::get_mut) {
            layout.skip_unrelated_changes(topology, metadata);
        }
        if let Some(layout) = &self.layout
            && layout.version == metadata.version()
        {
            return Ok(Arc::clone(layout));
        }

        let layout = Arc::new(Layout::new(topology, metadata)?);
        self.layout = Some(Arc::clone(&layout));
        self.endpoints.reset_all();
        Ok(layout)
    }

    /// Returns the group's topology. The first member sets it, and later ones must send the same or an older epoch.
    fn agree_on_topology(&self, heartbeat: &StreamsHeartbeat<'_>) -> Result<Arc<Topology>, GroupError> {
        let sent = heartbeat.request.topology.as_ref().map(Topology::from_request);
        let Some(own) = &self.topology else {
            return sent.map(Arc::new).ok_or_else(|| GroupError::invalid("The group has no topology."));
        };

        if let Some(sent) = sent
            && (sent.epoch() > own.epoch() || (sent.epoch() == own.epoch() && sent.by_id() != own.by_id()))
        {
            let message = "The group has another topology. Delete the group, or use a new application.id.";
            return Err(GroupError::invalid(message));
        }
        Ok(Arc::clone(own))
    }
}

impl Step<'_> {
    /// Stores the parts of the request that are kept only in memory.
    fn store_reports(&mut self) -> Result<(), GroupError> {
        let request = self.heartbeat.request;
        let restored = request.task_offsets.as_deref().map(|it| task_offsets(it, &self.layout)).transpose()?;
        let end = request.task_end_offsets.as_deref().map(|it| task_offsets(it, &self.layout)).transpose()?;

        if !self.group.members.contains_key(&self.member_id) {
            // Joins whose records were not written must not accumulate.
            let StreamsGroup { offsets, members, .. } = &mut *self.group;
            offsets.remove(&self.member_id);
            if offsets.len() > members.len() {
                offsets.retain(|id, _| members.contains_key(id));
            }
        }
        let offsets = self.group.offsets.entry(Arc::clone(&self.member_id)).or_default();
        if let Some(restored) = restored {
            offsets.restored = restored;
        }
        if let Some(end) = end {
            offsets.end = end;
        }

        if request.shutdown_application && self.group.shutdown_requester.is_none() {
            self.group.shutdown_requester = Some(Arc::clone(&self.member_id));
        }
        Ok(())
    }

    /// Records the inputs of the assignment, and returns the group epoch, which is bumped if they have changed.
    fn update_epoch(&mut self, before: &MemberMetadata, after: &MemberMetadata) -> i32 {
        let id = &self.member_id;
        let is_new = !self.group.members.contains_key(&self.known_id);
        if is_new || before != after {
            self.writer.member(id, after);
        }
        if self.group.topology.is_none() {
            self.writer.topology(&self.topology);
        }

        let mut inputs = self.group.inputs(&self.id, &self.topology, &self.layout, self.metadata);

        // A static member can restart on another host without a rebalance.
        let [old, new] = [before, after].map(|it| (it.topology_epoch, &it.rack, &it.tags, &it.process));
        let has_changed = if self.heartbeat.request.instance_id.is_some() { old != new } else { before != after };
        let reason = if is_new {
            format_args!("member {id} joined")
        } else if has_changed {
            format_args!("member {id} changed its metadata")
        } else if inputs != self.group.recorded {
            format_args!("its topics or its configs changed")
        } else {
            return inputs.epoch;
        };

        inputs.epoch += 1;
        self.writer.epoch(&inputs);
        events::rebalance_started::<StreamsGroup>(&self.id, inputs.epoch, reason);
        inputs.epoch
    }

    /// Moves the member one step towards its target assignment, which is recomputed first if that is due.
    fn reconcile(&mut self, member: &mut Member, group_epoch: i32, cx: &mut GroupCx<'_, '_>) {
        self.delayed_by = self.delay(group_epoch, cx);
        let (epoch, tasks) = if group_epoch > self.group.epochs.target && self.delayed_by.is_none() {
            (group_epoch, self.assign(member, group_epoch, cx.now().wall_ms))
        } else {
            (self.group.epochs.target, self.group.targets.get(&self.known_id).cloned().unwrap_or_default())
        };

        let before = member.clone();
        let is_free = |task: &Task, role| self.group.is_free(task, role, &self.known_id, &before.metadata.process);
        member.reconcile(&Target {
            epoch,
            tasks: &tasks,
            is_free: &is_free,
            owns_any: &|tasks| self.heartbeat.owns_any(tasks),
        });

        // Only a reconciliation step restarts the timer. Otherwise heartbeats alone would extend the deadline.
        if *member != before {
            self.writer.current(&self.member_id, member);
            update_revocation_timer(&self.id, &self.member_id, member, cx);
        }
    }

    /// The group config that delays the assignment for `epoch`, if any. The first member starts the initial delay.
    fn delay(&self, epoch: i32, cx: &mut GroupCx<'_, '_>) -> Option<&'static str> {
        let timer = Timer::InitialDelay(Arc::clone(&self.id));
        if self.group.is_empty() {
            match self.metadata.group_config(&self.id, STREAMS_INITIAL_REBALANCE_DELAY_MS) {
                0 => cx.cancel_timer(&timer),
                delay_ms => cx.set_timer_if_absent(timer.clone(), delay_ms),
            }
        }
        if cx.has_timer(&timer) {
            return Some(STREAMS_INITIAL_REBALANCE_DELAY_MS.name);
        }

        let epochs = &self.group.epochs;
        let is_due = epochs.is_assignment_due::<StreamsGroup>(&self.id, epoch, self.metadata, cx.now().wall_ms);
        (epoch > epochs.target && !is_due).then_some(StreamsGroup::ASSIGNMENT_INTERVAL.name)
    }

    /// Writes a new target assignment, and returns the sender's part.
    fn assign(&mut self, sender: &Member, epoch: i32, now_ms: i64) -> Tasks {
        let group = &*self.group;
        let members = group.members.iter().filter(|(id, _)| **id != self.known_id);
        let members = members.map(|(id, member)| (id, &**member)).chain([(&self.member_id, sender)]);
        let members = members.map(|(id, member)| Assignee {
            id,
            process: &member.metadata.process,
            assigned: &member.assigned,
            offsets: group.offsets.get(id).map(|offsets| &offsets.restored),
        });
        let standbys = usize::try_from(self.metadata.group_config(&self.id, STREAMS_NUM_STANDBY_REPLICAS)).unwrap_or(0);
        let mut targets = assign(members.collect(), self.layout.tasks(standbys));

        for (id, target) in targets.iter().filter(|(id, target)| group.targets.get(**id) != Some(target)) {
            self.writer.target_tasks(id, target);
        }
        self.writer.target_epoch(epoch, now_ms);
        events::target_assignment_computed(&self.id, epoch, targets.len());

        targets.remove(&*self.member_id).unwrap_or_default()
    }
}
