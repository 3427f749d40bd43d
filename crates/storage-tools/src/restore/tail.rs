//! The newest records of relayed topics, which no segment has yet.

use anyhow::{Context, Result, bail};
use futures_util::{StreamExt, stream};
use milena_cli::output::Progress;
use milena_log::counted;
use milena_remote::layout::is_withheld;
use milena_remote::relay::tail::{self, Exported};

use super::bucket::Bucket;
use super::extent::{Extent, aborts};
use super::plan::{Action, Plan, TopicPlan, reused_ids};

/// The partitions that are exported at a time.
const CONCURRENCY: usize = 4;
const WITHHELD: &str = "an object of the relay cannot be read; correct the cause, or pass --skip-unreadable";

/// Finds the tails of all topics in one pass over the source's objects. A rehearsal only counts them, because it must
/// write no segments.
pub(crate) async fn find(plan: &mut Plan, bucket: &Bucket) -> Result<()> {
    let is_restored = |topic: &&mut TopicPlan| topic.error.is_none() && topic.action == Action::Restore;
    let tails = Vec::from_iter(plan.topics.iter_mut().filter(is_restored).flat_map(|topic| {
        let id = topic.topic.id;
        (0..).zip(&mut topic.extents).map(move |(index, extent)| ((id, index), &mut extent.tail))
    }));
    let Some(source) = plan.source.as_ref().filter(|_| !tails.is_empty()) else { return Ok(()) };
    let objects = tail::list(&bucket.store, source.incarnation, bucket.patience).await;
    let objects = objects.context("listing the relay's objects")?;
    if objects.is_empty() {
        return Ok(());
    }
    let mut progress = Progress::new(objects.len() as u64, "objects of the relay examined");
    let faults = tail::find(&bucket.store, objects, tails, bucket.patience, || progress.add(1)).await;
    progress.end();
    let faults = faults.context("reading the relay's objects")?;
    if let Some(error) = faults.iter().find(|error| is_withheld(error) && !plan.skips_unreadable) {
        plan.refusals.insert(format!("{WITHHELD}: {error}"));
    } else if let Some(first) = faults.first() {
        let count = counted(faults.len() as u64, "unreadable object", "unreadable objects");
        plan.warnings.push(format!("the relay has {count}: {first}"));
    }
    if !plan.is_rehearsal {
        plan.topics.iter_mut().filter(is_restored).flat_map(|it| &mut it.extents).for_each(Extent::include_tail);
    }
    Ok(())
}

/// The number of offsets in a topic's tails.
pub(crate) fn offsets(topic: &TopicPlan) -> u64 {
    topic
        .extents
        .iter()
        .map(|it| it.tail.offsets())
        .map(|it| it.end.0.abs_diff(it.start.0))
        .fold(0, u64::saturating_add)
}

/// Stores the tails of a claimed topic as segments. Returns whether one is shorter than planned.
pub(crate) async fn export(plan: &mut TopicPlan, bucket: &Bucket, skips_unreadable: bool) -> Result<bool> {
    let mut is_shorter = false;
    for (index, Exported { state, fault }) in export_all(plan, bucket).await.context("storing its newest records")? {
        if let Some(error) = fault {
            if is_withheld(&error) && !skips_unreadable {
                bail!("{WITHHELD}: {error}");
            }
            let end = state.as_ref().map_or(plan.extents[index].offsets.start, |state| state.next_offset().0);
            plan.extents[index].offsets.end = end;
            plan.claim.offsets[index].end = end;
            plan.warn(format!("partition {index} lacks the offsets from {end} on: {error}"));
            is_shorter = true;
        }
        let producer_ids = state.iter().flat_map(|state| state.producers()).map(|producer| producer.producer_id);
        if let Some(warning) = reused_ids(bucket, producer_ids).filter(|warning| !plan.warnings.contains(warning)) {
            plan.warn(warning);
        }
        if let Some(loss) = state.as_ref().and_then(aborts) {
            plan.warn(format!("partition {index} {loss}"));
        }
    }
    Ok(is_shorter)
}

async fn export_all(plan: &TopicPlan, bucket: &Bucket) -> Result<Vec<(usize, Exported)>> {
    let indexes =
        Vec::from_iter((0..plan.extents.len()).filter(|index| !plan.extents[*index].tail.offsets().is_empty()));
    let mut progress = Progress::new(indexes.len() as u64, "tails stored");
    let export = async |index: usize| -> Result<_> {
        let partition = plan.partition(index as i32);
        let tail = &plan.extents[index].tail;
        Ok((index, tail.export(&bucket.env, &bucket.store, &partition, bucket.patience).await?))
    };
    let mut exports = stream::iter(indexes).map(export).buffered(CONCURRENCY);
    let mut exported = Vec::new();
    while let Some(outcome) = exports.next().await {
        exported.push(outcome?);
        progress.add(1);
    }
    progress.end();
    Ok(exported)
}
