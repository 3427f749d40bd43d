//! A minimal producer that follows leader changes. Its retries are frequent, so that they add little to an outage.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use milena_testkit::batch::{Batch, Record};
use milena_testkit::client::RawClient;
use milena_testkit::cluster::Cluster;
use milena_testkit::wire;
use serde_json::{Value, json};

pub(super) const TOPIC: &str = "kbench-written";
const PARTITIONS: usize = 12;
/// The pause between two writes of the background load to one partition.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
pub(super) const RETRY_BACKOFF: Duration = Duration::from_millis(10);
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// Creates the topic. Each of the three brokers is the preferred leader of a third of it.
pub(super) fn create_topic(cluster: &Cluster) -> Result<()> {
    let replicas = [&[1, 2, 3][..], &[2, 3, 1], &[3, 1, 2], &[1, 3, 2], &[2, 1, 3], &[3, 2, 1]].repeat(PARTITIONS / 6);
    cluster.create_topic(TOPIC, &replicas, &[("min.insync.replicas", "2"), ("retention.ms", "-1")])
}

/// Runs `work` while a thread for each partition writes to it.
pub(super) fn under_load<T>(cluster: &mut Cluster, work: impl FnOnce(&mut Cluster) -> Result<T>) -> Result<T> {
    let is_done = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let spawn = |partition| {
            let mut writer = Writer::new(cluster, partition);
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    writer.write(WRITE_INTERVAL)?;
                    std::thread::sleep(WRITE_INTERVAL);
                }
                anyhow::Ok(())
            })
        };
        let writers: Vec<_> = (0..PARTITIONS).map(spawn).collect();
        let result = work(cluster);
        is_done.store(true, Ordering::Relaxed);
        let written = writers.into_iter().try_for_each(|writer| writer.join().expect("a writer does not panic"));
        result.and_then(|value| written.map(|()| value))
    })
}

/// Returns once each partition has acknowledged a new write.
pub(super) fn write_to_all(cluster: &Cluster) -> Result<()> {
    (0..PARTITIONS).try_for_each(|partition| Writer::new(cluster, partition).write(RETRY_BACKOFF))
}

/// Writes records of 1 KiB to one partition, with acks=all.
pub(super) struct Writer {
    /// The first one gets the next request.
    brokers: Vec<SocketAddr>,
    client: Option<RawClient>,
    request: Value,
}

impl Writer {
    pub(super) fn new(cluster: &Cluster, partition: usize) -> Self {
        let batch = Batch::new(1_700_000_000_000, vec![Record::text(0, 0, "key", &"v".repeat(1024))]);
        let data = json!([{"index": partition, "records": wire::base64(&batch.build())}]);
        let request = json!({"acks": -1, "timeoutMs": 15_000, "topicData": [{"name": TOPIC, "partitionData": data}]});
        Self { brokers: cluster.running_brokers().map(|broker| broker.addr()).collect(), client: None, request }
    }

    pub(super) fn without(mut self, broker: SocketAddr) -> Self {
        self.brokers.retain(|other| *other != broker);
        self
    }

    /// Tries the brokers in turn, and pauses after all have failed.
    pub(super) fn write(&mut self, backoff: Duration) -> Result<()> {
        let until = Instant::now() + DELIVERY_TIMEOUT;
        loop {
            for _ in 0..self.brokers.len() {
                match self.attempt() {
                    Err(_) if Instant::now() < until => self.brokers.rotate_left(1),
                    result => return result.context("no broker acknowledged a write"),
                }
            }
            std::thread::sleep(backoff);
        }
    }

    fn attempt(&mut self) -> Result<()> {
        let mut client = self.client.take().map_or_else(|| RawClient::connect(self.brokers[0]), Ok)?;
        let response = client.call("Produce", 11, &self.request)?;
        ensure!(response["responses"][0]["partitionResponses"][0]["errorCode"] == 0, "{response}");
        self.client = Some(client);
        Ok(())
    }
}
