//! The reports on this broker's replicas: their directories, completed moves and recovered leaders.

use std::collections::BTreeMap;

use milena_protocol::{ErrorCode, Uuid};
use milena_replica::storage::DirectoryAssignment;

use super::LifecycleDriver;
use super::requests::{self, MAX_PARTITIONS};

/// The directories that the controller has not recorded yet, by topic id and partition.
pub(super) type PendingAssignments = BTreeMap<(Uuid, i32), DirectoryAssignment>;

impl LifecycleDriver {
    /// Reports replicas' directories, completed moves and recovered leaders. While the broker is fenced, only the replicas
    /// that it found on disk are reported: unfencing elects those, and must not elect one that was just created empty.
    pub(super) async fn report_replicas(
        &self,
        pending: &mut PendingAssignments,
        is_unfenced: bool,
    ) -> Result<(), ErrorCode> {
        pending.extend(self.storage.take_assignments().into_iter().map(|it| ((it.topic_id, it.index), it)));
        let due = pending.values().filter(|assignment| is_unfenced || assignment.found);
        let due: Vec<_> = due.map(|it| (it.directory, it.topic_id, it.index)).collect();
        for replicas in due.chunks(MAX_PARTITIONS) {
            self.assign_directories(replicas).await?;
            replicas.iter().for_each(|&(_, topic, index)| _ = pending.remove(&(topic, index)));
        }
        self.finish_moves().await;
        let leaders: Vec<_> = self.recovered.lock().extract_if(.., |id, _| !self.awaits_remote_check(*id)).collect();
        for (number, chunk) in leaders.chunks(MAX_PARTITIONS).enumerate() {
            if let Err(error) = requests::report_recovered(&self.channel, chunk).await {
                let mut queued = self.recovered.lock();
                for (key, partition) in leaders.into_iter().skip(number * MAX_PARTITIONS) {
                    queued.entry(key).or_insert(partition);
                }
                return Err(error);
            }
        }
        Ok(())
    }

    /// Such a leader has not recovered yet, so its successor would have to be checked too.
    fn awaits_remote_check(&self, (topic, index): (Uuid, i32)) -> bool {
        let topics = self.replicas.topics();
        topics
            .by_id(topic)
            .and_then(|topic| topic.partition(index))
            .is_some_and(|it| it.tiering().awaits_remote_check())
    }

    /// Does nothing under a metadata version that stores no directories.
    async fn assign_directories(&self, replicas: &[(Uuid, Uuid, i32)]) -> Result<(), ErrorCode> {
        if !self.metadata.image().features().metadata_version().supports_directories() {
            return Ok(());
        }
        requests::assign_directories(&self.channel, replicas).await
    }

    /// Has the controller record the directories of caught-up future replicas, and then has them promoted. The mover
    /// retries the others.
    async fn finish_moves(&self) {
        for moves in self.storage.mover().take_caught_up().chunks(MAX_PARTITIONS) {
            let replicas = moves.iter().map(|it| (it.future.directory.id, it.partition.topic.id, it.partition.index));
            let assigned = self.assign_directories(&replicas.collect::<Vec<_>>()).await;
            if assigned.is_err() || !self.publisher.finish_moves(moves.to_vec()) {
                self.storage.mover().stall(moves.to_vec());
            }
        }
    }
}
