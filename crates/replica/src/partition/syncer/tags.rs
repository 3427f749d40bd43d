//! Readies many logs for the journal with one sync of their file system, after their creation or a start.
//!
//! Otherwise a log's first write creates its tag and syncs it in place. That takes up to four fsyncs, so the first
//! writes to thousands of partitions would back up for many seconds.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Limits;
use super::in_place::begin_jointly;
use crate::directory::Directory;
use crate::partition::{Flusher, Partition};

/// The logs that share a sync. A shutdown waits for one such step.
const MAX_LOGS: usize = 10_000;

impl Flusher {
    /// Gives the durable logs among these their tags in the background, if they are many. No write waits for it.
    pub fn tag_in_background(self: &Arc<Self>, partitions: &[Arc<Partition>]) {
        let mut by_directory = BTreeMap::<_, Vec<_>>::new();
        for partition in partitions.iter().filter(|it| it.settings().log.is_durable && !it.log.lock().can_journal()) {
            by_directory.entry(partition.directory().index).or_default().push(Arc::clone(partition));
        }

        for untagged in by_directory.into_values().filter(|it| it.len() > Limits::of(&self.env).separate_syncs) {
            let flusher = Arc::clone(self);
            let directory = Arc::clone(&untagged[0].directory());
            self.run_in_background(directory.id, move || {
                let _guard = flusher.env.fatal().guard("flusher");
                for step in untagged.chunks(MAX_LOGS).take_while(|_| !flusher.is_stopping()) {
                    tag_jointly(&directory, step.to_vec());
                }
            });
        }
    }
}

/// A log that this leaves out, as after a failure, gets its tag with its first write.
fn tag_jointly(directory: &Arc<Directory>, partitions: Vec<Arc<Partition>>) {
    if !directory.can_sync_jointly() {
        return;
    }

    let (members, _) = begin_jointly(directory, partitions);
    if members.is_empty() || directory.sync_file_system().is_err() || !directory.can_sync_jointly() {
        return;
    }
    for (partition, sync) in members.iter().filter(|(partition, _)| partition.check_online().is_ok()) {
        partition.log.lock().synced(sync);
    }
}
