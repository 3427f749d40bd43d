//! Marks the replicas that have lost records or may have, until they are in the ISR again. The marks are durable before a
//! checkpoint or an append can hide the loss. Only the thread that applies metadata calls this module.

use milena_log::{Recovery, read_file, replace_file};
use milena_metadata::{Delta, Partition as Registration, PartitionId, PartitionSet, Topic};
use milena_protocol::extended::broker_heartbeat_request::{EpochStart, LogReport};
use milena_types::Condition;

use super::checkpoints::Lines;
use super::open::FoundLog;
use super::*;
use crate::evidence::{Departure, EVIDENCE_FILE, Evidence, Marks};
use crate::leaderless::LeaderlessLog;

/// Limit on the epochs and on the covered replicas in a report.
const MAX_LIST_LEN: usize = 16;

/// A partition with its topic and index.
type Replicated<'i> = (&'i Topic, i32, &'i Registration);

/// The evidence, and its copy on disk.
#[derive(Default)]
pub(super) struct EvidenceState {
    current: Evidence,
    saved: Option<Evidence>,
    needs_review: bool,
    /// The replicas that have changed since the last review; `None` if any may have.
    changed: Option<BTreeSet<PartitionId>>,
    /// The directories' cache ids in this run.
    cache_ids: BTreeMap<Uuid, String>,
    /// Those in the previous run.
    previous_cache_ids: BTreeMap<Uuid, String>,
}

impl Storage {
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
    /// That of `open`.
    pub fn open_and_mark<T>(
        &self,
        replicas: &Replicas,
        image: &Image,
        open: impl FnOnce() -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        let before = self.read_evidence();
        let has_file = before.is_some();
        let mut current = before.unwrap_or_default();
        let previous_cache_ids = std::mem::take(&mut current.cache_ids);
        if self.replicated(image).next().is_some() {
            self.mark_missing(image, has_file, &mut current);
            // Opening removes torn batches and creates missing logs. Without cache ids, a crash leaves all doubtful.
            self.save_evidence(&current);
        }
        *self.evidence.lock() = EvidenceState { current, previous_cache_ids, ..EvidenceState::default() };
        let opened = open()?;
        let cache_ids = self.online().filter_map(|it| Some((it.id, self.disk.cache_id(it.path())?))).collect();
        self.evidence.lock().cache_ids = cache_ids;
        self.review_marks(replicas, image);
        self.retry_stale_checkpoints(replicas);
        Ok(opened)
    }

    /// Marks the replicas whose directory is gone, and all if the previous marks are unknown.
    fn mark_missing(&self, image: &Image, has_file: bool, evidence: &mut Evidence) {
        let lines: Vec<_> = self.online().map(|directory| Lines::read(directory)).collect();
        let mut on_disk = BTreeSet::new();
        for directory in self.online() {
            let found = directory.found.lock();
            let live = found.iter().filter(|found| matches!(found.name.kind, DirKind::Current | DirKind::Future));
            on_disk.extend(live.map(|found| (found.name.topic.clone(), found.name.partition)));
        }
        for (topic, index, registration) in self.replicated(image) {
            let is_missing = !on_disk.contains(&(topic.name.to_string(), index));
            let marks = evidence.replicas.entry((topic.id, index)).or_default();
            marks.is_doubtful |= is_missing || !has_file;
            // Otherwise it may be new, or in a failed directory.
            if is_missing && registration.was_in_sync(self.node_id) && lines.len() == self.directories.len() {
                let committed = lines.iter().filter_map(|it| it.get(Checkpoint::HighWatermark, &topic.name, index));
                marks.incomplete = Some(committed.chain(marks.incomplete).max().unwrap_or(Offset::ZERO));
            }
        }
    }

    /// Whether the kernel has kept the unsynced writes of the previous run, so that only a log's last batch can be torn.
    pub(super) fn has_same_cache(&self, directory: &Directory) -> bool {
        let previous = self.evidence.lock().previous_cache_ids.get(&directory.id).cloned();
        previous.is_some() && previous == self.disk.cache_id(directory.path())
    }

    /// Compares an opened log with its checkpoints.
    pub(super) fn note_opened(&self, partition: &Partition, found: &FoundLog, recovery: &Recovery) {
        let is_short = partition.log_end_offset() < found.params.recovery_point.max(found.high_watermark);
        if is_short {
            let end = Some(partition.log_end_offset());
            if partition.cleaned_to() > end {
                partition.set_cleaned_to(partition.log().segment_base_offsets().last());
                partition.set_stale(Checkpoint::Cleaner, true);
            }
            partition.set_stale(Checkpoint::RecoveryPoint, true);
            partition.set_stale(Checkpoint::HighWatermark, true);
            self.has_stale_checkpoints.store(true, Ordering::Release);
        }
        // A kill rarely tears a write.
        let is_torn = recovery.bytes_truncated > 0 && !partition.settings().log.preallocate;
        let has_kept_writes = found.params.clean || self.has_same_cache(&partition.directory());
        let mut state = self.evidence.lock();
        let marks = state.current.replicas.entry(partition.id()).or_default();
        marks.is_doubtful |= is_short || is_torn || !has_kept_writes;
        marks.incomplete = marks.incomplete.max(is_short.then_some(found.high_watermark));
    }

    /// Has all replicas reviewed. Call when replicas or log directories have changed without a change of the metadata.
    pub fn request_review(&self) {
        let mut state = self.evidence.lock();
        state.needs_review = true;
        state.changed = None;
    }

    /// Has the replicas reviewed that the changes in `image` concern.
    pub fn request_review_of(&self, image: &Image, delta: &Delta) {
        if !delta.brokers.is_empty() {
            return self.request_review();
        }
        if delta.topics.changed.is_empty() && delta.topics.deleted.is_empty() {
            return;
        }
        let EvidenceState { current, needs_review, changed, .. } = &mut *self.evidence.lock();
        let Some(changed) = changed else { return *needs_review = true };
        let ids = delta.topics.changed.iter().flat_map(|(id, indexes)| indexes.iter().map(|index| (*id, *index)));
        changed.extend(ids.filter(|id| self.find_replicated(image, *id).is_some()));
        // A marked or leaderless replica may have been removed.
        *needs_review |= !changed.is_empty() || !current.replicas.is_empty() || !self.leaderless.is_empty();
    }

    /// The replicas whose marks or reports can differ from those of the last review.
    fn take_unreviewed<'i>(&self, state: &mut EvidenceState, image: &'i Image) -> Vec<Replicated<'i>> {
        state.needs_review = false;
        let Some(mut ids) = state.changed.replace(BTreeSet::new()) else { return self.replicated(image).collect() };
        ids.extend(state.current.replicas.keys());
        ids.extend(self.leaderless.ids());
        ids.into_iter().filter_map(|id| self.find_replicated(image, id)).collect()
    }

    /// Whether [`review_marks`](Self::review_marks) should follow soon.
    pub fn has_unreviewed_marks(&self) -> bool {
        self.evidence.lock().needs_review
    }

    /// Updates the marks and the [leaderless logs](Self::leaderless). The partitions have their roles in `image`.
    pub fn review_marks(&self, replicas: &Replicas, image: &Image) {
        let mut state = self.evidence.lock();
        let unreviewed = self.take_unreviewed(&mut state, image);
        let mut before = std::mem::take(&mut state.current.replicas);
        let mut leaderless = BTreeMap::new();
        for (topic, index, registration) in unreviewed {
            let id = (topic.id, index);
            let mut marks = before.remove(&id).unwrap_or_default();
            // A replica that has returned since this one led has found no leader to fetch from.
            if registration.leader.is_some() || registration.last_known_elr != [self.node_id] {
                marks.departures.retain(|broker, departure| is_still_offline(image, registration, *broker, departure));
            }
            if let Some(partition) = hosted(replicas, id) {
                let is_in_isr = registration.isr.contains(&self.node_id);
                if is_in_isr && registration.leader.is_some() && !partition.awaits_remote_check() {
                    mark_in_sync(&mut marks, &partition, registration, image);
                }
                report_incomplete(&marks, &partition);
                let is_eligible = is_in_isr || registration.eligible_leader_replicas.contains(&self.node_id);
                if registration.leader.is_none() && (!is_eligible || marks.incomplete.is_some()) {
                    leaderless.insert(id, describe(topic, &partition, &marks));
                }
            } else {
                marks.is_doubtful = true;
            }
            if marks != Marks::default() {
                state.current.replicas.insert(id, marks);
            }
        }
        // Their partitions were removed, or have no other replica any more.
        before.into_keys().for_each(|id| _ = self.conditions().clear(id, Condition::Incomplete));
        state.current.cache_ids = self.trusted_cache_ids(&state);
        if state.saved.as_ref() != Some(&state.current) && self.replicated(image).next().is_some() {
            state.saved = self.save_evidence(&state.current).then(|| state.current.clone());
        }
        if self.leaderless.replace(leaderless) {
            self.health.changed.notify_one();
        }
    }

    /// Leaves out a failed directory, and one with a log that has yet to be recovered from a power loss.
    fn trusted_cache_ids(&self, state: &EvidenceState) -> BTreeMap<Uuid, String> {
        let trusted = |directory: &Arc<Directory>| {
            let cache_id = state.cache_ids.get(&directory.id)?;
            let is_same = state.previous_cache_ids.get(&directory.id) == Some(cache_id);
            (is_same || !self.has_deferred_log(directory)).then(|| (directory.id, cache_id.clone()))
        };
        self.online().filter_map(trusted).collect()
    }

    fn read_evidence(&self) -> Option<Evidence> {
        let path = self.health.metadata_dir.join(EVIDENCE_FILE);
        let bytes = read_file(&*self.disk, &path).transpose()?;
        let evidence = bytes.ok().and_then(|bytes| Evidence::parse(std::str::from_utf8(&bytes).ok()?));
        if evidence.is_none() {
            tracing::warn!(file = %path.display(), "a checkpoint can't be read; any replica may have lost records");
        }
        evidence
    }

    /// Returns whether the file was written. Otherwise it is removed, which leaves all replicas doubtful.
    fn save_evidence(&self, evidence: &Evidence) -> bool {
        if self.env.fatal().check().is_err() {
            return false;
        }
        self.health.has_evidence.store(true, Ordering::Release);
        let path = self.health.metadata_dir.join(EVIDENCE_FILE);
        let written = replace_file(&*self.disk, &path, evidence.format().as_bytes());
        if let Err(error) = &written {
            tracing::error!(file = EVIDENCE_FILE, %error, "a checkpoint can't be written");
            self.health.remove_evidence(&*self.disk);
        }
        written.is_ok()
    }
}

fn hosted(replicas: &Replicas, (topic, index): PartitionId) -> Option<Arc<Partition>> {
    replicas.topics().by_id(topic)?.partition(index).cloned()
}

/// Whether a replica cannot have fetched since its `departure`. One that has withdrawn as LOST goes on fetching.
fn is_still_offline(image: &Image, registration: &Registration, id: BrokerId, departure: &Departure) -> bool {
    image.cluster().broker(id).zip(registration.directory_of(id)).is_some_and(|(broker, directory)| {
        let has_failed = !directory.is_reserved() && !broker.has_online(directory);
        has_failed || (broker.fenced && broker.epoch == departure.broker_epoch)
    })
}

/// A member of the ISR has all committed records, and so all that an offline replica has.
fn mark_in_sync(marks: &mut Marks, partition: &Partition, registration: &Registration, image: &Image) {
    let end_offset = partition.log_end_offset();
    marks.is_doubtful = false;
    if let Some(committed) = marks.incomplete.take() {
        partition.clear_condition(Condition::Incomplete);
        let reached = partition.leader_epoch_start().unwrap_or(end_offset);
        if reached < committed {
            partition.report_loss(reached..committed);
        } else if !partition.is_leader() {
            tracing::info!(%partition, "a replica has fetched its lost records");
            partition.set_condition(Condition::Repaired, "its lost records were fetched from the leader".to_owned());
        }
    }
    let absent = registration.replicas.iter().filter(|id| !registration.isr.contains(id));
    for broker in absent.filter_map(|id| image.cluster().broker(*id)) {
        let now = Departure { broker_epoch: broker.epoch, end_offset };
        if is_still_offline(image, registration, broker.id, &now) {
            let departure = marks.departures.entry(broker.id).or_insert(now);
            departure.end_offset = departure.end_offset.min(end_offset);
        }
    }
}

fn report_incomplete(marks: &Marks, partition: &Partition) {
    if marks.incomplete.is_some() && !partition.has_condition(Condition::Incomplete) {
        let end = partition.log_end_offset();
        tracing::error!(%partition, from = end.0, "a replica is incomplete; it will fetch its records from a leader");
        partition.set_condition(Condition::Incomplete, format!("it has lost its records from offset {end} on"));
    }
}

fn describe(topic: &Topic, partition: &Partition, marks: &Marks) -> LeaderlessLog {
    let log = partition.log();
    let end = log.log_end_offset();
    let epochs = log.leader_epochs();
    let with_records = epochs.partition_point(|entry| entry.start_offset < end);
    let epochs = epochs[with_records.saturating_sub(MAX_LIST_LEN)..with_records].iter();
    let covered = marks.departures.iter().filter(|(_, departure)| departure.end_offset <= end);
    let report = LogReport {
        topic_id: topic.id,
        partition: partition.index,
        leader_epoch: partition.leader_epoch().0,
        end_offset: end.0,
        high_watermark: partition.high_watermark().0,
        epochs: epochs.map(|entry| EpochStart { epoch: entry.epoch.0, start_offset: entry.start_offset.0 }).collect(),
        is_intact: !marks.is_doubtful,
        is_incomplete: marks.incomplete.is_some(),
        covered: covered.map(|(broker, _)| broker.0).take(MAX_LIST_LEN).collect(),
    };
    let committed = marks.incomplete.unwrap_or(Offset::ZERO).max(partition.high_watermark());
    LeaderlessLog { topic: Arc::clone(&topic.name), report, committed, awaited: Vec::new(), best: None }
}
