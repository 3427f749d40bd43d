//! Compares the records of a mirror's topics with the source's.

use std::cell::Cell;
use std::ops::Range;

use futures_util::{StreamExt, TryStreamExt, stream};
use milena_client::{Admin, TopicPartition};

use super::logs::{TopicLogs, check_source, first_missing, promotion_offset};
use super::reader::{CONCURRENT_PARTITIONS, Pair};
use super::{Difference, Field, MirrorError, Report};

/// The result for one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verified {
    /// The partition.
    pub partition: TopicPartition,
    /// The offsets that both clusters had at the start, up to the promotion offset.
    pub range: Range<i64>,
    /// The equal records.
    pub records: u64,
    /// The records and markers that compaction or retention has removed on one side.
    pub removed: u64,
    /// The source's offsets before the range, which this cluster has deleted.
    pub expired: i64,
    /// The source's offsets after the range.
    pub not_copied: i64,
    /// The first difference. The comparison ends there.
    pub difference: Option<Difference>,
}

impl Verified {
    /// The result that the offsets alone give. `copied_end` is the promotion offset, or else the local end.
    fn new(partition: TopicPartition, start: i64, copied_end: i64, source: Option<&Range<i64>>) -> Self {
        let difference = match source {
            None => Some(Difference { offset: start, field: Field::Partition }),
            Some(source) => {
                (source.end < copied_end).then_some(Difference { offset: source.end, field: Field::OnlyHere })
            }
        };
        let source = source.cloned().unwrap_or_default();
        let end = copied_end.min(source.end);
        let range = start.max(source.start).min(end)..end;
        let expired = (range.start - source.start).max(0);
        Self {
            partition,
            range,
            records: 0,
            removed: 0,
            expired,
            not_copied: source.end - end.max(source.start),
            difference,
        }
    }
}

/// Compares the topics that match, or all of the mirror. `progress` gets the compared and the total number of offsets.
pub async fn run(
    target: &Admin,
    source: &Admin,
    name: &str,
    patterns: &[String],
    progress: &dyn Fn(u64, u64),
) -> Result<Vec<Verified>, MirrorError> {
    let report = Report::read(target).await?;
    let names: Vec<String> = report.select(name, patterns)?.iter().map(|topic| topic.name.clone()).collect();
    let mirror = report.mirror(name)?;
    check_source(source, mirror).await?;
    // In this order, a healthy copy never ends after its source.
    let local_topics = TopicLogs::read(target, &names).await?;
    let source_topics = TopicLogs::read(source, &names).await.map_err(MirrorError::Source)?;
    let mut jobs = Vec::new();
    for (name, local) in &local_topics {
        let Some(origin) = &report.topics[name].origin else { continue };
        let remote = source_topics.get(name);
        let is_compacted = local.is_compacted() || remote.is_some_and(TopicLogs::is_compacted);
        let source_ranges = remote.map_or(&[][..], |topic| &topic.ranges);
        for index in 0..local.ranges.len().max(source_ranges.len()) {
            let partition = TopicPartition::new(name.as_str(), index as i32);
            let Range { start, mut end } = local.ranges.get(index).cloned().unwrap_or_default();
            if end > 0 {
                end = promotion_offset(target, &partition, origin).await?.map_or(end, |offset| offset.min(end));
            }
            let mut verified = Verified::new(partition.clone(), start, end, source_ranges.get(index));
            // The partition was added after the promotion, or retention has passed the promotion offset.
            if origin.promotion.is_some() && end <= start {
                verified.difference = None;
            }
            if let Some(remote) = remote.filter(|_| verified.expired > 0 && index < local.ranges.len()) {
                let offset = first_missing(source, &report, mirror, [local, remote], index).await?;
                verified.difference =
                    offset.map(|offset| Difference { offset, field: Field::OnlyAtSource }).or(verified.difference);
            }
            jobs.push((Pair { target, source, partition, is_compacted }, verified));
        }
    }
    let total = jobs.iter().map(|(_, it)| it.range.end.abs_diff(it.range.start)).fold(0, u64::saturating_add);
    let done = Cell::new(0_u64);
    let advance = &|offsets| {
        done.set(done.get().saturating_add(offsets));
        progress(done.get(), total);
    };
    let compared = stream::iter(jobs).map(|(pair, verified)| async move {
        let found = pair.compare(verified.range.clone(), advance).await?;
        let difference = found.difference.or(verified.difference);
        Ok(Verified { records: found.equal, removed: found.removed, difference, ..verified })
    });
    compared.buffered(CONCURRENT_PARTITIONS).try_collect().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_and_retention_narrow_the_range_and_a_shorter_source_differs() {
        for (source, range, not_copied, field) in [
            (Some(0..20), 10..20, 0, None),
            (Some(15..23), 15..20, 3, None),
            (Some(30..32), 20..20, 2, None),
            (Some(0..19), 10..19, 0, Some(Field::OnlyHere)),
            (None, 0..0, 0, Some(Field::Partition)),
        ] {
            let it = Verified::new(TopicPartition::new("t", 0), 10, 20, source.as_ref());
            assert_eq!(it.expired, if range.start == 10 { 10 } else { 0 });
            assert_eq!((it.range, it.not_copied, it.difference.map(|it| it.field)), (range, not_copied, field));
        }
    }
}
