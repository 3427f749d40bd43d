//! The end of the range that `--exit` and `--until` select.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use milena_client::admin::OffsetSpec;
use milena_client::{Admin, Consumer, ConsumerRecords, TopicPartition};
use milena_operations::abbreviate;
use milena_operations::position::{self, Position};
use milena_operations::time::now_ms;

use super::{Arguments, CHECK_TIMEOUT, EndOffsets};
use crate::output::warn;

/// How long the transactions that are open at the end of the range may take. It is a producer's default timeout.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(60);

/// Decides which records are printed, and when the command is done.
pub(crate) struct Stop {
    admin: Admin,
    /// The high watermarks when the range was fixed.
    latest: EndOffsets,
    fixed_at: Instant,
    /// When to look for transactions that block the range, if those can.
    check_at: Option<Instant>,
    has_warned: bool,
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
            latest: latest.clone(),
            fixed_at: Instant::now(),
            check_at: is_committed.then(|| Instant::now() + CHECK_TIMEOUT),
            has_warned: false,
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
            self.resolve(time).await?;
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
            let position = consumer.position(partition).await?;
            // Only a fetch shows whether a group's offset is beyond the log, and has to be reset.
            let is_unchecked = self.assignment_timeout.is_some()
                && consumer.lag(partition).is_none()
                && self.ends.contains_key(partition)
                && position > self.latest.get(partition);
            if is_unchecked || position < self.ends.get(partition).copied().unwrap_or(0) {
                return Ok(false);
            }
            self.unfinished.pop();
        }
        Ok(true)
    }

    /// Fails if nothing is left to read but the records behind transactions that have been open for too long.
    pub(crate) async fn check_transactions(&mut self, consumer: &mut Consumer) -> Result<()> {
        let Some(check_at) = self.check_at.as_mut().filter(|at| **at <= Instant::now()) else { return Ok(()) };
        *check_at = Instant::now() + CHECK_TIMEOUT;

        let mut blocked = Vec::new();
        for (partition, last_stable) in consumer.end_offsets(&self.unfinished).await {
            let position = consumer.position(&partition).await?;
            if position >= self.ends.get(&partition).copied().unwrap_or(0) {
                continue;
            }
            match last_stable {
                Ok(offset) if offset <= position && offset < self.latest.get(&partition) => {
                    blocked.push((partition, offset))
                }
                _ => return Ok(()),
            }
        }

        let Some((partition, _)) = blocked.first() else { return Ok(()) };
        if self.fixed_at.elapsed() < TRANSACTION_TIMEOUT {
            if !std::mem::replace(&mut self.has_warned, true) {
                warn(&format!("waiting up to a minute for an open transaction in {partition}"));
            }
            return Ok(());
        }

        let producers = self.admin.describe_producers(partition, None).await.unwrap_or_default();
        let open =
            producers.iter().filter(|it| it.transaction_start.is_some_and(|start| start < self.latest.get(partition)));
        let producers = open.map(|it| format!(" Producer {} has one open in {partition}.", it.id)).collect::<String>();
        bail!(
            "open transactions still hide the records of {}.{producers} `milena txn list` shows them, and --uncommitted \
             reads past them",
            abbreviate(blocked.iter().map(|(partition, offset)| format!("{partition} from offset {offset}")))
        )
    }

    /// Ends each partition at its first record at or after `time`, or else at its current end.
    async fn resolve(&mut self, time: i64) -> Result<()> {
        let partitions = Vec::from_iter(self.ends.keys().cloned());
        let latest = EndOffsets::high_watermarks(&self.admin, &partitions).await?;
        self.limit(|partition| latest.get(partition));
        self.latest = latest;
        self.fixed_at = Instant::now();

        let requested = partitions.into_iter().map(|partition| (partition, OffsetSpec::Timestamp(time))).collect();
        for (partition, found) in self.admin.list_offsets(requested).await {
            if let Some(offset) = found.with_context(|| format!("partition {partition}"))?.offset {
                self.ends.entry(partition).and_modify(|end| *end = offset.min(*end));
            }
        }
        Ok(())
    }
}
