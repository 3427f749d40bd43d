//! Online migration between the protocols (`group.consumer.migration.policy`). The first consumer-protocol member
//! upgrades a classic group to a consumer group. The group is downgraded when the last such member leaves or a
//! classic-protocol member replaces it.
//!
//! Both directions write tombstones for the old group and records for the new one. The group changes type when the
//! records are replayed. The new group's in-memory-only state is set up when they are committed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_protocol::ErrorCode;

use super::embedded::{Assigned, Subscription, assignment, read_assignment};
use super::member::{ClassicSide, Member};
use super::{Change, ConsumerGroup, GroupWriter, Metadata};
use crate::group::api::GroupSettings;
use crate::group::classic::{self, CONSUMER, ClassicGroup, Protocols, State};
use crate::group::expire::group_key;
use crate::group::membership::{Epochs, Partitions, cancel_timers, start_session_of};
use crate::group::{After, GroupCx, GroupError, Groups, timeouts};
use crate::records::Records;

/// A downgrade to a classic group that waits for its records to commit.
#[derive(Debug)]
pub struct Downgraded {
    group: Arc<str>,
    generation: i32,
    /// The member ids before the downgrade.
    before: Vec<Arc<str>>,
    /// Each member's full protocol list. The record stores only the selected protocol.
    protocols: Vec<(Arc<str>, Protocols)>,
    rebalances: bool,
}

/// Writes records. If they downgrade the group, the downgrade is completed when they commit.
pub(super) fn write(records: Records, downgraded: Option<Downgraded>, after: After, cx: &mut GroupCx<'_, '_>) {
    let after = match downgraded {
        Some(downgraded) => After::Downgraded(downgraded, Box::new(after)),
        None => after,
    };
    cx.write(records, after);
}

impl Groups {
    /// Completes a downgrade after its records have committed.
    pub(in crate::group) fn downgraded(&mut self, downgraded: Downgraded, cx: &mut GroupCx<'_, '_>) {
        let Downgraded { group: id, generation, before, protocols, rebalances } = downgraded;
        // The group may have been upgraded again, in which case the members' timers must keep running.
        let Some(group) = self.group(&id).filter(|group| group.generation() == generation) else { return };

        for member in &before {
            cancel_timers(&id, member, cx);
        }
        for (member, protocols) in protocols {
            // A member that has rejoined since the downgrade has sent newer protocols.
            if group.member(&member).is_some_and(|member| member.join.is_none()) {
                group.set_protocols(&member, protocols);
            }
            group.renew_session(&member, cx);
        }

        if rebalances {
            let emptied = group.rebalance(format_args!("the group changed to the classic protocol"), cx);
            timeouts::write_emptied(emptied, cx);
        }
    }
}

impl ConsumerGroup {
    /// Upgrades a non-empty classic group, keeping its generation and assignment. Pending requests get
    /// REBALANCE_IN_PROGRESS, because the joining member starts another rebalance.
    pub(super) fn upgraded(
        classic: &mut ClassicGroup,
        records: &mut Records,
        cx: &mut GroupCx<'_, '_>,
    ) -> Result<Self, GroupError> {
        let id = Arc::clone(classic.id());
        let group = Self::of_classic(classic, cx.settings()).map_err(|reason| {
            GroupError::new(
                ErrorCode::GROUP_ID_NOT_FOUND,
                format!("Classic group {id} can not become a consumer group: {reason}."),
            )
        })?;
        classic.reject_waiting(ErrorCode::REBALANCE_IN_PROGRESS, cx);

        records.remove(&group_key(&id));
        let mut writer = GroupWriter::new(&id, records);
        for member in group.members.values() {
            writer.member(member);
        }
        writer.epoch(group.epochs.group, group.epochs.metadata_hash);
        for (member, target) in &group.targets {
            writer.target(member, target);
        }
        writer.target_epoch(group.epochs.target, group.epochs.target_timestamp);
        for member in group.members.values() {
            writer.current(member);
        }

        for (member_id, member) in &group.members {
            if let Some(side) = &member.classic {
                start_session_of(&id, member_id, side.session_timeout_ms.into(), cx);
            }
        }
        Ok(group)
    }

    /// Builds the consumer group that continues a classic group. The error is the reason for the client.
    fn of_classic(classic: &ClassicGroup, settings: &GroupSettings) -> Result<Self, &'static str> {
        if !settings.migration.upgrades {
            return Err("the migration policy does not allow it");
        }
        if classic.protocol_type() != Some(CONSUMER) {
            return Err("its members are not consumers");
        }
        if classic.len() > settings.consumer_max_size {
            return Err("it has too many members");
        }

        let epoch = classic.generation();
        let mut group = Self { epochs: Epochs { group: epoch, target: epoch, ..Epochs::default() }, ..Self::default() };
        let mut subscriptions = Vec::new();
        for member in classic.members() {
            let (upgraded, subscription) = of_classic_member(member, classic, &*settings.metadata)?;
            let id = Arc::clone(&upgraded.id);
            group.insert(upgraded);
            group.claim(&id);
            subscriptions.push((id, subscription));
        }
        if classic.state() != State::Stable {
            group.add_owned(&subscriptions, &*settings.metadata);
        }

        // Each member's target is what it owns, so the conversion itself moves no partition.
        for member in group.members.values() {
            let target =
                member.assigned.iter().map(|(topic, own)| (*topic, own.keys().copied().collect::<BTreeSet<_>>()));
            group.targets.insert(Arc::clone(&member.id), target.collect::<BTreeMap<_, _>>());
        }
        group.subscriptions.refresh(&*settings.metadata);
        group.epochs.metadata_hash = group.subscriptions.hash(Change::default(), &*settings.metadata);
        Ok(group)
    }

    /// Adds the partitions that members report as owned, unless they already have an owner. During a rebalance the last
    /// assignment may have been cleared while members still own its partitions.
    fn add_owned(&mut self, members: &[(Arc<str>, Subscription)], metadata: &dyn Metadata) {
        let epoch = self.epochs.group;
        for (id, subscription) in members {
            for topic in subscription.owned(metadata) {
                for partition in topic.partitions.iter().copied() {
                    if self.owners.contains_key(&(topic.topic_id, partition)) {
                        continue;
                    }
                    self.owners.insert((topic.topic_id, partition), Arc::clone(id));
                    if let Some(member) = self.members.get_mut(id) {
                        member.assigned.entry(topic.topic_id).or_default().insert(partition, epoch);
                    }
                }
            }
        }
    }

    /// Whether removing these members downgrades the group.
    pub(super) fn may_downgrade_without(&self, gone: &[&Member], settings: &GroupSettings) -> bool {
        let staying = self.members.len() - gone.len();
        let classic_gone = gone.iter().filter(|member| member.classic.is_some()).count();
        staying > 0
            && staying == self.subscriptions.classic_members() - classic_gone
            && self.may_downgrade_to(staying, settings)
    }

    /// Whether replacing this member with a classic-protocol member downgrades the group.
    pub(super) fn may_downgrade_replacing(&self, replaced: &Member, settings: &GroupSettings) -> bool {
        replaced.classic.is_none()
            && self.subscriptions.classic_members() + 1 == self.members.len()
            && self.may_downgrade_to(self.members.len(), settings)
    }

    fn may_downgrade_to(&self, members: usize, settings: &GroupSettings) -> bool {
        settings.migration.downgrades && members <= settings.max_size
    }

    /// Writes the downgrade to a classic group without `gone`, which includes a consumer-protocol member.
    pub(super) fn downgrade_without(
        &self,
        id: &Arc<str>,
        gone: &[&Member],
        writer: &mut GroupWriter<'_>,
        cx: &GroupCx<'_, '_>,
    ) -> Downgraded {
        writer.remove_group(self, self.members.keys().map(|id| &**id));
        self.downgrade(id, self.members_after(Change { removed: gone, added: None }).collect(), true, writer, cx)
    }

    /// Writes the downgrade in which `joining` replaces the static member with its instance id. Members keep their
    /// partitions without a rebalance, unless the subscription changed or the group is still reconciling.
    pub(super) fn downgrade_replacing(
        &self,
        id: &Arc<str>,
        joining: &Member,
        subscription_changed: bool,
        writer: &mut GroupWriter<'_>,
        cx: &GroupCx<'_, '_>,
    ) -> Downgraded {
        let replaces = |member: &Member| member.instance.is_some() && member.instance == joining.instance;
        let members = || self.members.values().map(|member| if replaces(member) { joining } else { member });
        // The records that replace the static member have already been added.
        writer.remove_group(self, members().map(|member| &*member.id));

        let has_target = |member: &Member| {
            let target = self.targets.get(&member.id).cloned().unwrap_or_default();
            member.revoking.is_empty() && owned_by(member) == target
        };
        let is_settled = self.epochs.group == self.epochs.target && self.members.values().all(has_target);
        self.downgrade(id, members().collect(), subscription_changed || !is_settled, writer, cx)
    }

    /// Writes a classic group of these members. Each member's assignment is what it currently owns, so that a member
    /// that has not seen a newer assignment does not lose partitions to others.
    fn downgrade(
        &self,
        id: &Arc<str>,
        members: Vec<&Member>,
        rebalances: bool,
        writer: &mut GroupWriter<'_>,
        cx: &GroupCx<'_, '_>,
    ) -> Downgraded {
        let metadata = &*cx.settings().metadata;
        let classic = members.iter().map(|member| to_classic_member(member)).collect();
        let mut group = ClassicGroup::stable(Arc::clone(id), self.epochs.group, classic, cx.now());

        for member in members {
            let subscription = group.subscription(&member.id).unwrap_or_default();
            let owned = owned_by(member).into_iter().map(|(topic, all)| (topic, all.into_iter().collect()));
            let assignment = assignment(subscription, owned, metadata);
            if let Some(member) = group.member_mut(&member.id) {
                member.assignment = assignment;
            }
        }
        group.put(|member| &member.assignment, writer.records);

        let protocols = group.members().map(|member| (Arc::clone(&member.id), member.protocols.clone()));
        Downgraded {
            group: Arc::clone(id),
            generation: self.epochs.group,
            before: self.members.keys().cloned().collect(),
            protocols: protocols.collect(),
            rebalances,
        }
    }
}

/// A member's assigned partitions plus those pending revocation.
fn owned_by(member: &Member) -> Partitions {
    let mut owned = Partitions::new();
    for (topic, partitions) in member.assigned.iter().chain(&member.revoking) {
        owned.entry(*topic).or_default().extend(partitions.keys());
    }
    owned
}

/// Converts a member of a classic group, and also returns its parsed subscription.
fn of_classic_member(
    member: &classic::Member,
    group: &ClassicGroup,
    metadata: &dyn Metadata,
) -> Result<(Member, Subscription), &'static str> {
    let malformed = "its members' subscriptions or assignments cannot be decoded";
    let subscription = group.subscription(&member.id).and_then(Subscription::read).ok_or(malformed)?;
    let partitions = match read_assignment(&member.assignment, metadata).ok_or(malformed)? {
        Assigned::Partitions(partitions) => partitions,
        Assigned::WithUserData => return Err("its assignor's user data would be lost"),
    };

    let epoch = group.generation();
    let owned = partitions
        .into_iter()
        .map(|(topic, all)| (topic, all.into_iter().map(|one| (one, epoch)).collect::<BTreeMap<_, _>>()));
    let upgraded = Member {
        id: Arc::clone(&member.id),
        instance: member.instance.clone(),
        rack: subscription.rack.clone(),
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        names: Arc::new(subscription.topics.clone()),
        rebalance_timeout_ms: member.rebalance_timeout_ms,
        classic: Some(ClassicSide {
            session_timeout_ms: member.session_timeout_ms,
            protocols: member.protocols.clone(),
        }),
        epoch,
        previous_epoch: epoch,
        assigned: owned.collect(),
        ..Member::default()
    };
    Ok((upgraded, subscription))
}

fn to_classic_member(member: &Member) -> classic::Member {
    let side = member.classic.clone().unwrap_or_default();
    classic::Member {
        id: Arc::clone(&member.id),
        instance: member.instance.clone(),
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        rebalance_timeout_ms: member.rebalance_timeout_ms,
        session_timeout_ms: side.session_timeout_ms,
        protocol_type: CONSUMER.to_owned(),
        protocols: side.protocols,
        assignment: Vec::new(),
        join: None,
        sync: None,
        is_new: false,
    }
}
