//! Finds partitions that have a leader but reject writes.

use std::collections::BTreeSet;

use milena_client::admin::TopicDescription;
use milena_client::{Admin, Error, Target};
use milena_protocol::ErrorCode;
use milena_protocol::messages::describe_producers_request::{DescribeProducersRequest, TopicRequest};

use super::{Findings, Level};
use crate::abbreviate;
use crate::cluster_state::min_isrs;

/// Partitions in one request, which keeps the response small.
const MAX_PARTITIONS: usize = 500;

/// A partition as `topic-N`, and why it rejects writes.
type Rejecting = Vec<(String, String)>;

/// Checks the partitions led by these brokers, and returns the names of those that reject writes.
pub(super) async fn check(
    admin: &Admin,
    brokers: &[i32],
    topics: &[TopicDescription],
    findings: &mut Findings,
) -> BTreeSet<String> {
    let mut rejecting = below_min_isr(admin, topics).await;
    for &broker in brokers {
        match failed_on(admin, broker, topics).await {
            Ok(failed) => rejecting.extend(failed),
            Err(error) => findings.failed("writes", &format!("broker {broker}: {error}")),
        }
    }
    if let Some((first, reason)) = rejecting.first() {
        let all = abbreviate(rejecting.iter().map(|(partition, _)| partition));
        let advice = "Free disk space, raise the limit of open files, or start the missing replicas; the leader's log has details.";
        findings.add(Level::Error, "writes", format!("rejected by {all} ({first}: {reason})"), advice);
    }
    rejecting.into_iter().map(|(partition, _)| partition).collect()
}

/// Sends `DescribeProducers` to a leader. The request is read-only, and fails if a log is missing or unwritable.
async fn failed_on(admin: &Admin, broker: i32, topics: &[TopicDescription]) -> Result<Rejecting, Error> {
    let all = topics.iter().flat_map(|topic| topic.partitions.iter().map(|partition| (&*topic.name, partition)));
    let led: Vec<_> = all.filter(|(_, partition)| partition.leader == Some(broker)).collect();
    let mut failed = Rejecting::new();
    for chunk in led.chunks(MAX_PARTITIONS) {
        let topics = chunk.chunk_by(|one, other| one.0 == other.0).map(|of_topic| TopicRequest {
            name: of_topic[0].0.into(),
            partition_indexes: of_topic.iter().map(|(_, it)| it.partition).collect::<Vec<_>>().into(),
        });
        let request = DescribeProducersRequest { topics: topics.collect() };
        let reply = admin.client().call(Target::Broker(broker), &request).reply().await?;
        for topic in reply.decode()?.topics {
            for partition in &topic.partitions {
                let reason = match ErrorCode(partition.error_code) {
                    ErrorCode::KAFKA_STORAGE_ERROR => {
                        partition.error_message.as_deref().unwrap_or("its disk has failed")
                    }
                    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => "its leader has no log for it",
                    _ => continue,
                };
                failed.push((format!("{}-{}", topic.name, partition.partition_index), reason.to_owned()));
            }
        }
    }
    Ok(failed)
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
    use crate::cluster_state::fixtures::topic;

    #[test]
    fn a_led_partition_below_its_minimum_isr_rejects_writes() {
        let count = |leader, isr: &[i32], min_isr| partitions_below(&topic("t", leader, isr), min_isr).len();
        assert_eq!([count(Some(1), &[1], 2), count(Some(1), &[1], 1)], [1, 0]);
        assert_eq!([count(Some(1), &[1, 2], 3), count(None, &[], 2)], [0, 0]);
    }
}
