//! Marks the replicas that have lost records or may have, until they are in the ISR again. The marks are durable
//! before a checkpoint or an append can hide the loss. Only the thread that applies metadata calls this module.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use milena_log::{Checkpoint, DirKind, LogError, Recovery, TopicIdMatch, read_file, replace_file};
use milena_metadata::{Delta, Image, Partition as Registration, PartitionId, PartitionSet, Topic};
use milena_protocol::Uuid;
use milena_protocol::messages::broker_heartbeat_request::{EpochStart, LogReport};
use milena_types::{BrokerId, Condition, Offset};
use parking_lot::Mutex;

use super::Storage;
use super::checkpoints::Lines;
use super::open::FoundLog;
use crate::directory::Directory;
use crate::leaderless::{LeaderlessLog, LeaderlessLogs};
use crate::marks::{Completion, HostedLog, MARKS_FILE, Marks, MarksFile, MissingLog, OfflinePeer, OpenedLog, Review};
use crate::partition::Partition;
use crate::replicas::Replicas;

/// Limit on the epochs and on the covered replicas in a report.
const MAX_LIST_LEN: usize = 16;

/// A partition with its topic and index.
type Replicated<'i> = (&'i Topic, i32, &'i Registration);

/// The marks of all replicas, and the reports that follow from them.
#[derive(Default)]
pub(super) struct MarkStore {
    state: Mutex<State>,
    leaderless: LeaderlessLogs,
    has_found_incomplete: AtomicBool,
}

impl MarkStore {
    /// Call before the broker registers, for a replica that has lost durable records.
    pub(super) fn note_incomplete(&self) {
        self.has_found_incomplete.store(true, Ordering::Release);
    }

    pub(super) fn has_found_incomplete(&self) -> bool {
        self.has_found_incomplete.load(Ordering::Acquire)
    }
}

/// The marks, and their copy on disk.
#[derive(Default)]
struct State {
    current: MarksFile,
    saved: Option<MarksFile>,
    needs_review: bool,
    /// The replicas that have changed since the last review; `None` if any may have.
    changed: Option<BTreeSet<PartitionId>>,
    /// The directories' cache ids in this run.
    cache_ids: BTreeMap<Uuid, String>,
    /// The directories' cache ids in the previous run.
    previous_cache_ids: BTreeMap<Uuid, String>,
}

impl Storage {
    /// The logs that wait for an election.
    pub fn leaderless(&self) -> &LeaderlessLogs {
        &self.marks.leaderless
    }

    /// This broker's partitions that have other replicas.
    fn replicated<'i>(&self, image: &'i Image) -> impl Iterator<Item = Replicated<'i>> {
        let hosted = image.topics().partitions_in(PartitionSet::OnBroker(self.node_id));
        hosted.filter(|(.., registration)| registration.replicas.len() > 1)
    }

    /// Looks up one of the [`replicated`](Self::replicated) partitions.
    fn find_replicated<'i>(&self, image: &'i Image, (topic, index): PartitionId) -> Option<Replicated<'i>> {
        let topic = image.topics().get_by_id(topic)?;
        let registration = topic.partition(index).filter(|it| it.replicas.len() > 1)?;
        PartitionSet::OnBroker(self.node_id).contains(registration).then_some((topic, index, registration))
    }

    /// Runs `open`, which opens the logs of `image` and adds them to `replicas`, and marks them.
    ///
    /// # Errors
    /// The error of `open`.
    pub fn open_and_mark<T>(
        &self,
        replicas: &Replicas,
        image: &Image,
        open: impl FnOnce() -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        let before = self.read_marks_file();
        let has_file = before.is_some();
        let mut current = before.unwrap_or_default();
        let previous_cache_ids = std::mem::take(&mut current.cache_ids);

        if self.replicated(image).next().is_some() {
            self.mark_missing(image, has_file, &mut current);
            // Opening removes torn batches and creates missing logs. Without cache ids, a crash leaves all doubtful.
            self.save_marks_file(&current);
        }
        *self.marks.state.lock() = State { current, previous_cache_ids, ..State::default() };

        let opened = open()?;

        let cache_ids =
            self.online().filter_map(|it| Some((it.id, self.disk.cache_id(it.path())?))).collect::<BTreeMap<_, _>>();
        self.marks.state.lock().cache_ids = cache_ids;
        self.review_marks(replicas, image);
        self.retry_stale_checkpoints(replicas);
        Ok(opened)
    }

    /// Marks the replicas whose directory is gone or another topic's, and all if the previous marks are unknown.
    fn mark_missing(&self, image: &Image, has_file: bool, file: &mut MarksFile) {
        let lines: Vec<_> = self.online().map(|directory| Lines::read(directory)).collect();
        let mut on_disk: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for directory in self.online() {
            let found = directory.found.lock();
            let live = found.iter().filter(|found| matches!(found.name.kind, DirKind::Current | DirKind::Future));
            for found in live {
                on_disk.entry((found.name.topic.clone(), found.name.partition)).or_default().push(found.path.clone());
            }
        }

        for (topic, index, registration) in self.replicated(image) {
            let paths = on_disk.remove(&(topic.name.to_string(), index)).unwrap_or_default();
            let is_missing =
                paths.iter().all(|path| matches!(self.match_topic_id(path, topic.id), Ok(TopicIdMatch::Other)));

            let marks = file.replicas.entry((topic.id, index)).or_default();
            if !has_file {
                marks.on_unknown();
            }
            if is_missing {
                let committed = lines.iter().filter_map(|it| it.get(Checkpoint::HighWatermark, &topic.name, index));
                marks.on_missing(MissingLog {
                    was_in_sync: registration.was_in_sync(self.node_id),
                    may_be_offline: lines.len() < self.directories.len(),
                    // The lines of another topic's directory show no loss.
                    high_watermark: committed.max().filter(|_| paths.is_empty()).unwrap_or(Offset::ZERO),
                });
            }
        }
    }

    /// Whether the kernel has kept the unsynced writes of the previous run, so that only a log's last batch can
    /// be torn.
    pub(super) fn has_same_cache(&self, directory: &Directory) -> bool {
        let previous = self.marks.state.lock().previous_cache_ids.get(&directory.id).cloned();
        previous.is_some() && previous == self.disk.cache_id(directory.path())
    }

    /// Compares an opened log with its checkpoints.
    pub(super) fn note_opened(&self, partition: &Partition, found: &FoundLog, recovery: &Recovery) {
        let opened = OpenedLog {
            end_offset: partition.log_end_offset(),
            recovery_point: found.params.recovery_point,
            high_watermark: found.high_watermark,
            is_torn: recovery.bytes_truncated > 0 && !partition.settings().log.preallocate,
            has_kept_writes: found.params.clean || self.has_same_cache(&partition.directory()),
        };

        // The checkpoints vouch for offsets that the log has lost. They must be rewritten before an append reuses
        // those.
        if opened.is_short() {
            let end = Some(partition.log_end_offset());
            if partition.compaction().cleaned_to() > end {
                partition.compaction().set_cleaned_to(partition.log().segment_base_offsets().last());
                partition.checkpoints().set_stale(Checkpoint::Cleaner, true);
            }
            partition.checkpoints().set_stale(Checkpoint::RecoveryPoint, true);
            partition.checkpoints().set_stale(Checkpoint::HighWatermark, true);
            self.has_stale_checkpoints.store(true, Ordering::Release);
        }

        self.marks.state.lock().current.replicas.entry(partition.id()).or_default().on_opened(opened);
    }

    /// Has all replicas reviewed. Call when replicas or log directories have changed without a change of the metadata.
    pub fn request_review(&self) {
        let mut state = self.marks.state.lock();
        state.needs_review = true;
        state.changed = None;
    }

    /// Has the replicas reviewed that the changes in `image` concern.
    pub fn request_review_of(&self, image: &Image, delta: &Delta) {
        // A broker's fencing, epoch and directories concern all of its replicas.
        if !delta.brokers.is_empty() {
            self.request_review();
            return;
        }
        if delta.topics.changed.is_empty() && delta.topics.deleted.is_empty() {
            return;
        }

        let State { current, needs_review, changed, .. } = &mut *self.marks.state.lock();
        let Some(changed) = changed else {
            *needs_review = true;
            return;
        };
        let ids = delta.topics.changed.iter().flat_map(|(id, indexes)| indexes.iter().map(|index| (*id, *index)));
        changed.extend(ids.filter(|id| self.find_replicated(image, *id).is_some()));

        // A marked or leaderless replica may have been removed.
        *needs_review |= !changed.is_empty() || !current.replicas.is_empty() || !self.marks.leaderless.is_empty();
    }

    /// The replicas whose marks or reports can differ from those of the last review.
    fn take_unreviewed<'i>(&self, state: &mut State, image: &'i Image) -> Vec<Replicated<'i>> {
        state.needs_review = false;
        let Some(mut ids) = state.changed.replace(BTreeSet::new()) else { return self.replicated(image).collect() };
        ids.extend(state.current.replicas.keys());
        ids.extend(self.marks.leaderless.ids());
        ids.into_iter().filter_map(|id| self.find_replicated(image, id)).collect()
    }

    /// Whether [`review_marks`](Self::review_marks) should follow soon.
    pub fn has_unreviewed_marks(&self) -> bool {
        self.marks.state.lock().needs_review
    }

    /// Updates the marks and the [leaderless logs](Self::leaderless). The partitions have their roles in `image`.
    pub fn review_marks(&self, replicas: &Replicas, image: &Image) {
        let mut state = self.marks.state.lock();
        let unreviewed = self.take_unreviewed(&mut state, image);
        let mut before = std::mem::take(&mut state.current.replicas);
        let mut leaderless = BTreeMap::new();

        for (topic, index, registration) in unreviewed {
            let id = (topic.id, index);
            let mut marks = before.remove(&id).unwrap_or_default();
            let partition = hosted(replicas, id);

            let review = Review {
                has_leader: registration.leader.is_some(),
                was_last_leader: registration.last_known_elr == [self.node_id],
                is_in_isr: registration.isr.contains(&self.node_id),
                is_in_elr: registration.eligible_leader_replicas.contains(&self.node_id),
                log: partition.as_ref().map(|partition| HostedLog {
                    end_offset: partition.log_end_offset(),
                    elected_at: marks.incomplete().and_then(|_| partition.leader_epoch_start()),
                    awaits_remote_check: partition.tiering().awaits_remote_check(),
                }),
                offline: &offline_peers(image, registration),
            };
            let completion = marks.on_review(&review);

            if let Some(partition) = partition {
                match completion {
                    Some(completion) => report_completion(completion, &partition),
                    None => report_incomplete(&marks, &partition),
                }
                if marks.needs_report(&review) {
                    leaderless.insert(id, leaderless_log(topic, &partition, &marks));
                }
            }

            if marks != Marks::default() {
                state.current.replicas.insert(id, marks);
            }
        }

        // The remaining marks are those of partitions that were removed, or have no other replica any more.
        for id in before.into_keys() {
            self.conditions().clear(id, Condition::Incomplete);
        }

        state.current.cache_ids = self.trusted_cache_ids(&state);
        if state.saved.as_ref() != Some(&state.current) && self.replicated(image).next().is_some() {
            // After a failure, the next review writes the file again.
            let is_saved = self.save_marks_file(&state.current);
            state.saved = is_saved.then(|| state.current.clone());
        }

        if self.marks.leaderless.replace(leaderless) {
            self.health.changed.notify_one();
        }
    }

    /// Leaves out a failed directory, and one with a log that has yet to be recovered from a power loss.
    fn trusted_cache_ids(&self, state: &State) -> BTreeMap<Uuid, String> {
        let trusted = |directory: &Arc<Directory>| {
            let cache_id = state.cache_ids.get(&directory.id)?;
            let is_same = state.previous_cache_ids.get(&directory.id) == Some(cache_id);
            (is_same || !self.has_deferred_log(directory)).then(|| (directory.id, cache_id.clone()))
        };
        self.online().filter_map(trusted).collect()
    }

    fn read_marks_file(&self) -> Option<MarksFile> {
        let path = self.health.metadata_dir.join(MARKS_FILE);
        let bytes = read_file(&*self.disk, &path).transpose()?;
        let file = bytes.ok().and_then(|bytes| MarksFile::parse(std::str::from_utf8(&bytes).ok()?));
        if file.is_none() {
            tracing::warn!(file = %path.display(), "a checkpoint can't be read; any replica may have lost records");
        }
        file
    }

    /// Returns whether the file was written. Otherwise it is removed, which leaves all replicas doubtful.
    fn save_marks_file(&self, file: &MarksFile) -> bool {
        // A fatal failure of a directory may have removed the file, which must not come back.
        if self.env.fatal().check().is_err() {
            return false;
        }

        self.health.has_marks_file.store(true, Ordering::Release);
        let path = self.health.metadata_dir.join(MARKS_FILE);
        let written = replace_file(&*self.disk, &path, file.format().as_bytes());
        if let Err(error) = &written {
            tracing::error!(file = MARKS_FILE, %error, "a checkpoint can't be written");
            self.health.remove_marks_file(&*self.disk);
        }
        written.is_ok()
    }
}

fn hosted(replicas: &Replicas, (topic, index): PartitionId) -> Option<Arc<Partition>> {
    replicas.topics().by_id(topic)?.partition(index).cloned()
}

/// The replicas that cannot fetch. One that has withdrawn as LOST goes on fetching.
fn offline_peers(image: &Image, registration: &Registration) -> Vec<OfflinePeer> {
    let offline = |&id: &BrokerId| {
        let broker = image.cluster().broker(id)?;
        let directory = registration.directory_of(id)?;
        let has_failed_directory = !directory.is_reserved() && !broker.has_online(directory);
        let is_in_isr = registration.isr.contains(&id);
        let peer = OfflinePeer { id, broker_epoch: broker.epoch, has_failed_directory, is_in_isr };
        (has_failed_directory || broker.fenced).then_some(peer)
    };
    registration.replicas.iter().filter_map(offline).collect()
}

fn report_completion(completion: Completion, partition: &Partition) {
    partition.clear_condition(Condition::Incomplete);
    match completion {
        // The replica had its former high watermark before a rejoin, and the source has what the mirror lacks.
        Completion::Lost(_) if partition.mirror().is_mirrored() && !partition.mirror().rejoin_points().is_empty() => {}
        Completion::Lost(offsets) => partition.repair().report_loss(offsets),
        Completion::Fetched => {
            tracing::info!(%partition, "a replica has fetched its lost records");
            partition.set_condition(Condition::Repaired, "its lost records were fetched from the leader".to_owned());
        }
        Completion::Elected => {}
    }
}

fn report_incomplete(marks: &Marks, partition: &Partition) {
    if marks.incomplete().is_some() && !partition.has_condition(Condition::Incomplete) {
        let end = partition.log_end_offset();
        tracing::error!(%partition, from = end.0, "a replica is incomplete; it will fetch its records from a leader");
        partition.set_condition(Condition::Incomplete, format!("it has lost its records from offset {end} on"));
    }
}

/// Describes a log for the controller, which compares the replicas in an election.
fn leaderless_log(topic: &Topic, partition: &Partition, marks: &Marks) -> LeaderlessLog {
    let log = partition.log();
    let end = log.log_end_offset();

    // The report has the latest epochs that have records.
    let epochs = log.leader_epochs();
    let with_records = epochs.partition_point(|entry| entry.start_offset < end);
    let epochs = epochs[with_records.saturating_sub(MAX_LIST_LEN)..with_records].iter();

    let report = LogReport {
        topic_id: topic.id,
        partition: partition.index,
        leader_epoch: partition.leader_epoch().0,
        end_offset: end.0,
        high_watermark: partition.high_watermark().0,
        epochs: epochs.map(|entry| EpochStart { epoch: entry.epoch.0, start_offset: entry.start_offset.0 }).collect(),
        is_intact: !marks.is_doubtful(),
        is_incomplete: marks.incomplete().is_some(),
        covered: marks.covered(end).map(|broker| broker.0).take(MAX_LIST_LEN).collect(),
    };

    let committed = marks.incomplete().unwrap_or(Offset::ZERO).max(partition.high_watermark());
    LeaderlessLog { topic: Arc::clone(&topic.name), report, committed, awaited: Vec::new(), best: None }
}
