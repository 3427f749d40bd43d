//! The errors that stop a replica.

use milena_types::{BrokerId, LeaderEpoch, Offset};

/// Why a replica cannot continue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RaftError {
    /// Every known controller has rejected this node's cluster id.
    #[error(
        "the controller quorum at {addresses} belongs to another cluster (INCONSISTENT_CLUSTER_ID): compare cluster.id \
         in meta.properties with the controllers'"
    )]
    OtherCluster {
        /// The controllers' addresses.
        addresses: String,
    },
    /// The leader has a broker's node id.
    #[error("node.id {0} is also the id of the controller quorum's leader: give this broker another id")]
    DuplicateNodeId(BrokerId),
    /// A peer has named another leader than the known one.
    #[error("the controller quorum reports node {reported} as the leader of epoch {epoch}, which node {known} leads")]
    TwoLeaders {
        /// The epoch.
        epoch: LeaderEpoch,
        /// The leader that was known first.
        known: BrokerId,
        /// The leader in the response.
        reported: BrokerId,
    },
    /// The leader lacks committed records.
    #[error(
        "the leader's metadata log diverges from this node's at or before offset {offset}, but the records below \
         {high_watermark} are committed: the controller quorum was restored from a backup, has lost data or was \
         formatted again. This node's copy is unchanged: rebuild the quorum from it, or {remedy} to accept the loss"
    )]
    DivergesBelowHighWatermark {
        /// Where the leader's epoch or snapshot ends.
        offset: Offset,
        /// The local high watermark.
        high_watermark: Offset,
        /// How the node can follow that leader.
        remedy: &'static str,
    },
    /// No epoch is left for an election.
    #[error("the controller quorum has reached the largest possible epoch")]
    EpochOverflow,
}
