//! Converts OpenTelemetry's `MetricsData` to Prometheus samples. Kafka's clients send only gauges and sums, so the
//! messages here have only those fields.

use std::collections::BTreeMap;

use milena_metrics::{Exposition, Labels};
use prost::Message;

use super::attributes::{Attributes, KeyValue, MAX_TEXT_BYTES, Scope, sanitize};

/// No metric of the broker starts with this, so a client cannot forge one.
const PREFIX: &str = "kafka_client_";
/// The memory of a sample besides its text.
const SAMPLE_BYTES: usize = 128;

#[derive(Message)]
struct MetricsData {
    #[prost(message, repeated, tag = "1")]
    resources: Vec<ResourceMetrics>,
}

#[derive(Message)]
struct ResourceMetrics {
    #[prost(message, required, tag = "1")]
    resource: Resource,
    #[prost(message, repeated, tag = "2")]
    scopes: Vec<ScopeMetrics>,
}

#[derive(Message)]
struct Resource {
    #[prost(message, repeated, tag = "1")]
    attributes: Vec<KeyValue>,
}

#[derive(Message)]
struct ScopeMetrics {
    #[prost(message, optional, boxed, tag = "1")]
    scope: Option<Box<Scope>>,
    #[prost(message, repeated, tag = "2")]
    metrics: Vec<Metric>,
}

#[derive(Message)]
struct Metric {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, required, tag = "5")]
    gauge: Points,
    #[prost(message, required, tag = "7")]
    sum: Points,
}

#[derive(Message)]
struct Points {
    #[prost(message, repeated, tag = "1")]
    points: Vec<Point>,
}

#[derive(Message)]
struct Point {
    #[prost(double, optional, tag = "4")]
    double: Option<f64>,
    #[prost(sfixed64, optional, tag = "6")]
    integer: Option<i64>,
    #[prost(message, repeated, tag = "7")]
    attributes: Vec<KeyValue>,
}

/// The samples of one push.
#[derive(Default)]
pub(crate) struct Pushed {
    pub samples: BTreeMap<(String, Labels), f64>,
    /// Their memory.
    pub bytes: usize,
    /// The number of samples that exceeded a limit, or that a later one of the same series replaced.
    pub dropped: u64,
    /// Whether a sample has exceeded the memory limit, so that the others need no labels.
    pub is_full: bool,
}

impl Pushed {
    /// `labels` returns `None` if the attributes exceed a limit.
    fn add(
        &mut self,
        Metric { name, gauge, sum }: &Metric,
        labels: &dyn Fn(&Point) -> Option<Labels>,
        max_bytes: usize,
    ) {
        let name = PREFIX.to_owned() + &sanitize(name.strip_prefix("org.apache.kafka.").unwrap_or(name));
        for point in gauge.points.iter().chain(&sum.points) {
            let Some(value) = point.double.or(point.integer.map(|integer| integer as f64)) else { continue };
            if !self.is_full
                && name.len() <= MAX_TEXT_BYTES
                && let Some(labels) = labels(point)
            {
                let bytes = self.bytes + SAMPLE_BYTES + name.len() + labels.size();
                self.is_full = bytes > max_bytes;
                if !self.is_full {
                    self.bytes = bytes;
                    self.dropped += u64::from(self.samples.insert((name.clone(), labels), value).is_some());
                    continue;
                }
            }
            self.dropped += 1;
        }
    }

    /// The name decides the type, so that clients cannot disagree on it. KIP-714 names counters `*.total`.
    pub(crate) fn collect(&self, out: &mut Exposition) {
        for ((name, labels), value) in &self.samples {
            let family = if name.ends_with("_total") { Exposition::counter } else { Exposition::gauge };
            // `Debug` uses an exponent where `Display` would print hundreds of digits.
            family(out, name, "Pushed by a client.").sample(labels, format_args!("{value:?}"));
        }
    }
}

/// Decodes the wanted metrics, up to `max_bytes` of samples. Returns `None` if the payload is malformed.
pub(crate) fn decode(
    payload: &[u8],
    client: &Labels,
    is_wanted: &dyn Fn(&str) -> bool,
    max_bytes: usize,
) -> Option<Pushed> {
    let mut pushed = Pushed::default();
    for ResourceMetrics { resource, scopes } in MetricsData::decode(payload).ok()?.resources {
        let resource = Attributes::new(&resource.attributes);
        for ScopeMetrics { scope, metrics } in scopes {
            let scope = Attributes::of_scope(&scope.unwrap_or_default());
            let labels = |point: &Point| {
                Some(Attributes::new(&point.attributes)?.labels(client, resource.as_ref()?, scope.as_ref()?))
            };
            metrics.iter().filter(|it| is_wanted(&it.name)).for_each(|metric| pushed.add(metric, &labels, max_bytes));
        }
    }
    Some(pushed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload(name: &str, points: &[&[(&str, &str)]]) -> Vec<u8> {
        let attribute = |&(key, text): &(&str, &str)| KeyValue::text(key, text);
        let points = points.iter().map(|it| Point {
            double: None,
            integer: Some(7),
            attributes: it.iter().map(attribute).collect(),
        });
        let metrics =
            vec![Metric { name: name.into(), gauge: Points::default(), sum: Points { points: points.collect() } }];
        let resources = vec![ResourceMetrics {
            resource: Resource::default(),
            scopes: vec![ScopeMetrics { scope: None, metrics }],
        }];
        MetricsData { resources }.encode_to_vec()
    }

    #[test]
    fn a_client_cannot_forge_or_repeat_a_name_or_a_label() {
        let attributes =
            [("a.b", "1"), ("a-b", "2"), ("user", "x"), ("__name__", "up"), ("9", "x"), ("", "x"), ("e", "")];
        let (payload, client) = (payload("x 1\nup", &[&attributes, &attributes]), Labels::new("user", "u"));
        let pushed = decode(&payload, &client, &|_| true, 1000).unwrap();
        let renamed =
            ["exported_user", "key_", "key_9"].iter().fold(client.with("a_b", "2;1"), |it, name| it.with(name, "x"));
        assert_eq!(pushed.dropped, 1);
        assert_eq!(
            pushed.samples,
            [(("kafka_client_x_1_up".to_owned(), renamed.with("key___name__", "up")), 7.0)].into()
        );
        assert!(decode(&payload, &client, &|_| false, 1000).unwrap().samples.is_empty());
        assert!(decode(&payload[..20], &client, &|_| true, 1000).is_none());
    }

    #[test]
    fn samples_beyond_a_limit_are_dropped() {
        let payload = payload("m", &[&[("a", &"x".repeat(257))], &[("a", "x"); 17], &[("a", "1")], &[("a", "2")]]);
        let pushed = decode(&payload, &Labels::default(), &|_| true, 200).unwrap();
        assert_eq!((pushed.samples.len(), pushed.dropped), (1, 3));
    }
}
