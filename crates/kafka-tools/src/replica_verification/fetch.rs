//! Fetches from all replicas at once, and keeps only the offsets and checksums.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use milena_client::{Client, Error, Target, TopicPartition, check};
use milena_protocol::ErrorCode;
use milena_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use milena_protocol::messages::fetch_response::PartitionData;
use milena_records::{AnyBatch, BatchError, any_batches};

use super::partition::{Fetched, Fetches, Partition};

/// The replica id for which followers serve a fetch too.
const DEBUGGING_REPLICA: i32 = -2;
/// The last version of Fetch with topic names.
const WITH_NAMES: i16 = 12;
const MAX_RESPONSE_BYTES: i32 = 50 << 20;
/// Timeout of a fetch, in addition to its wait.
const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Fetcher<'c> {
    pub client: &'c Client,
    pub partition_max_bytes: i32,
    pub max_wait_ms: i32,
}

/// The result of one fetch from each broker.
#[derive(Default)]
pub(super) struct Round {
    pub fetched: Fetches,
    pub warnings: BTreeSet<String>,
}

impl Fetcher<'_> {
    pub(super) fn max_wait(&self) -> Duration {
        Duration::from_millis(self.max_wait_ms.try_into().unwrap_or(0))
    }

    pub(super) async fn fetch(&self, partitions: &[Partition]) -> Round {
        let brokers = partitions.iter().flat_map(|partition| &partition.replicas).copied().collect::<BTreeSet<_>>();
        let results = join_all(brokers.iter().map(|&broker| self.fetch_from(broker, partitions))).await;
        let mut round = Round::default();
        for (broker, result) in brokers.iter().zip(results) {
            match result {
                Ok(part) => {
                    round.fetched.extend(part.fetched);
                    round.warnings.extend(part.warnings);
                }
                Err(error) => {
                    round.warnings.insert(format!("Cannot verify the partitions of broker {broker}: {error}"));
                }
            }
        }
        round
    }

    async fn fetch_from(&self, broker: i32, partitions: &[Partition]) -> Result<Round, Error> {
        let hosted: Vec<_> = partitions.iter().filter(|partition| partition.replicas.contains(&broker)).collect();
        let position = |partition: &&Partition| FetchPartition {
            partition: partition.name.partition,
            fetch_offset: partition.offset,
            partition_max_bytes: self.partition_max_bytes,
            ..Default::default()
        };
        let topics = hosted.chunk_by(|one, next| one.name.topic == next.name.topic).map(|of_topic| FetchTopic {
            topic: of_topic[0].name.topic.to_string().into(),
            partitions: of_topic.iter().map(position).collect(),
            ..Default::default()
        });
        let request = FetchRequest {
            replica_id: DEBUGGING_REPLICA,
            max_wait_ms: self.max_wait_ms,
            min_bytes: 1,
            max_bytes: MAX_RESPONSE_BYTES,
            topics: topics.collect(),
            ..Default::default()
        };
        let timeout = self.max_wait() + TIMEOUT;
        let call = self.client.call(Target::Broker(broker), &request).versions(..=WITH_NAMES).once();
        let read = call.within(timeout).request_timeout(timeout).read(|response| {
            check(response.error_code, None)?;
            let mut round = Round::default();
            for topic in &response.responses {
                for data in &topic.partitions {
                    round.add(TopicPartition::new(&*topic.topic, data.partition_index), broker, data);
                }
            }
            Ok(round)
        });
        read.await
    }
}

impl Round {
    fn add(&mut self, name: TopicPartition, broker: i32, data: &PartitionData<'_>) {
        let mut warn = |cause: String| self.warnings.insert(format!("Replica {broker} of partition {name}: {cause}"));
        if let Err(error) = check(data.error_code, None) {
            // A follower learns of the high watermark a little later than its leader.
            if error.code() != Some(ErrorCode::OFFSET_NOT_AVAILABLE) {
                warn(error.to_string());
            }
            return;
        }
        let mut batches = Vec::new();
        for batch in any_batches(data.records.map(|records| records.bytes()).unwrap_or_default()) {
            let batch = match batch {
                Ok(batch) if batch.last_offset() < data.high_watermark => batch,
                Err(error) if !matches!(error, BatchError::Truncated { .. }) => {
                    warn(error.to_string());
                    break;
                }
                // The size limit may cut the last batch short.
                _ => break,
            };
            // Damage to the records leaves the stored checksums equal.
            if let Err(error) = batch.verify_crc() {
                warn(format!("the batch that ends at offset {} is corrupt: {error}", batch.last_offset()));
            }
            let checksum = match batch {
                AnyBatch::Batch(batch) => batch.crc(),
                AnyBatch::Legacy(message) => message.header().crc,
            };
            batches.push((batch.last_offset(), checksum));
        }
        self.fetched.insert((name, broker), Fetched { high_watermark: data.high_watermark, batches });
    }
}
