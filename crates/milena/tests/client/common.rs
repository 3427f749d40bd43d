//! The broker under test, and unique names for test resources.

use std::sync::atomic::{AtomicU32, Ordering};

use milena::testing::Broker;
use milena_client::protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use milena_client::protocol::messages::{CreateTopicsRequest, MetadataRequest};
use milena_client::{Client, ClientBuilder, Target, check};
use milena_testkit::wait::{arm_watchdog, wait_for_async};

/// Disables time-based retention, for records with old timestamps.
pub const NO_RETENTION: (&str, &str) = ("retention.ms", "-1");

/// Gives the calling test its deadline, and enough file descriptors for brokers in this process.
pub fn prepare_test() {
    arm_watchdog();
    milena_testkit::raise_open_file_limit();
}

/// An in-process broker for one test, or the external one in `MILENA_TEST_BOOTSTRAP`.
pub struct Cluster {
    bootstrap: String,
    _broker: Option<Broker>,
}

impl Cluster {
    pub fn start() -> Self {
        prepare_test();

        if let Ok(bootstrap) = std::env::var("MILENA_TEST_BOOTSTRAP") {
            return Self { bootstrap, _broker: None };
        }
        let broker = Broker::start();
        Self { bootstrap: broker.bootstrap_servers(), _broker: Some(broker) }
    }

    pub fn builder(&self) -> ClientBuilder {
        Client::builder().bootstrap_servers(&self.bootstrap)
    }

    pub fn client(&self) -> Client {
        self.builder().build().unwrap()
    }
}

/// A unique name with this prefix.
pub fn unique(prefix: &str) -> String {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    format!("{prefix}-{}-{}-{}", std::process::id(), now.as_millis(), COUNT.fetch_add(1, Ordering::Relaxed))
}

/// Creates a topic. Its leaders may be elected slightly later.
pub async fn create_topic(client: &Client, partitions: i32, configs: &[(&'static str, &'static str)]) -> String {
    let name = unique("topic");
    let config = |(name, value): &(&'static str, &'static str)| CreatableTopicConfig {
        name: (*name).into(),
        value: Some((*value).into()),
    };
    let topic = CreatableTopic {
        name: name.as_str().into(),
        num_partitions: partitions,
        replication_factor: 1,
        configs: configs.iter().map(config).collect(),
        ..Default::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 30_000, ..Default::default() };
    let created = client.call(Target::Controller, &request).read(|response| {
        let topic = &response.topics[0];
        check(topic.error_code, topic.error_message.as_deref())
    });
    created.await.unwrap();
    name
}

/// Waits until all brokers have the topic in their metadata, or until none has.
pub async fn await_topic(client: &Client, name: &str, exists: bool) {
    let request = MetadataRequest { topics: None, ..Default::default() };
    wait_for_async(name, async || {
        for broker in client.cluster().await?.brokers() {
            let reply = client.call(Target::Broker(broker.id), &request).reply().await?;
            let is_listed = reply.decode()?.topics.iter().any(|topic| topic.name.as_deref() == Some(name));
            anyhow::ensure!(is_listed == exists, "broker {} lags", broker.id);
        }
        Ok(())
    })
    .await
    .unwrap();
}
