//! The metric handles of a connection. The caller registers them, and so chooses their names and labels.

use std::ops::Deref;
use std::time::Duration;

use metrics::{Counter, Histogram};

/// The metrics that a connection records.
#[derive(Debug, Clone)]
pub struct ConnectionMetrics {
    /// Connections that completed the handshake.
    pub connection_creation_total: Counter,
    /// Connections that closed after the handshake.
    pub connection_close_total: Counter,
    /// Requests sent, without the handshake.
    pub request_total: Counter,
    /// Responses received, without the handshake.
    pub response_total: Counter,
    /// Bytes written to the stream.
    pub outgoing_byte_total: Counter,
    /// Bytes read from the stream.
    pub incoming_byte_total: Counter,
    /// The time from dequeuing a request to receiving its response.
    pub request_latency_ms: Histogram,
    /// The throttle times of throttled responses.
    pub throttle_time_ms: Histogram,
}

impl ConnectionMetrics {
    /// Handles that record nothing.
    pub fn noop() -> Self {
        Self {
            connection_creation_total: Counter::noop(),
            connection_close_total: Counter::noop(),
            request_total: Counter::noop(),
            response_total: Counter::noop(),
            outgoing_byte_total: Counter::noop(),
            incoming_byte_total: Counter::noop(),
            request_latency_ms: Histogram::noop(),
            throttle_time_ms: Histogram::noop(),
        }
    }
}

/// Counts a connection's creation and, on drop, its close.
#[derive(Debug)]
pub(crate) struct MetricsGuard(ConnectionMetrics);

impl MetricsGuard {
    pub(crate) fn new(metrics: ConnectionMetrics) -> Self {
        metrics.connection_creation_total.increment(1);
        Self(metrics)
    }
}

impl Drop for MetricsGuard {
    fn drop(&mut self) {
        self.0.connection_close_total.increment(1);
    }
}

impl Deref for MetricsGuard {
    type Target = ConnectionMetrics;

    fn deref(&self) -> &ConnectionMetrics {
        &self.0
    }
}

/// Converts a duration to milliseconds for a histogram.
pub(crate) fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
