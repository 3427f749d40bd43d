//! Syncs logs in their own segments, on the flusher threads. A backlog shares one sync of the file system, as when
//! the partitions of a wide topic roll together.

use std::collections::VecDeque;
use std::sync::Arc;

use milena_io::Rng;
use milena_log::{InPlaceSync, Log, LogError};
use milena_runtime::ThreadPool;
use parking_lot::Mutex;

use crate::directory::Directory;
use crate::metrics::SyncPath;
use crate::partition::{FlushView, Partition};

/// A partition with its part in a sync of the file system.
type Member = (Arc<Partition>, InPlaceSync);

/// The partitions of one directory that wait for a flusher thread.
pub(super) struct InPlaceQueue {
    directory: Arc<Directory>,
    threads: ThreadPool,
    max_separate: usize,
    partitions: Mutex<VecDeque<Arc<Partition>>>,
}

impl InPlaceQueue {
    pub(super) fn new(directory: &Arc<Directory>, threads: &ThreadPool, max_separate: usize) -> Self {
        Self { directory: Arc::clone(directory), threads: threads.clone(), max_separate, partitions: Mutex::default() }
    }

    pub(super) fn add(self: &Arc<Self>, partitions: Vec<Arc<Partition>>) {
        let count = partitions.len();
        if count > 0 {
            self.partitions.lock().extend(partitions);
        }

        // Each partition has a job. One that takes a whole backlog leaves the others nothing.
        for _ in 0..count {
            let queue = Arc::clone(self);
            self.threads.run(move || queue.sync_next());
        }
    }

    fn sync_next(&self) {
        let is_backlog = self.partitions.lock().len() > self.max_separate;
        if is_backlog && self.directory.can_sync_jointly() {
            let backlog = Vec::from(std::mem::take(&mut *self.partitions.lock()));
            for partition in sync_jointly(&self.directory, backlog) {
                self.threads.run(move || partition.flusher.run_job(&partition, |it| it.flushes().sync_in_place()));
            }
            return;
        }

        let next = self.partitions.lock().pop_front();
        if let Some(partition) = next {
            partition.flusher.run_job(&partition, |it| it.flushes().sync_in_place());
        }
    }
}

/// Syncs queued partitions with one sync of their file system. Returns those that need [their
/// own](FlushView::sync_in_place), which after a failure also shows the logs that it has affected.
pub(crate) fn sync_jointly(directory: &Arc<Directory>, partitions: Vec<Arc<Partition>>) -> Vec<Arc<Partition>> {
    let Some(flusher) = partitions.first().map(|partition| Arc::clone(&partition.flusher)) else { return partitions };
    let _guard = flusher.env.fatal().guard("flusher");

    let (members, mut separate) = begin_jointly(directory, partitions);
    if members.is_empty() {
        return separate;
    }

    // The watchdog does not time this call, because other programs' writes can prolong it.
    let began = flusher.monotonic();
    if directory.sync_file_system().is_err() || !directory.can_sync_jointly() {
        separate.extend(members.into_iter().map(|(partition, _)| partition));
        return separate;
    }
    let bytes = members.iter().map(|(_, sync)| sync.batch_bytes()).sum();
    flusher.metrics.count_sync(SyncPath::InPlace, flusher.monotonic() - began, bytes);

    for (partition, sync) in &members {
        partition.flushes().complete_sync(sync);
    }
    separate
}

/// Begins the syncs of the partitions that a sync of the directory's file system covers. Returns them, and the others.
pub(super) fn begin_jointly(
    directory: &Arc<Directory>,
    partitions: Vec<Arc<Partition>>,
) -> (Vec<Member>, Vec<Arc<Partition>>) {
    let mut members = Vec::new();
    let mut others = Vec::new();
    for partition in partitions {
        let mut log = partition.log.lock();
        let is_here = Arc::ptr_eq(&partition.directory(), directory) && log.is_on_parent_file_system();
        let is_hung = partition.flusher.is_hung(log.dir());
        let begun = (is_here && !is_hung).then(|| partition.flushes().begin_sync(&mut log));
        drop(log);
        match begun {
            Some(Ok(sync)) => members.push((partition, sync)),
            _ => others.push(partition),
        }
    }
    (members, others)
}

impl FlushView<'_> {
    /// Syncs a partition that has left its queue. Blocks on disk I/O.
    pub(crate) fn sync_in_place(self) {
        let partition = self.partition;
        let begun = self.begin_sync(&mut partition.log.lock());

        // The fsyncs run without the log's lock, so appends continue.
        let synced = begun.and_then(|sync| {
            let _call = partition.directory().calls.begin_awaited();
            let began = partition.flusher.monotonic();
            sync.sync()?;
            let time = partition.flusher.monotonic() - began;
            partition.flusher.metrics.count_sync(SyncPath::InPlace, time, sync.batch_bytes());
            Ok(sync)
        });

        match synced {
            Ok(sync) => self.complete_sync(&sync),
            Err(error) => self.sync_failed(&error),
        }
    }

    fn begin_sync(self, log: &mut Log) -> Result<InPlaceSync, LogError> {
        self.partition.check_online()?;

        // The sync covers the tag too. A log that cannot create one goes on in place.
        if let Err(error) = log.create_tag(|| self.partition.flusher.env.rng().next_u64()) {
            tracing::debug!(partition = %self.partition, %error, "the journal's tag can't be created");
        }
        log.begin_sync()
    }

    fn complete_sync(self, sync: &InPlaceSync) {
        let mut log = self.partition.log.lock();
        if self.partition.check_online().is_ok() {
            log.synced(sync);
        }
        let awaits_more = self.end_sync(&mut log);
        drop(log);

        if awaits_more {
            self.queue_sync();
        }
        self.wake_synced();
    }
}
