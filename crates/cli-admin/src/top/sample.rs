//! Rates from the offsets and log sizes at two points in time, which any Kafka cluster reports.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result};
use milena_cli::output::Table;
use milena_cli::patterns;
use milena_client::admin::{GroupListing, OffsetSpec};
use milena_client::{Admin, TopicPartition};
use milena_operations::groups::{self, PartitionLag};
use milena_operations::last_writes::LastWrites;
use milena_operations::{offsets, time};
use serde_json::{Value, json};

const BYTE_COLUMNS: &[&str] = &["bytes_per_second", "size"];

type Counters = BTreeMap<TopicPartition, i64>;

/// The state of the selected topics and their groups.
pub(crate) struct Sample {
    /// Milliseconds since the epoch.
    pub timestamp: i64,
    taken: Instant,
    /// Sorted.
    partitions: Vec<TopicPartition>,
    ends: Counters,
    sizes: Counters,
    groups: BTreeMap<String, Group>,
}

struct Group {
    listing: GroupListing,
    lag: Option<i64>,
    behind_ms: Option<i64>,
    has_unknown_lag: bool,
    consumed: Counters,
}

impl Group {
    fn new(listing: GroupListing, lags: &[PartitionLag]) -> Self {
        let has_no_offsets = lags.is_empty() && groups::reads_topics(&listing);
        Self {
            listing,
            lag: groups::total_lag(lags),
            behind_ms: groups::max_behind_ms(lags),
            has_unknown_lag: has_no_offsets || lags.iter().any(PartitionLag::is_unknown),
            consumed: lags.iter().filter_map(|it| Some((it.partition.clone(), it.committed?))).collect(),
        }
    }
}

impl Sample {
    /// Reads the topics that match `filter`, or all.
    pub(crate) async fn read(admin: &Admin, filter: &[String]) -> Result<Self> {
        let partitions = offsets::partitions_of(&patterns::list(admin, filter, false).await?);
        let listings = admin.list_groups(&[], &[]).await.context("listing groups")?;
        let timestamp = time::now_ms();
        let taken = Instant::now();
        let ends = offsets::list(admin, partitions.clone(), OffsetSpec::Latest);
        let (ends, sizes, lags) = tokio::join!(ends, offsets::sizes(admin), groups::lags(admin, &listings));
        let sizes =
            sizes.into_iter().flatten().map(|(partition, size)| (partition, size.bytes)).collect::<BTreeMap<_, _>>();
        let mut groups = BTreeMap::new();
        for (listing, mut lags) in listings.into_iter().zip(lags.into_iter().map(Result::unwrap_or_default)) {
            lags.retain(|it| filter.is_empty() || partitions.binary_search(&it.partition).is_ok());
            if filter.is_empty() || !lags.is_empty() {
                groups.insert(listing.id.clone(), Group::new(listing, &lags));
            }
        }
        Ok(Self { timestamp, taken, partitions, ends, sizes, groups })
    }

    /// The number of partitions whose end offset is unknown, so that the rates and the lags leave them out.
    pub(crate) fn unavailable(&self) -> usize {
        self.partitions.len() - self.ends.len()
    }

    /// The number of groups whose lag is unknown in at least one partition.
    pub(crate) fn unknown_lags(&self) -> usize {
        self.groups.values().filter(|group| group.has_unknown_lag).count()
    }

    /// The names and partition counts of the first `count` topics in the [table](Self::topic_table).
    pub(crate) fn busiest_topics(&self, before: &Self, count: usize) -> Vec<(Arc<str>, usize)> {
        let mut topics = Vec::from_iter(self.topics());
        topics.sort_by_cached_key(|topic| Reverse(growth(*topic, &before.ends, &self.ends)));
        topics.iter().take(count).map(|topic| (Arc::clone(&topic[0].topic), topic.len())).collect()
    }

    /// The topics, the busiest first.
    pub(crate) fn topic_table(&self, before: &Self, last_writes: &LastWrites) -> Table {
        let columns =
            ["topic", "partitions", "records_per_second", "bytes_per_second", "size", "busiest", "last_write_ms"];
        let mut table = Table::new(columns).with_byte_columns(BYTE_COLUMNS).with_time_columns(&["last_write_ms"]);
        for topic in self.topics() {
            let name = &*topic[0].topic;
            let mut row = vec![json!(name), json!(topic.len())];
            row.extend(self.figures(before, topic));
            row.extend([json!(self.busiest_partition(before, topic)), json!(last_writes.of(name).ms())]);
            table.row(row);
        }
        table.sorted_descending("records_per_second")
    }

    /// The partitions, the busiest first.
    pub(crate) fn partition_table(&self, before: &Self) -> Table {
        let columns = ["topic", "partition", "records_per_second", "bytes_per_second", "size"];
        let mut table = Table::new(columns).with_byte_columns(BYTE_COLUMNS);
        for partition in &self.partitions {
            let mut row = vec![json!(&*partition.topic), json!(partition.partition)];
            row.extend(self.figures(before, std::slice::from_ref(partition)));
            table.row(row);
        }
        table.sorted_descending("records_per_second")
    }

    fn topics(&self) -> impl Iterator<Item = &[TopicPartition]> {
        self.partitions.chunk_by(|one, other| one.topic == other.topic)
    }

    /// The records per second, the bytes per second and the size.
    fn figures(&self, before: &Self, partitions: &[TopicPartition]) -> [Value; 3] {
        let records = self.rate(before, growth(partitions, &before.ends, &self.ends));
        let bytes = self.rate(before, growth(partitions, &before.sizes, &self.sizes)).map(|rate| rate as u64);
        let size: Option<i64> = partitions.iter().map(|partition| self.sizes.get(partition)).sum();
        [json!(records), json!(bytes), json!(size)]
    }

    /// The partition with the most new records and its share of them, if the topic has several.
    fn busiest_partition(&self, before: &Self, topic: &[TopicPartition]) -> Option<String> {
        let total = growth(topic, &before.ends, &self.ends).filter(|total| *total > 0 && topic.len() > 1)?;
        let own = topic.iter().filter_map(|it| Some((growth([it], &before.ends, &self.ends)?, it.partition)));
        let (most, partition) = own.max()?;
        Some(format!("{partition} ({:.0} %)", most as f64 * 100.0 / total as f64))
    }

    /// The groups, the one with the highest lag first.
    pub(crate) fn group_table(&self, before: &Self) -> Table {
        let mut table = Table::new(["group", "type", "state", "records_per_second", "lag", "lag_change", "behind_ms"])
            .with_age_columns(&["behind_ms"]);
        for (id, Group { listing, lag, behind_ms, consumed, .. }) in &self.groups {
            let old = before.groups.get(id);
            let rate = self.rate(before, old.and_then(|old| growth(consumed.keys(), &old.consumed, consumed)));
            let change = old.and_then(|old| Some((*lag)? - old.lag?));
            table.row([
                json!(id),
                json!(listing.kind),
                json!(listing.state),
                json!(rate),
                json!(lag),
                json!(change),
                json!(behind_ms),
            ]);
        }
        table.sorted_descending("lag")
    }

    /// Per second, rounded to one decimal.
    fn rate(&self, before: &Self, growth: Option<i64>) -> Option<f64> {
        let seconds = (self.taken - before.taken).as_secs_f64();
        growth.filter(|_| seconds > 0.0).map(|growth| (growth as f64 / seconds * 10.0).round() / 10.0)
    }
}

/// The total increase of the partitions that are in both samples. A decrease, as by retention or a reset, counts as zero.
fn growth<'p>(partitions: impl IntoIterator<Item = &'p TopicPartition>, old: &Counters, new: &Counters) -> Option<i64> {
    let increases = partitions.into_iter().filter_map(|it| Some(new.get(it)?.saturating_sub(*old.get(it)?).max(0)));
    increases.reduce(i64::saturating_add)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn rates_ignore_decreases_and_new_partitions_and_the_busiest_topic_is_first() {
        let partitions = [("a", 0), ("b", 0), ("b", 1), ("b", 2), ("c", 0)].map(|(it, at)| TopicPartition::new(it, at));
        let start = Instant::now();
        let sample = |seconds, ends: &[i64]| Sample {
            timestamp: 0,
            taken: start + Duration::from_secs(seconds),
            partitions: partitions.to_vec(),
            ends: partitions.iter().cloned().zip(ends.iter().copied()).collect(),
            sizes: Counters::new(),
            groups: BTreeMap::new(),
        };
        let table = sample(2, &[1, 30, 0, 900, 900]).topic_table(&sample(0, &[0, 10, 50]), &LastWrites::default());
        assert_eq!(Vec::from_iter(table.column("records_per_second")), [&json!(10.0), &json!(0.5), &json!(null)]);
        assert_eq!(Vec::from_iter(table.column("busiest")), [&json!("0 (100 %)"), &json!(null), &json!(null)]);
    }
}
