//! Creates the topics that the other examples use.
//!
//! `cargo run -p milena-client --example admin [HOST:PORT]`

use std::time::Duration;

use milena_client::admin::NewTopic;
use milena_client::{Client, Error};

const TIMEOUT: Duration = Duration::from_secs(10);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let servers = std::env::args().nth(1).unwrap_or_else(|| "localhost:9092".to_owned());
    let client = Client::builder().bootstrap_servers(&servers).build()?;
    let topics = ["orders", "invoices"].map(|name| NewTopic { partitions: Some(3), ..NewTopic::named(name) });
    for (name, created) in client.admin().create_topics(topics.into(), false).await? {
        match created {
            Ok(topic) => println!("{name}: {} partitions", topic.partitions),
            Err(error) => println!("{name}: {error}"),
        }
    }
    client.close(TIMEOUT).await;
    Ok(())
}
