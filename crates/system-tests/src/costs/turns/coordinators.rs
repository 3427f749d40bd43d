//! The turns that need a coordinator or the schema registry.

use anyhow::{Context, Result, ensure};
use milena_testkit::batch::{Batch, Record};
use milena_testkit::client::RawClient;
use milena_testkit::requests::{Produce, create_topic};
use milena_testkit::server::{Options, Server};
use milena_testkit::wait::poll;
use milena_testkit::{ports, ready, registry};
use serde_json::{Value, json};

use super::{Fixture, Nodes, PARTITIONS, TIME, Turn, batch, produce, quiet, request};

const MEMBER: &str = "AAAAAAAAAAAAAAAAAAAAAQ";
const HOUR_MS: i32 = 3_600_000;
/// More than any count takes turns.
const SHARED_BATCHES: usize = 1400;
const BATCH_RECORDS: i64 = 10;
const TRANSACTIONAL: i16 = 0x10;

/// Starts a single node on which no member and no lock times out.
pub(super) fn fixture(options: Options) -> Result<Fixture> {
    let timeouts = [
        "group.max.session.timeout.ms",
        "group.consumer.session.timeout.ms",
        "group.consumer.max.session.timeout.ms",
        "group.share.session.timeout.ms",
        "group.share.max.session.timeout.ms",
        "group.share.record.lock.duration.ms",
        "group.share.max.record.lock.duration.ms",
    ];
    let options = timeouts.iter().fold(quiet(options), |options, key| options.set(key, &HOUR_MS.to_string()));
    let registry = format!("127.0.0.1:{}", ports::free());
    let server = options.set("milena.registry.listener", &registry).start()?;
    let mut turns = Vec::from(group_turns(&server)?);
    turns.extend([transaction(&server)?, share_fetch(&server)?, validated_produce(&server, &registry)?]);
    Ok(Fixture { nodes: Nodes::Single(Box::new(server)), turns })
}

/// Sends the heartbeats of a new member until it has partitions. Returns its epoch and those.
fn join(client: &mut RawClient, api: &str, group: &str, mut body: Value) -> Result<(Value, Value)> {
    ready::group_coordinator(client, group)?;
    body["groupId"] = json!(group);
    body["memberId"] = json!(MEMBER);
    let beat = || {
        let response = client.call(api, 1, &body)?;
        ensure!(response["errorCode"] == 0, "{api}: {response}");
        body["memberEpoch"] = response["memberEpoch"].clone();
        Ok(response["assignment"]["topicPartitions"].clone())
    };
    let assignment = poll("an assignment", beat, |topics| !topics[0].is_null())?;
    Ok((body["memberEpoch"].take(), assignment))
}

fn group_turns(server: &Server) -> Result<[Turn; 3]> {
    let client = &mut server.client()?;
    create_topic(client, "t", PARTITIONS, &[])?;
    let subscription = json!({"subscribedTopicNames": ["t"], "rebalanceTimeoutMs": HOUR_MS, "topicPartitions": []});
    let (epoch, owned) = join(client, "ConsumerGroupHeartbeat", "g", subscription)?;
    let heartbeat = json!({"groupId": "g", "memberId": MEMBER, "memberEpoch": epoch});
    let mut confirmation = heartbeat.clone();
    confirmation["topicPartitions"] = owned;
    client.call("ConsumerGroupHeartbeat", 1, &confirmation)?;
    let offsets = Value::from_iter((0..PARTITIONS).map(|index| json!({"partitionIndex": index, "committedOffset": 1})));
    let topics = json!([{"name": "t", "partitions": offsets}]);
    let commit = json!({"groupId": "g", "memberId": MEMBER, "generationIdOrMemberEpoch": epoch, "topics": topics});
    let turn = |name, request| Turn::fixed(name, server.addr(), request, 1);
    Ok([
        turn("Heartbeat", request("Heartbeat", 4, &classic_member(client)?)?),
        turn("ConsumerGroupHeartbeat", request("ConsumerGroupHeartbeat", 1, &heartbeat)?),
        turn("OffsetCommit for 10 partitions", request("OffsetCommit", 9, &commit)?),
    ])
}

/// Makes a stable group, and returns the fields that identify its member.
fn classic_member(client: &mut RawClient) -> Result<Value> {
    ready::group_coordinator(client, "classic")?;
    let protocols = json!([{"name": "p", "metadata": ""}]);
    let join = json!({"groupId": "classic", "sessionTimeoutMs": HOUR_MS, "protocolType": "p", "protocols": protocols});
    let joined = client.call("JoinGroup", 0, &join)?;
    let member = json!({"groupId": "classic", "generationId": joined["generationId"], "memberId": joined["memberId"]});
    client.call("SyncGroup", 4, &member)?;
    Ok(member)
}

/// EndTxn needs an open transaction, and raises the producer's epoch.
fn transaction(server: &Server) -> Result<Turn> {
    let init = json!({"transactionalId": "x", "transactionTimeoutMs": 600_000});
    let producer_id = ready::producer(&mut server.client()?, 5, &init)?["producerId"].as_i64().context("no id")?;
    let script = move |number: i64| {
        let producer_epoch = i16::try_from(number)?;
        let batch =
            Batch { producer_id, producer_epoch, base_sequence: 0, attributes: TRANSACTIONAL, ..Batch::of(1, TIME) };
        let produce = Produce::new("t", 0, &batch.build()).set("transactionalId", "x").body();
        let end =
            json!({"transactionalId": "x", "producerId": producer_id, "producerEpoch": number, "committed": true});
        Ok(vec![request("Produce", 12, &produce)?, request("EndTxn", 5, &end)?])
    };
    Ok(Turn::scripted("a transaction of one Produce request and EndTxn", server.addr(), Box::new(script)))
}

/// Each turn accepts one batch and acquires the next.
fn share_fetch(server: &Server) -> Result<Turn> {
    let client = &mut server.client()?;
    let topic = create_topic(client, "shared", 1, &[])?;
    let produce = Produce::new("shared", 0, &batch(BATCH_RECORDS, 100));
    (0..SHARED_BATCHES).try_for_each(|_| produce.call(client, 9).map(drop))?;
    let configs = json!([{"name": "share.auto.offset.reset", "value": "earliest"}]);
    let resources = json!([{"resourceType": 32, "resourceName": "s", "configs": configs}]);
    client.call("IncrementalAlterConfigs", 1, &json!({"resources": resources}))?;
    join(client, "ShareGroupHeartbeat", "s", json!({"subscribedTopicNames": ["shared"]}))?;
    let script = move |number: i64| {
        let end = number * BATCH_RECORDS;
        let accepted = json!({"firstOffset": end - BATCH_RECORDS, "lastOffset": end - 1, "acknowledgeTypes": [1]});
        let partition = json!({"acknowledgementBatches": Value::from_iter((number > 0).then_some(accepted))});
        let body = json!({
            "groupId": "s", "memberId": MEMBER, "shareSessionEpoch": number, "maxWaitMs": 60_000, "minBytes": 1,
            "maxRecords": BATCH_RECORDS, "batchSize": BATCH_RECORDS, "topics": [{"topicId": topic, "partitions": [partition]}],
        });
        Ok(vec![request("ShareFetch", 1, &body)?])
    };
    Ok(Turn::scripted("ShareFetch of 10 records", server.addr(), Box::new(script)))
}

fn validated_produce(server: &Server, registry: &str) -> Result<Turn> {
    registry::await_ready(registry)?;
    registry::call(registry, "POST /subjects/validated-value/versions", &json!({"schema": r#""int""#}))?;
    create_topic(&mut server.client()?, "validated", 1, &[("confluent.value.schema.validation", "true")])?;
    // Schema id 1, and the number 0.
    let record = |at| Record { value: Some(vec![0, 0, 0, 0, 1, 0]), ..Record::text(at, 0, "k", "") };
    let request = produce("validated", 1, &Batch::new(TIME, (0..100).map(record).collect()).build())?;
    Ok(Turn::fixed("a validated Produce request with 100 records", server.addr(), request, 1))
}
