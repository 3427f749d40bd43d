//! Consumes `orders` as a member of a group, until a poll returns no records.
//!
//! `cargo run -p milena-client --example consume [HOST:PORT]`

use std::time::Duration;

use milena_client::{Client, Error, OffsetReset};

const TIMEOUT: Duration = Duration::from_secs(10);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let servers = std::env::args().nth(1).unwrap_or_else(|| "localhost:9092".to_owned());
    let client = Client::builder().bootstrap_servers(&servers).build()?;
    let mut consumer = client.consumer().group_id("shipping").offset_reset(OffsetReset::Earliest).build()?;
    consumer.subscribe(["orders"])?;
    while let Some(records) = consumer.poll(TIMEOUT).await? {
        for record in &records {
            let value = String::from_utf8_lossy(record.value.unwrap_or_default());
            println!("{} at {}: {value}", records.topic_partition(), record.offset);
        }
    }
    // Closing commits the offsets of the received records.
    consumer.close(TIMEOUT).await?;
    client.close(TIMEOUT).await;
    Ok(())
}
