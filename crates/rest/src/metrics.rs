//! The proxy's metrics. Callers choose topics and paths, so neither is a label.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use milena_http::StatusCode;
use milena_metrics::{Collector, Counter, Distribution, Exposition, Histogram, Labels};
use parking_lot::Mutex;

/// What a listener has served. It exists before the [`Proxy`](crate::Proxy), while the node starts.
#[derive(Default)]
pub struct Metrics {
    responses: Mutex<BTreeMap<StatusCode, u64>>,
    produce_times: Histogram,
    written: Counter,
    failed: Counter,
    pub(crate) logins: AtomicUsize,
    pub(crate) buffer_bytes: AtomicUsize,
}

impl Metrics {
    pub(crate) fn responded(&self, status: StatusCode) {
        *self.responses.lock().entry(status).or_default() += 1;
    }

    pub(crate) fn produced(&self, written: usize, failed: usize, time: Duration) {
        self.written.add(written as u64);
        self.failed.add(failed as u64);
        self.produce_times.record(time, 1);
    }
}

impl Collector for Metrics {
    fn collect(&self, out: &mut Exposition) {
        let mut responses = self.responses.lock().clone();
        // An alert on their increase needs a first sample of 0.
        for status in [StatusCode::OK, StatusCode::SERVICE_UNAVAILABLE] {
            responses.entry(status).or_default();
        }
        let mut family = out.counter("milena_rest_responses_total", "Responses of the REST listener, by status.");
        for (status, count) in responses {
            family.sample(&Labels::new("status", status.as_u16()), count);
        }

        let mut family =
            out.counter("milena_rest_records_total", "Records that were sent for HTTP clients, by outcome.");
        family.sample(&Labels::new("outcome", "written"), self.written.get());
        family.sample(&Labels::new("outcome", "failed"), self.failed.get());

        let mut times = Distribution::default();
        times.include(&self.produce_times);
        let help = "Time from sending the records of an HTTP request until all have an outcome.";
        out.histogram("milena_rest_produce_seconds", help, &Labels::default(), &times);

        let help = "Memory for the records of HTTP requests in progress. At its limit, requests get status 503.";
        out.gauge("milena_rest_buffer_bytes", help).value(self.buffer_bytes.load(Ordering::Relaxed));
        let help = "Sets of credentials for which the REST listener has a client, of at most 64.";
        out.gauge("milena_rest_logins", help).value(self.logins.load(Ordering::Relaxed));
    }
}
