//! The broker's totals of the last 24 hours, for the console's charts. Its ticks are also the clock of the list of clients.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use milena_api::Policies;
use milena_api::clients::Clients;
use milena_peers::metadata_cache::MetadataCache;
use milena_protocol::messages::describe_log_dirs_response::HistorySample;
use milena_replica::metrics::Traffic;
use milena_replica::storage::Storage;
use milena_runtime::Task;
use parking_lot::Mutex;

const TICK: Duration = Duration::from_secs(5);
/// A sample is kept at every other tick.
const INTERVAL: Duration = Duration::from_secs(10);
const MAX_SAMPLES: usize = (Duration::from_hours(24).as_secs() / INTERVAL.as_secs()) as usize + 1;
/// A report has about this many samples at most, whatever time it covers.
const REPORTED_SAMPLES: u32 = 200;

const _: () = assert!(MAX_SAMPLES * size_of::<Sample>() < 1 << 20);

/// The totals at a time of the monotonic clock. Their `age_ms` is set in a report.
type Sample = (Duration, HistorySample);

pub(crate) struct History {
    storage: Arc<Storage>,
    metadata: Arc<MetadataCache>,
    policies: Arc<Policies>,
    started_at: Duration,
    /// Oldest first.
    samples: Mutex<VecDeque<Sample>>,
}

impl History {
    pub(crate) fn new(storage: &Arc<Storage>, metadata: &Arc<MetadataCache>, policies: &Arc<Policies>) -> Arc<Self> {
        Arc::new(Self {
            storage: Arc::clone(storage),
            metadata: Arc::clone(metadata),
            policies: Arc::clone(policies),
            started_at: storage.env().monotonic(),
            samples: Mutex::new(VecDeque::with_capacity(MAX_SAMPLES)),
        })
    }

    /// Takes the first sample before any client is served.
    pub(crate) fn start(self: &Arc<Self>) -> io::Result<Task> {
        self.tick();
        let history = Arc::clone(self);
        self.storage.env().spawn("history", |shutdown| async move {
            while shutdown.sleep(TICK).await {
                history.tick();
            }
        })
    }

    pub(crate) fn clients(&self) -> &Clients {
        &self.policies.clients
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.storage.env().monotonic().saturating_sub(self.started_at)
    }

    /// The totals now and at earlier times, back to `span` or to the broker's start.
    pub(crate) fn report(&self, span: Duration) -> Vec<HistorySample> {
        let samples = self.samples.lock();
        select(self.sample(), &samples, span)
    }

    fn tick(&self) {
        let now = self.storage.env().monotonic();
        let image = self.metadata.image();
        self.clients().tick(now, |id| image.topics().get_by_id(id).is_some());

        let mut samples = self.samples.lock();
        if samples.back().is_none_or(|(at, _)| now >= *at + INTERVAL) {
            if samples.len() == MAX_SAMPLES {
                samples.pop_front();
            }
            samples.push_back(self.sample());
        }
    }

    fn sample(&self) -> Sample {
        let traffic = self.storage.flusher().metrics.traffic();
        let count = |kind: Traffic| traffic[kind as usize].cast_signed();
        let [produce, fetch] = self.policies.requests.data_times();
        let totals = HistorySample {
            age_ms: 0,
            records_in: count(Traffic::MessagesIn),
            bytes_in: count(Traffic::BytesIn),
            bytes_out: count(Traffic::BytesOut),
            produces: produce.count().cast_signed(),
            produce_micros: produce.total().as_micros() as i64,
            fetches: fetch.count().cast_signed(),
            fetch_micros: fetch.total().as_micros() as i64,
        };
        (self.storage.env().monotonic(), totals)
    }
}

/// Thins the samples out, the newest first. They are running totals, so that loses only detail.
fn select((now, current): Sample, samples: &VecDeque<Sample>, span: Duration) -> Vec<HistorySample> {
    let mut selected = vec![current];
    let mut last_age = Duration::ZERO;
    for (index, (at, totals)) in samples.iter().enumerate().rev() {
        let age = now.saturating_sub(*at);
        let is_last = index == 0 || age >= span;
        if is_last || age >= last_age + span / REPORTED_SAMPLES {
            selected.push(HistorySample { age_ms: age.as_millis() as i64, ..totals.clone() });
            last_age = age;
        }
        if is_last {
            break;
        }
    }
    selected
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_covers_its_span_or_the_uptime_with_few_samples() {
        let sample = |at: Duration| (at, HistorySample { bytes_in: at.as_secs() as i64, ..Default::default() });
        for (count, span, oldest, most) in
            [(1, 300, 3, 2), (8641, 300, 303, 32), (8641, 86_400, 86_403, 202), (7, 3600, 63, 5)]
        {
            let samples = VecDeque::from_iter((0..count).map(|index| sample(INTERVAL * index)));
            let now = INTERVAL * (count - 1) + Duration::from_secs(3);
            let selected = select(sample(now), &samples, Duration::from_secs(span));

            assert_eq!((selected[0].age_ms, selected.last().unwrap().age_ms), (0, oldest * 1000));
            assert!(selected.len() <= most, "{} samples", selected.len());
            assert!(selected.iter().all(|it| it.bytes_in + it.age_ms / 1000 == now.as_secs() as i64));
        }
    }
}
