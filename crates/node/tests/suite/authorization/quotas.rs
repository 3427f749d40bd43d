//! Client quotas. The windows last an hour, so that no usage expires during a test: a rate of 1 allows 36,000 at once.

use std::time::{Duration, Instant};

use milena_testkit::batch::{Batch, Record};
use milena_testkit::client::Event;
use milena_testkit::requests::{Fetch, Produce};

use super::*;
use crate::common::requests::create_topic;

const PRODUCE: &str = "producer_byte_rate";
/// From the highest precedence to the lowest. A part without a name is the default.
const ENTITIES: [&str; 8] = [
    "user=alice,client-id=a",
    "user=alice,client-id",
    "user=alice",
    "user,client-id=a",
    "user,client-id",
    "user",
    "client-id=a",
    "client-id",
];

fn start() -> (Node, Secured, String) {
    let (node, server) = Secured::start(&["quota.window.size.seconds=3600", "authorizer.class.name="]);
    let id = create_topic(&mut server.admin(), "q", 1, &[]);
    (node, server, id)
}

/// A value of 0 removes the quota.
pub(super) fn set(server: &Secured, entity: &str, key: &str, value: f64) {
    let parts = entity
        .split(',')
        .map(|part| json!({"entityType": part.split('=').next(), "entityName": part.split('=').nth(1)}));
    let entry =
        json!({"entity": parts.collect::<Vec<_>>(), "ops": [{"key": key, "value": value, "remove": value == 0.0}]});
    let response =
        RawClient::connect(server.quorum).unwrap().call("AlterClientQuotas", 1, &json!({"entries": [entry]}));
    assert_eq!(response.unwrap()["entries"][0]["errorCode"], 0);
}

fn produce_frame(client_id: &str, bytes: usize) -> Vec<u8> {
    let batch = Batch::new(0, vec![Record::text(0, 0, "k", &"v".repeat(bytes))]).build();
    wire::framed(&wire::request("Produce", 9, 0, Some(client_id), &Produce::new("q", 0, &batch).body()).unwrap())
}

/// The throttle time of a Produce response, which must report success.
fn produced(client: &mut RawClient) -> u64 {
    let response = client.receive("Produce", 9, 0).unwrap();
    assert_eq!(response["responses"][0]["partitionResponses"][0]["errorCode"], 0);
    response["throttleTimeMs"].as_u64().unwrap()
}

fn is_throttled(server: &Secured, user: &str, client_id: &str, bytes: usize) -> bool {
    let mut client = login(server.broker, user);
    client.send_bytes(&produce_frame(client_id, bytes)).unwrap();
    produced(&mut client) > 0
}

fn assert_muted(client: &mut RawClient) {
    client.send("ApiVersions", 0, &json!({})).unwrap();
    assert_eq!(client.next_event(Duration::from_millis(100)).unwrap(), Event::Silent);
}

#[test]
fn the_most_specific_entity_with_the_key_applies_whether_it_is_higher_or_lower() {
    let (_node, server, _) = start();
    set(&server, ENTITIES[0], "consumer_byte_rate", 1e9);
    for (rank, entity) in ENTITIES.iter().enumerate() {
        for (own, others) in [(1.0, 1e9), (1e9, 1.0)] {
            ENTITIES[rank + 1..].iter().for_each(|entity| set(&server, entity, PRODUCE, others));
            set(&server, entity, PRODUCE, own);
            assert_eq!(is_throttled(&server, "alice", "a", 50_000), own < others, "{entity}");
        }
        set(&server, entity, PRODUCE, 0.0);
    }
}

#[test]
fn usage_is_shared_by_the_parts_that_the_entity_has() {
    let (_node, server, _) = start();
    for (entity, expected) in
        [("user,client-id", [true, false, false]), ("user", [true, true, false]), ("client-id", [true, false, true])]
    {
        set(&server, entity, PRODUCE, 1.0);
        assert!(is_throttled(&server, "alice", "a", 50_000));
        let throttled =
            [("alice", "a"), ("alice", "b"), ("bob", "a")].map(|(user, id)| is_throttled(&server, user, id, 1));
        assert_eq!(throttled, expected, "{entity}");
        set(&server, entity, PRODUCE, 0.0);
    }
}

#[test]
fn pipelined_writes_wait_for_the_throttle_time_of_a_quota_that_was_set_meanwhile() {
    let (_node, server) = Secured::start(&["authorizer.class.name="]);
    create_topic(&mut server.admin(), "q", 1, &[]);
    let (mut alice, frame) = (login(server.broker, "alice"), produce_frame("a", 10_100));
    set(&server, "user", PRODUCE, 1000.0);
    let sent = Instant::now();
    alice.send_bytes(&frame.repeat(2)).unwrap();
    // One ms for each byte beyond ten seconds' worth.
    let throttle_ms = frame.len() as u64 - 4 - 10_000;
    assert_eq!(produced(&mut alice), throttle_ms);
    produced(&mut alice);
    assert!(sent.elapsed() >= Duration::from_millis(throttle_ms));
}

#[test]
fn a_throttled_fetch_is_empty_and_keeps_its_session_and_followers_are_exempt() {
    let (_node, server, id) = start();
    (0..3).for_each(|_| assert!(!is_throttled(&server, "bob", "b", 20_000)));
    set(&server, "user", "consumer_byte_rate", 1.0);
    let (mut alice, mut request) = (login(server.broker, "alice"), Fetch::new("q", 0, 0).topic_id(&id).body());
    request["sessionEpoch"] = 0.into();
    let first = alice.call("Fetch", 13, &request).unwrap();
    let records = wire::from_base64(first["responses"][0]["partitions"][0]["records"].as_str().unwrap()).unwrap();
    assert!((20_000..=36_000).contains(&records.len()) && first["throttleTimeMs"] == 0);
    let next = |epoch| json!({"sessionId": first["sessionId"], "sessionEpoch": epoch});
    let second = alice.call("Fetch", 13, &next(1)).unwrap();
    assert_eq!((&second["responses"], &second["sessionId"]), (&json!([]), &first["sessionId"]));
    assert_ne!(second["throttleTimeMs"], 0);
    assert_muted(&mut alice);
    set(&server, "user", "consumer_byte_rate", 1e9);
    set(&server, "user", "request_percentage", 1e-12);
    let fetch = |request: &Value| login(server.broker, "alice").call("Fetch", 13, request).unwrap();
    assert_eq!(fetch(&next(2))["responses"][0]["partitions"][0]["highWatermark"], 3);
    assert_ne!(fetch(&request)["throttleTimeMs"], 0);
    request["replicaId"] = 2.into();
    assert_eq!(fetch(&request)["throttleTimeMs"], 0);
}

#[test]
fn the_request_quota_changes_only_the_throttle_time_in_every_api_and_version() {
    let (_node, server) = Secured::start(&["quota.window.size.seconds=3600"]);
    let cases = matrix::prepare(&server);
    set(&server, "user=alice", "request_percentage", 1e-12);
    login(server.broker, "alice").call("Metadata", 12, &json!({})).unwrap();
    let exempt = ["ApiVersions", "SaslHandshake", "SaslAuthenticate", "WriteTxnMarkers", "Fetch"];
    for api in milena_broker::apis().into_iter().filter(|api| !exempt.contains(&api.key.name())) {
        let name = api.key.name();
        let body = cases.iter().find(|case| case.api == name).map_or(&Value::Null, |case| &case.body);
        for version in api.versions {
            let [mut expected, throttled] =
                ["bob", "alice"].map(|user| login(server.broker, user).call(name, version, body).unwrap());
            for random in ["clientInstanceId", "subscriptionId"] {
                expected.get_mut(random).into_iter().for_each(|id| *id = throttled[random].clone());
            }
            expected.get_mut("throttleTimeMs").into_iter().for_each(|time| *time = 3_600_000.into());
            assert_eq!(throttled.to_string(), expected.to_string().replace("bob", "alice"), "{name} v{version}");
        }
    }
}

#[test]
fn an_overdrawn_mutation_quota_rejects_new_clients_and_throttles_old_ones() {
    let (_node, server, _) = start();
    set(&server, "user", "controller_mutation_rate", 1e-4);
    let create = |name| json!({"topics": [{"name": name, "numPartitions": 2, "replicationFactor": 1}]});
    let grow = json!({"topics": [{"name": "a", "count": 3, "assignments": null}], "timeoutMs": 30_000});
    let delete = json!({"topicNames": ["a"], "timeoutMs": 30_000});
    assert_eq!(login(server.broker, "alice").call("CreateTopics", 7, &create("a")).unwrap()["throttleTimeMs"], 0);
    for (api, strict, body, results) in [
        ("CreateTopics", 6, create("b"), "topics"),
        ("CreatePartitions", 3, grow, "results"),
        ("DeleteTopics", 5, delete, "responses"),
    ] {
        for (listener, version, code) in
            [(server.controller, strict, 89), (server.broker, strict, 89), (server.broker, strict - 1, 0)]
        {
            let mut alice = login(listener, "alice");
            let response = alice.call(api, version, &body).unwrap();
            assert!(response[results][0]["errorCode"] == code && response["throttleTimeMs"] != 0, "{response}");
            assert_muted(&mut alice);
        }
    }
    create_topic(&mut login(server.broker, "alice"), "__consumer_offsets", 1, &[]);
    create_topic(&mut login(server.broker, "bob"), "c", 1, &[]);
}

#[test]
fn connections_beyond_the_rate_of_their_address_are_closed() {
    let (_node, server) = Secured::start(&[]);
    let connects = || server.admin().call("ApiVersions", 0, &json!({})).is_ok();
    set(&server, "ip=127.0.0.8", "connection_creation_rate", 1.0);
    assert!((0..30).all(|_| connects()));
    set(&server, "ip", "connection_creation_rate", 1.0);
    wait_until("a closed connection", || !connects());
    set(&server, "ip=127.0.0.1", "connection_creation_rate", 10_000.0);
    assert!((0..30).all(|_| connects()));
}
