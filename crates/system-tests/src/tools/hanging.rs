//! Fixtures for Kafka's tool that finds hanging transactions: one open transaction, and one that no coordinator knows.
//! The latter is what a late batch leaves when partition verification is off.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use milena_testkit::batch::Batch;
use milena_testkit::client::RawClient;
use milena_testkit::ready;
use milena_testkit::requests::{Produce, create_topic};
use milena_testkit::server::Server;
use milena_testkit::wait::poll;
use serde_json::{Value, json};

const TOPIC: &str = "hung";
/// The transactional bit of the batch attributes.
const TRANSACTIONAL: i16 = 0x10;
/// Age of the batches, which exceeds the transaction timeout.
const AGE_MS: i64 = 3_600_000;

/// Creates both transactions: the open one in partition 0 with the transactional id `open`, and the hanging one in
/// partition 1 with `hanging`.
pub(super) fn leave(server: &Server) -> Result<()> {
    let mut client = server.client()?;
    create_topic(&mut client, TOPIC, 2, &[])?;
    ready::leader(&mut client, TOPIC, 0..2)?;
    let open = producer(&mut client, "open")?;
    let topics = json!([{"name": TOPIC, "partitions": [0]}]);
    let add = json!({
        "v3AndBelowTransactionalId": "open", "v3AndBelowProducerId": open.0, "v3AndBelowProducerEpoch": open.1,
        "v3AndBelowTopics": topics,
    });
    client.call("AddPartitionsToTxn", 3, &add)?;
    send(&mut client, "open", open, 0)?;
    let hanging = producer(&mut client, "hanging")?;
    verify(&mut client, "false")?;
    send(&mut client, "hanging", hanging, 1)?;
    verify(&mut client, "true")
}

fn producer(client: &mut RawClient, id: &str) -> Result<(i64, i16)> {
    let body = json!({"transactionalId": id, "transactionTimeoutMs": 900_000, "producerId": -1, "producerEpoch": -1});
    let response = ready::producer(client, 4, &body)?;
    Ok((
        response["producerId"].as_i64().unwrap_or(-1),
        i16::try_from(response["producerEpoch"].as_i64().unwrap_or(-1))?,
    ))
}

fn send(client: &mut RawClient, id: &str, (producer, epoch): (i64, i16), partition: i32) -> Result<()> {
    let now = i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis())?;
    let batch = Batch {
        producer_id: producer,
        producer_epoch: epoch,
        base_sequence: 0,
        attributes: TRANSACTIONAL,
        ..Batch::of(3, now - AGE_MS)
    };
    let response = Produce::new(TOPIC, partition, &batch.build()).set("transactionalId", id).call(client, 9)?;
    ensure!(response["errorCode"] == 0, "Produce: {response}");
    Ok(())
}

/// Turns partition verification on or off, and waits until the broker has applied it.
fn verify(client: &mut RawClient, value: &str) -> Result<()> {
    let name = "transaction.partition.verification.enable";
    let config = json!({"name": name, "configOperation": 0, "value": value});
    let resource = json!({"resourceType": 4, "resourceName": "", "configs": [config]});
    let response = client.call("IncrementalAlterConfigs", 1, &json!({"resources": [resource]}))?;
    ensure!(response["responses"][0]["errorCode"] == 0, "{response}");
    let resource = json!({"resourceType": 4, "resourceName": "1", "configurationKeys": [name]});
    let is_set = |response: &Value| response["results"][0]["configs"][0]["value"] == value;
    poll(name, || client.call("DescribeConfigs", 4, &json!({"resources": [resource]})), is_set).map(drop)
}
