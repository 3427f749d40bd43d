//! Copies `orders` to `invoices` exactly once: records and offsets are committed together.
//!
//! `cargo run -p milena-client --example transaction [HOST:PORT]`

use std::time::Duration;

use milena_client::{Client, Error, OffsetReset, Record};

const TIMEOUT: Duration = Duration::from_secs(10);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let servers = std::env::args().nth(1).unwrap_or_else(|| "localhost:9092".to_owned());
    let client = Client::builder().bootstrap_servers(&servers).build()?;
    let producer = client.producer().transactional_id("billing-1").build()?;
    let settings = [("enable.auto.commit", "false"), ("isolation.level", "read_committed")];
    let consumer = client.consumer().group_id("billing").offset_reset(OffsetReset::Earliest);
    let mut consumer = consumer.properties(settings)?.build()?;
    consumer.subscribe(["orders"])?;
    while let Some(records) = consumer.poll(TIMEOUT).await? {
        let transaction = producer.begin().await?;
        for record in &records {
            transaction.send(&Record::to("invoices").value(record.value.unwrap_or_default())).await?;
        }
        transaction.send_offsets(&consumer.positions(), &consumer.group_metadata()?).await?;
        transaction.commit().await?;
        println!("{} copied from {}", records.len(), records.topic_partition());
    }
    consumer.close(TIMEOUT).await?;
    producer.close(TIMEOUT).await;
    client.close(TIMEOUT).await;
    Ok(())
}
