//! A partition's state in the cluster metadata.

use milena_types::{BrokerId, LeaderEpoch, PartitionEpoch};

/// The controller's decision about a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leadership {
    /// The leader, if there is one.
    pub leader: Option<BrokerId>,
    /// Grows with every change of leader.
    pub leader_epoch: LeaderEpoch,
    /// Grows with every change.
    pub partition_epoch: PartitionEpoch,
    /// The assigned replicas, including those that a reassignment adds or removes.
    pub replicas: Vec<BrokerId>,
    /// The in-sync replicas, including the leader.
    pub isr: Vec<BrokerId>,
    /// The replicas whose directory is LOST. Such a replica may fetch, but not join the ISR.
    pub lost: Vec<BrokerId>,
    /// The leader was elected although it may lack committed records, and has yet to report that it has recovered.
    pub is_recovering: bool,
}
