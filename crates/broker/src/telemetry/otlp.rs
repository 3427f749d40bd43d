//! Converts OpenTelemetry's `MetricsData` to Prometheus samples. Kafka's clients send only gauges and sums with string
//! attributes, so the messages here have only those fields.

use std::collections::BTreeMap;

use milena_metrics::{Exposition, Labels};
use prost::Message;

/// No metric of the broker starts with this, so a client cannot forge one.
const PREFIX: &str = "kafka_client_";
/// Labels that the broker or Prometheus sets.
const RESERVED_LABELS: [&str; 8] =
    ["client_id", "client_instance_id", "user", "node", "job", "instance", "le", "quantile"];
/// Limit on the attributes of a resource, and on those of a data point.
const MAX_ATTRIBUTES: usize = 16;
/// Limit on a name or a label's value.
const MAX_TEXT_BYTES: usize = 256;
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

#[derive(Message)]
struct KeyValue {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, required, tag = "2")]
    value: AnyValue,
}

#[derive(Message)]
struct AnyValue {
    #[prost(string, tag = "1")]
    text: String,
}

/// The samples of one push.
#[derive(Default)]
pub(super) struct Pushed {
    pub samples: BTreeMap<(String, Labels), f64>,
    /// Their memory.
    pub bytes: usize,
    /// The number of samples that exceeded a limit.
    pub dropped: u64,
}

impl Pushed {
    /// The name decides the type, so that clients cannot disagree on it. KIP-714 names counters `*.total`.
    pub(super) fn collect(&self, out: &mut Exposition) {
        for ((name, labels), value) in &self.samples {
            let family = if name.ends_with("_total") { Exposition::counter } else { Exposition::gauge };
            // `Debug` uses an exponent where `Display` would print hundreds of digits.
            family(out, name, "Pushed by a client.").sample(labels, format_args!("{value:?}"));
        }
    }
}

/// Decodes the wanted metrics, up to `max_bytes` of samples. Returns `None` if the payload is malformed.
pub(super) fn decode(
    payload: &[u8],
    client: &Labels,
    is_wanted: &dyn Fn(&str) -> bool,
    max_bytes: usize,
) -> Option<Pushed> {
    let (mut pushed, mut is_full) = (Pushed::default(), false);
    for ResourceMetrics { resource, scopes } in MetricsData::decode(payload).ok()?.resources {
        for Metric { name, gauge, sum } in scopes.iter().flat_map(|it| &it.metrics).filter(|it| is_wanted(&it.name)) {
            let name = PREFIX.to_owned() + &sanitize(name.strip_prefix("org.apache.kafka.").unwrap_or(name));
            for point in gauge.points.iter().chain(&sum.points) {
                let Some(value) = point.double.or(point.integer.map(|integer| integer as f64)) else { continue };
                if !is_full
                    && name.len() <= MAX_TEXT_BYTES
                    && let Some(labels) = labels(client, [&resource.attributes, &point.attributes])
                {
                    let bytes = pushed.bytes + SAMPLE_BYTES + name.len() + labels.size();
                    is_full = bytes > max_bytes;
                    if !is_full {
                        pushed.bytes = bytes;
                        pushed.samples.insert((name.clone(), labels), value);
                        continue;
                    }
                }
                pushed.dropped += 1;
            }
        }
    }
    Some(pushed)
}

/// Returns `None` if the attributes exceed a limit.
fn labels(client: &Labels, lists: [&[KeyValue]; 2]) -> Option<Labels> {
    let is_long = |it: &KeyValue| it.key.len().max(it.value.text.len()) > MAX_TEXT_BYTES;
    if lists.iter().any(|list| list.len() > MAX_ATTRIBUTES || list.iter().any(is_long)) {
        return None;
    }
    let mut distinct: BTreeMap<_, _> =
        lists.into_iter().flatten().map(|it| (sanitize(&it.key), &it.value.text)).collect();
    // Prometheus treats an empty label as a missing one.
    distinct.retain(|name, value| {
        name.starts_with(char::is_alphabetic) && !RESERVED_LABELS.contains(&&**name) && !value.is_empty()
    });
    Some(distinct.iter().fold(client.clone(), |labels, (name, value)| labels.with(name, value)))
}

fn sanitize(name: &str) -> String {
    name.replace(|c: char| !c.is_ascii_alphanumeric(), "_")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload(name: &str, points: &[&[(&str, &str)]]) -> Vec<u8> {
        let attribute =
            |&(key, text): &(&str, &str)| KeyValue { key: key.into(), value: AnyValue { text: text.into() } };
        let points = points.iter().map(|it| Point {
            double: None,
            integer: Some(7),
            attributes: it.iter().map(attribute).collect(),
        });
        let metrics =
            vec![Metric { name: name.into(), gauge: Points::default(), sum: Points { points: points.collect() } }];
        let resources = vec![ResourceMetrics { resource: Resource::default(), scopes: vec![ScopeMetrics { metrics }] }];
        MetricsData { resources }.encode_to_vec()
    }

    #[test]
    fn a_client_cannot_forge_or_repeat_a_name_or_a_label() {
        let attributes =
            [("a.b", "1"), ("a-b", "2"), ("user", "x"), ("__name__", "up"), ("9", "x"), ("", "x"), ("e", "")];
        let (payload, client) = (payload("x 1\nup", &[&attributes, &[("a_b", "2")]]), Labels::new("user", "u"));
        let pushed = decode(&payload, &client, &|_| true, 1000).unwrap();
        assert_eq!(pushed.samples, [(("kafka_client_x_1_up".to_owned(), client.with("a_b", 2)), 7.0)].into());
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
