//! Client metrics, reported through the `metrics` crate. They are no-ops unless the program installs a recorder. Each
//! component creates its handles up front, so recording needs no lookup. Nothing is recorded per record.

use std::time::Duration;

use metrics::{Counter, Gauge, Histogram, counter, gauge, histogram};
use milena_rpc::ConnectionMetrics;

use crate::topic_partition::TopicPartition;

/// Builds a struct of metric handles. Each metric's name is the prefix followed by the field name.
macro_rules! register {
    ($name:ident, $prefix:literal, $client_id:ident, { $($field:ident: $register:ident,)* }) => {
        $name { $($field: $register!(concat!($prefix, stringify!($field)), "client_id" => $client_id.to_owned()),)* }
    };
}

/// Defines a struct of metric handles, and its constructor.
macro_rules! handles {
    ($(#[$doc:meta])* $name:ident, $prefix:literal { $($field:ident: $kind:ident $register:ident,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone)]
        pub(crate) struct $name {
            $(pub(crate) $field: $kind,)*
        }

        impl $name {
            pub(crate) fn new(client_id: &str) -> Self {
                register!(Self, $prefix, client_id, { $($field: $register,)* })
            }
        }
    };
}

/// Registers the metrics of a connection.
pub(crate) fn connection_metrics(client_id: &str) -> ConnectionMetrics {
    register!(ConnectionMetrics, "kafka_client_", client_id, {
        connection_creation_total: counter,
        connection_close_total: counter,
        request_total: counter,
        response_total: counter,
        outgoing_byte_total: counter,
        incoming_byte_total: counter,
        request_latency_ms: histogram,
        throttle_time_ms: histogram,
    })
}

handles! {
    /// Producer metrics.
    ProducerMetrics, "kafka_producer_" {
        record_send_total: Counter counter,
        record_retry_total: Counter counter,
        record_error_total: Counter counter,
        batch_split_total: Counter counter,
        buffer_exhausted_total: Counter counter,
        buffer_available_bytes: Gauge gauge,
        batch_size: Histogram histogram,
        records_per_request: Histogram histogram,
        compression_rate: Histogram histogram,
        record_queue_time_ms: Histogram histogram,
        produce_throttle_time_ms: Histogram histogram,
    }
}

handles! {
    /// Consumer metrics.
    ConsumerMetrics, "kafka_consumer_" {
        records_consumed_total: Counter counter,
        bytes_consumed_total: Counter counter,
        fetch_total: Counter counter,
        fetch_size: Histogram histogram,
        fetch_throttle_time_ms: Histogram histogram,
    }
}

/// A consumer's lag in a partition, in records. A gauge cannot be unregistered, so dropping this sets it to 0.
#[derive(Debug)]
pub(crate) struct Lag(Gauge);

impl Lag {
    pub(crate) fn new(client_id: &str, partition: &TopicPartition) -> Self {
        Self(gauge!(
            "kafka_consumer_records_lag",
            "client_id" => client_id.to_owned(),
            "topic" => partition.topic.to_string(),
            "partition" => partition.partition.to_string(),
        ))
    }

    pub(crate) fn set(&self, records: i64) {
        self.0.set(records as f64);
    }
}

impl Drop for Lag {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Converts a duration to milliseconds for a histogram.
pub(crate) fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// A recorder for tests. It captures the current thread's metrics while its guard lives.
#[cfg(test)]
pub(crate) mod recorded {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use metrics::{
        Counter, CounterFn, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString,
        Unit,
    };
    use parking_lot::Mutex;

    /// The recorded values, by metric name.
    #[derive(Debug, Default)]
    pub(crate) struct RecordedMetrics(Mutex<BTreeMap<String, Arc<Values>>>);

    #[derive(Debug, Default)]
    struct Values(Mutex<Vec<f64>>);

    impl RecordedMetrics {
        /// All values recorded for a metric, in order.
        pub(crate) fn values(&self, name: &str) -> Vec<f64> {
            self.0.lock().get(name).map(|values| values.0.lock().clone()).unwrap_or_default()
        }

        pub(crate) fn sum(&self, name: &str) -> f64 {
            self.values(name).iter().sum()
        }

        fn of(&self, key: &Key) -> Arc<Values> {
            assert_eq!(key.labels().next().map(|label| label.key()), Some("client_id"));
            Arc::clone(self.0.lock().entry(key.name().to_owned()).or_default())
        }
    }

    impl CounterFn for Values {
        fn increment(&self, value: u64) {
            self.0.lock().push(value as f64);
        }

        fn absolute(&self, _: u64) {
            unreachable!("no counter is set")
        }
    }

    impl GaugeFn for Values {
        fn increment(&self, _: f64) {
            unreachable!("gauges are set")
        }

        fn decrement(&self, _: f64) {
            unreachable!("gauges are set")
        }

        fn set(&self, value: f64) {
            self.0.lock().push(value);
        }
    }

    impl HistogramFn for Values {
        fn record(&self, value: f64) {
            self.0.lock().push(value);
        }
    }

    impl Recorder for RecordedMetrics {
        fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

        fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
            Counter::from_arc(self.of(key))
        }

        fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
            Gauge::from_arc(self.of(key))
        }

        fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
            Histogram::from_arc(self.of(key))
        }
    }
}
