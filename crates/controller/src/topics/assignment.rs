//! Replica assignment of new partitions: validates manual assignments and builds the `PartitionRecord`.

use std::borrow::Cow;

use milena_metadata::{Cluster, Features, directory_migrating, directory_unassigned};
use milena_protocol::messages::PartitionRecord;
use milena_protocol::{ErrorCode, Uuid};
use milena_types::BrokerId;

use crate::error::ApiError;
use crate::guarded::GuardedView;
use crate::topics::placement::has_uncordoned_directory;

/// Checks one partition of a manual assignment; `replication_factor` is that of the partitions before it.
///
/// # Errors
/// INVALID_REPLICA_ASSIGNMENT with Kafka's message.
pub(crate) fn check_manual(
    cluster: &Cluster,
    replicas: &[BrokerId],
    replication_factor: Option<usize>,
) -> Result<(), ApiError> {
    let fail = |rest: String| {
        let message = format!("The manual partition assignment includes {rest}");
        Err(ApiError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message))
    };
    if replicas.is_empty() {
        return fail("an empty replica list.".to_owned());
    }

    // In ascending order, a duplicate follows its first occurrence.
    let mut sorted = replicas.to_vec();
    sorted.sort_unstable();
    let mut previous = None;
    for id in sorted {
        match cluster.broker(id) {
            None => return fail(format!("broker {id}, but no such broker is registered.")),
            Some(broker) if !has_uncordoned_directory(broker) => {
                return fail(format!("broker {id}, but all its log directories are cordoned."));
            }
            Some(_) if previous == Some(id) => return fail(format!("the broker {id} more than once.")),
            Some(_) => previous = Some(id),
        }
    }

    match replication_factor {
        Some(factor) if factor != replicas.len() => fail(format!(
            "a partition with {} replica(s), but this is not consistent with previous partitions, which have {factor} \
             replica(s).",
            replicas.len()
        )),
        _ => Ok(()),
    }
}

/// The replicas of one new partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Replicas {
    /// All replicas. The first is the preferred leader.
    pub(crate) assigned: Vec<BrokerId>,
    /// The initial ISR: the replicas on [available](GuardedView::is_available) brokers.
    pub(crate) in_sync: Vec<BrokerId>,
}

impl Replicas {
    /// Assigns these brokers and derives the initial ISR.
    pub(crate) fn new(view: GuardedView<'_>, assigned: Vec<BrokerId>) -> Self {
        let is_available = |id: &BrokerId| view.cluster().broker(*id).is_some_and(|broker| view.is_available(broker));
        let in_sync = assigned.iter().copied().filter(is_available).collect();
        Self { assigned, in_sync }
    }

    /// Whether any replica can be the leader.
    pub(crate) fn has_leader(&self) -> bool {
        !self.in_sync.is_empty()
    }
}

/// The error for a manual assignment without an active broker.
pub(crate) fn no_active_broker(partition: i32) -> ApiError {
    let message = format!(
        "All brokers specified in the manual partition assignment for partition {partition} are fenced or in controlled \
         shutdown."
    );
    ApiError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message)
}

/// Builds the record of a new partition without its topic id. The first ISR member leads, so the ISR must not be empty.
pub(crate) fn partition_record(
    cluster: &Cluster,
    features: &Features,
    partition_id: i32,
    replicas: Replicas,
) -> PartitionRecord<'static> {
    let supported = features.metadata_version().supports_directories();
    let directories: Vec<Uuid> =
        replicas.assigned.iter().filter(|_| supported).map(|id| initial_directory(cluster, *id)).collect();

    PartitionRecord {
        partition_id,
        leader: replicas.in_sync[0].0,
        replicas: Cow::Owned(BrokerId::list_to_wire(&replicas.assigned).to_vec()),
        isr: Cow::Owned(BrokerId::list_to_wire(&replicas.in_sync).to_vec()),
        leader_epoch: 0,
        partition_epoch: 0,
        directories: Cow::Owned(directories),
        ..PartitionRecord::default()
    }
}

/// The log directory of a new replica: the broker's only directory, or a placeholder that lets the broker choose.
pub(crate) fn initial_directory(cluster: &Cluster, broker: BrokerId) -> Uuid {
    match cluster.broker(broker).map(|b| &*b.directories) {
        Some([]) => directory_migrating(),
        Some([only]) => *only,
        _ => directory_unassigned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{broker, image};
    use milena_metadata::Broker;

    fn error(replicas: &[i32], factor: Option<usize>) -> String {
        let cordoned = Broker { cordoned_directories: Some(broker(3).directories), ..broker(3) };
        let image = image([broker(1), broker(2), cordoned]);
        check_manual(image.cluster(), BrokerId::list_from_wire(replicas), factor)
            .map_or_else(|e| e.message.unwrap().into_owned(), |()| String::new())
    }

    #[test]
    fn registered_distinct_uncordoned_brokers_are_a_legal_assignment() {
        assert_eq!(error(&[2, 1], Some(2)), "");
    }

    #[test]
    fn other_assignments_are_rejected_with_kafkas_message() {
        let start = "The manual partition assignment includes";
        assert_eq!(error(&[], None), format!("{start} an empty replica list."));
        assert_eq!(error(&[1, 9], None), format!("{start} broker 9, but no such broker is registered."));
        assert_eq!(error(&[3], None), format!("{start} broker 3, but all its log directories are cordoned."));
        assert_eq!(error(&[1, 2, 1], None), format!("{start} the broker 1 more than once."));
        assert_eq!(
            error(&[1, 2], Some(1)),
            format!(
                "{start} a partition with 2 replica(s), but this is not consistent with previous partitions, which have \
                 1 replica(s)."
            )
        );
    }

    #[test]
    fn a_replica_goes_to_the_only_directory_or_is_left_unassigned() {
        let two = Broker { directories: vec![Uuid::from_bytes([7; 16]), Uuid::from_bytes([8; 16])], ..broker(2) };
        let none = Broker { directories: Vec::new(), ..broker(3) };
        let image = image([broker(1), two, none]);
        let replicas = Replicas { assigned: vec![BrokerId(1), BrokerId(2), BrokerId(3)], in_sync: vec![BrokerId(2)] };
        let record = partition_record(image.cluster(), image.features(), 0, replicas);
        assert_eq!(&*record.directories, [broker(1).directories[0], directory_unassigned(), directory_migrating()]);
        assert_eq!((record.leader, record.leader_epoch, record.partition_epoch), (2, 0, 0));
    }
}
