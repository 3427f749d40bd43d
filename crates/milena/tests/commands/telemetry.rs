//! Client telemetry: the protocol, which Kafka also serves without a receiver, and the pushed metrics.

use milena_testkit::batch::Codec;
use milena_testkit::client::RawClient;
use milena_testkit::{oracle, wire};

use super::monitoring::{await_metrics, monitored};
use super::*;

const MAX_BYTES: (&str, &str) = ("telemetry.max.bytes", "1000");

fn configure(client: &mut RawClient, name: &str, [metrics, interval, pattern]: [&str; 3]) {
    let configs = [("metrics", metrics), ("interval.ms", interval), ("match", pattern)];
    let configs = configs.map(|(name, value)| json!({"name": name, "value": value}));
    let request = json!({"resources": [{"resourceType": 16, "resourceName": name, "configs": configs}]});
    assert_eq!(client.call("IncrementalAlterConfigs", 1, &request).unwrap()["responses"][0]["errorCode"], 0);
    // It may reach the broker after the response.
    wait_until("the subscription", || {
        name == "other" || subscribe(client)["pushIntervalMs"] == interval.parse::<i32>().unwrap()
    });
}

fn subscribe(client: &mut RawClient) -> Value {
    client.call("GetTelemetrySubscriptions", 0, &json!({})).unwrap()
}

fn resubscribe(client: &mut RawClient, subscription: &Value) -> Value {
    client.call("GetTelemetrySubscriptions", 0, &json!({"clientInstanceId": subscription["clientInstanceId"]})).unwrap()
}

/// Returns the error code.
fn push(client: &mut RawClient, subscription: &Value, mut request: Value) -> Value {
    for key in ["clientInstanceId", "subscriptionId"] {
        request[key] = subscription[key].clone();
    }
    client.call("PushTelemetry", 0, &request).unwrap()["errorCode"].take()
}

fn check_protocol(server: &Server) {
    let client = &mut server.client().unwrap();
    client.call("ApiVersions", 3, &json!({"clientSoftwareName": "probe", "clientSoftwareVersion": "1.2"})).unwrap();
    let first = subscribe(client);
    let fields = ["requestedMetrics", "pushIntervalMs", "telemetryMaxBytes", "acceptedCompressionTypes"];
    assert_eq!(json!(fields.map(|key| &first[key])), json!([[], 300_000, 1000, [4, 3, 1, 2]]));
    assert_eq!(resubscribe(client, &first)["errorCode"], 89);
    assert_eq!([(); 2].map(|()| push(client, &first, json!({}))), [0, 89]);

    configure(client, "other", ["c", "100", "client_software_name=prob"]);
    configure(client, "own", ["a,b", "290000", "client_software_name=pro.*,client_source_address=127.0.0.1"]);
    assert_eq!(push(client, &first, json!({})), 117);
    let second = resubscribe(client, &first);
    assert_eq!(
        [&second["requestedMetrics"], &second["clientInstanceId"]],
        [&json!(["a", "b"]), &first["clientInstanceId"]]
    );
    assert_eq!([(); 2].map(|()| push(client, &second, json!({"terminating": true}))), [0, 42]);

    configure(client, "all", ["*", "280000", "client_software_version=1.2"]);
    for (request, error, next) in
        [(json!({"compressionType": 9}), 76, 0), (json!({"metrics": wire::base64(&[0; 1001])}), 118, 89)]
    {
        let subscription = subscribe(client);
        assert_eq!(subscription["requestedMetrics"], json!(["*"]));
        assert_eq!(push(client, &subscription, request), error);
        assert_eq!(resubscribe(client, &subscription)["errorCode"], next);
    }
    assert_eq!(client.call("PushTelemetry", 0, &json!({})).unwrap()["errorCode"], 42);
}

#[test]
fn clients_get_the_subscriptions_that_match_them() {
    check_protocol(&monitored(&[MAX_BYTES]).0);
}

#[test]
#[ignore = "needs Apache Kafka, which `cargo xtask oracle` fetches"]
fn apache_kafka_has_the_same_telemetry_protocol() {
    check_protocol(&Options::new(Kind::Kafka(oracle::libs())).set(MAX_BYTES.0, MAX_BYTES.1).start().unwrap());
}

#[test]
fn subscribed_metrics_are_exported_from_every_codec() {
    let field = |number: u8, bytes: &[u8]| [&[number << 3 | 2, bytes.len() as u8], bytes].concat();
    let gauge = field(5, &field(1, &[&[4 << 3 | 1][..], &3_f64.to_le_bytes()].concat()));
    let metrics =
        ["org.apache.kafka.a.b", "unwanted"].map(|name| field(2, &[field(1, name.as_bytes()), gauge.clone()].concat()));
    let payload = field(1, &field(2, &metrics.concat()));
    let (server, address) = monitored(&[MAX_BYTES]);
    let client = &mut server.client().unwrap();
    configure(client, "own", ["org.apache.kafka.a.", "290000", "client_id=.*"]);
    for (id, codec) in Codec::ALL.into_iter().enumerate() {
        for (payload, error) in [(&payload[..], 0), (&payload[..9], 87), (&[0; 1001], 118)] {
            let request = json!({"compressionType": id, "metrics": wire::base64(&codec.compress(payload).unwrap())});
            let subscription = subscribe(client);
            assert_eq!(push(client, &subscription, request), error, "{}", codec.name());
        }
    }
    assert!(!await_metrics(&address, &[("kafka_client_a_b user=ANONYMOUS", 15)]).contains("unwanted"));
}
