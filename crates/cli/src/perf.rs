//! Shared parts of the benchmarks: rate limiting, latency histograms and round trips.

use std::time::Duration;

use hdrhistogram::Histogram;
use milena_client::{Client, Consumer, ConsumerRecords, Error, Producer, Record, SeekTo, TopicPartition};
use tokio::time::{Instant, sleep_until};

/// Shorter waits are skipped.
const MIN_SLEEP: Duration = Duration::from_millis(2);
/// Latencies are capped at this many microseconds.
const MAX_LATENCY_MICROS: u64 = 3_600_000_000;

/// Limits the rate of operations per second.
#[derive(Debug, Clone, Copy)]
pub struct Throttle {
    start: Instant,
    per_second: f64,
}

impl Throttle {
    /// Starts the clock now. A negative rate is unlimited.
    pub fn new(per_second: f64) -> Self {
        Self { start: Instant::now(), per_second }
    }

    /// Waits until the next operation is due, given that `done` operations are complete.
    pub async fn wait(&self, done: u64) {
        if self.per_second < 0.0 {
            return;
        }
        let after = Duration::try_from_secs_f64(done as f64 / self.per_second).ok();
        match after.and_then(|after| self.start.checked_add(after)) {
            Some(due) if due > Instant::now() + MIN_SLEEP => sleep_until(due).await,
            Some(_) => {}
            // The rate is zero, or so low that the due time overflows.
            None => std::future::pending().await,
        }
    }
}

/// Latencies of records, in microseconds.
#[derive(Debug, Clone)]
pub struct Latencies(Histogram<u64>);

impl Default for Latencies {
    fn default() -> Self {
        Self(Histogram::new_with_bounds(1, MAX_LATENCY_MICROS, 3).expect("the bounds are valid"))
    }
}

impl Latencies {
    /// Records one latency.
    pub fn add(&mut self, latency: Duration) {
        self.0.saturating_record(u64::try_from(latency.as_micros()).unwrap_or(MAX_LATENCY_MICROS));
    }

    /// The number of recorded latencies.
    pub(crate) fn len(&self) -> u64 {
        self.0.len()
    }

    /// The latency at this percentile, in milliseconds.
    pub fn percentile(&self, percent: f64) -> f64 {
        self.0.value_at_percentile(percent) as f64 / 1000.0
    }

    /// The mean in milliseconds.
    pub fn mean(&self) -> f64 {
        self.0.mean() / 1000.0
    }

    /// The maximum in milliseconds.
    pub fn max(&self) -> f64 {
        self.0.max() as f64 / 1000.0
    }
}

/// A producer and a consumer of the same topic, for end-to-end latency.
#[derive(Debug)]
pub struct RoundTrips {
    producer: Producer,
    consumer: Consumer,
}

impl RoundTrips {
    /// Positions the consumer at the end of every partition of the topic.
    ///
    /// # Errors
    /// The topic's metadata or an end offset cannot be fetched.
    pub async fn begin(
        client: &Client,
        producer: Producer,
        mut consumer: Consumer,
        topic: &str,
    ) -> Result<Self, Error> {
        producer.partitions(topic).await?;
        let found = client.topic(topic, false).await?;
        let partitions = found.partitions.iter().map(|partition| TopicPartition::new(topic, partition.index));
        consumer.assign(partitions);
        for partition in consumer.assignment() {
            consumer.seek(&partition, SeekTo::End)?;
            consumer.position(&partition).await?;
        }
        Ok(Self { producer, consumer })
    }

    /// Sends a record, waits for its acknowledgement, then polls until `is_expected` accepts the records. Returns the
    /// total time and the records, which are `None` after `timeout`.
    ///
    /// # Errors
    /// The producer or the consumer fails.
    pub async fn send(
        &mut self,
        record: &Record<'_>,
        timeout: Duration,
        is_expected: impl Fn(&ConsumerRecords) -> bool,
    ) -> Result<(Duration, Option<ConsumerRecords>), Error> {
        let begin = Instant::now();
        self.producer.send(record).await?.await?;
        let deadline = Instant::now() + timeout;
        loop {
            let records = self.consumer.poll(deadline.saturating_duration_since(Instant::now())).await?;
            if records.as_ref().is_none_or(&is_expected) {
                return Ok((begin.elapsed(), records));
            }
        }
    }

    /// Commits the consumed offsets.
    ///
    /// # Errors
    /// As [`Consumer::commit_sync`].
    pub async fn commit(&mut self) -> Result<(), Error> {
        self.consumer.commit_sync().await
    }

    /// Closes the producer and the consumer.
    pub async fn close(self, timeout: Duration) {
        self.producer.close(timeout).await;
        // No result depends on closing the consumer, so errors are ignored.
        let _ = self.consumer.close(timeout).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_throttle_keeps_its_rate_and_a_negative_rate_never_waits() {
        let start = Instant::now();
        let throttle = Throttle::new(1000.0);
        throttle.wait(1500).await;
        assert_eq!(start.elapsed(), Duration::from_millis(1500));
        Throttle::new(-1.0).wait(u64::MAX).await;
        assert_eq!(start.elapsed(), Duration::from_millis(1500));
    }

    #[tokio::test(start_paused = true)]
    async fn a_due_time_that_overflows_waits_forever() {
        let throttle = Throttle::new(1e-19);
        assert!(tokio::time::timeout(Duration::from_secs(60), throttle.wait(1)).await.is_err());
    }

    #[test]
    fn latencies_are_reported_in_milliseconds() {
        let mut latencies = Latencies::default();
        (1..=100).for_each(|number| latencies.add(Duration::from_millis(number)));
        assert_eq!(latencies.len(), 100);
        for (percent, expected) in [(50.0, 50.0), (99.0, 99.0)] {
            let actual = latencies.percentile(percent);
            assert!((actual - expected).abs() < expected / 500.0, "{percent}: {actual}");
        }
        assert!((latencies.mean() - 50.5).abs() < 0.1 && latencies.max() >= 100.0);
    }
}
