//! Exchanges the times of the brokers' disks in their probes. A broker with a slow disk requests them, and
//! `withdrawal/slow_disks.rs` compares them with its own.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_protocol::Uuid;
use milena_protocol::messages::api_versions_request::{ProberState, SyncTime};
use milena_replica::directory::SLOW_SYNC;
use milena_replica::partition::Partition;
use milena_replica::storage::Storage;
use milena_types::BrokerId;

use super::{Failover, State};

/// The time of a synchronous write in the log directories of other brokers. Kafka and older releases report none.
pub(crate) type PeerSyncTimes = BTreeMap<BrokerId, Vec<(Uuid, Duration)>>;

/// Whether the partition's writes wait for an fsync.
pub(crate) fn syncs_appends(partition: &Partition) -> bool {
    partition.settings().log.is_durable
}

impl Failover {
    /// Times this broker's disks if they are slow or a peer has asked for it, and adds the results to a probe.
    pub(super) fn add_sync_times(&self, storage: &Storage, own: &mut ProberState) {
        let is_requested = self.state.lock().responsive_probers().any(|peer| peer.wants_sync_times);
        for directory in storage.online() {
            directory.run_probe(is_requested);

            let Some(time) = directory.probe.time() else { continue };
            // If a requested write could cause a request, two slow disks would keep each other busy for ever.
            own.wants_sync_times |= time >= SLOW_SYNC && directory.is_suspected_slow();
            let millis = time.as_millis().try_into().unwrap_or(i32::MAX);
            own.sync_times.push(SyncTime { directory_id: directory.id, millis });
        }
    }

    /// Empty while fast failover is off.
    pub(crate) fn peer_sync_times(&self) -> PeerSyncTimes {
        let time = |it: &SyncTime| Some((it.directory_id, Duration::from_millis(it.millis.try_into().ok()?)));
        let state = self.state.lock();
        let peers = state.responsive_probers();
        peers.map(|peer| (BrokerId(peer.broker_id), peer.sync_times.iter().filter_map(time).collect())).collect()
    }

    /// Whether a controller has responded within the last session.
    pub(crate) fn has_controller(&self, now: Duration) -> bool {
        now < self.state.lock().heartbeat_at + self.session
    }

    /// Call before and after a request that moves leaderships. The successor's coordinators may respond before this
    /// broker has applied the election.
    pub(crate) fn revoke_lease(&self) {
        self.change(|state| state.lease.revoke());
    }

    /// Asks the interim leaders to return the leaderships that this broker has given up.
    pub(crate) fn on_disk_recovered(&self, now: Duration) {
        self.change(|state| state.exemption.on_returned(now));
    }
}

impl State {
    /// The last probes of the active brokers that respond. Those of the others are out of date.
    fn responsive_probers(&self) -> impl Iterator<Item = &ProberState> {
        let responsive = self.report.peers.iter().filter(|peer| self.rules.shrinks_early && !peer.is_silent);
        responsive.filter_map(|peer| self.prober((peer.id, peer.epoch)))
    }
}
