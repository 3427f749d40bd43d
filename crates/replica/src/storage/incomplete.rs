//! Finds the replicas whose files have lost durable records. This precedes the broker's registration, because one that
//! claims a clean shutdown keeps the broker's replicas eligible as leaders (KIP-966).

use std::collections::HashMap;
use std::sync::Arc;

use milena_log::{Checkpoint, DirKind, LogError, TopicIdMatch, first_missing_offset};
use milena_types::Offset;

use super::checkpoints::Lines;
use super::open::FoundLog;
use super::{AssignedReplica, Storage};

impl Storage {
    /// Checks, on `threads` threads, the assigned replicas that another broker can restore. It changes no file.
    ///
    /// # Errors
    /// The first log that can't be read for a reason other than a directory failure.
    pub fn find_incomplete(&self, mut assigned: Vec<AssignedReplica>, threads: usize) -> Result<(), LogError> {
        assigned.retain(|replica| replica.leadership.replicas.len() > 1);
        let lines: Vec<_> = self.directories.iter().map(|directory| Lines::read(directory)).collect();

        let mut logs = HashMap::new();
        for directory in self.online() {
            for found in directory.found.lock().iter().filter(|found| found.name.kind == DirKind::Current) {
                let found_log = self.found_log(directory, found, &lines[directory.index()]);
                logs.insert((found.name.topic.clone(), found.name.partition), found_log);
            }
        }

        let check = |replica: &AssignedReplica| match logs.get(&(replica.topic.name.clone(), replica.index)) {
            Some(log) => self.pass_failure(log.directory, self.check_log(replica, log)).map(drop),
            // A missing directory is a loss only if the partition had fsynced records.
            None => {
                let name = &replica.topic.name;
                let mut ends = lines.iter().filter_map(|it| it.get(Checkpoint::RecoveryPoint, name, replica.index));
                if ends.any(|end| end > Offset::ZERO) {
                    self.marks.note_incomplete();
                }
                Ok(())
            }
        };
        self.map_parallel(&assigned, threads, check).into_iter().collect()
    }

    fn check_log(&self, replica: &AssignedReplica, log: &FoundLog) -> Result<(), LogError> {
        let missing = match self.match_topic_id(&log.path, replica.topic.id) {
            // Startup sets the directory aside.
            Ok(TopicIdMatch::Other) => Some(Offset::ZERO),
            _ => first_missing_offset(Arc::clone(&self.disk), &log.path, &replica.settings.log, log.params)?,
        };

        if let Some(offset) = missing {
            tracing::error!(log = %log.path.display(), from = offset.0, "a replica has lost records; it will fetch them from another replica");
            self.marks.note_incomplete();
        }
        Ok(())
    }
}
