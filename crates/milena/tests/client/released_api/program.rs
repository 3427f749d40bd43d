//! Runs the released API against a broker.

use std::time::Duration;

use milena::testing::Broker;
use milena_client::admin::{ConfigChange, ConfigResource, NewTopic, OffsetSpec};
use milena_client::{
    Client, Compression, Consumer, Error, IsolationLevel, OffsetReset, Record, Target, TopicPartition, check,
};
use milena_protocol::messages::ListGroupsRequest;
use milena_protocol::{ErrorCode, Message, Reader, Writer};
use milena_records::{Batch, BatchBuilder, Decompressor};

const TIMEOUT: Duration = Duration::from_secs(60);

fn consumer(client: &Client) -> Result<Consumer, Error> {
    let builder = client.consumer().auto_commit(false).offset_reset(OffsetReset::Earliest);
    builder.group_id("billing").isolation_level(IsolationLevel::ReadCommitted).build()
}

async fn receive(consumer: &mut Consumer, count: usize) -> Result<Vec<String>, Error> {
    let mut values = Vec::new();
    while values.len() < count {
        let records = consumer.poll(TIMEOUT).await?.expect("records arrive");
        values.extend(records.iter().map(|record| String::from_utf8_lossy(record.value.unwrap()).into_owned()));
    }
    Ok(values)
}

async fn produce(client: &Client) -> Result<(), Error> {
    let producer = client.producer().compression(Compression::Lz4).set("linger.ms", "1")?.build()?;
    for (offset, value) in (0..).zip(["apples", "pears"]) {
        let record = Record::to("orders").key("shop").value(value).headers(&[("source", None)]);
        let metadata = producer.send(&record).await?.await?;
        assert_eq!((&*metadata.topic, metadata.partition, metadata.offset), ("orders", 0, Some(offset)));
    }
    producer.close(TIMEOUT).await;
    Ok(())
}

/// Copies `orders` to `invoices` in a transaction, after one that aborts.
async fn copy_in_a_transaction(client: &Client) -> Result<(), Error> {
    let mut consumer = consumer(client)?;
    consumer.subscribe(["orders"])?;
    let orders = receive(&mut consumer, 2).await?;
    let producer = client.producer().transactional_id("copier").build()?;
    let aborted = producer.begin().await?;
    aborted.send(&Record::to("invoices").value("aborted")).await?.await?;
    aborted.abort().await?;
    let transaction = producer.begin().await?;
    for order in &orders {
        transaction.send(&Record::to("invoices").value(order)).await?;
    }
    transaction.send_offsets(&consumer.positions(), &consumer.group_metadata()?).await?;
    transaction.commit().await?;
    producer.close(TIMEOUT).await;
    consumer.close(TIMEOUT).await
}

async fn administer(client: &Client) -> Result<(), Error> {
    let (admin, orders) = (client.admin(), TopicPartition::new("orders", 0));
    let retention = vec![ConfigChange::Set("retention.ms".into(), "-1".into())];
    admin.alter_configs(vec![(ConfigResource::topic("orders"), retention)], false).await?.remove(0).1?;
    let configs = admin.describe_configs(vec![ConfigResource::topic("orders")], false).await?.remove(0).1?;
    assert!(configs.iter().any(|entry| entry.name == "retention.ms" && entry.value.as_deref() == Some("-1")));
    assert_eq!(admin.list_offsets(vec![(orders, OffsetSpec::Latest)]).await.remove(0).1?.offset, Some(2));
    let request = ListGroupsRequest::default();
    let groups = client.call(Target::Any, &request).read(|response| {
        check(response.error_code, None)?;
        Ok(response.groups.iter().map(|group| group.group_id.to_string()).collect::<Vec<_>>())
    });
    assert_eq!(groups.await?, ["billing"]);
    admin.delete_topics(&["orders".to_owned()]).await?.remove(0).1?;
    let deleted = admin.describe_topics(&["orders".to_owned()]).await?.remove(0).1;
    assert_eq!(deleted.unwrap_err().code(), Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
    Ok(())
}

#[tokio::test]
async fn a_released_program_produces_consumes_transacts_and_administers() -> Result<(), Error> {
    let mut broker = Broker::options().in_memory().set("auto.create.topics.enable", "false").start();
    assert!(broker.data_dir().join("meta.properties").exists());
    let client = Client::builder().bootstrap_servers(&broker.bootstrap_servers()).client_id("released").build()?;
    let topics = ["orders", "invoices"].map(|name| NewTopic { partitions: Some(1), ..NewTopic::named(name) });
    for (_, created) in client.admin().create_topics(topics.into(), false).await? {
        assert_eq!(created?.partitions, 1);
    }
    produce(&client).await?;
    broker.start_again();
    copy_in_a_transaction(&client).await?;

    let mut reader = consumer(&client)?;
    reader.assign([TopicPartition::new("invoices", 0)]);
    assert_eq!(receive(&mut reader, 2).await?, ["apples", "pears"]);
    let committed = reader.committed(&[TopicPartition::new("orders", 0)]).await?.remove(0).1;
    assert_eq!(committed.map(|committed| committed.offset), Some(2));
    reader.close(TIMEOUT).await?;

    administer(&client).await?;
    client.close(TIMEOUT).await;
    broker.stop();
    Ok(())
}

#[test]
fn a_released_program_encodes_and_decodes_messages_and_batches() {
    let request = ListGroupsRequest { states_filter: vec!["Stable".into()], ..Default::default() };
    let mut writer = Writer::new();
    request.encode(&mut writer, 4).unwrap();
    let bytes = writer.into_bytes();
    assert_eq!(bytes, b"\x02\x07Stable\x00");
    assert_eq!(ListGroupsRequest::decode(&mut Reader::new(&bytes), 4), Ok(request));

    let mut builder = BatchBuilder::new().base_offset(7).compression(Compression::Zstd, 3);
    builder.push(1000, None, Some(b"value"), &[]);
    let bytes = builder.build().unwrap();
    let batch = Batch::parse(&bytes).unwrap();
    batch.verify_crc().unwrap();
    let mut decompressor = Decompressor::new(1 << 20);
    let record = batch.records(&mut decompressor).unwrap().next().unwrap().unwrap();
    assert_eq!((record.offset(&batch), record.timestamp(&batch), record.value), (7, 1000, Some(&b"value"[..])));
}
