//! One run of a copy to a topic.

use std::collections::BTreeSet;
use std::time::Duration;

use milena_client::Admin;
use milena_client::admin::NewTopic;
use milena_records::crc32c;
use tokio::time::Instant;

use super::checkpoint::{Checkpoint, Epoch};
use super::cursors::{Cursors, Log};
use super::groups::Group;
use super::merge::Merge;
use super::placement::{Partitioner, Placer, needs_partitioner};
use super::schema_ids::{Lookup, Translator};
use super::source::{Sample, Source};
use super::target::TargetTopic;
use super::writer::Writer;
use super::{CopyError, Result, distance, refuse};

/// The usual [`Job::checkpoint_bytes`].
pub const CHECKPOINT_BYTES: usize = 64 << 20;
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);
/// This divides the bytes between checkpoints into those that are buffered.
const FLUSHES_PER_CHECKPOINT: usize = 8;

/// The options of a copy to a topic.
#[derive(Debug, Clone)]
pub struct Job {
    /// The target. What it leaves open is the source's.
    pub topic: NewTopic,
    /// For the keys that move. By default, a sample shows it.
    pub partitioner: Option<Partitioner>,
    /// The groups of the source that continue in the target.
    pub groups: Vec<String>,
    /// The bytes of records between two checkpoints.
    pub checkpoint_bytes: usize,
}

/// The result of a run that has reached the source's ends.
#[derive(Debug)]
pub struct Outcome {
    /// The records that this run has written.
    pub copied: u64,
    /// Those of all runs.
    pub total: u64,
    /// Each group with the number of records that it will read again.
    pub repeats: Vec<(String, u64)>,
}

/// A run that has passed its checks, and has changed nothing yet.
pub struct Transfer<'a> {
    source: &'a Source,
    target: TargetTopic<'a>,
    /// The progress, up to the last flush.
    checkpoint: Checkpoint,
    /// The checkpoint that the cluster has, as far as this run knows.
    stored: Option<Checkpoint>,
    groups: Vec<Group<'a>>,
    checkpoint_bytes: usize,
    copied: u64,
}

impl<'a> Transfer<'a> {
    /// Checks that the copy can start or continue. `admin` is the target's.
    ///
    /// # Errors
    /// It cannot, or a cluster is unavailable.
    pub async fn prepare(source: &'a Source, sample: &Sample, admin: &'a Admin, job: &'a Job) -> Result<Self> {
        let origin = &source.origin;
        let mut target = TargetTopic::plan(admin, &job.topic, source).await?;
        let mut stored = None;
        if let Some(id) = &target.id {
            // The ends are read second, so that they are not behind the checkpoint.
            stored = Checkpoint::read(admin, target.name, id).await?;
            target.read_ends().await?;
        }

        let parts = Vec::from_iter(origin.schema_parts.iter().map(|part| part.name())).join(",");
        let first = Checkpoint {
            source_id: origin.topic_id.clone(),
            target_id: String::new(),
            options: crc32c(format!("{} {parts}", origin.selection).as_bytes()),
            partitioner: None,
            since_ms: origin.read_ms,
            starts: origin.starts.clone(),
            positions: origin.starts.clone(),
            ends: origin.ends.clone(),
            groups: Vec::new(),
            epoch: Epoch::default(),
            offsets: vec![0; target.ends.len()],
        };
        match &stored {
            Some(stored) => check_resumable(stored, &first, source, &target)?,
            None if target.ends == first.offsets => {}
            None => refuse!("topic {} has records, and no checkpoint of a copy; name a new topic", target.name),
        }
        let mut checkpoint = stored.clone().unwrap_or(first);

        if let Some(earlier) = checkpoint.partitioner
            && job.partitioner.is_some_and(|given| given != earlier)
        {
            refuse!("an earlier run has used the partitioner {}", earlier.name());
        }
        let detect = || Partitioner::detect(sample, origin.partitions());
        checkpoint.partitioner = checkpoint.partitioner.or(job.partitioner).or_else(detect);
        let rehashes = ![1, origin.partitions()].contains(&target.ends.len()) && !sample.keys.is_empty();
        if rehashes && checkpoint.partitioner.is_none() {
            return Err(needs_partitioner(&origin.topic));
        }

        let mut groups = Vec::new();
        for id in &job.groups {
            groups.push(Group::new(admin, id, source, &checkpoint).await?);
        }
        Ok(Self { source, target, checkpoint, stored, groups, checkpoint_bytes: job.checkpoint_bytes, copied: 0 })
    }

    /// Whether the run creates the target.
    pub fn creates_topic(&self) -> bool {
        self.target.id.is_none()
    }

    /// The target's number of partitions.
    pub fn partitions(&self) -> usize {
        self.target.ends.len()
    }

    /// The number of the source's offsets that are left.
    pub fn offsets(&self) -> u64 {
        distance(&self.checkpoint.positions, &self.source.origin.ends)
    }

    /// Copies the records. `translate` returns a schema id of the target, of the same length. `progress` gets the number of
    /// further offsets that are done. The future may be dropped at any time.
    ///
    /// # Errors
    /// [`CopyError`].
    pub async fn run(mut self, translate: Lookup<'_, Vec<u8>>, progress: &mut dyn FnMut(u64)) -> Result<Outcome> {
        let origin = &self.source.origin;
        let mut placer = Placer {
            origin,
            partitions: self.partitions(),
            partitioner: self.checkpoint.partitioner,
            translator: Translator::new(translate),
        };

        self.fence_if_compacted();

        // Other ends would merge the partitions in another order, so the earlier run's are reached first.
        let mut stages = vec![self.checkpoint.ends.clone(), origin.ends.clone()];
        stages.dedup();
        if !self.has_expected_tail(&stages, &mut placer).await? {
            // A killed run's first checkpoint can arrive late, and replace that of a run which had later ends.
            if stages.len() > 1 && self.has_expected_tail(&stages[1..], &mut placer).await? {
                stages.remove(0);
            } else {
                self.abandon_tail().await?;
            }
        }

        self.checkpoint.target_id = self.target.open().await?;
        for ends in stages {
            self.checkpoint.ends = ends;
            self.copy_stage(&mut placer, progress).await?;
        }
        // The tombstones beyond an earlier end are older than this run.
        if !self.source.has_until || self.source.remaining().await? == 0 {
            self.checkpoint.since_ms = origin.read_ms;
        }
        self.commit().await?;
        self.target.close().await?;

        let total = self.checkpoint.offsets.iter().sum::<i64>().cast_unsigned();
        let repeats = self.groups.iter().map(|group| (group.id.to_owned(), group.progress.repeats)).collect();
        Ok(Outcome { copied: self.copied, total, repeats })
    }

    /// After a compaction, this run may put other records at an offset than the interrupted one did. A broker would take
    /// such a batch for a duplicate of that run's late request, and drop it. A new epoch rejects the late request instead.
    fn fence_if_compacted(&mut self) {
        let Some(stored) = &self.stored else { return };
        let was_interrupted = stored.positions != stored.ends || stored.offsets != self.target.ends;
        if was_interrupted && (self.source.origin.tombstone_ms.is_some() || self.target.has_policy("compact")) {
            let number = stored.epoch.number.saturating_add(1);
            self.checkpoint.epoch = Epoch { number, starts: self.target.ends.clone() };
        }
    }

    fn target_log(&self) -> Log {
        Log::Topic { admin: self.target.admin.clone(), name: self.target.name.to_owned() }
    }

    /// Whether the target's records after the checkpoint are those that this run would write there.
    async fn has_expected_tail(&self, stages: &[Vec<i64>], placer: &mut Placer<'_, '_>) -> Result<bool> {
        let mut offsets = self.checkpoint.offsets.clone();
        let mut left = distance(&offsets, &self.target.ends);
        if left == 0 {
            return Ok(true);
        }

        let log = self.target_log();
        let except = BTreeSet::new();
        let mut tail = Cursors::new(&log, &except, &offsets, &self.target.ends);
        let mut positions = &self.checkpoint.positions;
        for ends in stages {
            let mut merge = Merge::new(self.source, positions, ends).await?;
            while let Some((from, mut entry)) = merge.next().await? {
                let to = placer.place(from, &mut entry)?;
                if offsets[to] == self.target.ends[to] {
                    continue;
                }

                let Some(found) = tail.take(to).await? else { return Ok(false) };
                let is_own = found.offset == offsets[to] && found.producer_id == self.checkpoint.producer_id();
                if !is_own || found.timestamp != entry.timestamp || found.record() != entry.record() {
                    return Ok(false);
                }
                offsets[to] += 1;
                left -= 1;
                if left == 0 {
                    return Ok(true);
                }
            }
            positions = ends;
        }
        Ok(false)
    }

    /// Compaction of either topic explains a mismatch. The records since the checkpoint are then copied again, which leaves
    /// each key with its last value.
    async fn abandon_tail(&mut self) -> Result<()> {
        let name = self.target.name;
        let log = self.target_log();
        let except = BTreeSet::new();
        let mut tail = Cursors::new(&log, &except, &self.checkpoint.offsets, &self.target.ends);
        for partition in 0..self.partitions() {
            while let Some(entry) = tail.take(partition).await? {
                if entry.producer_id != self.checkpoint.producer_id() {
                    let offset = entry.offset;
                    refuse!(
                        "another producer has written offset {offset} of {name}-{partition}, so the copy cannot go on"
                    );
                }
            }
        }

        if !self.target.has_policy("compact") {
            refuse!("the last records of topic {name} differ from the source's; delete it to start again");
        }
        self.checkpoint.offsets.clone_from(&self.target.ends);
        Ok(())
    }

    /// Copies up to the checkpoint's ends.
    async fn copy_stage(&mut self, placer: &mut Placer<'_, '_>, progress: &mut dyn FnMut(u64)) -> Result<()> {
        self.commit().await?;

        let TargetTopic { admin, name, .. } = self.target;
        let limit = self.target.max_message_bytes();
        let mut writer = Writer::new(admin, name, &self.checkpoint, limit);
        let mut merge = Merge::new(self.source, &self.checkpoint.positions, &self.checkpoint.ends).await?;
        let mut committed_at = Instant::now();
        let mut flushes = 0;
        loop {
            let has_more = self.buffer(&mut merge, placer, &mut writer).await?;
            writer.flush().await?;

            let positions = merge.positions();
            progress(distance(&self.checkpoint.positions, &positions));
            self.checkpoint.positions = positions;
            if !has_more {
                return Ok(());
            }

            flushes += 1;
            if flushes == FLUSHES_PER_CHECKPOINT || committed_at.elapsed() >= CHECKPOINT_INTERVAL {
                self.commit().await?;
                committed_at = Instant::now();
                flushes = 0;
            }
        }
    }

    /// Fills the writer for one flush. Returns false at the end of the merge.
    async fn buffer(
        &mut self,
        merge: &mut Merge<'_>,
        placer: &mut Placer<'_, '_>,
        writer: &mut Writer<'_>,
    ) -> Result<bool> {
        let mut bytes = 0;
        while bytes <= self.checkpoint_bytes / FLUSHES_PER_CHECKPOINT {
            let Some((from, mut entry)) = merge.next().await? else { return Ok(false) };
            let to = placer.place(from, &mut entry)?;
            let offset = self.checkpoint.offsets[to];
            self.checkpoint.offsets[to] += 1;
            bytes += entry.size();

            for group in &mut self.groups {
                group.on_record((from, entry.offset), (to, offset));
            }
            // An earlier run has written those before the end.
            if offset >= self.target.ends[to] {
                writer.push(to, offset, &entry)?;
                self.copied += 1;
            }
        }
        Ok(true)
    }

    /// Commits the groups and then the checkpoint. All records before it must be acknowledged.
    async fn commit(&mut self) -> Result<()> {
        let TargetTopic { admin, name, .. } = self.target;
        if Checkpoint::read(admin, name, &self.checkpoint.target_id).await? != self.stored {
            return Err(CopyError::Concurrent(name.to_owned()));
        }

        for group in &self.groups {
            group.commit(admin, name, &self.checkpoint.offsets).await?;
        }
        self.checkpoint.groups = self.groups.iter().map(|group| group.progress.clone()).collect();
        self.checkpoint.write(admin, name).await?;
        self.stored = Some(self.checkpoint.clone());
        Ok(())
    }
}

/// `first` is the checkpoint with which this run would start a new copy.
fn check_resumable(stored: &Checkpoint, first: &Checkpoint, source: &Source, target: &TargetTopic<'_>) -> Result<()> {
    let name = target.name;
    let remedy = format!("delete topic {name} to start again");
    if stored.source_id != first.source_id {
        refuse!("topic {name} is the copy of another topic; name a new topic");
    }
    if stored.options != first.options {
        refuse!(
            "topic {name} was copied with another --from, --until, --except or --schemas; pass the same, or {remedy}"
        );
    }
    if stored.ends.len() != first.ends.len() || stored.offsets.len() != target.ends.len() {
        refuse!("partitions were added since the earlier run; {remedy}");
    }

    if distance(&first.ends, &stored.ends) > 0 {
        refuse!("the source ends before the records that an earlier run has copied to topic {name}");
    }
    if distance(&target.ends, &stored.offsets) > 0 {
        refuse!("topic {name} has lost records that an earlier run has copied; {remedy}");
    }
    source.check_retained(&stored.positions, &remedy)?;
    source.origin.check_tombstones(stored.since_ms, &remedy)
}
