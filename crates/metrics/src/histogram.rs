//! Histograms of durations, with four buckets for each doubling from microseconds to minutes.

use std::array::from_fn;
use std::time::Duration;

use crate::Counter;

/// The last bucket ends at 2^29 µs, about nine minutes, and also takes longer durations.
const BUCKETS: usize = 112;

fn bucket_of(micros: u64) -> usize {
    let shift = (micros | 4).ilog2() - 2;
    (4 * shift as usize + (micros >> shift) as usize).min(BUCKETS - 1)
}

/// The lowest value of a bucket, in µs.
fn start_of(bucket: usize) -> u64 {
    if bucket < 4 { bucket as u64 } else { (4 + bucket as u64 % 4) << (bucket / 4 - 1) }
}

/// Durations that any thread can record and read.
#[derive(Debug)]
pub struct Histogram {
    buckets: [Counter; BUCKETS],
    micros: Counter,
}

impl Default for Histogram {
    fn default() -> Self {
        Self { buckets: from_fn(|_| Counter::default()), micros: Counter::default() }
    }
}

impl Histogram {
    /// Records `count` events of this duration.
    pub fn record(&self, duration: Duration, count: u64) {
        let micros = duration.as_micros() as u64;
        self.buckets[bucket_of(micros)].add(count);
        self.micros.add(micros * count);
    }
}

/// The sum of some histograms at one time.
#[derive(Debug, Clone)]
pub struct Distribution {
    buckets: [u64; BUCKETS],
    micros: u64,
}

impl Default for Distribution {
    fn default() -> Self {
        Self { buckets: [0; BUCKETS], micros: 0 }
    }
}

impl Distribution {
    /// Adds the events of `histogram`.
    pub fn include(&mut self, histogram: &Histogram) {
        self.buckets.iter_mut().zip(&histogram.buckets).for_each(|(sum, count)| *sum += count.get());
        self.micros += histogram.micros.get();
    }

    /// The number of events.
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// The sum of their durations.
    pub fn total(&self) -> Duration {
        Duration::from_micros(self.micros)
    }

    /// The number of events shorter than `micros`, which is a power of two.
    pub(crate) fn count_below(&self, micros: u64) -> u64 {
        self.buckets[..bucket_of(micros)].iter().sum()
    }

    /// A quantile of the events since `earlier`, in ms: the middle of its bucket, or 0 without events.
    pub(crate) fn quantile_ms(&self, earlier: &Self, quantile: f64) -> f64 {
        let counts = || self.buckets.iter().zip(&earlier.buckets).map(|(now, before)| now.saturating_sub(*before));
        let (rank, mut seen) = ((counts().sum::<u64>() as f64 * quantile).ceil().max(1.0) as u64, 0);
        let bucket = counts().position(|count| {
            seen += count;
            seen >= rank
        });
        bucket.map_or(0.0, |bucket| (start_of(bucket) + start_of(bucket + 1)) as f64 / 2e3)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_buckets_have_no_gaps() {
        for bucket in 0..BUCKETS {
            assert_eq!([start_of(bucket), start_of(bucket + 1) - 1].map(bucket_of), [bucket; 2]);
        }
        assert_eq!((start_of(BUCKETS), bucket_of(u64::MAX)), (1 << 29, BUCKETS - 1));
    }

    #[test]
    fn quantiles_are_within_an_eighth_and_ignore_earlier_events() {
        let (histogram, mut earlier, mut now) = <(Histogram, Distribution, Distribution)>::default();
        histogram.record(Duration::from_secs(100), 5000);
        earlier.include(&histogram);
        (1..=1000).for_each(|ms| histogram.record(Duration::from_millis(ms), 3));
        now.include(&histogram);
        for quantile in [0.01, 0.5, 0.75, 0.999] {
            assert!((now.quantile_ms(&earlier, quantile) / (quantile * 1e3) - 1.0).abs() <= 0.125, "{quantile}");
        }
        assert_eq!((now.quantile_ms(&now, 0.5), now.count(), now.count_below(4096)), (0.0, 8000, 12));
    }
}
