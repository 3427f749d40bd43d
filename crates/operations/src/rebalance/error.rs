//! The errors of planning and moving.

use std::collections::BTreeSet;

use milena_client::{Error, TopicPartition};

use super::plan::TooFewBrokers;
use crate::cluster_state::HiddenTopics;
use crate::{abbreviate, recovery};

/// Why moves cannot be planned or completed.
#[derive(Debug, thiserror::Error)]
pub enum MoveError {
    /// A request failed or timed out.
    #[error("{0}")]
    Client(#[from] Error),
    /// The named step failed for one broker or partition.
    #[error("{0}: {1}")]
    Step(String, #[source] Error),
    /// A broker cannot be emptied without knowing all its replicas.
    #[error("{0}; the node may have replicas of them, so use a login with Describe on all topics")]
    Hidden(#[from] HiddenTopics),
    /// A partition needs more brokers.
    #[error(transparent)]
    TooFewBrokers(#[from] TooFewBrokers),
    /// A plan by bytes lacks the sizes of these partitions.
    #[error(
        "cannot balance by bytes: the size of {} is unknown; wait until every partition has a leader that reports it, \
         or balance by count",
        abbreviate(.0)
    )]
    UnknownSizes(Vec<TopicPartition>),
    /// These partitions would move, and have no leader.
    #[error(
        "offline partitions cannot move: {}; start their brokers. If those are gone for good, \
         `milena cluster recover` shows which other replicas can lead",
        abbreviate(.0)
    )]
    Offline(Vec<TopicPartition>),
    /// The plan removes replicas that the remaining ones may need for their repair.
    #[error(
        "{holders} may have the only intact copy of records in {names}, because no remaining replica is intact and in \
         sync; start {holders} if down, and wait until `milena cluster health` shows the repair. To give up the \
         records of a broker that is gone for good, first run `milena cluster unregister {first}`",
        holders = recovery::brokers(brokers),
        names = abbreviate(partitions),
        first = abbreviate(brokers.first())
    )]
    LastCopy {
        /// The brokers of those replicas.
        brokers: BTreeSet<i32>,
        /// Their partitions.
        partitions: Vec<TopicPartition>,
    },
    /// The brokers, or the replicas of a planned partition, have changed since the plan was shown.
    #[error("the plan is out of date; preview it again")]
    Outdated,
    /// These partitions did not get the planned replicas.
    #[error("another client has cancelled or changed the moves of {}", abbreviate(.0))]
    Overridden(Vec<TopicPartition>),
}

impl MoveError {
    /// The first topic that stands in the way of a plan.
    pub fn topic(&self) -> Option<&str> {
        match self {
            Self::TooFewBrokers(error) => Some(&error.partition.topic),
            Self::Offline(partitions) | Self::LastCopy { partitions, .. } => Some(&partitions.first()?.topic),
            _ => None,
        }
    }
}
