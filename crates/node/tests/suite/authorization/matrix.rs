//! The permission matrix: the requests of `cases.txt` get the responses in `responses.txt`, which are Apache Kafka's.
//! `cargo xtask regenerate --kafka` rewrites that file.

use milena_protocol::ErrorCode;
use milena_testkit::batch::Batch;
use milena_testkit::oracle;
use milena_testkit::ready;
use milena_testkit::server::{CLUSTER_ID, Kind, Options};

use super::*;
use crate::common::requests::{create_topic, first_producer_id, produce};
use crate::versions::{advertised, name_of};

const DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/suite/authorization");
/// Fields that differ between runs or servers, or say nothing about access.
const IGNORED: [&str; 16] = [
    "errorMessage",
    "throttleTimeMs",
    "port",
    "brokers",
    "clusterId",
    "currentLeader",
    "divergingEpoch",
    "snapshotId",
    "recordErrors",
    "nodeEndpoints",
    "producerId",
    "transactionStartTimeMs",
    "logDir",
    "totalBytes",
    "usableBytes",
    "memberId",
];
/// Fields of which only the presence of entries is compared.
const COUNTED: [&str; 5] = ["configs", "members", "records", "activeProducers", "configResources"];

pub(super) struct Case {
    pub api: String,
    pub is_for_controller: bool,
    title: String,
    acls: String,
    pub body: Value,
}

/// Creates the resources that the cases name, and returns the cases.
pub(super) fn prepare(server: &Secured) -> Vec<Case> {
    let (mut admin, batch) = (server.admin(), Batch::of(1, 1000).build());
    let [t, _, _, _, doomed] =
        ["t", "u", "doomed1", "doomed2", "doomed3"].map(|name| create_topic(&mut admin, name, 1, &[]));
    ready::leader(&mut admin, "t", [0]).unwrap();
    assert_eq!(produce(&mut admin, "t", 0, &batch)["errorCode"], 0);
    ready::all_groups(&mut admin).unwrap();
    ready::all_transactions(&mut admin).unwrap();
    let init = json!({"transactionalId": "x", "transactionTimeoutMs": 900_000});
    let id = first_producer_id(&mut admin, &init)["producerId"].take();
    let mut succeed = |api, version, body: Value| {
        let response = admin.call(api, version, &body).unwrap();
        assert!(errors(&response).is_empty(), "{api}: {response}");
    };
    succeed(
        "OffsetCommit",
        9,
        json!({"groupId": "g", "topics": [{"name": "t", "partitions": [{"committedOffset": 1}]}]}),
    );
    let join = json!({"groupId": "c", "memberId": "m", "rebalanceTimeoutMs": 900_000, "subscribedTopicNames": ["t"], "topicPartitions": []});
    succeed("ConsumerGroupHeartbeat", 1, join);
    let add = json!({"transactionalId": "x", "producerId": id, "topics": [{"name": "u", "partitions": [0]}]});
    succeed("AddPartitionsToTxn", 4, json!({"transactions": [add]}));
    let transactional = Batch {
        attributes: 0x10,
        producer_id: id.as_i64().unwrap(),
        producer_epoch: 0,
        base_sequence: 0,
        ..Batch::of(1, 1000)
    };
    let values = [
        ("$t", t),
        ("$doomed", doomed),
        ("$absent", CLUSTER_ID.into()),
        ("$producer", id.to_string()),
        ("$batch", wire::base64(&batch)),
        ("$xbatch", wire::base64(&transactional.build())),
    ];
    let text = std::fs::read_to_string(format!("{DIR}/cases.txt")).unwrap();
    let text = values.iter().fold(text, |text, (name, value)| text.replace(name, value));
    let case = |line: &str| {
        let [title, acls, body] = line.split(" | ").collect::<Vec<_>>()[..] else { panic!("{line}") };
        let (api, body) = (title.split(' ').next().unwrap().into(), serde_json::from_str(body).expect(line));
        Case {
            api,
            is_for_controller: title.ends_with("on the controller"),
            title: title.into(),
            acls: acls.into(),
            body,
        }
    };
    text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(case).collect()
}

impl Case {
    /// The versions that Milena serves, or those in the title.
    pub(super) fn versions(&self) -> Vec<i16> {
        let named = self.title.split(' ').find_map(|word| {
            let (first, last) = word.strip_prefix('v')?.split_once('-')?;
            Some(first.parse().ok()?..=last.parse().ok()?)
        });
        let served = || Some(milena_broker::apis().into_iter().find(|api| api.key.name() == self.api)?.versions);
        named
            .or_else(served)
            .unwrap_or_else(|| wire::schema(&format!("{}Request", self.api)).unwrap().versions())
            .collect()
    }

    /// The sets of ACLs to try, each with its label. Those that should fail come first.
    fn grants(&self) -> Vec<(String, String)> {
        if let Some(sets) = self.acls.strip_prefix("given ") {
            return sets.split("; ").map(|set| (set.into(), set.into())).collect();
        }
        let needs: Vec<_> = self.acls.split(' ').filter_map(|need| need.split_once(',')).collect();
        let on_each =
            |operation| needs.iter().map(|(_, resource)| format!("{operation},{resource} ")).collect::<String>();
        let mut grants = Vec::new();
        for (operation, resource) in &needs {
            let need = format!("{operation},{resource}");
            let implying: &[&str] = match *operation {
                "Describe" => &["Read", "Write", "Delete", "Alter"],
                "DescribeConfigs" => &["AlterConfigs"],
                _ => &[],
            };
            let others = OPERATIONS[1..].iter().filter(|other| *other != operation && !implying.contains(other));
            let others: String = others.map(|other| format!("{other},{resource} ")).collect();
            grants.push((format!("Deny {need}"), format!("{} -{need}", on_each("All"))));
            grants.push((format!("all but {need}"), self.acls.replace(&need, &others)));
        }
        if !needs.is_empty() {
            grants.extend([("Describe".into(), on_each("Describe")), ("exact".into(), self.acls.clone())]);
        }
        grants
    }

    fn send(&self, server: &Secured, version: i16) -> Option<Value> {
        let mut alice = login(if self.is_for_controller { server.controller } else { server.broker }, "alice");
        let correlation = alice.send(&self.api, version, &self.body).expect(&self.title);
        alice.receive(&self.api, version, correlation).ok()
    }
}

fn errors(value: &Value) -> Vec<&'static str> {
    match value {
        Value::Array(items) => items.iter().flat_map(errors).collect(),
        Value::Object(fields) => {
            fields.iter().flat_map(|(key, value)| error(key, value).into_iter().chain(errors(value))).collect()
        }
        _ => Vec::new(),
    }
}

fn error(key: &str, value: &Value) -> Option<&'static str> {
    value.as_i64().filter(|&code| code != 0 && key.ends_with("rrorCode")).map(|code| ErrorCode(code as i16).name())
}

/// A response as text, with sorted lists and without the fields that are 0 or false.
fn render(key: &str, value: &Value) -> String {
    match value {
        Value::Array(items) if COUNTED.contains(&key) && !items.is_empty() => "some".into(),
        Value::String(text) if (COUNTED.contains(&key) || key == "topicId") && text.contains(|c| c != 'A') => {
            "some".into()
        }
        Value::Array(items) => {
            let mut items: Vec<_> = items.iter().map(|item| render("", item)).collect();
            items.sort();
            format!("[{}]", items.join(" "))
        }
        Value::Object(fields) => {
            let shown = fields
                .iter()
                .filter(|(key, value)| !IGNORED.contains(&key.as_str()) && **value != 0 && **value != false);
            format!(
                "{{{}}}",
                shown.map(|(key, value)| format!("{key}={}", render(key, value))).collect::<Vec<_>>().join(" ")
            )
        }
        _ => error(key, value).map_or_else(|| value.to_string(), Into::into),
    }
}

/// What the super user sees of the state that the cases could change.
fn state(server: &Secured, cases: &[Case]) -> Vec<Value> {
    let reads = [
        "Metadata all",
        "ListOffsets",
        "OffsetFetch all",
        "ListGroups",
        "ListTransactions",
        "DescribeTransactions",
        "DescribeConfigs topic",
        "DescribeAcls",
        "DescribeClientQuotas",
        "DescribeUserScramCredentials",
    ];
    let read = |title| {
        let case = cases.iter().find(|case| case.title.starts_with(title)).unwrap();
        server.admin().call(&case.api, case.versions().pop().unwrap(), &case.body).unwrap()
    };
    reads.map(read).into()
}

/// Sends every case in every version without rights, and then in its last version with each set of ACLs.
fn transcript(server: &Secured, cases: &[Case]) -> String {
    let mut lines = Vec::new();
    let mut record = |case: &Case, label: String, version| {
        let text = match case.send(server, version) {
            None => "closed".into(),
            Some(response) if case.title.contains("(errors)") && errors(&response).is_empty() => "no error".into(),
            Some(response) => render("", &response),
        };
        lines.push((case.title.clone(), label, text));
    };
    let before = state(server, cases);
    for case in cases.iter().filter(|case| !case.acls.starts_with("given")) {
        case.versions().into_iter().for_each(|version| record(case, format!("v{version}"), version));
    }
    assert_eq!(state(server, cases), before, "a denied request has changed something");
    for case in cases {
        for (label, acls) in case.grants() {
            server.grant(&acls);
            record(case, label, case.versions().pop().unwrap());
        }
    }
    let merged = lines.chunk_by(|one, next| (&one.0, &one.2) == (&next.0, &next.2)).map(|same| {
        let labels: Vec<_> = same.iter().map(|(_, label, _)| label.as_str()).collect();
        format!("{} | {} | {}\n", same[0].0, labels.join("; "), same[0].2)
    });
    merged.collect()
}

fn assert_recorded(actual: &str) {
    let recorded = std::fs::read_to_string(format!("{DIR}/responses.txt")).unwrap();
    let only_in =
        |one: &str, other: &str| one.lines().filter(|line| !other.contains(line)).collect::<Vec<_>>().join("\n");
    assert!(actual == recorded, "recorded:\n{}\nactual:\n{}", only_in(&recorded, actual), only_in(actual, &recorded));
}

#[test]
fn every_api_and_version_is_authorized_as_by_kafka() {
    let (_node, server) = Secured::start(&[]);
    let cases = prepare(&server);
    for (listener, is_controller) in [(server.admin, false), (server.quorum, true)] {
        for (key, min, max) in advertised(&mut RawClient::connect(listener).unwrap()) {
            let api = name_of(key);
            let of_api = cases.iter().filter(|case| case.api == api && case.is_for_controller == is_controller);
            let covered: Vec<_> =
                of_api.filter(|case| !case.acls.starts_with("given")).flat_map(Case::versions).collect();
            // These name no resource, or fail for every client.
            let is_exempt = ["ApiVersions", "Sasl", "DelegationToken"].iter().any(|part| api.contains(part));
            let mut versions = if api == "Produce" { 3 } else { min }..=max;
            assert!(is_exempt || versions.all(|version| covered.contains(&version)), "{api} needs a case in cases.txt");
        }
    }
    assert_recorded(&transcript(&server, &cases));
}

#[test]
#[ignore = "needs Apache Kafka"]
fn apache_kafka_has_the_same_permission_matrix() {
    let mut kafka = Options::new(Kind::Kafka(oracle::jars().unwrap())).start().unwrap();
    kafka.stop().unwrap();
    let server = Secured { admin: kafka.addr(), ..Secured::new() };
    kafka.set("controller.quorum.voters", &format!("1@{}", server.quorum)).unwrap();
    kafka.set("controller.quorum.append.linger.ms", "0").unwrap();
    for (key, value) in server.settings().lines().filter_map(|line| line.trim().split_once('=')) {
        kafka.set(key, value).unwrap();
    }
    kafka.start().unwrap();
    // Kafka's controller advertises this API and has no handler for it.
    let corrected = |line: &str| match line.starts_with("DescribeUserScramCredentials on the controller") {
        true => line.replace("UNKNOWN_SERVER_ERROR", "CLUSTER_AUTHORIZATION_FAILED"),
        false => line.to_owned(),
    };
    let actual: String = transcript(&server, &prepare(&server)).split_inclusive('\n').map(corrected).collect();
    if milena_testkit::generated::is_regenerating() {
        std::fs::write(format!("{DIR}/responses.txt"), &actual).unwrap();
    }
    assert_recorded(&actual);
}
