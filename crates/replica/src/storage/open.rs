//! Opens the partitions at startup, in parallel. After an unclean shutdown, logs are recovered from their recovery
//! points.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use milena_log::{Checkpoint, DirKind, Log, LogError, OpenParams, PartitionDir, Recovery, ReplicaParams};
use milena_types::Offset;
use parking_lot::Mutex;

use super::checkpoints::Lines;
use super::{AssignedReplica, Directory, Storage};
use crate::partition::{Partition, TopicIdentity};

/// Of more logs than this, only a sample logs its recovery. Damage is always logged.
const MAX_PROGRESS_LINES: usize = 100;

/// Statistics of opening the partitions, for the startup report.
#[derive(Debug, Default, Clone, Copy)]
pub struct OpenReport {
    /// Partitions opened.
    pub partitions: usize,
    /// Whether an earlier run had left any of their logs. The others are created empty.
    pub has_earlier_logs: bool,
    /// Whether any of those was in a directory without the clean-shutdown marker.
    pub has_unclean_logs: bool,
    /// How many of them had batches checked because the last shutdown was unclean.
    pub recovered: usize,
    /// Bytes truncated after the last valid batch, over all partitions.
    pub bytes_truncated: u64,
}

/// A partition's directory, and how to open it.
#[derive(Clone)]
pub(super) struct FoundLog {
    pub(super) directory: usize,
    pub(super) path: PathBuf,
    pub(super) params: OpenParams,
    cleaned_to: Option<Offset>,
    has_doubtful_start: bool,
    pub(super) high_watermark: Offset,
}

impl FoundLog {
    /// Leaves out the offsets that a rejoin has truncated, just now or before a crash. They are no loss.
    fn after_rejoin(&self, partition: &Partition) -> Self {
        let mut found = self.clone();
        if partition.mirror().has_unconfirmed_rejoin() {
            let end = partition.log_end_offset();
            found.params.recovery_point = end.min(self.params.recovery_point);
            found.high_watermark = end.min(self.high_watermark);
            found.cleaned_to = partition.log().segment_base_offsets().last().min(self.cleaned_to);
        }
        found
    }
}

/// The directories of partitions, by topic and index.
#[derive(Default)]
struct FoundLogs {
    current: BTreeMap<(String, i32), FoundLog>,
    future: BTreeMap<(String, i32), Vec<FoundLog>>,
}

/// A partition to open or create.
pub(super) struct Job {
    pub(super) replica: AssignedReplica,
    pub(super) found_log: Option<FoundLog>,
    /// The partition's future replica.
    future: Option<FoundLog>,
    /// Whether a partition that was not found may be created although a directory has failed.
    is_new: bool,
    /// The partition's recovery point, if its directory is gone.
    lost_to: Option<Offset>,
}

/// The result of opening the partitions.
#[derive(Default)]
pub struct Opened {
    /// The open partitions.
    pub partitions: Vec<Arc<Partition>>,
    /// The partitions whose directory has failed.
    pub offline: Vec<(Arc<TopicIdentity>, i32)>,
    /// Statistics for the startup report.
    pub found: OpenReport,
}

impl Storage {
    /// Opens the assigned partitions that [`scan_log_dirs`](Self::scan_log_dirs) has found, on `threads` threads.
    /// Missing ones are created, unless they may be in a failed directory. Partitions on disk that are not assigned are
    /// set aside as strays, unless their topic was deleted. Those that lack space are left to a retry.
    ///
    /// # Errors
    /// The first partition that can't be opened for a reason other than a directory failure.
    pub fn open_all(&self, assigned: Vec<AssignedReplica>, threads: usize) -> Result<Opened, LogError> {
        let mut logs = FoundLogs::default();
        let mut lines = Vec::with_capacity(self.directories.len());
        for directory in &self.directories {
            let checkpoints = Lines::read(directory);
            checkpoints.log_faults(directory);
            self.find_logs(directory, &checkpoints, &mut logs);
            lines.push(checkpoints);
        }

        let mut jobs = Vec::with_capacity(assigned.len());
        for replica in assigned {
            jobs.push(self.plan_job(replica, &mut logs, &lines)?);
        }

        // The logs that no job has taken are not assigned to this broker.
        for ((topic, index), found_log) in &logs.current {
            let aside = self.delete_or_mark_stray(topic, *index, &found_log.path);
            self.pass_failure(found_log.directory, aside)?;
        }
        for (name, futures) in logs.future {
            let has_source = logs.current.contains_key(&name);
            for future in futures {
                self.discard_future(&name.0, name.1, future, has_source)?;
            }
        }
        self.deletions.forget_topics();
        self.topic_ids.forget();

        match self.forget_missing(&mut lines, &jobs) {
            // The files still have offsets of earlier logs, which a new log must not inherit. Its creation waits.
            Err(error) if error.is_disk_full() => {
                lines = self.directories.iter().map(|directory| Lines::read(directory)).collect();
                for job in jobs.extract_if(.., |job| job.found_log.is_none() && self.may_create(job)) {
                    self.defer(&job.replica, None, &error);
                }
            }
            forgotten => forgotten?,
        }
        self.learn_checkpoints(lines);

        self.log_recovery_plan(&jobs);
        let begun = self.env.monotonic();
        let earlier_logs = || jobs.iter().filter_map(|job| job.found_log.as_ref());
        let has_earlier_logs = earlier_logs().next().is_some();
        let has_unclean_logs = earlier_logs().any(|log| self.directories[log.directory].clean().is_none());

        let mut opened = self.open_parallel(jobs, threads)?;
        self.sync_recovered(&opened.partitions, threads);
        self.flusher.tag_in_background(&opened.partitions);
        opened.found = OpenReport { has_earlier_logs, has_unclean_logs, ..opened.found };
        let ms = self.env.monotonic().saturating_sub(begun).as_millis();
        tracing::info!("Loaded {} logs in {ms}ms", opened.found.partitions);
        Ok(opened)
    }

    /// Takes a replica's directories out of `logs`, and decides which of them to open.
    fn plan_job(&self, replica: AssignedReplica, logs: &mut FoundLogs, lines: &[Lines]) -> Result<Job, LogError> {
        let name = (replica.topic.name.clone(), replica.index);
        // The metadata names the target of a move before the source is renamed.
        let is_new = self.is_new(&replica) && !logs.future.contains_key(&name);

        let found_log = match logs.current.remove(&name) {
            Some(found_log) => self.own_log(&replica, found_log)?,
            None => None,
        };
        let futures = logs.future.remove(&name).unwrap_or_default();
        for future in &futures {
            self.pass_failure(future.directory, self.correct_topic_id(future, &replica.topic))?;
        }
        let (found_log, future) = self.settle_move(&replica, found_log, futures)?;

        // A log that was not found is gone only if no directory has failed. A dangling link fails its directory.
        let is_dangling = found_log.is_none() && self.fail_dangling_links(&replica);
        let is_gone = found_log.is_none() && self.online().count() == self.directories.len();
        let lost_to = if is_gone {
            let recovery_point = lines.iter().find_map(|lines| lines.get(Checkpoint::RecoveryPoint, &name.0, name.1));
            recovery_point.filter(|end| *end > Offset::ZERO)
        } else {
            None
        };
        if let Some(end) = lost_to {
            tracing::error!(topic = %name.0, index = name.1, "the directory of a partition is gone, with its records below offset {end}");
        }

        Ok(Job { replica, found_log, future, is_new: is_new && !is_dangling, lost_to })
    }

    /// Logs which directories need recovery, in Kafka's wording.
    fn log_recovery_plan(&self, jobs: &[Job]) {
        for directory in self.online() {
            let here =
                |job: &&Job| job.found_log.as_ref().is_some_and(|found_log| found_log.directory == directory.index());
            let path = directory.path().display();
            match (jobs.iter().filter(here).count(), directory.clean()) {
                (0, _) => tracing::info!("No logs found to be loaded in {path}"),
                (logs, Some(_)) => {
                    tracing::info!("Skipping recovery of {logs} logs from {path} since clean shutdown file was found");
                }
                (logs, None) => {
                    tracing::info!("Recovering {logs} logs from {path} since no clean shutdown file was found");
                }
            }
        }
    }

    /// Returns `found_log` if it belongs to the replica's topic. The directory of an older topic of the same name
    /// is set aside.
    fn own_log(&self, replica: &AssignedReplica, found_log: FoundLog) -> Result<Option<FoundLog>, LogError> {
        let own = self.belongs_to(&found_log, &replica.topic);
        if self.pass_failure(found_log.directory, own)? == Some(false) {
            let aside = self.delete_or_mark_stray(&replica.topic.name, replica.index, &found_log.path);
            self.pass_failure(found_log.directory, aside)?;
            return Ok(None);
        }
        Ok(Some(found_log))
    }

    /// Reports an error to the directory, and turns it into `None` if the directory is then offline.
    pub(super) fn pass_failure<T>(&self, directory: usize, result: Result<T, LogError>) -> Result<Option<T>, LogError> {
        let directory = &self.directories[directory];
        match result {
            Ok(value) => Ok(Some(value)),
            Err(error) => {
                directory.note_error(&error);
                if directory.is_offline() { Ok(None) } else { Err(error) }
            }
        }
    }

    /// Collects the locations of a directory's partitions. Those marked for deletion are queued for it.
    fn find_logs(&self, directory: &Directory, checkpoints: &Lines, logs: &mut FoundLogs) {
        for found in std::mem::take(&mut *directory.found.lock()) {
            let found_log = self.found_log(directory, &found, checkpoints);
            let name = (found.name.topic, found.name.partition);
            match found.name.kind {
                DirKind::Current => {
                    logs.current.insert(name, found_log);
                }
                DirKind::Future => logs.future.entry(name).or_default().push(found_log),
                DirKind::Delete => self.delete_soon(found_log.path),
                DirKind::Stray => {}
            }
        }
    }

    /// Combines a partition's directory with its checkpointed offsets. A missing line counts as offset 0.
    pub(super) fn found_log(&self, directory: &Directory, found: &PartitionDir, checkpoints: &Lines) -> FoundLog {
        let line = |which| checkpoints.get(which, &found.name.topic, found.name.partition);
        let cleaned_to = line(Checkpoint::Cleaner);
        let params = OpenParams {
            clean: directory.clean().is_some(),
            recovery_point: line(Checkpoint::RecoveryPoint).unwrap_or(Offset::ZERO),
            log_start_offset: line(Checkpoint::LogStart).unwrap_or(Offset::ZERO),
            cleaned_to: cleaned_to.unwrap_or(Offset::ZERO),
            now_ms: self.env.now_ms(),
        };
        let high_watermark = line(Checkpoint::HighWatermark).unwrap_or(Offset::ZERO);

        FoundLog {
            directory: directory.index(),
            path: found.path.clone(),
            params,
            cleaned_to,
            has_doubtful_start: checkpoints.has_doubtful_start(&found.name.topic, found.name.partition),
            high_watermark,
        }
    }

    /// Runs `work` for each job on up to `threads` threads. The results are in any order.
    pub(super) fn map_parallel<J: Sync, T: Send>(
        &self,
        jobs: &[J],
        threads: usize,
        work: impl Fn(&J) -> T + Sync,
    ) -> Vec<T> {
        let next = AtomicUsize::new(0);
        let results = Mutex::new(Vec::with_capacity(jobs.len()));
        let run = || {
            while let Some(job) = jobs.get(next.fetch_add(1, Ordering::Relaxed)) {
                let result = work(job);
                results.lock().push(result);
            }
        };

        if self.env.is_simulated() {
            run();
        } else {
            std::thread::scope(|scope| {
                for _ in 0..threads.clamp(1, jobs.len().max(1)) {
                    scope.spawn(run);
                }
            });
        }
        results.into_inner()
    }

    fn open_parallel(&self, jobs: Vec<Job>, threads: usize) -> Result<Opened, LogError> {
        let done = AtomicUsize::new(0);
        let outcomes = self.map_parallel(&jobs, threads, |job| {
            let opened = self.open_or_defer(job);
            let done = done.fetch_add(1, Ordering::Relaxed) + 1;
            if let Ok(OpenOutcome::Open(partition, recovery)) = &opened
                && recovery.segments_scanned > 0
            {
                log_progress(partition, recovery, done, jobs.len());
            }
            opened
        });

        let mut all = Opened::default();
        for opened in outcomes {
            match opened? {
                OpenOutcome::Open(partition, recovery) => {
                    all.partitions.push(partition);
                    all.found.partitions += 1;
                    all.found.recovered += usize::from(recovery.segments_scanned > 0);
                    all.found.bytes_truncated += recovery.bytes_truncated;
                }
                OpenOutcome::Offline(topic, index) => all.offline.push((topic, index)),
                OpenOutcome::Deferred => {}
            }
        }
        Ok(all)
    }

    /// As [`open_one`](Self::open_one), but a full disk defers the partition and cancels its move.
    fn open_or_defer(&self, job: &Job) -> Result<OpenOutcome, LogError> {
        match self.open_one(job) {
            Err(error) if error.is_disk_full() => {
                tracing::error!(%error, "a partition can't be opened; it will be retried when there is space");
                self.defer(&job.replica, job.found_log.clone(), &error);
                if let Some(future) = &job.future {
                    self.delete_soon(future.path.clone());
                }
                Ok(OpenOutcome::Deferred)
            }
            opened => opened,
        }
    }

    /// Whether a partition that was not found may be created empty. Its log may be in a failed directory otherwise.
    fn may_create(&self, job: &Job) -> bool {
        job.is_new || self.online().count() == self.directories.len()
    }

    /// Opens or creates one partition.
    fn open_one(&self, job: &Job) -> Result<OpenOutcome, LogError> {
        let Job { replica, found_log, future, .. } = job;
        let AssignedReplica { topic, index, directory, .. } = replica;
        let offline = || OpenOutcome::Offline(Arc::clone(topic), *index);

        let Some(found_log) = found_log else {
            if !self.may_create(job) {
                tracing::error!(topic = %topic.name, index, "a partition is offline: it is not in any log directory that works");
                return Ok(offline());
            }

            let partition = self.create_empty(replica, true)?;
            if partition.directory().id != *directory && !directory.is_reserved() {
                tracing::error!(%partition, %directory, "a partition's log directory is missing; the partition is recreated empty in another directory");
            }
            if let Some(end) = job.lost_to.filter(|_| replica.leadership.replicas.len() == 1) {
                partition.repair().report_lost_tail(end, false);
            }
            return Ok(OpenOutcome::Open(Arc::new(partition), Recovery::default()));
        };

        let opened =
            self.open_log(replica, found_log).map(|(partition, recovery)| OpenOutcome::Open(partition, recovery));
        if let (Ok(OpenOutcome::Open(partition, _)), Some(future)) = (&opened, future) {
            self.resume_move(partition, future);
        }
        Ok(self.pass_failure(found_log.directory, opened)?.unwrap_or_else(offline))
    }

    /// Opens and recovers a log, gives it its role, and reports what it has lost.
    pub(super) fn open_log(
        &self,
        replica: &AssignedReplica,
        found_log: &FoundLog,
    ) -> Result<(Arc<Partition>, Recovery), LogError> {
        let directory = &self.directories[found_log.directory];
        if directory.is_offline() {
            return Err(LogError::Offline { dir: directory.path().to_owned() });
        }

        self.finish_replay(directory, &found_log.path)?;

        let disk = Arc::clone(&self.disk);
        let config = Arc::clone(&replica.settings.log);
        let is_replicated = replica.leadership.replicas.len() > 1;
        let is_untorn = found_log.params.clean || self.has_same_cache(directory);
        let (mut log, recovery) = if is_replicated {
            // Only a power loss can tear more than the last batch. Without one, any earlier damage is a hole.
            let committed = if is_untorn { Offset::MAX } else { found_log.high_watermark };
            let known = ReplicaParams { committed, leader_epoch: replica.leadership.leader_epoch };
            Log::open_replica(disk, &found_log.path, config, found_log.params, known)?
        } else {
            Log::open(disk, &found_log.path, config, found_log.params)?
        };

        log.rewrite_from(log.flushed_to())?;
        if found_log.has_doubtful_start {
            log.keep_segments_below_start()?;
            tracing::warn!(log = %found_log.path.display(), offset = log.log_start_offset().0, "the log starts at an offset that no other file confirms; any earlier segments are quarantined in *.cut files");
        }
        for damage in log.damage().filter(|damage| damage.kind.needs_records()) {
            tracing::error!(log = %found_log.path.display(), "{damage} are damaged; they will be repaired");
        }
        log_recovery(&found_log.path, &recovery);

        let is_intact = !log.needs_remote_check() && log.log_end_offset() >= found_log.high_watermark;
        // A segment is fsynced before its copy, but only on the replica that copies it.
        if log.config().tiered && (log.log_end_offset() < found_log.high_watermark || (is_replicated && !is_untorn)) {
            log.set_needs_remote_check(true)?;
        }

        let mut partition = self.host(replica, directory, (log, found_log.high_watermark))?;
        let found_log = &found_log.after_rejoin(&partition);
        if partition.log_end_offset() < found_log.params.recovery_point {
            tracing::error!(
                log = %found_log.path.display(), from = partition.log_end_offset().0, to = found_log.params.recovery_point.0,
                "records that were on disk are missing"
            );
        }
        partition.tiering.set_opened_intact(is_intact);
        partition.compaction().set_cleaned_to(found_log.cleaned_to);

        if is_replicated {
            self.note_opened(&partition, found_log, &recovery);
        } else if replica.settings.log.tiered && partition.log_end_offset() < found_log.params.recovery_point {
            partition.checkpoints().set_stale(Checkpoint::RecoveryPoint, true);
            self.has_stale_checkpoints.store(true, Ordering::Release);
        }
        if !is_replicated {
            partition.repair().report_lost_tail(found_log.params.recovery_point, !recovery.kept.is_empty());
        }

        if partition.log().had_kept_files() || found_log.has_doubtful_start {
            partition.repair().check_kept_files();
        }
        self.assign_if_moved(replica, directory, true);
        partition.repair().report_damage(&mut partition.log_mut());
        Ok((Arc::new(partition), recovery))
    }
}

/// The outcome of opening one assigned partition.
enum OpenOutcome {
    Open(Arc<Partition>, Recovery),
    Offline(Arc<TopicIdentity>, i32),
    Deferred,
}

/// Logs the recovery of a log, which is number `done` of `total`.
fn log_progress(partition: &Partition, recovery: &Recovery, done: usize, total: usize) {
    let Recovery { segments_scanned: segments, bytes_scanned: bytes, .. } = recovery;
    let end = partition.log().log_end_offset();
    let message = format_args!("Recovered a log ({done}/{total} completed)");

    if done.is_multiple_of(total.div_ceil(MAX_PROGRESS_LINES)) {
        tracing::info!(%partition, segments, bytes, end = end.0, "{message}");
    } else {
        tracing::debug!(%partition, segments, bytes, end = end.0, "{message}");
    }
}

/// Logs the damage that recovery found and how it was handled.
fn log_recovery(log: &Path, recovery: &Recovery) {
    let Some(reason) = &recovery.reason else { return };
    let (file, position) = recovery.location.as_ref().map_or((log, 0), |(file, position)| (file.as_path(), *position));
    match recovery.truncated_at {
        Some(offset) => {
            let bytes = recovery.bytes_truncated;
            tracing::warn!(file = %file.display(), position, offset = offset.0, bytes, reason, "the log was truncated before the first bad batch");
        }
        None => tracing::error!(file = %file.display(), position, reason, "a file is damaged"),
    }

    for kept in &recovery.kept {
        tracing::error!(file = %kept.display(), "the truncated bytes may hold valid records and are kept in this file");
    }
}
