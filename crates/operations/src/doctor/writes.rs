//! Finds partitions that have a leader but reject writes, or have a hanging transaction. One request shows both.

use futures_util::future::join_all;
use milena_client::admin::TopicDescription;
use milena_client::{Admin, Error, Target, TopicPartition};
use milena_protocol::ErrorCode;
use milena_protocol::messages::describe_producers_request::{DescribeProducersRequest, TopicRequest};
use milena_protocol::messages::describe_producers_response::ProducerState;

use super::{Findings, Level};
use crate::abbreviate;
use crate::cluster_state::min_isrs;

/// Age above which a transaction is reported: the default of `transaction.max.timeout.ms`.
pub(super) const MAX_TRANSACTION_AGE_MS: i64 = 900_000;
/// Partitions in one request, which keeps the response small.
const MAX_PARTITIONS: usize = 500;

/// A partition as `topic-N`, and why it rejects writes.
type Rejecting = Vec<(String, String)>;

/// The result of the search for hanging transactions.
pub(super) struct OpenTransactions {
    /// Partitions with a transaction whose last record is old.
    pub(super) hanging: Vec<TopicPartition>,
    /// The number of partitions whose producers are unknown.
    pub(super) unchecked: usize,
}

/// The partitions of one leader.
#[derive(Default)]
struct Led {
    rejecting: Rejecting,
    hanging: Vec<TopicPartition>,
    described: usize,
}

/// Checks the partitions led by these brokers, including those of internal topics.
pub(super) async fn check(
    admin: &Admin,
    brokers: &[i32],
    topics: &[TopicDescription],
    findings: &mut Findings,
) -> OpenTransactions {
    let requests: Vec<_> = brokers.iter().map(|&broker| led_by(admin, broker, topics)).collect();
    let (mut rejecting, responses) = tokio::join!(below_min_isr(admin, topics), join_all(requests));
    let mut open =
        OpenTransactions { hanging: Vec::new(), unchecked: topics.iter().map(|it| it.partitions.len()).sum() };
    for (broker, response) in brokers.iter().zip(responses) {
        match response {
            Ok(led) => {
                rejecting.extend(led.rejecting);
                open.hanging.extend(led.hanging);
                open.unchecked = open.unchecked.saturating_sub(led.described);
            }
            Err(error) => findings.failed("writes", &format!("broker {broker}: {error}")),
        }
    }
    if let Some((first, reason)) = rejecting.first() {
        let all = abbreviate(rejecting.iter().map(|(partition, _)| partition));
        let advice = "Start the missing replicas, or else free disk space or raise the limit of open files; the leader's log has details.";
        findings.add(Level::Error, "writes", format!("rejected by {all} ({first}: {reason})"), advice);
    }
    open
}

/// Sends `DescribeProducers` to a leader. The request is read-only, and fails if a log is missing or unwritable.
async fn led_by(admin: &Admin, broker: i32, topics: &[TopicDescription]) -> Result<Led, Error> {
    let all = topics.iter().flat_map(|topic| topic.partitions.iter().map(|partition| (&*topic.name, partition)));
    let led: Vec<_> = all.filter(|(_, partition)| partition.leader == Some(broker)).collect();
    let mut found = Led::default();
    for chunk in led.chunks(MAX_PARTITIONS) {
        let topics = chunk.chunk_by(|one, other| one.0 == other.0).map(|of_topic| TopicRequest {
            name: of_topic[0].0.into(),
            partition_indexes: of_topic.iter().map(|(_, it)| it.partition).collect::<Vec<_>>().into(),
        });
        let request = DescribeProducersRequest { topics: topics.collect() };
        let reply = admin.client().call(Target::Broker(broker), &request).reply().await?;
        for topic in reply.decode()?.topics {
            for partition in &topic.partitions {
                found.described += usize::from(partition.error_code == 0);
                if partition.active_producers.iter().any(|producer| is_hanging(producer, admin.now_ms())) {
                    found.hanging.push(TopicPartition::new(&*topic.name, partition.partition_index));
                }
                let reason = match ErrorCode(partition.error_code) {
                    ErrorCode::KAFKA_STORAGE_ERROR => {
                        partition.error_message.as_deref().unwrap_or("its disk has failed")
                    }
                    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => "its leader has no log for it",
                    _ => continue,
                };
                found.rejecting.push((format!("{}-{}", topic.name, partition.partition_index), reason.to_owned()));
            }
        }
    }
    Ok(found)
}

/// Whether a producer's transaction has been open for too long. False if its records have no timestamp.
fn is_hanging(producer: &ProducerState, now: i64) -> bool {
    let since = producer.last_timestamp;
    producer.current_txn_start_offset >= 0 && since >= 0 && now.saturating_sub(since) > MAX_TRANSACTION_AGE_MS
}

async fn below_min_isr(admin: &Admin, topics: &[TopicDescription]) -> Rejecting {
    let shrunk: Vec<_> =
        topics.iter().filter(|topic| topic.partitions.iter().any(|it| it.in_sync.len() < it.replicas.len())).collect();
    // Without the configs these partitions are still reported as under-replicated.
    let minimums = min_isrs(admin, shrunk.clone()).await.unwrap_or_default();
    shrunk.iter().filter_map(|topic| Some(partitions_below(topic, *minimums.get(&topic.name)?))).flatten().collect()
}

/// A minimum above the replication factor counts as the replication factor.
fn partitions_below(topic: &TopicDescription, min_isr: usize) -> Rejecting {
    let led = topic.partitions.iter().filter(|partition| partition.leader.is_some());
    led.filter(|partition| partition.in_sync.len() < min_isr.min(partition.replicas.len()))
        .map(|partition| {
            let reason = format!("acks=all needs {min_isr} replicas in the ISR, which has {}", partition.in_sync.len());
            (format!("{}-{}", topic.name, partition.partition), reason)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::topic;

    #[test]
    fn a_transaction_without_timestamps_is_not_reported_as_hanging() {
        let producer = |current_txn_start_offset, last_timestamp| ProducerState {
            current_txn_start_offset,
            last_timestamp,
            ..Default::default()
        };
        let now = 10 * MAX_TRANSACTION_AGE_MS;
        assert!(is_hanging(&producer(5, 0), now));
        assert!(!is_hanging(&producer(-1, 0), now) && !is_hanging(&producer(5, now), now));
        assert!(!is_hanging(&producer(5, -1), now) && !is_hanging(&producer(5, i64::MIN), now));
    }

    #[test]
    fn a_led_partition_below_its_minimum_isr_rejects_writes() {
        let count = |leader, isr: &[i32], min_isr| partitions_below(&topic("t", leader, isr), min_isr).len();
        assert_eq!([count(Some(1), &[1], 2), count(Some(1), &[1], 1)], [1, 0]);
        assert_eq!([count(Some(1), &[1, 2], 3), count(None, &[], 2)], [0, 0]);
    }
}
