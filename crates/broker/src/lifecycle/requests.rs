//! The requests with which a broker reports its state to the controller.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_config::Overrides;
use milena_metadata::{LeaderRecoveryState, MIN_ISR_VERSION, Partition, registered_features};
use milena_peers::controller_channel::{ControllerChannel, check};
use milena_peers::metadata_cache::MetadataCache;
use milena_protocol::messages::broker_heartbeat_request::{PeerReport, StaticSetting};
use milena_protocol::messages::{
    AlterPartitionRequest, AlterPartitionResponse, AssignReplicasToDirsRequest, AssignReplicasToDirsResponse,
    BrokerHeartbeatRequest, BrokerHeartbeatResponse, BrokerRegistrationRequest, BrokerRegistrationResponse,
    alter_partition_request, assign_replicas_to_dirs_request as assign, broker_registration_request,
};
use milena_protocol::{ErrorCode, Uuid};
use milena_replica::storage::Storage;
use milena_types::{BrokerEpoch, BrokerId, Offset};

use super::rollback::Rollback;
use super::state::{Heartbeat, HeartbeatReply};
use crate::failover::Failover;
use crate::listeners::Advertised;

/// Limit on the partitions in one request, each of which may take a metadata record.
pub(crate) const MAX_PARTITIONS: usize = 5_000;
/// First version of BrokerRegistration whose controllers accept a feature with minimum level 0.
const FIRST_LEVEL_0_VERSION: i16 = 4;
/// First version of BrokerHeartbeat with offline directories.
const FIRST_OFFLINE_VERSION: i16 = 1;
/// First version of BrokerHeartbeat with cordoned directories.
const FIRST_CORDONED_VERSION: i16 = 2;

/// The data of a broker's registration.
pub(crate) struct Registration {
    pub cluster_id: String,
    /// Random id of the process.
    pub incarnation_id: Uuid,
    /// The advertised listeners.
    pub listeners: Advertised,
    /// `broker.rack`.
    pub rack: Option<String>,
    /// False if this broker's own settings ask for a single copy.
    pub raises_min_isr: bool,
    /// The epoch in the clean-shutdown marker of all log directories.
    pub previous_epoch: Option<BrokerEpoch>,
    pub rollback: Arc<Rollback>,
}

/// BrokerRegistration. The new broker epoch is used for all later requests.
pub(super) async fn register(
    channel: &ControllerChannel,
    registration: &Registration,
    log_dirs: Vec<Uuid>,
) -> Result<(), ErrorCode> {
    let advertised = registration.listeners.load_full();
    let listeners = advertised.iter().map(|endpoint| broker_registration_request::Listener {
        name: endpoint.name.as_str().into(),
        host: endpoint.host.as_str().into(),
        port: endpoint.port,
        security_protocol: endpoint.security_protocol,
    });
    let features = registered_features().filter(|it| it.name != MIN_ISR_VERSION || registration.raises_min_isr);
    let features = features.map(|feature| broker_registration_request::Feature {
        name: feature.name.into(),
        min_supported_version: feature.min,
        max_supported_version: feature.max,
    });
    let used = registration.rollback.used.get().cloned().unwrap_or_default();
    let request = |version| BrokerRegistrationRequest {
        broker_id: channel.broker_id.0,
        cluster_id: registration.cluster_id.as_str().into(),
        incarnation_id: registration.incarnation_id,
        listeners: listeners.clone().collect(),
        features: features
            .clone()
            .filter(|it| it.min_supported_version > 0 || version >= FIRST_LEVEL_0_VERSION)
            .collect(),
        rack: registration.rack.as_deref().map(Into::into),
        is_migrating_zk_broker: false,
        log_dirs: log_dirs.as_slice().into(),
        previous_broker_epoch: BrokerEpoch::to_wire(registration.previous_epoch),
        is_rolled_back: registration.rollback.is_possible,
        logs_ahead: used.logs_ahead.clone(),
        next_producer_id: used.next_producer_id,
    };
    let response: BrokerRegistrationResponse = channel.call_once(4, request).await?.decode()?;
    check(response.error_code)?;
    channel.set_broker_epoch(BrokerEpoch(response.broker_epoch));
    Ok(())
}

/// BrokerHeartbeat. Once the broker is ready to lead, it carries the logs that wait for an election.
pub(super) async fn heartbeat(
    channel: &ControllerChannel,
    heartbeat: Heartbeat,
    storage: &Storage,
    failover: &Failover,
    metadata: &MetadataCache,
    static_retention: &Overrides,
) -> Result<HeartbeatReply, ErrorCode> {
    let leaderless = storage.leaderless();
    let peers = heartbeat.failover.peers.iter().map(|peer| PeerReport {
        broker_id: peer.id.0,
        broker_epoch: peer.epoch.0,
        is_silent: peer.is_silent,
        is_slow: peer.is_slow,
        is_replaceable: peer.is_replaceable,
        is_replaceable_if_dead: peer.is_replaceable_if_dead,
    });
    let logs = if heartbeat.want_fence || heartbeat.want_shut_down { Vec::new() } else { leaderless.next_reports() };
    let retention =
        static_retention.iter().map(|(name, value)| StaticSetting { name: name.into(), value: value.into() });
    let request = |version| BrokerHeartbeatRequest {
        broker_id: channel.broker_id.0,
        broker_epoch: BrokerEpoch::to_wire(channel.broker_epoch()),
        current_metadata_offset: Offset::to_wire(heartbeat.metadata_offset),
        want_fence: heartbeat.want_fence || channel.wants_fence.load(Ordering::Relaxed),
        want_shut_down: heartbeat.want_shut_down,
        offline_log_dirs: if version >= FIRST_OFFLINE_VERSION { &heartbeat.offline_dirs[..] } else { &[] }.into(),
        cordoned_log_dirs: heartbeat
            .cordoned_dirs
            .as_deref()
            .filter(|_| version >= FIRST_CORDONED_VERSION)
            .map(Into::into),
        logs: Some(logs.clone()),
        peers: Some(peers.clone().collect()),
        gives_up_leaderships: heartbeat.failover.gives_up_leaderships,
        is_replaceable: heartbeat.failover.is_replaceable,
        is_replaceable_if_dead: heartbeat.failover.is_replaceable_if_dead,
        wants_barrier: heartbeat.failover.barrier.is_some(),
        handovers: heartbeat.failover.handovers.clone(),
        static_retention: Some(retention.clone().collect()),
    };

    if heartbeat.want_shut_down {
        failover.give_up_lease();
    }
    failover.before_heartbeat(heartbeat.failover.gives_up_leaderships, storage.env().monotonic());
    let response = channel.call_once(2, request).await?;
    let response: BrokerHeartbeatResponse<'_> = response.decode()?;
    check(response.error_code)?;

    failover.set_controller_local(!channel.is_remote());
    failover.on_heartbeat(&heartbeat.failover, &response, storage.env().monotonic());
    let BrokerHeartbeatResponse { is_caught_up, is_fenced, should_shut_down, elections, static_policies, .. } =
        response;
    let keys = static_policies.map(|keys| keys.iter().map(|it| (it.name.to_string(), it.value.to_string())).collect());
    metadata.set_controller_policies(keys);
    channel.set_compares_logs(elections.is_some());
    leaderless.set_elections(&elections.unwrap_or_default());
    Ok(HeartbeatReply { is_caught_up, is_fenced, should_shut_down })
}

/// AssignReplicasToDirs, for replicas as directory id, topic id and partition. The error of a single partition
/// means that it is no longer this broker's, and is ignored.
pub(crate) async fn assign_directories(
    channel: &ControllerChannel,
    replicas: &[(Uuid, Uuid, i32)],
) -> Result<(), ErrorCode> {
    let mut directories: BTreeMap<Uuid, BTreeMap<Uuid, Vec<assign::PartitionData>>> = BTreeMap::new();
    for &(directory, topic, partition_index) in replicas {
        directories
            .entry(directory)
            .or_default()
            .entry(topic)
            .or_default()
            .push(assign::PartitionData { partition_index });
    }
    let directories = directories.into_iter().map(|(id, topics)| assign::DirectoryData {
        id,
        topics: topics.into_iter().map(|(topic_id, partitions)| assign::TopicData { topic_id, partitions }).collect(),
    });
    let (broker_id, broker_epoch) = (channel.broker_id.0, BrokerEpoch::to_wire(channel.broker_epoch()));
    let request = AssignReplicasToDirsRequest { broker_id, broker_epoch, directories: directories.collect() };
    let response: AssignReplicasToDirsResponse = channel.call_once(0, |_| request.clone()).await?.decode()?;
    check(response.error_code)
}

/// AlterPartition with an unchanged ISR, to report that uncleanly elected leaders have recovered. A partition that
/// has changed in the meantime is rejected, and queued again when that change is published.
pub(super) async fn report_recovered(
    channel: &ControllerChannel,
    leaders: &[((Uuid, i32), Arc<Partition>)],
) -> Result<(), ErrorCode> {
    let topics = leaders.chunk_by(|((one, _), _), ((next, _), _)| one == next).map(|leaders| {
        let partitions = leaders.iter().map(|((_, index), partition)| alter_partition_request::PartitionData {
            partition_index: *index,
            leader_epoch: partition.leader_epoch.0,
            partition_epoch: partition.partition_epoch.0,
            new_isr: BrokerId::list_to_wire(&partition.isr).into(),
            leader_recovery_state: LeaderRecoveryState::Recovered.value(),
            ..Default::default()
        });
        alter_partition_request::TopicData { topic_id: leaders[0].0.0, partitions: partitions.collect() }
    });
    let (broker_id, broker_epoch) = (channel.broker_id.0, BrokerEpoch::to_wire(channel.broker_epoch()));
    let response = channel.call(2, AlterPartitionRequest { broker_id, broker_epoch, topics: topics.collect() }).await?;
    check(response.decode::<AlterPartitionResponse<'_>>()?.error_code)
}
