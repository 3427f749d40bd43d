//! Every version of every API can encode a full response. An empty or failed response leaves most fields at their
//! defaults, and so hides a field that the handler sets although the version lacks it.
//!
//! `cases.jsonl` has one line for each API:
//! - `versions`: the first and the last one that the case was written for;
//! - `setup`: steps of [`Fixture::set_up`] that precede the request, or APIs whose requests do;
//! - `request`: the fields of all versions, with the placeholders of [`Fixture::values`];
//! - `error`: the expected code, for an API that cannot succeed on one node without security;
//! - `empty`: the arrays of the response that such a node cannot fill.

use milena_testkit::batch::Batch;
use milena_testkit::client::RawClient;
use milena_testkit::ready;
use milena_testkit::requests::Produce;
use milena_testkit::server::CLUSTER_ID;
use milena_testkit::wire;
use serde_json::{Value, json};

use super::{advertised, is_rejected, name_of};
use crate::common::Node;
use crate::common::requests::{await_completion, create_topic};
use crate::share_partitions::await_share_coordinator;

fn cases() -> Vec<Value> {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/suite/versions/cases.jsonl");
    std::fs::read_to_string(path).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn api_and_versions(case: &Value) -> (&str, i16, i16) {
    let version = |index: usize| i16::try_from(case["versions"][index].as_i64().unwrap()).unwrap();
    (case["api"].as_str().unwrap(), version(0), version(1))
}

/// The JSON pointer of every value in `value`, with that value.
fn descendants<'v>(value: &'v Value, path: &str) -> Vec<(String, &'v Value)> {
    let children = match value {
        Value::Object(fields) => fields.iter().flat_map(|(key, v)| descendants(v, &format!("{path}/{key}"))).collect(),
        Value::Array(items) => (0..).zip(items).flat_map(|(at, v)| descendants(v, &format!("{path}/{at}"))).collect(),
        _ => Vec::new(),
    };
    [vec![(path.to_owned(), value)], children].concat()
}

/// The error codes of a response that are not 0.
fn errors(response: &Value) -> Vec<i64> {
    let codes = descendants(response, "").into_iter().filter(|(path, _)| path.ends_with("rrorCode"));
    codes.filter_map(|(_, code)| code.as_i64()).filter(|code| *code != 0).collect()
}

/// A node with both coordinators and the topic `t`, which has a record and an aborted transaction.
struct Fixture {
    node: Node,
    client: RawClient,
    /// The values of the placeholders. `$name` is new for each request.
    values: Value,
    names: usize,
}

impl Fixture {
    fn start() -> Self {
        let node = Node::start_with(&[
            "offsets.topic.num.partitions=1",
            "transaction.state.log.num.partitions=1",
            "share.coordinator.state.topic.num.partitions=1",
            "group.initial.rebalance.delay.ms=0",
            "group.streams.initial.rebalance.delay.ms=0",
            "group.streams.topology.description.plugin.class=org.apache.kafka.server.streams.InMemoryTopologyDescriptionPlugin",
        ]);
        let mut client = node.client();
        let values = json!({
            "$name": "first",
            "$topicId": create_topic(&mut client, "t", 1, &[]),
            "$batch": wire::base64(&Batch::of(1, 1000).build()),
            "$dataDir": node.data_dir(),
            "$clusterId": CLUSTER_ID,
        });
        let mut fixture = Self { node, client, values, names: 0 };
        ready::all_groups(&mut fixture.client).unwrap();
        ready::all_transactions(&mut fixture.client).unwrap();
        // A share group acquires this record. It would pass over an aborted one.
        fixture.call("Produce", 9, &Produce::new("t", 0, &Batch::of(1, 1000).build()).body());
        fixture.set_up("commit");
        fixture.set_up("transaction");
        let producer_id = fixture.values["$producerId"].as_i64().unwrap();
        let batch = Batch { producer_id, producer_epoch: 0, base_sequence: 0, attributes: 0x10, ..Batch::of(1, 1000) };
        let produce = Produce::new("t", 0, &batch.build()).set("transactionalId", "$name").body();
        fixture.call("Produce", 9, &produce);
        fixture.call("EndTxn", 3, &json!({"transactionalId": "$name", "producerId": producer_id, "committed": false}));
        await_completion(&mut fixture.client, "first");
        fixture.call("InitProducerId", 4, &json!({"transactionalId": "$name", "transactionTimeoutMs": 600_000}));
        fixture
    }

    fn substituted(&self, request: &Value) -> Value {
        let mut filled = request.clone();
        for (path, value) in descendants(request, "") {
            if let Some(value) = value.as_str().and_then(|text| self.values.get(text)) {
                *filled.pointer_mut(&path).unwrap() = value.clone();
            }
        }
        filled
    }

    /// Sends a request that must succeed.
    fn call(&mut self, api: &str, version: i16, request: &Value) -> Value {
        let response = self.client.call(api, version, &self.substituted(request)).unwrap();
        assert!(errors(&response).is_empty(), "{api}: {response}");
        response
    }

    fn set_up(&mut self, step: &str) {
        match step {
            "topic" => drop(create_topic(&mut self.client, self.values["$name"].as_str().unwrap(), 1, &[])),
            "join" => {
                let request = json!({
                    "groupId": "$name", "sessionTimeoutMs": 600_000, "rebalanceTimeoutMs": 600_000, "groupInstanceId": "i",
                    "protocolType": "consumer", "protocols": [{"name": "range", "metadata": "AQ=="}],
                });
                self.values["$member"] = self.call("JoinGroup", 9, &request)["memberId"].take();
            }
            "sync" => {
                let all = json!([{"memberId": "$member", "assignment": "AQ=="}]);
                let request = json!({"groupId": "$name", "generationId": 1, "memberId": "$member", "assignments": all});
                self.call("SyncGroup", 3, &request);
            }
            "commit" => {
                let partition = json!({"committedOffset": 1, "committedLeaderEpoch": 0, "committedMetadata": "m"});
                let request = json!({"groupId": "$name", "topics": [{"name": "t", "partitions": [partition]}]});
                self.call("OffsetCommit", 8, &request);
            }
            "consumer" => {
                let request = json!({
                    "groupId": "$name", "memberId": "m", "instanceId": "i", "rackId": "r", "rebalanceTimeoutMs": 600_000,
                    "subscribedTopicNames": ["t"], "topicPartitions": [],
                });
                self.call("ConsumerGroupHeartbeat", 1, &request);
            }
            "transaction" => {
                let request = json!({"transactionalId": "$name", "transactionTimeoutMs": 600_000});
                self.values["$producerId"] = self.call("InitProducerId", 4, &request)["producerId"].take();
                let topics = json!([{"name": "t", "partitions": [0]}]);
                let transaction = json!({"transactionalId": "$name", "producerId": "$producerId", "topics": topics});
                self.call("AddPartitionsToTxn", 4, &json!({"transactions": [transaction]}));
                let request = json!({"transactionalId": "$name", "producerId": "$producerId", "groupId": "$name"});
                self.call("AddOffsetsToTxn", 3, &request);
            }
            "metrics" => {
                let configs = json!([{"name": "interval.ms", "value": "1000"}]);
                let resource = json!({"resourceType": 16, "resourceName": "$name", "configs": configs});
                self.call("IncrementalAlterConfigs", 1, &json!({"resources": [resource]}));
            }
            "share-state" | "share-session" => self.set_up_share_partition(step == "share-session"),
            "quota" => {
                let entity = json!([{"entityType": "user", "entityName": "$name"}]);
                let entry = json!({"entity": entity, "ops": [{"key": "request_percentage", "value": 0.5}]});
                self.call("AlterClientQuotas", 1, &json!({"entries": [entry]}));
            }
            "user" => {
                let user = json!({"name": "$name", "mechanism": 1, "iterations": 4096, "saltedPassword": "AQ=="});
                self.call("AlterUserScramCredentials", 0, &json!({"upsertions": [user]}));
            }
            api => {
                let case = cases().into_iter().find(|case| case["api"] == api).expect("a step or an API");
                self.call(api, api_and_versions(&case).2, &case["request"]);
            }
        }
    }

    /// Gives the group `$name` a state in which offset 0 of `t` is available, and optionally acquires it.
    fn set_up_share_partition(&mut self, acquires: bool) {
        let [group, topic_id] = ["$name", "$topicId"].map(|key| self.values[key].as_str().unwrap());
        await_share_coordinator(&mut self.client, group, topic_id);
        let request =
            |partition| json!({"groupId": "$name", "topics": [{"topicId": "$topicId", "partitions": [partition]}]});
        self.call("InitializeShareGroupState", 0, &request(json!({})));
        self.call("WriteShareGroupState", 0, &request(json!({"stateBatches": [{"deliveryCount": 1}]})));
        if acquires {
            let fetch = json!({
                "groupId": "$name", "memberId": "m", "maxWaitMs": 60_000, "minBytes": 1, "maxRecords": 1,
                "topics": [{"topicId": "$topicId", "partitions": [{}]}],
            });
            self.call("ShareFetch", 1, &fetch);
        }
    }

    /// Runs a case's setup under a new name, and returns its request in `version`.
    fn prepare(&mut self, case: &Value, version: i16) -> Value {
        self.names += 1;
        self.values["$name"] = format!("name{}", self.names).into();
        case["setup"].as_array().into_iter().flatten().for_each(|step| self.set_up(step.as_str().unwrap()));
        let schema = format!("{}Request", api_and_versions(case).0);
        wire::fit(&schema, version, &self.substituted(&case["request"])).unwrap()
    }
}

#[test]
fn every_advertised_version_has_a_case() {
    let served = advertised(&mut Node::start().client()).into_iter().map(|(key, min, max)| {
        let api = name_of(key);
        let min = (min..=max).find(|version| !is_rejected(&api, *version)).unwrap();
        (api, min, max)
    });
    let cases = cases();
    let covered = cases.iter().map(api_and_versions).map(|(api, min, max)| (api.to_owned(), min, max));
    assert_eq!(covered.collect::<Vec<_>>(), served.collect::<Vec<_>>());
}

#[test]
fn every_version_encodes_a_full_response() {
    let (mut fixture, mut failures) = (Fixture::start(), Vec::new());
    for case in &cases() {
        let (api, min, max) = api_and_versions(case);
        let may_be_empty = |path: &str| {
            case["empty"].as_array().into_iter().flatten().any(|name| path.rsplit('/').next() == name.as_str())
        };
        for version in min..=max {
            let request = fixture.prepare(case, version);
            match fixture.node.client().call(api, version, &request) {
                Ok(response) => {
                    let is_unfilled = |(path, value): &(String, &Value)| **value == json!([]) && !may_be_empty(path);
                    let unfilled = descendants(&response, "").iter().any(is_unfilled);
                    if unfilled || errors(&response).first().copied() != case["error"].as_i64() {
                        failures.push(format!("{api} v{version}: {response}"));
                    }
                }
                Err(error) => failures.push(format!("{error:#}")),
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// An error message that quotes the request must still fit a string of the protocol.
#[test]
fn a_request_with_a_string_of_the_maximum_length_gets_a_response() {
    let (mut fixture, mut failures, mut sent) = (Fixture::start(), Vec::new(), 0);
    for case in &cases() {
        let (api, min, max) = api_and_versions(case);
        for version in [min, max] {
            let template = wire::fit(&format!("{api}Request"), version, &case["request"]).unwrap();
            for (path, _) in descendants(&template, "").into_iter().filter(|(_, value)| value.is_string()) {
                let mut request = fixture.prepare(case, version);
                *request.pointer_mut(&path).unwrap() = "(".repeat(i16::MAX as usize).into();
                // Ids and bytes are strings only in JSON.
                if wire::request(api, version, 0, None, &request).is_ok() {
                    sent += 1;
                    let outcome = fixture.node.client().call(api, version, &request);
                    failures.extend(outcome.err().map(|error| format!("{path}: {error:#}")));
                }
            }
        }
    }
    assert!(sent > 200 && failures.is_empty(), "{sent} requests: {}", failures.join("\n"));
}
