//! The broker's responses, byte for byte: one file per API, with requests and responses of every version. With
//! `cargo xtask regenerate`, the files are rewritten instead of compared. Review the diff afterwards.
//!
//! Values that differ between runs (port, random ids, data directory, disk sizes) are replaced with fixed ones, and the
//! recorded bytes encode the result. The original response is also re-encoded and must match the received bytes, so
//! that the replacement hides nothing else.

mod exchanges;
mod normal;
mod text;
mod transactions;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Mutex;

use milena_testkit::client::RawClient;
use milena_testkit::ready;
use milena_testkit::server::{Kind, Options};
use milena_testkit::{oracle, wire};
use serde_json::Value;

use self::exchanges::Stage;
use self::normal::Normal;
use super::common::Node;
use super::common::requests::{create_topic, produce};
use super::versions::{advertised, name_of};

/// The correlation id of every request.
const CORRELATION: i32 = 7;

fn dir_path() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/transcripts")
}

#[test]
fn transcripts_are_current() {
    let update = milena_testkit::generated::is_regenerating();
    let mut names = BTreeSet::new();
    for (key, min, max) in advertised(&mut Node::start().client()) {
        let api = name_of(key);
        let file = dir_path().join(format!("{}.txt", text::snake_case(&api)));
        let node = Node::start();
        let normal = Normal::new(node.address().port(), &node.data_dir());
        let fresh = Fixture::new(node.client(), normal).transcript(&api, min..=max);
        if update {
            std::fs::write(&file, &fresh).unwrap();
        }
        let kept = std::fs::read_to_string(&file).unwrap_or_default();
        assert!(kept == fresh, "{}", text::first_difference(&api, &kept, &fresh));
        names.insert(file);
    }
    let files: BTreeSet<_> = std::fs::read_dir(dir_path()).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert_eq!(files, names, "each API that is served has a transcript, and nothing else has");
}

/// APIs that a coordinator serves.
const COORDINATED: [&str; 13] = [
    "ConsumerGroupDescribe",
    "ConsumerGroupHeartbeat",
    "FindCoordinator",
    "JoinGroup",
    "SyncGroup",
    "Heartbeat",
    "LeaveGroup",
    "OffsetCommit",
    "OffsetFetch",
    "OffsetDelete",
    "DescribeGroups",
    "ListGroups",
    "DeleteGroups",
];

/// APIs whose responses differ from Apache Kafka's, because of the set of APIs, coordinator availability, hash table
/// order, or the wording of an error message.
const DIFFERENT_FROM_KAFKA: [&str; 6] = [
    "StreamsGroupTopologyDescriptionUpdate",
    "ApiVersions",
    "FindCoordinator",
    "InitProducerId",
    "DescribeConfigs",
    "ListGroups",
];

/// Sends the same requests to Apache Kafka. `cargo xtask record --check` runs it.
#[test]
#[ignore = "needs Apache Kafka"]
fn apache_kafka_has_the_same_transcripts() {
    // A node gives its thread ten minutes, which is too short for a new Kafka for each API.
    let apis = std::thread::spawn(|| advertised(&mut Node::start().client())).join().unwrap().into_iter();
    let only = std::env::var("MILENA_APIS").ok();
    let is_selected = |api: &str| {
        !DIFFERENT_FROM_KAFKA.contains(&api) && only.as_deref().is_none_or(|only| only.split(',').any(|it| it == api))
    };
    let apis: Vec<_> = apis.filter(|(key, ..)| is_selected(&name_of(*key))).collect();
    assert!(!apis.is_empty(), "MILENA_APIS selects no API");
    let apis = Mutex::new(apis.into_iter());
    let compare = || {
        let mut wrong = Vec::new();
        loop {
            let Some((key, min, max)) = apis.lock().unwrap().next() else { return wrong };
            wrong.extend(difference_from_kafka(&name_of(key), min..=max));
        }
    };
    // Apache Kafka spends much of its startup waiting, so run two at once.
    let wrong: Vec<String> = std::thread::scope(|scope| {
        let threads = [(); 2].map(|()| scope.spawn(compare));
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// The first difference between Apache Kafka's transcript and ours.
fn difference_from_kafka(api: &str, versions: RangeInclusive<i16>) -> Option<String> {
    let kafka = Options::new(Kind::Kafka(oracle::jars().unwrap())).set("log.retention.ms", "-1").start().unwrap();
    let normal = Normal::new(kafka.addr().port(), &kafka.data_dir());
    let theirs = Fixture::new(kafka.client().unwrap(), normal).transcript(api, versions);
    let ours = std::fs::read_to_string(dir_path().join(format!("{}.txt", text::snake_case(api)))).unwrap();
    (ours != theirs).then(|| text::first_difference(api, &ours, &theirs))
}

/// A fresh server that holds three records in partition 0 of the topic `t`.
struct Fixture {
    client: RawClient,
    normal: Normal,
    topic_id: String,
}

impl Fixture {
    fn new(mut client: RawClient, normal: Normal) -> Self {
        let topic_id = create_topic(&mut client, "t", 2, &[]);
        ready::leader(&mut client, "t", 0..2).unwrap();
        assert_eq!(produce(&mut client, "t", 0, &exchanges::three_records())["errorCode"], 0);
        Self { client, normal, topic_id }
    }

    /// Waits for the group coordinator, and commits an offset for each test group.
    fn coordinate(&mut self) {
        ready::all_groups(&mut self.client).unwrap();
        let groups =
            std::iter::once(exchanges::GROUP.to_owned()).chain((0..10).map(|n| format!("{}{n}", exchanges::GROUP)));
        for group in groups {
            let commit = exchanges::commit(&group, "t", &self.topic_id, 0, -1);
            let commit = wire::fit("OffsetCommitRequest", 8, &commit).unwrap();
            let response = self.client.call("OffsetCommit", 8, &commit).unwrap();
            assert_eq!(response["topics"][0]["partitions"][0]["errorCode"], 0, "{response}");
        }
    }

    /// All exchanges of an API.
    fn transcript(&mut self, api: &str, versions: RangeInclusive<i16>) -> String {
        if COORDINATED.contains(&api) {
            self.coordinate();
        }
        let mut out = format!("{api}\n");
        for version in versions.clone() {
            for (title, body) in exchanges::of(api, &Stage { version, topic_id: &self.topic_id }) {
                let body = wire::fit(&format!("{api}Request"), version, &body).unwrap();
                out += &exchange(&mut self.client, &mut self.normal, (api, version), title, &body);
            }
        }
        if transactions::APIS.contains(&api) {
            out += &self.in_transactions(api, versions);
        }
        out
    }

    /// All exchanges of an API of transactions that need a coordinator.
    fn in_transactions(&mut self, api: &str, versions: RangeInclusive<i16>) -> String {
        if api == "TxnOffsetCommit" {
            self.coordinate();
        }
        let mut out = String::new();
        for version in versions {
            let (id, producer) = transactions::producer(&mut self.client, api, version);
            let stage = transactions::Stage { version, topic_id: &self.topic_id, id, producer };
            for (title, body) in transactions::of(api, &stage) {
                let body = wire::fit(&format!("{api}Request"), version, &body).unwrap();
                out += &exchange(&mut self.client, &mut self.normal, (api, version), title, &body);
            }
        }
        out
    }
}

/// One request and its response, as text.
fn exchange(
    client: &mut RawClient,
    normal: &mut Normal,
    (api, version): (&str, i16),
    title: &str,
    body: &Value,
) -> String {
    let request = wire::request(api, version, CORRELATION, Some("client"), body).unwrap();
    client.send_frame(&request).unwrap();
    let frame = client.next_frame().unwrap_or_else(|error| panic!("{api} v{version}, {title}: {error}"));
    let reply = wire::response(api, version, &frame).unwrap();
    assert_eq!((reply.correlation, reply.trailing), (CORRELATION, 0), "{api} v{version}, {title}");
    let name = format!("{api}Response");
    let encode = |body: &Value| wire::encode_body(&name, version, body).unwrap();
    let body_at = frame.len() - encode(&reply.body).len();
    assert_eq!(frame[body_at..], encode(&reply.body), "{api} v{version}, {title}: {}", reply.body);
    let (requested, results) = (normal.of(body), normal.of(&reply.body));
    let bytes = [&frame[..body_at], &encode(&results)].concat();
    format!(
        "\n== v{version}: {title}\nrequest  {}\nresponse {}\n{}",
        text::json(&requested),
        text::json(&results),
        text::hex(&bytes)
    )
}
