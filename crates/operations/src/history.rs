//! The rates of the last 24 hours, from the totals that Milena's brokers keep.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use milena_client::{Admin, Target};
use milena_protocol::messages::DescribeLogDirsRequest;
pub use milena_protocol::messages::describe_log_dirs_response::HistorySample as Totals;

/// The totals of the brokers that report them, the newest first.
#[derive(Debug, Clone, Default)]
pub struct History(pub BTreeMap<i32, Vec<Totals>>);

/// One of the totals.
pub type Figure = fn(&Totals) -> i64;

impl History {
    /// Leaves out the brokers that run Kafka or an earlier release, deny the request, or do not respond.
    pub async fn read(admin: &Admin, brokers: &[i32], span: Duration) -> Self {
        let history_ms = span.as_millis() as i64;
        let request = DescribeLogDirsRequest { topics: Some(Vec::new()), history_ms, ..Default::default() };
        let calls = brokers.iter().map(|&id| admin.client().call(Target::Broker(id), &request).once());
        let reads = Vec::from_iter(calls.map(|call| call.read(|response| Ok(response.history))));

        let reported = brokers.iter().zip(join_all(reads).await).filter_map(|(id, samples)| Some((*id, samples.ok()?)));
        Self(reported.filter(|(_, samples)| !samples.is_empty()).collect())
    }

    /// The broker that covers the shortest time, and that time in ms. Earlier sums lack its part.
    pub fn youngest(&self) -> Option<(i32, i64)> {
        self.0.iter().filter_map(|(id, samples)| Some((*id, samples.last()?.age_ms))).min_by_key(|(_, age)| *age)
    }

    /// The increase of a figure per second, over all brokers. Each point has its age in seconds, the oldest first.
    pub fn rates(&self, figure: Figure, span: Duration, points: u32) -> Vec<(f64, f64)> {
        self.series(span, points, |from, to| Some(self.increase(figure, from, to) * 1000.0 / (from - to)))
    }

    /// The increase of `sum` for each of `count`. Intervals without any have no point.
    pub fn means(&self, [sum, count]: [Figure; 2], span: Duration, points: u32) -> Vec<(f64, f64)> {
        self.series(span, points, |from, to| {
            let count = self.increase(count, from, to);
            (count > 0.0).then(|| self.increase(sum, from, to) / count)
        })
    }

    /// `value` gets the ages in ms at which an interval begins and ends.
    fn series(&self, span: Duration, points: u32, value: impl Fn(f64, f64) -> Option<f64>) -> Vec<(f64, f64)> {
        let step = span.as_millis() as f64 / f64::from(points);
        let reach = self.0.values().filter_map(|samples| samples.last()).map(|oldest| oldest.age_ms).max().unwrap_or(0);
        let reach = reach.min(span.as_millis() as i64) as f64;

        let mut series = Vec::new();
        for to in (0..points).rev().map(|index| f64::from(index) * step).filter(|to| *to < reach) {
            let from = reach.min(to + step);
            let Some(value) = value(from, to) else { continue };
            // With its beginning, even a single interval gives a line.
            if series.is_empty() {
                series.push((from / 1000.0, value));
            }
            series.push((to / 1000.0, value));
        }
        series
    }

    fn increase(&self, figure: Figure, from: f64, to: f64) -> f64 {
        self.0.values().map(|samples| (total_at(samples, figure, to) - total_at(samples, figure, from)).max(0.0)).sum()
    }
}

/// Interpolates between the samples around an age. Before the oldest, the total does not change.
fn total_at(samples: &[Totals], figure: Figure, age_ms: f64) -> f64 {
    let at = samples.partition_point(|sample| (sample.age_ms as f64) < age_ms).min(samples.len() - 1);
    let older = &samples[at];
    let newer = &samples[at.saturating_sub(1)];
    if older.age_ms <= newer.age_ms {
        return figure(older) as f64;
    }

    let share = (older.age_ms as f64 - age_ms).max(0.0) / (older.age_ms as f64 - newer.age_ms as f64);
    figure(older) as f64 + share * (figure(newer) as f64 - figure(older) as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Samples by their age in seconds and their bytes.
    fn samples(all: &[(i64, i64)]) -> Vec<Totals> {
        let sample = |&(age, bytes_in): &(i64, i64)| Totals { age_ms: age * 1000, bytes_in, ..Default::default() };
        all.iter().map(sample).collect()
    }

    #[test]
    fn brokers_are_added_up_and_a_restart_leaves_a_gap() {
        let mut history = History([(1, samples(&[(0, 900), (5, 850), (15, 750), (45, 450)]))].into());
        let rates = |history: &History| history.rates(|it| it.bytes_in, Duration::from_secs(40), 4);
        assert_eq!(rates(&history), [(40.0, 10.0), (30.0, 10.0), (20.0, 10.0), (10.0, 10.0), (0.0, 10.0)]);

        history.0.insert(2, samples(&[(0, 40), (10, 10), (15, 0)]));
        assert_eq!(rates(&history), [(40.0, 10.0), (30.0, 10.0), (20.0, 10.0), (10.0, 11.0), (0.0, 13.0)]);
        assert_eq!(history.youngest(), Some((2, 15_000)));

        history.0.remove(&1);
        assert_eq!(rates(&history), [(15.0, 2.0), (10.0, 2.0), (0.0, 3.0)]);
    }
}
