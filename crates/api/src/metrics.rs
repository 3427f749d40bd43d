//! Requests, errors and latency by API. Each reactor has its own counters, and a scrape adds them up.
//!
//! Reading the clock for every request would cost a twentieth of a small one, so a busy API is sampled. A timed request
//! stands for those since the previous one.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use milena_metrics::{Counter, Distribution, Exposition, Histogram, Labels, Window};
use milena_net::{Replies, ReplyErrors, ReplyTimer};
use milena_protocol::{ApiKey, ErrorCode};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::registry::ListenerKind;
use crate::session::Session;

/// Above every API key.
const SLOTS: usize = 128;
/// The slot for the Fetch requests of replicas.
const FOLLOWER_FETCH: usize = SLOTS - 1;
/// Above every API version.
const VERSIONS: usize = 32;
/// An API is busy while its samples are less than this apart.
const BUSY_INTERVAL: Duration = Duration::from_millis(250);
/// Limit on the requests between two samples. One in 13 does not keep step with a client's usual cycles.
const MAX_SKIPPED: u64 = 12;

/// The request metrics of a node.
#[derive(Default)]
pub struct RequestMetrics {
    /// By whether the reactor is the controller's, and its index.
    reactors: Mutex<BTreeMap<(bool, usize), Arc<ReactorMetrics>>>,
    pub(crate) errors: Mutex<ReplyErrors>,
    pub(crate) rejected: Counter,
    /// Of the total time and the local time.
    windows: Mutex<BTreeMap<&'static str, Box<[Window<Distribution>; 2]>>>,
}

/// The requests of one API since the start.
#[derive(Default)]
pub struct RequestTotals {
    by_version: [u64; VERSIONS],
    /// The time until the response was ready.
    pub total_time: Distribution,
    /// The time until the handler returned, which it does before it waits.
    pub local_time: Distribution,
}

/// Only its reactor writes the counts.
pub(crate) struct ReactorMetrics([OnceLock<Box<ApiMetrics>>; SLOTS]);

#[derive(Default)]
#[repr(align(64))]
pub(crate) struct ApiMetrics {
    by_version: [Counter; VERSIONS],
    /// The requests since the last sample.
    skipped: AtomicU64,
    to_skip: AtomicU64,
    last_sample: Mutex<Option<Instant>>,
    total_time: Arc<Histogram>,
    local_time: Histogram,
}

impl ReactorMetrics {
    /// The counters for a request. A Fetch has its final ones only after its handler has run.
    #[inline]
    pub(crate) fn of(&self, key: ApiKey, session: &Session) -> &ApiMetrics {
        let is_follower = key == ApiKey::FETCH && session.is_replica.load(Relaxed);
        self.0[if is_follower { FOLLOWER_FETCH } else { key.0 as usize % SLOTS }].get_or_init(Box::default)
    }
}

impl ApiMetrics {
    /// The time, if the next `requests`, which are served together, are a sample.
    #[inline]
    pub(crate) fn begin(&self, requests: u64) -> Option<Instant> {
        (self.skipped.load(Relaxed) + requests > self.to_skip.load(Relaxed)).then(Instant::now)
    }

    /// Counts requests that a handler has served together.
    #[inline]
    pub(crate) fn end(&self, version: i16, requests: u64, started: Option<Instant>, replies: &mut Replies<'_>) {
        self.by_version[version as usize % VERSIONS].add_exclusive(requests);
        self.skipped.store(self.skipped.load(Relaxed) + requests, Relaxed);
        if let Some(started) = started {
            self.sample(started, replies);
        }
    }

    #[cold]
    fn sample(&self, started: Instant, replies: &mut Replies<'_>) {
        let is_busy = self.last_sample.lock().replace(started).is_some_and(|last| started - last < BUSY_INTERVAL);
        let (to_skip, weight) = (self.to_skip.load(Relaxed), self.skipped.swap(0, Relaxed));
        self.to_skip.store(if is_busy { (to_skip + 1).min(MAX_SKIPPED) } else { 0 }, Relaxed);
        self.local_time.record(started.elapsed(), weight);
        replies.time(ReplyTimer { started, histogram: Arc::clone(&self.total_time), weight });
    }
}

impl RequestMetrics {
    pub(crate) fn reactor(&self, listener: ListenerKind, index: usize) -> Arc<ReactorMetrics> {
        let new = || Arc::new(ReactorMetrics([const { OnceLock::new() }; SLOTS]));
        Arc::clone(self.reactors.lock().entry((listener == ListenerKind::Controller, index)).or_insert_with(new))
    }

    /// The total time of Produce requests, and the local time of consumers' Fetch requests. This allocates nothing.
    pub fn data_times(&self) -> [Distribution; 2] {
        let [mut produce, mut fetch] = <[Distribution; 2]>::default();
        for (_, reactor) in self.reactors.lock().iter().filter(|((is_controller, _), _)| !is_controller) {
            if let Some(api) = reactor.0[ApiKey::PRODUCE.0 as usize].get() {
                api.to_skip.store(0, Relaxed);
                produce.include(&api.total_time);
            }
            if let Some(api) = reactor.0[ApiKey::FETCH.0 as usize].get() {
                api.to_skip.store(0, Relaxed);
                fetch.include(&api.local_time);
            }
        }
        [produce, fetch]
    }

    /// The APIs that have been used, by name. As in Kafka, a Fetch also counts as FetchConsumer or FetchFollower.
    pub fn totals(&self) -> BTreeMap<&'static str, RequestTotals> {
        let mut totals = BTreeMap::<_, RequestTotals>::new();
        let reactors = self.reactors.lock().clone();
        let apis = reactors.iter().flat_map(|((is_controller, _), reactor)| {
            reactor.0.iter().enumerate().filter_map(|(slot, api)| Some((*is_controller, slot, api.get()?)))
        });
        for (is_controller, slot, api) in apis.filter(|(.., api)| api.by_version.iter().any(|count| count.get() > 0)) {
            // Without a clock, a reactor cannot notice that a burst has ended.
            api.to_skip.store(0, Relaxed);
            let names: &[&'static str] = match ApiKey(slot as i16) {
                _ if slot == FOLLOWER_FETCH => &["Fetch", "FetchFollower"],
                ApiKey::FETCH if is_controller => &["Fetch", "FetchFollower"],
                ApiKey::FETCH => &["Fetch", "FetchConsumer"],
                key => &[key.name()],
            };
            for name in names {
                let sum = totals.entry(*name).or_default();
                sum.by_version.iter_mut().zip(&api.by_version).for_each(|(sum, count)| *sum += count.get());
                sum.total_time.include(&api.total_time);
                sum.local_time.include(&api.local_time);
            }
        }
        totals
    }

    pub(crate) fn collect(&self, out: &mut Exposition) {
        let mut windows = self.windows.lock();
        for (name, sum) in self.totals() {
            let (labels, [total, local]) = (Labels::new("request", name), &mut **windows.entry(name).or_default());
            let mut requests = out.counter("kafka_network_requestmetrics_requests_total", "Requests received.");
            for (version, count) in sum.by_version.iter().enumerate().filter(|(_, count)| **count > 0) {
                requests.sample(&labels.with("version", version), count);
            }
            let help = "Time until the response is ready.";
            out.histogram("milena_request_duration_seconds", help, &labels, &sum.total_time);
            out.summary("kafka_network_requestmetrics_totaltimems", help, &labels, &sum.total_time, total);
            let help = "Time until the response is ready or deferred.";
            out.summary("kafka_network_requestmetrics_localtimems", help, &labels, &sum.local_time, local);
        }
        let errors = self.errors.lock().0.clone();
        let mut family = out.counter("kafka_network_requestmetrics_errors_total", "Error codes in responses.");
        for (&(key, code), count) in &errors {
            family.sample(&Labels::new("request", ApiKey(key).name()).with("error", ErrorCode(code).name()), count);
        }
        for (api, name) in [
            (ApiKey::PRODUCE, "kafka_server_brokertopicmetrics_failedproducerequests_total"),
            (ApiKey::FETCH, "kafka_server_brokertopicmetrics_failedfetchrequests_total"),
        ] {
            let failures = errors.iter().filter(|((key, code), _)| *key == api.0 && is_failure(ErrorCode(*code)));
            out.counter(name, "Partitions that failed in a request.").value(failures.map(|it| it.1).sum::<u64>());
        }
        out.counter("milena_requests_rejected_total", "Requests that closed their connection.")
            .value(self.rejected.get());
    }
}

/// Whether this is an error other than those that clients get in normal operation, and correct themselves.
#[inline]
pub fn is_failure(code: ErrorCode) -> bool {
    !matches!(
        code,
        ErrorCode::NONE
            | ErrorCode::NOT_LEADER_OR_FOLLOWER
            | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
            | ErrorCode::UNKNOWN_TOPIC_ID
            | ErrorCode::UNKNOWN_LEADER_EPOCH
            | ErrorCode::FENCED_LEADER_EPOCH
            | ErrorCode::OFFSET_OUT_OF_RANGE
            | ErrorCode::FETCH_SESSION_ID_NOT_FOUND
            | ErrorCode::INVALID_FETCH_SESSION_EPOCH
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pipelined_requests_do_not_exceed_the_limit_between_samples() {
        let metrics = ApiMetrics { skipped: 2.into(), to_skip: MAX_SKIPPED.into(), ..Default::default() };
        assert_eq!([1, 10, 11, 64].map(|requests| metrics.begin(requests).is_some()), [false, false, true, true]);
    }

    #[test]
    fn every_api_and_version_has_a_counter() {
        assert!(
            milena_protocol::apis()
                .all(|api| api.key.0 < FOLLOWER_FETCH as i16 && api.stable_max() + 1 < VERSIONS as i16)
        );
    }
}
