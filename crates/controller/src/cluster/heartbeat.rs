//! BrokerHeartbeat: unfencing, fencing, controlled shutdown, and the state of a broker's log directories. The records
//! and their order match Kafka's controller. v1: offline directories. v2: cordoned directories.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use milena_metadata::{Broker, Partition, PartitionSet};
use milena_protocol::messages::broker_heartbeat_request::Handover;
use milena_protocol::messages::broker_heartbeat_response::{StaticPolicyKey, WaitingElection};
use milena_protocol::messages::{
    BrokerHeartbeatRequest, BrokerHeartbeatResponse, BrokerRegistrationChangeRecord, NoOpRecord,
};
use milena_protocol::{ErrorCode, MetadataRecord, Uuid};
use milena_types::{BrokerEpoch, BrokerId, Offset};

use super::sessions::BrokerSessions;
use crate::partitions::change::{BrokerChange, Election, PartitionChangeBuilder, elect_all};
use crate::view::{Records, View};

/// The values of `BrokerRegistrationChangeRecord.Fenced`.
const FENCE: i8 = 1;
const UNFENCE: i8 = -1;
/// Limit on the waiting elections in a response.
const MAX_WAITING_ELECTIONS: usize = 100_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum BrokerState {
    Fenced,
    Unfenced,
    ControlledShutdown,
    /// Fenced, and allowed to stop.
    ShutdownNow,
}

/// Handles a BrokerHeartbeat request. A heartbeat that changes nothing has no records.
pub(crate) fn heartbeat(
    view: View<'_>,
    sessions: &mut BrokerSessions,
    request: &BrokerHeartbeatRequest<'_>,
    now: Duration,
) -> Result<(Records, BrokerHeartbeatResponse<'static>), ErrorCode> {
    let broker = view.broker(BrokerId(request.broker_id), BrokerEpoch(request.broker_epoch))?;
    // The broker has lost leaderships without being fenced yet. A response would renew its lease on them.
    if sessions.is_ending(broker.id) {
        return Err(ErrorCode::REQUEST_TIMED_OUT);
    }

    // A shutdown waits, because it could hand its leaderships to a lost broker that is not fenced yet.
    let must_wait = request.want_shut_down && sessions.ending().next().is_some();
    let session = sessions.touch(broker, now);
    if must_wait {
        return Err(ErrorCode::REQUEST_TIMED_OUT);
    }

    let is_first = session.metadata_offset.is_none();
    session.metadata_offset = Offset::from_wire(request.current_metadata_offset);

    // A running broker returns after its session, or to a new controller. If it were unfenced at once, it could fetch both
    // records together, and never learn that it was replaced.
    let must_read_fencing = is_first
        && broker.fenced
        && !request.want_fence
        && request.peers.is_some()
        && view.reports.failover.fences_early(view.image.cluster());
    if must_read_fencing {
        session.required_offset = view.next_offset;
    }

    let is_caught_up = session.metadata_offset >= Some(session.required_offset);
    let next = if broker.is_stopping() {
        let shutdown_offset = *session.shutdown_offset.get_or_insert(view.next_offset - 1);
        shutdown_progress(view, sessions, shutdown_offset)
    } else {
        next_state(view, broker, request, is_caught_up)
    };

    let is_fenced = matches!(next, BrokerState::Fenced | BrokerState::ShutdownNow);
    let mut records = match next {
        _ if is_fenced && !broker.fenced => fence(view, broker),
        BrokerState::Unfenced if broker.fenced => unfence(view, broker),
        // The previous controller may have committed only the first batch of the unfencing.
        BrokerState::Unfenced if is_first => elect_leaderless(view, broker, |_| true),
        // A new log, or the time that has passed, may decide a comparison.
        BrokerState::Unfenced if view.reports.logs(broker).is_some() => {
            elect_leaderless(view, broker, |it| it.replicas.len() > 1)
        }
        BrokerState::ControlledShutdown if !broker.in_controlled_shutdown => {
            let records = begin_controlled_shutdown(view, broker);
            sessions.touch(broker, now).shutdown_offset = Some(view.next_offset + (records.len() as i64 - 1));
            records
        }
        _ => Records::new(),
    };

    // These elections are built from the same image as the records above, so a heartbeat has only one of the three.
    if next == BrokerState::Unfenced && records.is_empty() && view.reports.failover.gives_up_leaderships(broker) {
        records = hand_over(view, broker);
    }
    if next == BrokerState::Unfenced && records.is_empty() {
        records = return_leaderships(view, broker, &request.handovers);
    }

    fail_directories(view, broker, &request.offline_log_dirs, &mut records);
    if let Some(cordoned) = request.cordoned_log_dirs.as_deref()
        && view.image.features().metadata_version().supports_cordoned_directories()
        && broker.cordoned_directories.as_deref() != Some(cordoned)
    {
        let cordoned_log_dirs = Some(cordoned.to_vec().into());
        records.push(BrokerRegistrationChangeRecord { cordoned_log_dirs, ..change_of(broker) }.into());
    }

    // The response waits for the commit of its records, which a deposed controller never gets.
    if request.wants_barrier || must_read_fencing {
        records.push(NoOpRecord {}.into());
    }
    let barrier_offset = view.next_offset.0 + records.len() as i64 - 1;

    let should_shut_down = next == BrokerState::ShutdownNow;
    if should_shut_down {
        // The broker is fenced for good, so its successor need not wait for the session to expire.
        sessions.end(broker.id);
    }

    let elections = waiting_elections(view, broker, &records);
    let failover = view.reports.failover.state(view.image.cluster(), broker);
    let policy_key =
        |(name, value): (&String, &String)| StaticPolicyKey { name: name.clone().into(), value: value.clone().into() };
    let static_policies =
        request.static_retention.as_ref().map(|_| view.config.static_policies().map(policy_key).collect());
    let response = BrokerHeartbeatResponse {
        static_policies,
        is_caught_up,
        is_fenced,
        should_shut_down,
        elections,
        failover,
        barrier_offset,
        ..Default::default()
    };
    Ok((records, response))
}

/// The next state of a broker that is fenced or active.
fn next_state(
    view: View<'_>,
    broker: &Broker,
    request: &BrokerHeartbeatRequest<'_>,
    is_caught_up: bool,
) -> BrokerState {
    if request.want_shut_down {
        let mut partitions = view.partitions_in(PartitionSet::OnBroker(broker.id));
        let must_hand_over =
            !broker.fenced && !request.want_fence && partitions.any(|(_, _, p)| p.leader == Some(broker.id));
        return if must_hand_over { BrokerState::ControlledShutdown } else { BrokerState::ShutdownNow };
    }

    let stays_fenced = broker.fenced
        && (!is_caught_up || broker.in_controlled_shutdown || view.reports.failover.is_fenced_early(broker));
    if request.want_fence || stays_fenced { BrokerState::Fenced } else { BrokerState::Unfenced }
}

/// A broker in controlled shutdown may stop once every active broker knows the new leaders.
fn shutdown_progress(view: View<'_>, sessions: &BrokerSessions, shutdown_offset: Offset) -> BrokerState {
    let mut active = view.image.cluster().brokers().filter(|broker| broker.is_active());
    let all_informed = active
        .all(|broker| sessions.get(broker).is_some_and(|session| session.metadata_offset >= Some(shutdown_offset)));
    if all_informed { BrokerState::ShutdownNow } else { BrokerState::ControlledShutdown }
}

/// Removes a broker from every ISR and leadership, then fences it.
pub(crate) fn fence(view: View<'_>, broker: &Broker) -> Records {
    let mut records = leave_isr(view, broker, |_| true);
    records.push(BrokerRegistrationChangeRecord { fenced: FENCE, ..change_of(broker) }.into());
    records
}

/// Takes a slow broker out of the ISRs that it leads, where the rest is well and is safe enough without it.
/// [`crate::failover`] decides whether a broker is slow.
fn hand_over(view: View<'_>, broker: &Broker) -> Records {
    let cluster = view.image.cluster();
    let well = cluster.brokers().filter(|it| it.is_active() && view.reports.failover.is_well(cluster, it, broker.id));
    let well = well.map(|it| it.id).collect::<BTreeSet<_>>();

    let mut records = Records::new();
    for (topic, index, partition) in view.partitions_in(PartitionSet::OnBroker(broker.id)) {
        if partition.leader != Some(broker.id) {
            continue;
        }

        let builder = PartitionChangeBuilder::new(view, topic, index, partition);
        let is_rest_well = partition.isr.iter().all(|id| *id == broker.id || well.contains(id));
        if is_rest_well
            && cluster.can_spare(&partition.isr, broker.id, builder.min_isr())
            && let Some(change) = builder.broker_change(BrokerChange::Leaving(broker.id)).build()
            && change.sets_leader()
        {
            records.push(change.into());
        }
    }

    if !records.is_empty() {
        tracing::warn!(
            partitions = records.len(),
            "Broker {} resigns its leaderships: all its peers find it slow",
            broker.id
        );
    }
    records
}

/// Elects the successors that an interim leader names. The interim leader stays in the ISRs.
fn return_leaderships(view: View<'_>, broker: &Broker, handovers: &[Handover]) -> Records {
    let distinct = handovers.iter().map(|it| ((it.topic_id, it.partition), it)).collect::<BTreeMap<_, _>>();
    let changes = distinct.into_iter().filter_map(|((topic, index), handover)| {
        let topic = view.image.topics().get_by_id(topic)?;
        let partition = topic.partition(index)?;
        if partition.leader != Some(broker.id) || partition.leader_epoch.0 != handover.leader_epoch {
            return None;
        }
        // The operator may have made the sender the preferred replica since, which leaves the leader epoch as it is.
        if partition.replicas.first() == Some(&broker.id) {
            return None;
        }

        let election = Election::Of(BrokerId(handover.successor));
        PartitionChangeBuilder::new(view, topic, index, partition).election(election).build()
    });
    changes.map(Into::into).collect()
}

/// Unfences a broker, then elects leaders for the leaderless partitions that can now have one.
fn unfence(view: View<'_>, broker: &Broker) -> Records {
    let mut records = vec![BrokerRegistrationChangeRecord { fenced: UNFENCE, ..change_of(broker) }.into()];
    records.extend(elect_leaderless(view, broker, |_| true));
    records
}

/// Runs an election for each `affected` partition that has a replica on the broker and no leader.
fn elect_leaderless(view: View<'_>, broker: &Broker, affected: fn(&Partition) -> bool) -> Records {
    let leaderless = view.partitions_in(PartitionSet::Leaderless);
    let own = leaderless.filter(|(.., it)| affected(it) && it.replicas.contains(&broker.id));
    let changes = own.filter_map(|(topic, index, partition)| {
        PartitionChangeBuilder::new(view, topic, index, partition)
            .broker_change(BrokerChange::Unfenced(broker.id))
            .build()
    });
    changes.map(Into::into).collect()
}

/// The partitions whose logs the broker has reported, and that `records` leave without a leader.
fn waiting_elections(view: View<'_>, broker: &Broker, records: &Records) -> Option<Vec<WaitingElection<'static>>> {
    let reported = view.reports.logs(broker)?.keys();
    let elected = records
        .iter()
        .filter_map(|record| match record {
            MetadataRecord::PartitionChange(change) if change.leader >= 0 => {
                Some((change.topic_id, change.partition_id))
            }
            MetadataRecord::Partition(state) if state.leader >= 0 => Some((state.topic_id, state.partition_id)),
            _ => None,
        })
        .collect::<BTreeSet<_>>();

    let waiting = reported.filter(|id| !elected.contains(id)).filter_map(|&(topic, index)| {
        let topic = view.image.topics().get_by_id(topic)?;
        let builder = PartitionChangeBuilder::new(view, topic, index, topic.partition(index)?);
        Some(builder.broker_change(BrokerChange::Unfenced(broker.id)).waiting_election())
    });
    Some(waiting.take(MAX_WAITING_ELECTIONS).collect())
}

fn begin_controlled_shutdown(view: View<'_>, broker: &Broker) -> Records {
    let mut records = vec![BrokerRegistrationChangeRecord { in_controlled_shutdown: 1, ..change_of(broker) }.into()];
    records.extend(leave_isr(view, broker, |_| true));
    records
}

/// Takes the replicas in newly failed directories offline, and removes the directories from the registration.
fn fail_directories(view: View<'_>, broker: &Broker, offline: &[Uuid], records: &mut Records) {
    let (failed, online): (Vec<Uuid>, Vec<Uuid>) = broker.directories.iter().partition(|dir| offline.contains(dir));
    if failed.is_empty() {
        return;
    }

    // The same heartbeat may have elected this broker.
    let (image, _) = view.image.apply(&*records).expect("the records were built from this image");
    let in_failed = |p: &Partition| p.directory_of(broker.id).is_some_and(|dir| failed.contains(&dir));
    records.extend(leave_isr(View { image: &image, ..view }, broker, in_failed));

    // An empty list means "unchanged" in the record. A broker without directories stops.
    if !online.is_empty() {
        records.push(BrokerRegistrationChangeRecord { log_dirs: online.into(), ..change_of(broker) }.into());
    }
}

fn leave_isr(view: View<'_>, broker: &Broker, affected: impl Fn(&Partition) -> bool) -> Records {
    elect_all(view, BrokerChange::Leaving(broker.id), |p| p.isr.contains(&broker.id) && affected(p))
}

fn change_of(broker: &Broker) -> BrokerRegistrationChangeRecord<'static> {
    BrokerRegistrationChangeRecord { broker_id: broker.id.0, broker_epoch: broker.epoch.0, ..Default::default() }
}
