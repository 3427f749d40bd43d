//! Runs the added API against a broker and a cluster.

use std::time::Duration;

use anyhow::{Context, Result};
use milena::testing::{Broker, Cluster};
use milena_client::{Client, Record, TopicPartition};
use milena_records::layout::REGISTRY_PRODUCER_ID;
use milena_records::validate::walk_contents;
use milena_records::{Decompressor, batches};
use milena_testkit::wait::wait_for;
use serde_json::{Value, json};
use ureq::Agent;

use crate::common::{await_topic, create_topic};

const SCHEMA: &str = r#""string""#;

fn agent() -> Agent {
    Agent::config_builder().proxy(None).build().into()
}

/// Retries while the registry loads.
fn get(url: &str) -> Result<String> {
    wait_for(url, || Ok(agent().get(url).call()?.body_mut().read_to_string()?))
}

fn register(registry: &str) -> Result<u32> {
    assert_eq!(get(&format!("{registry}/subjects"))?, "[]");
    let request = agent().post(format!("{registry}/subjects/notes-value/versions")).content_type("application/json");
    let response = request.send(json!({ "schema": SCHEMA }).to_string())?.body_mut().read_to_string()?;
    Ok(serde_json::from_value(serde_json::from_str::<Value>(&response)?["id"].take())?)
}

#[tokio::test]
async fn a_released_program_resolves_the_schema_of_a_record_on_another_node() -> Result<()> {
    let cluster = Cluster::options().schema_registry().start_cluster(2);
    let id = register(&cluster.schema_registry_url(1))?;
    let client = Client::builder().bootstrap_servers(&cluster.bootstrap_servers()).build()?;
    let topic = create_topic(&client, 1, &[]).await;
    await_topic(&client, &topic, true).await;
    let producer = client.producer().build()?;
    producer.send(&Record::to(&topic).value(&[&[0][..], &id.to_be_bytes(), b"\x04hi"].concat())).await?.await?;

    let mut consumer = client.consumer().set("auto.offset.reset", "earliest")?.build()?;
    consumer.assign([TopicPartition::new(topic.as_str(), 0)]);
    let records = consumer.poll(Duration::from_secs(60)).await?.context("no record arrives")?;
    let value = records.iter().find_map(|record| record.value).context("no value")?;
    let id = u32::from_be_bytes(value[1..5].try_into()?);
    assert_ne!(cluster.schema_registry_url(1), cluster.schema_registry_url(2));
    assert_eq!(get(&format!("{}/schemas/ids/{id}/schema", cluster.schema_registry_url(2)))?, SCHEMA);
    Ok(())
}

#[test]
fn a_released_program_restarts_a_registry_and_walks_its_log() -> Result<()> {
    let mut broker = Broker::options().schema_registry().start();
    let registry = broker.schema_registry_url();
    let id = register(&registry)?;
    broker.start_again();
    assert_eq!(broker.schema_registry_url(), registry);
    assert_eq!(get(&format!("{registry}/schemas/ids/{id}/schema"))?, SCHEMA);
    broker.stop();

    let segment = std::fs::read(broker.data_dir().join(format!("_schemas-0/{:020}.log", 0)))?;
    let batch = batches(&segment).last().context("no batch")??;
    assert_eq!([batch.producer_id(), REGISTRY_PRODUCER_ID], [1 << 62; 2]);
    let mut subjects = Vec::new();
    let summary = walk_contents(&batch, &mut Decompressor::new(1 << 20), &mut |index, record| {
        subjects.push((index, serde_json::from_slice::<Value>(record.key.unwrap()).unwrap()["subject"].take()));
    })?;
    assert!(summary.keyed);
    assert_eq!(subjects[0], (0, json!("notes-value")));
    Ok(())
}
