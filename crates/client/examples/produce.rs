//! Produces records to `orders` and prints the partition and offset of each.
//!
//! `cargo run -p milena-client --example produce [HOST:PORT]`

use std::time::Duration;

use milena_client::{Client, Error, Record};

const TIMEOUT: Duration = Duration::from_secs(10);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let servers = std::env::args().nth(1).unwrap_or_else(|| "localhost:9092".to_owned());
    let client = Client::builder().bootstrap_servers(&servers).build()?;
    let producer = client.producer().build()?;
    // Send all records before awaiting any, so that they share batches.
    let mut deliveries = Vec::new();
    for (customer, fruit) in [("ada", "apples"), ("bob", "pears"), ("ada", "plums")] {
        deliveries.push(producer.send(&Record::to("orders").key(customer).value(fruit)).await?);
    }
    for delivery in deliveries {
        let written = delivery.await?;
        println!("partition {}, offset {:?}", written.partition, written.offset);
    }
    producer.close(TIMEOUT).await;
    client.close(TIMEOUT).await;
    Ok(())
}
