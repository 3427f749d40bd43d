//! The newest records of relayed topics, which no segment has yet.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use anyhow::{Context, Result, ensure};
use milena_cli::output::Progress;
use milena_log::counted;
use milena_metadata::PartitionId;
use milena_protocol::Uuid;
use milena_remote::backup::shutdown::Decisions;
use milena_remote::layout::is_withheld;
use milena_remote::relay::tail::{self, Export, Exported, Mode, RelayedRecords};
use milena_remote::segment::TopicIdPartition;

use super::bucket::Bucket;
use super::extent::{Extent, aborts};
use super::history;
use super::plan::{Action, Plan, TopicPlan, reused_ids};

/// The records that wait in memory for their segments.
const BUFFER_BYTES: usize = 512 << 20;
const WITHHELD: &str = "an object of the relay cannot be read; correct the cause, or pass --skip-unreadable";

/// The outcomes of a topic's tails, by partition.
pub(crate) type Outcomes = BTreeMap<usize, io::Result<Exported>>;

/// Finds the tails of all topics in one pass over the source's objects, and leaves out what later leaders have truncated. A
/// rehearsal only counts the tails, because it must write no segments.
pub(crate) async fn find(plan: &mut Plan, bucket: &Bucket) -> Result<()> {
    let Some(source) = plan.source.as_ref().map(|source| source.incarnation) else { return Ok(()) };
    let is_restored = |topic: &&mut TopicPlan| topic.error.is_none() && topic.action == Action::Restore;
    let tails = Vec::from_iter(plan.topics.iter_mut().filter(is_restored).flat_map(|topic| {
        let id = topic.topic.id;
        (0..).zip(&mut topic.extents).map(move |(index, extent)| ((id, index), &mut extent.tail))
    }));
    let mut faults = fill(tails, source, bucket).await?;

    // Only the first pass shows whether a backup knows the last leader, so the few partitions in question need a second.
    let mut truncated = Vec::new();
    for topic in plan.topics.iter_mut().filter(is_restored) {
        match history::leave_out_truncated(topic, bucket, plan.skips_unreadable).await {
            Ok(indexes) => truncated.push((topic, indexes)),
            Err(error) => topic.fail(&error),
        }
    }
    faults.extend(fill_again(truncated, source, bucket).await?);

    if let Some(error) = faults.iter().find(|error| is_withheld(error) && !plan.skips_unreadable) {
        plan.refusals.insert(format!("{WITHHELD}: {error}"));
    } else if let Some(first) = faults.first() {
        let count = faults.iter().map(ToString::to_string).collect::<BTreeSet<_>>().len();
        let count = counted(count as u64, "unreadable object", "unreadable objects");
        plan.warnings.push(format!("the relay has {count}: {first}"));
    }

    let extents = plan.topics.iter().flat_map(|topic| &topic.extents);
    let lengths = extents.map(|it| it.tail.offsets()).map(|it| it.end.0.abs_diff(it.start.0));
    plan.relayed_offsets = lengths.fold(0, u64::saturating_add);
    if !plan.is_rehearsal {
        plan.topics.iter_mut().filter(is_restored).flat_map(|it| &mut it.extents).for_each(Extent::include_tail);
    }
    Ok(())
}

/// Fills these tails from the objects of the cluster `source`. Returns the faults of the unreadable objects.
async fn fill(tails: Vec<(PartitionId, &mut RelayedRecords)>, source: Uuid, bucket: &Bucket) -> Result<Vec<io::Error>> {
    if tails.is_empty() {
        return Ok(Vec::new());
    }
    let objects = tail::list(&bucket.store, source, bucket.patience).await.context("listing the relay's objects")?;
    if objects.is_empty() {
        return Ok(Vec::new());
    }

    let mut progress = Progress::new(objects.len() as u64, "objects of the relay examined");
    let faults = tail::find(&bucket.store, objects, tails, bucket.patience, || progress.add(1)).await;
    progress.end();
    faults.context("reading the relay's objects")
}

/// Fills the tails of some partitions of each topic, whose extents were read again.
async fn fill_again(
    mut topics: Vec<(&mut TopicPlan, Vec<i32>)>,
    source: Uuid,
    bucket: &Bucket,
) -> Result<Vec<io::Error>> {
    let mut tails = Vec::new();
    for (topic, indexes) in &mut topics {
        let id = topic.topic.id;
        let extents = (0..).zip(&mut topic.extents).filter(|(index, _)| indexes.contains(index));
        tails.extend(extents.map(|(index, extent)| ((id, index), &mut extent.tail)));
    }
    let faults = fill(tails, source, bucket).await?;

    // This pass has taken the other partitions for unknown ones.
    for (topic, _) in topics {
        for extent in topic.extents.iter_mut().rev().skip(1) {
            extent.tail.has_unknown_successors = false;
        }
    }
    Ok(faults)
}

/// The tails that a run exports.
pub(crate) struct Tails {
    /// Each with the position of its topic in the plan.
    tails: Vec<(usize, TopicIdPartition, RelayedRecords)>,
    topic_count: usize,
    decisions: Decisions,
}

impl Tails {
    /// Takes them out of a plan, which can then change while they are exported.
    pub(crate) fn take(plan: &mut Plan) -> Self {
        let mut tails = Vec::new();
        for (position, topic) in plan.topics.iter_mut().enumerate() {
            for index in 0..topic.extents.len() {
                let tail = std::mem::take(&mut topic.extents[index].tail);
                if !tail.offsets().is_empty() && topic.error.is_none() && !plan.is_rehearsal {
                    tails.push((position, topic.partition(index as i32), tail));
                }
            }
        }
        Self { tails, topic_count: plan.topics.len(), decisions: std::mem::take(&mut plan.decisions) }
    }

    /// Stores them as segments, and passes each topic's position to `on_topic` once all its tails have ended.
    pub(crate) async fn store(&self, bucket: &Bucket, on_topic: impl FnMut(usize, Outcomes)) {
        self.export(bucket, Mode::Store { buffer_bytes: BUFFER_BYTES }, on_topic).await;
    }

    async fn export(&self, bucket: &Bucket, mode: Mode, mut on_topic: impl FnMut(usize, Outcomes)) {
        let mut counts = vec![0; self.topic_count];
        for (position, ..) in &self.tails {
            counts[*position] += 1;
        }
        for position in (0..self.topic_count).filter(|position| counts[*position] == 0) {
            on_topic(position, Outcomes::new());
        }

        let tails = self.tails.iter().map(|(_, partition, tail)| (partition, tail)).collect();
        let mut export =
            Export::new(&bucket.env, &bucket.store, tails, mode, bucket.patience).completing(&self.decisions);
        let mut progress = Progress::new(self.tails.len() as u64, "tails read");
        let mut outcomes = BTreeMap::<usize, Outcomes>::new();
        while let Some((ended, outcome)) = export.next_ended().await {
            progress.add(1);
            let (position, partition, _) = &self.tails[ended];
            let of_topic = outcomes.entry(*position).or_default();
            of_topic.insert(partition.partition as usize, outcome);
            if of_topic.len() == counts[*position] {
                on_topic(*position, std::mem::take(of_topic));
            }
        }
        progress.end();
    }
}

/// Reads the tails of a plan that is not executed, because only their records show which transactions stay open.
pub(crate) async fn preview(plan: &mut Plan, bucket: &Bucket) {
    let tails = Tails::take(plan);
    let on_topic = |position: usize, outcomes| {
        let topic = &mut plan.topics[position];
        match settle(topic, outcomes, bucket, plan.skips_unreadable) {
            Ok(warnings) => topic.warnings.extend(warnings),
            Err(error) => topic.fail(&error),
        }
    };
    tails.export(bucket, Mode::DryRun, on_topic).await;
}

/// Ends a topic's partitions where their tails have ended. Returns the warnings that the plan lacks.
pub(crate) fn settle(
    plan: &mut TopicPlan,
    outcomes: Outcomes,
    bucket: &Bucket,
    skips_unreadable: bool,
) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    let mut producer_ids = Vec::new();
    for (index, outcome) in outcomes {
        let Exported { state, fault } = outcome.context("taking its newest records from the relay's objects")?;
        if let Some(error) = fault {
            ensure!(skips_unreadable || !is_withheld(&error), "{WITHHELD}: {error}");
            let end = state.as_ref().map_or(plan.extents[index].offsets.start, |state| state.next_offset().0);
            plan.extents[index].offsets.end = end;
            plan.claim.offsets[index].end = end;
            warnings.push(format!("partition {index} lacks the offsets from {end} on: {error}"));
        }

        producer_ids.extend(state.iter().flat_map(|state| state.producers()).map(|producer| producer.producer_id));
        warnings.extend(state.as_ref().and_then(aborts).map(|loss| format!("partition {index} {loss}")));
    }

    warnings.extend(reused_ids(bucket, producer_ids.into_iter()).filter(|warning| !plan.warnings.contains(warning)));
    Ok(warnings)
}
