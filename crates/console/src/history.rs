//! The recent samples behind a session's charts and trends.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use milena_memory::{Lease, Share};

/// Older samples are dropped.
const MAX_AGE: Duration = Duration::from_secs(300);
/// Several tabs add no more samples than one. With `MAX_AGE`, this bounds a series.
const MIN_INTERVAL: Duration = Duration::from_millis(1500);
/// Beyond this, the series with the oldest last sample is dropped.
const MAX_SERIES: usize = 500;
/// A session has so many also when its memory is short.
const MIN_SERIES: usize = 8;
const SERIES_BYTES: usize = 256 * size_of::<(Instant, Sample)>();

/// Values with their age in seconds, oldest first.
pub(crate) type Points = Vec<(f64, f64)>;

/// One measurement. Its kind decides how a series becomes points.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Sample {
    /// Shown as it is.
    Gauge(f64),
    /// The sum of `parts` counters, shown as its increase per second. Sums of different parts are not compared.
    Counter { total: f64, parts: usize },
}

#[derive(Debug)]
pub(crate) struct History {
    series: BTreeMap<String, VecDeque<(Instant, Sample)>>,
    lease: Lease,
}

impl History {
    pub(crate) fn new(memory: &Share) -> Self {
        Self { series: BTreeMap::new(), lease: memory.empty() }
    }

    /// Adds a sample to a series, and returns the series.
    pub(crate) fn record(&mut self, key: String, sample: Sample, now: Instant) -> Points {
        // Charts last as long as their session, so they leave most of the share to requests.
        let is_short = self.lease.share().used() > self.lease.share().limit() / 8;
        if self.series.len() >= if is_short { MIN_SERIES } else { MAX_SERIES }
            && !self.series.contains_key(&key)
            && let Some((stalest, _)) = self.series.iter().min_by_key(|(_, series)| series.back().map(|(at, _)| *at))
        {
            self.series.remove(&stalest.clone());
        }
        self.lease.resize((self.series.len() + 1) * SERIES_BYTES);

        let series = self.series.entry(key).or_default();
        series.retain(|(at, _)| now - *at <= MAX_AGE);
        match series.back_mut().filter(|(at, _)| now - *at < MIN_INTERVAL) {
            Some((_, last @ Sample::Gauge(_))) => *last = sample,
            Some(_) => {}
            None => series.push_back((now, sample)),
        }
        let previous = std::iter::once(None).chain(series.iter().copied().map(Some));
        let points = series.iter().zip(previous);
        points
            .filter_map(|(&(at, sample), previous)| Some(((now - at).as_secs_f64(), value(at, sample, previous)?)))
            .collect()
    }
}

/// The mean of the last ten points, or 0 without any.
pub(crate) fn mean(points: &Points) -> f64 {
    let last = &points[points.len().saturating_sub(10)..];
    last.iter().map(|(_, value)| value).sum::<f64>() / last.len().max(1) as f64
}

fn value(at: Instant, sample: Sample, previous: Option<(Instant, Sample)>) -> Option<f64> {
    match (sample, previous) {
        (Sample::Gauge(value), _) => Some(value),
        (Sample::Counter { total, parts }, Some((then, Sample::Counter { total: old_total, parts: old_parts }))) => {
            (parts == old_parts && total >= old_total).then(|| (total - old_total) / (at - then).as_secs_f64())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_ignores_resets_and_changes_of_the_partitions() {
        let (mut history, start) =
            (History::new(milena_memory::Budget::default().share(milena_memory::Use::HttpWrites)), Instant::now());
        let samples = [(0, 0.0, 1), (2, 10.0, 1), (4, 9000.0, 2), (6, 5.0, 2), (10, 9.0, 2)];
        let [.., points] = samples.map(|(second, total, parts)| {
            history.record(String::new(), Sample::Counter { total, parts }, start + Duration::from_secs(second))
        });
        assert_eq!(points, [(8.0, 5.0), (0.0, 1.0)]);
    }

    #[test]
    fn series_and_samples_are_bounded() {
        let (mut history, start) =
            (History::new(milena_memory::Budget::default().share(milena_memory::Use::HttpWrites)), Instant::now());
        for second in 0..1000 {
            for key in [second.to_string(), "kept".to_owned()] {
                history.record(key, Sample::Gauge(1.0), start + Duration::from_secs(second));
            }
        }
        assert_eq!((history.series.len(), history.series["kept"].len()), (MAX_SERIES, 150));
    }
}
