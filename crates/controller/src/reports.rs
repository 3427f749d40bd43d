//! The brokers' reports to the active controller: when each last sent a heartbeat, and how far the logs of its
//! leaderless partitions reach. The reports are not in the metadata log. The brokers repeat them in their heartbeats.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_config::Overrides;
use milena_config::policy::is_retention_default;
use milena_metadata::{Broker, Cluster, Image, PartitionId};
use milena_protocol::messages::BrokerHeartbeatRequest;
use milena_protocol::messages::broker_heartbeat_request::LogReport;
use milena_types::{BrokerEpoch, BrokerId, Offset};

use crate::failover::Failover;

/// A report with a longer list is ignored, which bounds the memory for each replica.
const MAX_LIST_LEN: usize = 64;

pub(crate) type ReplicaLog = LogReport<'static>;

#[derive(Default)]
pub(crate) struct BrokerReports {
    brokers: BTreeMap<BrokerId, Heard>,
    pub(crate) failover: Failover,
    /// `broker.session.timeout.ms`.
    session_timeout: Duration,
    /// When this controller became active.
    activated_at: Duration,
    /// The log end at that time. A broker with a lower epoch has registered with an earlier controller.
    activation_offset: Offset,
    /// Whether a node has run since before then. Otherwise all nodes may have crashed together.
    has_survivor: bool,
    now: Duration,
}

/// The heartbeats of one broker process.
struct Heard {
    epoch: BrokerEpoch,
    first_at: Duration,
    /// When the process last reported a log for the first time in an epoch.
    new_log_at: Duration,
    /// `None` if the process seems to have ended.
    last_at: Option<Duration>,
    /// `None` for Kafka and older releases.
    logs: Option<BTreeMap<PartitionId, ReplicaLog>>,
    /// The retention defaults in the broker's static config. `None` for Kafka and older releases.
    static_retention: Option<Overrides>,
}

impl BrokerReports {
    /// `has_survivor`: the broker in this process is unfenced.
    pub(crate) fn new(
        session_timeout: Duration,
        now: Duration,
        offset: Offset,
        has_survivor: bool,
        failover: Failover,
    ) -> Self {
        Self {
            brokers: BTreeMap::new(),
            failover,
            session_timeout,
            activated_at: now,
            activation_offset: offset,
            has_survivor,
            now,
        }
    }

    pub(crate) fn set_clock(&mut self, now: Duration) {
        self.now = now;
        self.failover.set_clock(now);
    }

    /// Records the heartbeat of a registered broker. Its logs are added to the earlier ones that are still current.
    pub(crate) fn record(&mut self, image: &Image, heartbeat: BrokerHeartbeatRequest<'_>) {
        let id = BrokerId(heartbeat.broker_id);
        let Some(broker) = image.cluster().broker(id).filter(|it| it.epoch.0 == heartbeat.broker_epoch) else { return };

        self.failover.on_heartbeat(image.cluster(), broker, &heartbeat);
        if heartbeat.want_shut_down {
            self.failover.on_session_ended(id);
        }

        if !broker.fenced && broker.epoch.0 < self.activation_offset.0 {
            self.has_survivor = true;
        }

        let earlier = self.brokers.remove(&id).filter(|heard| heard.epoch == broker.epoch);
        let first_at = earlier.as_ref().map_or(self.now, |heard| heard.first_at);
        let mut new_log_at = earlier.as_ref().map_or(self.now, |heard| heard.new_log_at);
        let mut logs = None;
        if let Some(reported) = heartbeat.logs {
            let logs = logs.insert(earlier.and_then(|heard| heard.logs).unwrap_or_default());
            for (id, log) in reported.into_iter().filter_map(into_entry) {
                let epoch = log.leader_epoch;
                let replaced = logs.insert(id, log);
                if replaced.is_none_or(|known| known.leader_epoch != epoch) {
                    new_log_at = self.now;
                }
            }
            logs.retain(|id, log| is_current(image, *id, log));
        }

        let static_retention = heartbeat.static_retention.map(|settings| {
            let known = settings.iter().filter(|it| is_retention_default(&it.name));
            known.map(|it| (it.name.to_string(), it.value.to_string())).collect::<BTreeMap<_, _>>()
        });
        let heard =
            Heard { epoch: broker.epoch, first_at, new_log_at, last_at: Some(self.now), logs, static_retention };
        self.brokers.insert(id, heard);
    }

    /// Records that a broker refuses connections. This node seems to have outlived it, so not all nodes have crashed.
    pub(crate) fn record_refusal(&mut self, id: BrokerId, epoch: BrokerEpoch) {
        self.has_survivor = true;
        if self.brokers.get(&id).is_some_and(|heard| heard.epoch == epoch) {
            self.record_silence(id);
        }
        self.failover.on_refused(id, epoch);
    }

    /// The broker does not count as running until its next heartbeat.
    pub(crate) fn record_silence(&mut self, id: BrokerId) {
        if let Some(heard) = self.brokers.get_mut(&id) {
            heard.last_at = None;
        }
    }

    fn of(&self, broker: &Broker) -> Option<&Heard> {
        self.brokers.get(&broker.id).filter(|heard| heard.epoch == broker.epoch)
    }

    /// The logs that the broker's process has reported, unless it is unheard or reports none at all.
    pub(crate) fn logs(&self, broker: &Broker) -> Option<&BTreeMap<PartitionId, ReplicaLog>> {
        self.of(broker)?.logs.as_ref()
    }

    /// The static defaults that a broker has reported last, also in an earlier process.
    pub(crate) fn static_retention(&self, id: BrokerId) -> Option<&Overrides> {
        self.brokers.get(&id)?.static_retention.as_ref()
    }

    /// Whether the broker is known to be one that does not report logs.
    pub(crate) fn cannot_report(&self, broker: &Broker) -> bool {
        self.of(broker).is_some_and(|heard| heard.logs.is_none())
    }

    fn is_recent(&self, at: Duration) -> bool {
        self.now.saturating_sub(at) <= self.session_timeout / 2
    }

    /// Whether the broker sends heartbeats, although it may still be opening its logs.
    pub(crate) fn is_running(&self, broker: &Broker) -> bool {
        self.of(broker).and_then(|heard| heard.last_at).is_some_and(|at| self.is_recent(at))
    }

    /// Whether the broker has run for so long that the nodes that were started with it have been heard too.
    pub(crate) fn has_settled(&self, broker: &Broker) -> bool {
        self.of(broker).is_some_and(|heard| self.now.saturating_sub(heard.first_at) >= self.session_timeout / 5)
    }

    /// Whether all of the broker's logs have waited for an election for a whole session.
    pub(crate) fn has_waited(&self, broker: &Broker) -> bool {
        self.of(broker).is_some_and(|heard| self.now.saturating_sub(heard.new_log_at) >= self.session_timeout)
    }

    /// Whether the broker may be fenced although its session lasts. The metadata does not show why the previous
    /// controller has fenced a broker, so that one gets a new session.
    pub(crate) fn may_be_in_session(&self, cluster: &Cluster, broker: &Broker) -> bool {
        let is_inherited = broker.fenced
            && !broker.in_controlled_shutdown
            && broker.epoch.0 < self.activation_offset.0
            && self.now < self.activated_at + self.session_timeout;
        self.failover.is_fenced_early(broker) || (is_inherited && self.failover.fences_early(cluster))
    }

    /// Whether the broker may still have a lease from the previous controller, and know nothing of this one's decisions.
    pub(crate) fn may_have_former_lease(&self, broker: &Broker) -> bool {
        !broker.fenced && broker.epoch.0 < self.activation_offset.0 && self.failover.awaits_first_fetch(broker.id)
    }

    /// Whether an unfenced broker has probably crashed.
    pub(crate) fn is_silent(&self, broker: &Broker) -> bool {
        match self.of(broker) {
            Some(_) => !self.is_running(broker),
            None => !self.has_survivor || !self.is_recent(self.activated_at),
        }
    }
}

/// Whether the log's partition is still without a leader, in the leader epoch of the report.
fn is_current(image: &Image, (topic, index): PartitionId, log: &ReplicaLog) -> bool {
    let partition = image.topics().get_by_id(topic).and_then(|topic| topic.partition(index));
    partition.is_some_and(|it| it.leader.is_none() && it.leader_epoch.0 == log.leader_epoch)
}

fn into_entry(log: LogReport<'_>) -> Option<(PartitionId, ReplicaLog)> {
    let is_bounded = log.epochs.len().max(log.covered.len()) <= MAX_LIST_LEN;
    let owned = LogReport { covered: log.covered.into_owned().into(), ..log };
    is_bounded.then_some(((owned.topic_id, owned.partition), owned))
}
