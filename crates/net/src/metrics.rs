//! The metrics of listeners and reactors, and the measurements that travel with replies.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use milena_metrics::{Exposition, Histogram, Labels, Window};
use tokio::runtime::{Handle, RuntimeMetrics};
use tokio::time::Instant;

/// Measures the time until a reply is ready to send.
pub struct ReplyTimer {
    /// When the service began with the request.
    pub started: Instant,
    /// Gets the result.
    pub histogram: Arc<Histogram>,
    /// The number of requests that this one stands for.
    pub weight: u64,
}

impl ReplyTimer {
    #[cold]
    pub(crate) fn stop(self) {
        self.histogram.record(self.started.elapsed(), self.weight);
    }
}

/// The number of errors in some replies, by request type and error code.
#[derive(Debug, Default)]
pub struct ReplyErrors(pub BTreeMap<(i16, i16), u64>);

thread_local! {
    static SPARE_ERRORS: Cell<Option<Box<ReplyErrors>>> = const { Cell::new(None) };
}

impl ReplyErrors {
    /// No errors, in recycled memory if this thread has some.
    pub(crate) fn take() -> Box<Self> {
        SPARE_ERRORS.take().unwrap_or_default()
    }

    /// Keeps the memory and the recent keys, so that a repeated error does not allocate.
    #[cold]
    pub(crate) fn recycle(mut self: Box<Self>) {
        self.0.retain(|_, count| std::mem::take(count) > 0);
        SPARE_ERRORS.set(Some(self));
    }

    /// Adds the counts of `other`.
    #[cold]
    pub fn merge(&mut self, other: &Self) {
        other
            .0
            .iter()
            .filter(|(_, count)| **count > 0)
            .for_each(|(key, count)| *self.0.entry(*key).or_default() += count);
    }
}

/// An event that is counted for each listener.
#[derive(Debug, Clone, Copy)]
pub enum ConnectionEvent {
    /// A connection was admitted.
    Created,
    /// A connection has ended.
    Closed,
    /// A client has completed SASL, or TLS on a listener without SASL.
    Authenticated,
    /// TLS or SASL has failed.
    AuthenticationFailed,
    /// A client has renewed its SASL session.
    Reauthenticated,
    /// A client has not renewed its SASL session.
    ReauthenticationFailed,
}

/// In the order of [`ConnectionEvent`].
pub(crate) const EVENTS: [(&str, &str); 6] = [
    ("connection_creation", "Connections accepted."),
    ("connection_close", "Connections closed."),
    ("successful_authentication", "Successful authentications."),
    ("failed_authentication", "Failed TLS handshakes and SASL exchanges."),
    ("successful_reauthentication", "Renewed SASL sessions."),
    ("failed_reauthentication", "SASL sessions that expired or failed to renew."),
];

pub(crate) fn collect_listener(name: &str, open: usize, events: &[u64; EVENTS.len()], out: &mut Exposition) {
    let labels = Labels::new("listener", name);
    out.gauge("kafka_server_socket_server_metrics_connection_count", "Open connections.").sample(&labels, open);
    for ((event, help), count) in EVENTS.iter().zip(events) {
        out.counter(&format!("kafka_server_socket_server_metrics_{event}_total"), help).sample(&labels, count);
    }
}

/// How busy the reactors of a server are. Their runtimes measure that anyway.
#[derive(Default)]
pub(crate) struct ReactorLoad {
    reactors: Vec<(Instant, RuntimeMetrics)>,
    /// The busy time and the total time.
    window: Window<(Duration, Duration)>,
    /// The average idle time at the last scrape.
    idle: Duration,
}

impl ReactorLoad {
    pub(crate) fn add(&mut self, runtime: &Handle) {
        self.reactors.push((Instant::now(), runtime.metrics()));
    }

    /// The time that all reactors together have worked.
    pub(crate) fn busy(&self) -> Duration {
        self.reactors.iter().map(|(_, runtime)| runtime.worker_total_busy_duration(0)).sum()
    }

    pub(crate) fn collect(&mut self, out: &mut Exposition) {
        let (mut busy, mut total) = (Duration::ZERO, Duration::ZERO);
        let mut family =
            out.counter("milena_reactor_busy_seconds_total", "Time that a network thread did not wait for work.");
        for (index, (started, runtime)) in self.reactors.iter().enumerate() {
            let own = runtime.worker_total_busy_duration(0);
            family.sample(&Labels::new("reactor", index), own.as_secs_f64());
            (busy, total) = (busy + own, total + started.elapsed());
        }
        // A runtime reports its work late, and a counter must not fall.
        self.idle = self.idle.max(total.saturating_sub(busy) / self.reactors.len().max(1) as u32);
        let name = "kafka_server_kafkarequesthandlerpool_requesthandleravgidlepercent_total";
        out.counter(name, "Average idle time of the network threads, in ns.").value(self.idle.as_nanos());
        let before = self.window.advance(out.now, &(busy, total));
        let idle = (1.0 - (busy - before.0).div_duration_f64(total - before.1)).clamp(0.0, 1.0);
        // A reactor is both of Kafka's kinds of thread.
        for name in [
            "kafka_network_socketserver_networkprocessoravgidlepercent",
            "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent",
        ] {
            out.gauge(name, "Recent idle share of the network threads, from 0 to 1.").value(idle);
        }
    }
}
