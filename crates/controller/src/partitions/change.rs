//! The one builder of `PartitionChangeRecord`. It elects the leader and keeps the ISR, the eligible leader replicas
//! (ELR, KIP-966) and the last known leader consistent. Any change completes a reassignment that is ready.

use std::borrow::Cow;

use milena_metadata::{
    Broker, ConfigResource, LeaderRecoveryState, NO_LEADER, NO_LEADER_CHANGE, Partition, PartitionId, PartitionSet,
    Topic, mirror_level, stepped_epoch,
};
use milena_protocol::messages::broker_heartbeat_response::WaitingElection;
use milena_protocol::messages::{PartitionChangeRecord, PartitionRecord};
use milena_protocol::{MetadataRecord, Uuid};
use milena_types::{BrokerId, min_isr};

use super::assignment::Assignment;
use super::comparison::{Comparison, reported_log};
use crate::topics::assignment::initial_directory;
use crate::view::{Records, View};

type ChangeRecord = PartitionChangeRecord<'static>;

/// The change of one partition.
pub(crate) struct PartitionChange {
    pub(crate) record: ChangeRecord,
    /// Written in place of `record` after an unclean election, because a change record cannot skip leader epochs.
    replacement: Option<MetadataRecord<'static>>,
}

impl PartitionChange {
    /// Whether the record names a broker as the leader, as opposed to no leader or no change of it.
    pub(crate) fn sets_leader(&self) -> bool {
        self.record.leader >= 0
    }
}

impl From<PartitionChange> for MetadataRecord<'static> {
    fn from(change: PartitionChange) -> Self {
        change.replacement.unwrap_or_else(|| change.record.into())
    }
}

/// The record that replaces the state of a partition, and clears its former ELR.
pub(super) fn replacement(view: View<'_>, (topic, index): PartitionId, state: &Partition) -> MetadataRecord<'static> {
    let versioned = state.to_record(topic, index, view.image.features().metadata_version());
    let MetadataRecord::Partition(record) = versioned.record else { unreachable!("it is a partition's record") };

    let owned = |ids: Cow<'_, [i32]>| Cow::Owned(ids.into_owned());
    MetadataRecord::Partition(PartitionRecord {
        replicas: owned(record.replicas),
        isr: owned(record.isr),
        removing_replicas: owned(record.removing_replicas),
        adding_replicas: owned(record.adding_replicas),
        directories: record.directories.into_owned().into(),
        eligible_leader_replicas: record.eligible_leader_replicas.map(owned),
        last_known_elr: record.last_known_elr.map(owned),
        ..record
    })
}

/// How the leader is chosen.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Election {
    /// Keep a valid leader, or else elect the first valid replica. Unclean only if the topic allows it.
    Online,
    /// Elect the first replica if it is valid, or else keep the leader.
    Preferred,
    /// As `Preferred`, for this replica.
    Of(BrokerId),
    /// As `Online`, but unclean whatever the topic's config is.
    Unclean,
}

/// A change of a broker that the image does not show yet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum BrokerChange {
    /// The broker may lead.
    Unfenced(BrokerId),
    /// The broker leaves the ISR but keeps its data.
    Leaving(BrokerId),
    /// The broker may have lost data, so it leaves the ELR too.
    UncleanShutdown(BrokerId),
}

/// Runs an election for every `affected` partition of a broker that has changed.
pub(crate) fn elect_all(view: View<'_>, change: BrokerChange, affected: impl Fn(&Partition) -> bool) -> Records {
    let (BrokerChange::Unfenced(id) | BrokerChange::Leaving(id) | BrokerChange::UncleanShutdown(id)) = change;
    let hosted = view.partitions_in(PartitionSet::OnBroker(id));
    let changes = hosted.filter(|(_, _, partition)| affected(partition)).filter_map(|(topic, index, partition)| {
        PartitionChangeBuilder::new(view, topic, index, partition).broker_change(change).build()
    });
    changes.map(Into::into).collect()
}

/// Removes a fenced broker that may have lost data from every ISR and ELR. Without ELR it is at most the last member of
/// an ISR, and stays there.
pub(crate) fn distrust_replicas(view: View<'_>, broker: &Broker, directories: &[Uuid]) -> Records {
    if !view.image.features().elr_enabled() {
        return Records::new();
    }

    let id = broker.id;
    let mut records = replace_lost_last_leader(view, broker, directories);
    let (image, _) = view.image.apply(&records).expect("the records were built from this image");
    records.extend(elect_all(View { image: &image, ..view }, BrokerChange::UncleanShutdown(id), |partition| {
        partition.leader.is_none() || partition.isr.contains(&id) || partition.eligible_leader_replicas.contains(&id)
    }));
    records
}

/// A broker that returns with new `directories` in place of a replica's has lost that replica. As the last known leader
/// it would make the others truncate everything, so one of them takes that role.
fn replace_lost_last_leader(view: View<'_>, broker: &Broker, directories: &[Uuid]) -> Records {
    if directories.iter().all(|directory| broker.directories.contains(directory)) {
        return Records::new();
    }

    let mut records = Records::new();
    let hosted = view.partitions_in(PartitionSet::OnBroker(broker.id));
    for (topic, index, partition) in hosted.filter(|(.., it)| it.last_known_elr == [broker.id]) {
        let is_lost =
            partition.directory_of(broker.id).is_some_and(|it| !it.is_reserved() && !directories.contains(&it));
        if !is_lost {
            continue;
        }

        let mut candidates = partition.eligible_leader_replicas.iter().chain(&partition.replicas);
        let Some(&successor) = candidates.find(|id| **id != broker.id) else { continue };
        tracing::warn!(topic = %topic.name, index, %successor, "the last leader of an offline partition has lost its disk");
        let last_known_elr = Some(id_list(&[successor]));
        records.push(
            ChangeRecord { partition_id: index, topic_id: topic.id, last_known_elr, ..Default::default() }.into(),
        );
    }
    records
}

/// Builds the change of one partition. The leader stays unless an election is requested or its replica is removed.
pub(crate) struct PartitionChangeBuilder<'a> {
    view: View<'a>,
    topic: &'a Topic,
    index: i32,
    partition: &'a Partition,
    election: Option<Election>,
    broker_change: Option<BrokerChange>,
    isr: Vec<BrokerId>,
    assignment: Assignment<'a>,
    directory: Option<(BrokerId, Uuid)>,
    recovery_state: LeaderRecoveryState,
    /// Whether another replica may have committed records that the new leader lacks.
    may_lose_records: bool,
    /// Whether a smaller ISR needs a new leader epoch, whatever the metadata version.
    shrink_needs_epoch: bool,
}

impl<'a> PartitionChangeBuilder<'a> {
    pub(crate) fn new(view: View<'a>, topic: &'a Topic, index: i32, partition: &'a Partition) -> Self {
        view.work.add(1);
        Self {
            view,
            topic,
            index,
            partition,
            election: None,
            broker_change: None,
            isr: partition.isr.to_vec(),
            assignment: Assignment::of(partition),
            directory: None,
            recovery_state: partition.leader_recovery_state,
            may_lose_records: false,
            shrink_needs_epoch: false,
        }
    }

    pub(crate) fn election(self, election: Election) -> Self {
        Self { election: Some(election), ..self }
    }

    /// Takes a broker's change into account, with an online election.
    pub(crate) fn broker_change(mut self, change: BrokerChange) -> Self {
        if let BrokerChange::Leaving(id) | BrokerChange::UncleanShutdown(id) = change {
            self.isr.retain(|member| *member != id);
        }
        if matches!(change, BrokerChange::Leaving(id) if self.partition.isr.contains(&id)) && self.has_isr_crashed() {
            self.isr.clear();
        }
        Self { broker_change: Some(change), ..self }.election(Election::Online)
    }

    /// Takes a lost broker out of the ISR, in a decision that comes before its fencing.
    ///
    /// Kafka's leader holds its high watermark back for an unfenced follower that was lately caught up, also outside the
    /// ISR, and does not look again at the fencing. A new leader epoch makes it forget when the follower was caught up.
    pub(crate) fn leaving_unfenced(self, id: BrokerId) -> Self {
        // Only Milena registers a level of mirroring. For its first releases, which have none, the epoch is harmless.
        let leader = self.partition.leader.and_then(|leader| self.view.image.cluster().broker(leader));
        let shrink_needs_epoch = leader.is_some_and(|leader| mirror_level(&leader.features) == 0);
        Self { shrink_needs_epoch, ..self }.broker_change(BrokerChange::Leaving(id))
    }

    /// Sets the ISR and the recovery state that the leader has requested.
    pub(crate) fn isr(self, isr: Vec<BrokerId>, recovery_state: LeaderRecoveryState) -> Self {
        // Cancelling a reassignment can replace the whole ISR.
        let may_lose_records = !isr.iter().any(|id| self.partition.isr.contains(id));
        Self { isr, recovery_state, may_lose_records, ..self }
    }

    /// Starts, replaces or cancels a reassignment.
    pub(crate) fn assignment(self, assignment: Assignment<'a>) -> Self {
        Self { assignment, ..self }
    }

    /// Moves a broker's replica to a log directory.
    pub(crate) fn directory(self, broker: BrokerId, directory: Uuid) -> Self {
        Self { directory: Some((broker, directory)), ..self }
    }

    /// The record, or `None` if nothing changes.
    pub(crate) fn build(mut self) -> Option<PartitionChange> {
        let partition = self.partition;
        let features = self.view.image.features();
        let unchanged = ChangeRecord { partition_id: self.index, topic_id: self.topic.id, ..Default::default() };
        let mut record = unchanged.clone();

        // A leader whose replica is removed must be replaced, whichever election was requested.
        self.assignment.complete_if_ready(&mut self.isr);
        if partition.leader.is_some_and(|leader| !self.target_replicas().contains(&leader)) {
            let is_unclean = self.election == Some(Election::Unclean);
            self.election = Some(if is_unclean { Election::Unclean } else { Election::Online });
        }

        // The election may change the ISR and the ELR, so it precedes the fields of the record.
        let mut elr = self.target_elr();
        let leader = self.elect(&mut elr);

        // Without ELR, the last member of the ISR is never removed.
        if partition.isr != self.isr && (features.elr_enabled() || !self.isr.is_empty()) {
            record.isr = Some(id_list(&self.isr));
        }

        // A record that has a leader raises the leader epoch, even if the leader is the same. A new leader epoch also
        // fences the fetches of removed replicas.
        let isr_shrinks = record.isr.is_some() && partition.isr.iter().any(|id| !self.isr.contains(id));
        let shrink_needs_epoch =
            self.shrink_needs_epoch || features.metadata_version().bumps_leader_epoch_on_isr_shrink();
        let bumps_leader_epoch = partition.replicas.iter().any(|id| !self.target_replicas().contains(id))
            || (isr_shrinks && shrink_needs_epoch);
        if leader != partition.leader || bumps_leader_epoch {
            record.leader = BrokerId::to_wire(leader);
        }

        if self.recovery_state != partition.leader_recovery_state {
            record.leader_recovery_state = self.recovery_state.value();
        }
        if elr != partition.eligible_leader_replicas {
            record.eligible_leader_replicas = Some(id_list(&elr));
        }
        self.set_last_known_leader(&mut record);
        self.set_assignment(&mut record);

        (record != unchanged).then(|| PartitionChange { replacement: self.with_epoch_step(&record), record })
    }

    /// The replacement for `record` if the election may lose records. Its leader epoch is a whole step higher, which
    /// makes the other replicas quarantine the records that they truncate.
    fn with_epoch_step(&self, record: &ChangeRecord) -> Option<MetadataRecord<'static>> {
        let leader_epoch = stepped_epoch(self.partition.leader_epoch).filter(|_| self.may_lose_records)?;
        let mut next = self.partition.clone();
        next.merge(record).expect("the record was built from this partition");
        Some(replacement(self.view, (self.topic.id, self.index), &Partition { leader_epoch, ..next }))
    }

    fn target_replicas(&self) -> &[BrokerId] {
        &self.assignment.replicas
    }

    /// The ELR after this change. While the ISR is below `min.insync.replicas` the high watermark stands still,
    /// so the replicas that leave it keep all committed records.
    fn target_elr(&self) -> Vec<BrokerId> {
        if !self.view.image.features().elr_enabled() || self.isr.len() >= self.min_isr() {
            return Vec::new();
        }

        let is_eligible = |id: &BrokerId| {
            let lost_data = self.broker_change == Some(BrokerChange::UncleanShutdown(*id));
            !self.isr.contains(id) && !lost_data && self.target_replicas().contains(id)
        };
        let before = self.partition.eligible_leader_replicas.iter().chain(&self.partition.isr);
        let mut elr: Vec<BrokerId> = before.copied().filter(is_eligible).collect();
        elr.sort_unstable();
        elr.dedup();
        elr
    }

    /// Returns the leader. One from outside the ISR becomes its only member.
    fn elect(&mut self, elr: &mut Vec<BrokerId>) -> Option<BrokerId> {
        let current = self.partition.leader;
        let replicas = self.target_replicas();
        let is_valid = |id: &BrokerId| {
            let has_committed_records = self.isr.contains(id) || (self.isr.is_empty() && elr.contains(id));
            has_committed_records && self.may_lead(*id) && !self.is_incomplete(*id)
        };

        // A clean election takes a member of the ISR, or one of the ELR if the ISR is empty.
        let clean = match self.election {
            None => return current,
            Some(election @ (Election::Preferred | Election::Of(_))) => {
                let wanted = if let Election::Of(id) = election { Some(id) } else { replicas.first().copied() };
                // A slow leader is better than none.
                let wanted = wanted.filter(|id| is_valid(id) && (current.is_none() || !self.is_too_slow(*id)));
                if wanted.is_none() {
                    return current;
                }
                wanted
            }
            Some(_) => current.into_iter().chain(replicas.iter().copied()).find(is_valid),
        };
        if let Some(leader) = clean {
            if clean != current && elr.contains(&leader) {
                self.isr = vec![leader];
                // A leader that may commit alone leaves no other replica eligible.
                elr.retain(|id| *id != leader && self.min_isr() > 1);
            }
            return clean;
        }

        let leader = self.compare_logs(elr)?;
        self.isr = vec![leader];
        elr.clear();
        Some(leader)
    }

    /// Picks a leader that is not known to have all committed records.
    fn compare_logs(&mut self, elr: &[BrokerId]) -> Option<BrokerId> {
        let comparison = self.comparison();
        let last_leader = self.last_known_leader(elr);
        let winner = if self.partition.replicas.len() == 1 { last_leader } else { comparison.winner(last_leader) };
        if winner.is_some() && comparison.awaited().is_empty() && comparison.has_intact_member() {
            // The winner takes over a recovery that its predecessor has not finished.
            return winner;
        }

        // An operator's request does not wait. The topic's config takes effect only when no better log is about
        // to come.
        let is_unclean = self.election == Some(Election::Unclean)
            || (allows_unclean_election(self.view, self.topic)
                && !comparison.expects_report()
                && !self.awaits_session());
        let winner = winner.or_else(|| comparison.unclean_winner().filter(|_| is_unclean))?;

        self.recovery_state = LeaderRecoveryState::Recovering;
        self.may_lose_records |= self.partition.replicas.iter().any(|id| !comparison.rules_out(*id, winner));
        Some(winner)
    }

    /// Whether an election must skip a slow broker. A leadership returns only to a broker that is well, but a
    /// preferred election treats an exempt one as Kafka does.
    fn is_too_slow(&self, id: BrokerId) -> bool {
        let Some(broker) = self.view.image.cluster().broker(id) else { return false };
        let failover = &self.view.reports.failover;
        if self.election == Some(Election::Preferred) { failover.is_demoted(broker) } else { failover.is_slow(broker) }
    }

    /// Whether a replica was fenced early, and may return with the records that an unclean election would lose.
    fn awaits_session(&self) -> bool {
        let cluster = self.view.image.cluster();
        let others =
            self.partition.replicas.iter().filter(|id| self.broker_change != Some(BrokerChange::Unfenced(**id)));
        others.filter_map(|id| cluster.broker(*id)).any(|broker| self.view.reports.may_be_in_session(cluster, broker))
    }

    fn comparison(&self) -> Comparison<'a> {
        let id = (self.topic.id, self.index);
        Comparison::new(self.view, id, self.partition, self.target_replicas(), |replica| self.may_lead(replica))
    }

    /// The replicas for which a leaderless partition waits, and the one that an unclean election would pick.
    pub(crate) fn waiting_election(&self) -> WaitingElection<'static> {
        let comparison = self.comparison();
        let best = BrokerId::to_wire(comparison.unclean_winner());
        WaitingElection {
            topic_id: self.topic.id,
            partition: self.index,
            awaited: id_list(&comparison.awaited()),
            best,
        }
    }

    /// The replica that Kafka would elect, once the ISR and the ELR have none left that is complete.
    fn last_known_leader(&self, elr: &[BrokerId]) -> Option<BrokerId> {
        let trusted = || self.isr.iter().chain(elr).copied();
        let last = match self.partition.last_known_elr[..] {
            [last] if self.view.image.features().elr_enabled() => Some(last),
            _ => None,
        };
        trusted().next().or(last).filter(|id| self.may_lead(*id) && trusted().all(|id| self.is_incomplete(id)))
    }

    /// Whether the broker has reported its log as incomplete.
    fn is_incomplete(&self, id: BrokerId) -> bool {
        reported_log(self.view, (self.topic.id, self.index), self.partition, id).is_some_and(|log| log.is_incomplete)
    }

    /// Whether the rest of the ISR seems to have crashed with the broker that leaves it. Removing them one by one would
    /// leave only the last ones eligible, although nothing was committed in between.
    fn has_isr_crashed(&self) -> bool {
        let View { image, reports, .. } = self.view;
        let is_silent = |broker: &Broker| reports.is_silent(broker) && !reports.cannot_report(broker);
        let mut members = self.partition.isr.iter().filter_map(|id| image.cluster().broker(*id));
        image.features().elr_enabled() && members.all(|broker| is_silent(broker))
    }

    /// Whether a broker outside of the ISR may have crashed, or may be about to report an incomplete log. Its next heartbeat
    /// repeats the election. No kind of election prefers it to a replica that has reported.
    fn awaits_heartbeat(&self, broker: &Broker) -> bool {
        let reports = self.view.reports;
        let id = (self.topic.id, self.index);
        let has_reported = |replica: &BrokerId| reported_log(self.view, id, self.partition, *replica).is_some();
        let has_rival = || self.partition.replicas.iter().any(has_reported);
        let reports_first = self.election == Some(Election::Online) && !reports.cannot_report(broker);
        (self.isr.is_empty() || self.partition.leader.is_none())
            && self.partition.replicas.len() > 1
            && !reports.is_running(broker)
            && (reports_first || has_rival())
    }

    /// Whether another broker has led until its ISR [seemed to have crashed](Self::has_isr_crashed), and may only be cut off.
    /// It would give offsets that are older than those which a successor acknowledges.
    fn awaits_lease(&self, candidate: BrokerId) -> bool {
        let View { image, reports, .. } = self.view;
        let others = self.partition.last_known_elr.iter().filter(|id| **id != candidate);
        let mut last_leaders = others.filter_map(|id| image.cluster().broker(*id));
        self.partition.leader.is_none() && last_leaders.any(|broker| reports.may_have_former_lease(broker))
    }

    /// Whether the broker is active and has the replica's directory online, once this change is made.
    fn may_lead(&self, id: BrokerId) -> bool {
        let Some(broker) = self.view.image.cluster().broker(id) else { return false };
        let is_active = match self.broker_change {
            _ if self.awaits_lease(id) => false,
            Some(BrokerChange::Unfenced(changed)) if changed == id => true,
            Some(BrokerChange::Leaving(changed) | BrokerChange::UncleanShutdown(changed)) if changed == id => false,
            // It keeps its coordinators until its lease has run out, and gets nothing else.
            _ if self.view.reports.failover.is_being_replaced(broker) && self.partition.leader != Some(id) => false,
            _ => broker.is_active() && !self.awaits_heartbeat(broker),
        };

        let assigned = self.directory.filter(|(assigned, _)| *assigned == id).map(|(_, directory)| directory);
        is_active && assigned.or(self.partition.directory_of(id)).is_none_or(|directory| broker.has_online(directory))
    }

    /// Records the last known leader when the ISR becomes empty, and clears it when there is a leader again.
    fn set_last_known_leader(&self, record: &mut ChangeRecord) {
        let known = BrokerId::list_to_wire(&self.partition.last_known_elr);
        let before = BrokerId::to_wire(self.partition.leader);
        let leader = if record.leader == NO_LEADER_CHANGE { before } else { record.leader };
        let isr_emptied = record.isr.as_deref().is_some_and(<[i32]>::is_empty);
        if isr_emptied && known != [before] {
            record.last_known_elr = Some(vec![before].into());
        } else if !known.is_empty() && (leader != NO_LEADER || !self.view.image.features().elr_enabled()) {
            record.last_known_elr = Some(Vec::new().into());
        }
    }

    fn set_assignment(&self, record: &mut ChangeRecord) {
        let partition = self.partition;
        let image = self.view.image;
        let changed = |new: &[BrokerId], old: &[BrokerId]| (new != old).then(|| id_list(new));
        record.replicas = changed(&self.assignment.replicas, &partition.replicas);
        record.adding_replicas = changed(&self.assignment.adding, &partition.adding_replicas);
        record.removing_replicas = changed(&self.assignment.removing, &partition.removing_replicas);

        // The directories are listed in the order of the replicas, so they change with them.
        let may_move = record.replicas.is_some() || self.directory.is_some();
        if may_move && image.features().metadata_version().supports_directories() {
            let directory_of = |id: &BrokerId| match self.directory {
                Some((broker, directory)) if broker == *id => directory,
                _ => partition.directory_of(*id).unwrap_or_else(|| initial_directory(image.cluster(), *id)),
            };
            let directories: Vec<Uuid> = self.target_replicas().iter().map(directory_of).collect();
            record.directories = (partition.directories != directories).then(|| directories.into());
        }
    }

    /// The topic's `min.insync.replicas` or the raised minimum, at most its replication factor.
    pub(crate) fn min_isr(&self) -> usize {
        // All brokers share the cluster's value, so it precedes this controller's own.
        let of_cluster = || self.view.image.configs().value(&ConfigResource::default_broker(), min_isr::KEY);
        let configured = topic_config(self.view, self.topic, min_isr::KEY).or_else(of_cluster);
        let configured = configured.and_then(|text| text.trim().parse().ok());
        let configured = configured.unwrap_or(self.view.config.min_insync_replicas());
        let configured = usize::try_from(configured).unwrap_or(1);

        let replicas = self.target_replicas();
        let is_raised = self.view.image.raises_min_isr(&self.topic.name, replicas, &self.assignment.adding);
        configured.max(if is_raised { min_isr::SAFE_MIN_ISR } else { 1 }).min(replicas.len())
    }
}

/// The topic's `unclean.leader.election.enable`, or else this controller's.
pub(crate) fn allows_unclean_election(view: View<'_>, topic: &Topic) -> bool {
    let configured = topic_config(view, topic, "unclean.leader.election.enable");
    configured.map_or(view.config.unclean_leader_election_enable(), |value| value.trim().eq_ignore_ascii_case("true"))
}

/// The topic's own value of a config.
fn topic_config<'a>(view: View<'a>, topic: &Topic, name: &str) -> Option<&'a str> {
    view.image.configs().topic(&topic.name)?.get(name).map(String::as_str)
}

/// A list of brokers for a record or response.
pub(crate) fn id_list(ids: &[BrokerId]) -> Cow<'static, [i32]> {
    BrokerId::list_to_wire(ids).to_vec().into()
}
