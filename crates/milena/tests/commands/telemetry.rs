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
#[ignore = "needs Apache Kafka"]
fn apache_kafka_has_the_same_telemetry_protocol() {
    check_protocol(&Options::new(Kind::Kafka(oracle::jars().unwrap())).set(MAX_BYTES.0, MAX_BYTES.1).start().unwrap());
}

/// A Protobuf field of up to 16 KiB, with a length of two bytes.
fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    [&[number << 3 | 2, bytes.len() as u8 | 0x80, (bytes.len() >> 7) as u8], bytes].concat()
}

#[test]
fn attributes_of_every_type_and_level_distinguish_series() {
    let attribute = |number, value: &[u8]| field(number, &[field(1, b"a"), field(2, value)].concat());
    let double = |value: f64| [&[4 << 3 | 1][..], &value.to_le_bytes()].concat();
    let values = [
        (field(1, b"x"), "x"),
        (vec![2 << 3, 0], "false"),
        (vec![3 << 3, 0], "0"),
        ([&[3 << 3][..], &[0xff; 9], &[1]].concat(), "-1"),
        (double(0.5), "0.5"),
        (double(f64::NAN), "NaN"),
        (field(5, &[field(1, &[3 << 3, 7]), field(1, &field(1, b"y"))].concat()), r#"[7,\"y\"]"#),
        (field(6, &attribute(1, &[2 << 3, 1])), r#"{\"a\":true}"#),
        (field(7, &[0xff]), "/w=="),
    ];
    let points = values.each_ref().map(|(value, _)| field(1, &[double(1.0), attribute(7, value)].concat()));
    let metric = field(2, &[field(1, b"m"), field(5, &points.concat())].concat());
    let scopes = [1, 2].map(|id| field(1, &[field(1, b"library"), attribute(3, &[3 << 3, id])].concat()));
    let scopes = scopes.map(|scope| field(2, &[scope, metric.clone()].concat())).concat();
    let payload = [3, 4].map(|id| field(1, &[field(1, &attribute(1, &[3 << 3, id])), scopes.clone()].concat()));

    let (server, address) = monitored(&[]);
    let client = &mut server.client().unwrap();
    configure(client, "own", ["*", "290000", "client_id=.*"]);
    let subscription = subscribe(client);
    assert_eq!(push(client, &subscription, json!({"metrics": wire::base64(&payload.concat())})), 0);
    let metrics = await_metrics(&address, &[("milena_client_metrics_dropped_total", 0)]);
    assert_eq!(metrics.matches("\nkafka_client_m{").count(), 4 * values.len());
    for (_, text) in values {
        let labels = format!(r#",a="{text}",otel_scope_a="1",otel_scope_name="library",resource_a="3"}}"#);
        assert!(metrics.contains(&labels), "{labels}");
    }
}

#[test]
fn subscribed_metrics_are_exported_from_every_codec() {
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
