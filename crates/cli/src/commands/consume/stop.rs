//! The end of the range that `--exit` and `--until` select.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use milena_client::admin::OffsetSpec;
use milena_client::{Admin, Consumer, ConsumerRecords, TopicPartition};
use milena_operations::position::{self, Position};
use milena_operations::time::now_ms;

use super::{Arguments, EndOffsets};
use crate::output::warn;

/// Decides which records are printed, and when the command is done.
pub(crate) struct Stop {
    admin: Admin,
    is_committed: bool,
    /// For each partition, the first offset that is not printed.
    ends: BTreeMap<TopicPartition, i64>,
    /// The time of `--until`, until it has passed and is converted to offsets.
    time: Option<i64>,
    unfinished: Vec<TopicPartition>,
    /// In a group, how long a member waits for partitions.
    assignment_timeout: Option<Duration>,
    unassigned_since: Instant,
}

impl Stop {
    /// `latest` has the current end offsets of all partitions.
    pub(crate) fn new(
        admin: Admin,
        arguments: &Arguments,
        until: Option<Position>,
        latest: &EndOffsets,
        is_committed: bool,
    ) -> Result<Self> {
        let mut stop = Self {
            admin,
            is_committed,
            ends: latest.partitions().into_iter().map(|partition| (partition, i64::MAX)).collect(),
            time: None,
            unfinished: latest.partitions(),
            assignment_timeout: arguments.group.is_some().then_some(arguments.at.timeout()?),
            unassigned_since: Instant::now(),
        };
        if arguments.exit || until == Some(Position::Latest) {
            stop.limit(|partition| latest.get(partition));
        }
        match until {
            Some(Position::Earliest) => stop.limit(|_| 0),
            Some(Position::Offset(offset)) => stop.limit(|_| offset),
            Some(Position::Time(time)) => stop.time = Some(time),
            Some(Position::Latest) | None => {}
        }

        let is_ahead = |offset| stop.unfinished.iter().all(|partition| latest.get(partition) < offset);
        let warning = match until {
            Some(Position::Offset(offset)) if is_ahead(offset) => position::offset_warning(offset),
            Some(Position::Time(time)) => position::unit_warning(time),
            _ => None,
        };
        if let Some(warning) = warning {
            warn(&format!("--until: {warning}"));
        }
        Ok(stop)
    }

    fn limit(&mut self, limit: impl Fn(&TopicPartition) -> i64) {
        self.ends.iter_mut().for_each(|(partition, end)| *end = limit(partition).min(*end));
    }

    /// How many of the records are inside the range.
    pub(crate) fn admit(&mut self, records: &ConsumerRecords) -> usize {
        let Some(end) = self.ends.get_mut(records.topic_partition()) else { return 0 };
        if let Some(late) = self.time.and_then(|time| records.iter().find(|record| record.timestamp >= time)) {
            *end = late.offset.min(*end);
        }
        if records.next_offset() <= *end {
            records.len()
        } else {
            records.iter().take_while(|it| it.offset < *end).count()
        }
    }

    /// Whether all of the consumer's partitions are at their ends.
    pub(crate) async fn is_reached(&mut self, consumer: &mut Consumer) -> Result<bool> {
        if let Some(time) = self.time.take_if(|time| *time <= now_ms()) {
            self.resolve(time, consumer).await?;
        }
        if let Some(timeout) = self.assignment_timeout {
            self.unfinished = consumer.assignment();
            if !self.unfinished.is_empty() || consumer.group_metadata()?.generation <= 0 {
                self.unassigned_since = Instant::now();
            } else if self.unassigned_since.elapsed() > timeout {
                warn("the group assigned no partition within --timeout; its other members have them all");
                return Ok(true);
            }
            if self.unfinished.is_empty() {
                return Ok(false);
            }
        }
        while let Some(partition) = self.unfinished.last() {
            if consumer.position(partition).await? < self.ends.get(partition).copied().unwrap_or(0) {
                return Ok(false);
            }
            self.unfinished.pop();
        }
        Ok(true)
    }

    /// Ends each partition at its first record at or after `time`, or else at its current end.
    async fn resolve(&mut self, time: i64, consumer: &mut Consumer) -> Result<()> {
        let partitions = Vec::from_iter(self.ends.keys().cloned());
        let latest = EndOffsets::fetch(&self.admin, consumer, &partitions, self.is_committed).await?;
        self.limit(|partition| latest.get(partition));
        let requested = partitions.into_iter().map(|partition| (partition, OffsetSpec::Timestamp(time))).collect();
        for (partition, found) in self.admin.list_offsets(requested).await {
            if let Some(offset) = found.with_context(|| format!("partition {partition}"))?.offset {
                self.ends.entry(partition).and_modify(|end| *end = offset.min(*end));
            }
        }
        Ok(())
    }
}
