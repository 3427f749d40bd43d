//! Operations on partitions that go to their leaders: one request per leader, with retries for partitions whose leader
//! has changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use milena_protocol::ErrorCode;
use tokio::time::{Instant, sleep, timeout_at};

use super::{Admin, Outcomes, TopicPartition};
use crate::call::Target;
use crate::error::Error;
use crate::metadata::Topic;

/// The requested partitions, each with its argument.
pub(super) type PartitionRequests<V> = Vec<(TopicPartition, V)>;

/// A partition that has no final result yet.
struct PendingPartition<V> {
    value: V,
    /// Why its last attempt failed.
    last: Option<Error>,
}

/// The state of one call.
struct Progress<V, T> {
    pending: BTreeMap<TopicPartition, PendingPartition<V>>,
    done: Outcomes<TopicPartition, T>,
}

impl<V, T> Progress<V, T> {
    /// Records an attempt's result. With `retry`, an error leaves the partition open.
    fn record(&mut self, partition: TopicPartition, result: Result<T, Error>, retry: bool) {
        let Some(pending) = self.pending.get_mut(&partition) else { return };
        match result {
            Err(error) if retry => pending.last = Some(error),
            result => {
                self.pending.remove(&partition);
                self.done.push((partition, result));
            }
        }
    }
}

impl Admin {
    /// Calls `send`, which makes one attempt, for all leaders concurrently. Failed partitions are retried at their
    /// current leaders until `default.api.timeout.ms` expires. A partition that is not in the metadata fails
    /// immediately.
    pub(super) async fn call_leaders<V, T, F>(
        &self,
        api: &str,
        requested: PartitionRequests<V>,
        send: impl Fn(i32, PartitionRequests<V>) -> F,
    ) -> Outcomes<TopicPartition, T>
    where
        V: Clone,
        F: Future<Output = Result<Outcomes<TopicPartition, T>, Error>>,
    {
        let timeout = self.client.api_timeout();
        let deadline = Instant::now() + timeout;
        let pending = requested
            .into_iter()
            .map(|(partition, value)| (partition, PendingPartition { value, last: None }))
            .collect::<BTreeMap<_, _>>();
        let mut progress = Progress { pending, done: Vec::new() };
        for failures in 1.. {
            let Ok(by_leader) = timeout_at(deadline, self.by_leader(&mut progress)).await else { break };
            let mut requests = Vec::new();
            for (leader, requested) in &by_leader {
                requests.push(timeout_at(deadline, send(*leader, requested.clone())));
            }
            for (requested, response) in by_leader.into_values().zip(join_all(requests).await) {
                let response = response.unwrap_or_else(|_| Err(Error::timeout(api, timeout, None)));
                self.record_response(&mut progress, requested, response);
            }
            let wait = self.client.retry_delay(failures);
            if progress.pending.is_empty() || Instant::now() + wait >= deadline {
                break;
            }
            sleep(wait).await;
        }
        let Progress { pending, mut done } = progress;
        done.extend(pending.into_iter().map(|(partition, pending)| match pending.last {
            Some(error @ (Error::Broker { .. } | Error::Timeout { .. })) => (partition, Err(error)),
            last => (partition, Err(Error::timeout(api, timeout, last))),
        }));
        done.sort_by(|(one, _), (other, _)| one.cmp(other));
        done
    }

    fn record_response<V, T>(
        &self,
        progress: &mut Progress<V, T>,
        requested: PartitionRequests<V>,
        response: Result<Outcomes<TopicPartition, T>, Error>,
    ) {
        let (mut results, missing) = match response {
            // A partition that is missing from the response counts as unknown.
            Ok(results) => {
                (results.into_iter().collect::<BTreeMap<_, _>>(), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.into())
            }
            Err(error) => (BTreeMap::new(), error),
        };
        for (partition, _) in requested {
            let result = results.remove(&partition).unwrap_or_else(|| Err(missing.clone()));
            if let Err(error) = &result {
                self.client.handle_error(Target::Leader(&partition.topic, partition.partition), error);
            }
            let retry = result.as_ref().is_err_and(Error::is_retriable_at_new_leader);
            progress.record(partition, result, retry);
        }
    }

    /// Groups the open partitions by leader. Records an error in `progress` for each partition without a leader.
    async fn by_leader<V: Clone, T>(&self, progress: &mut Progress<V, T>) -> BTreeMap<i32, PartitionRequests<V>> {
        let mut topics = BTreeMap::<Arc<str>, PartitionRequests<V>>::new();
        for (partition, pending) in &progress.pending {
            topics.entry(Arc::clone(&partition.topic)).or_default().push((partition.clone(), pending.value.clone()));
        }
        let known = self.client.known();
        if topics.len() > 1 && topics.keys().any(|topic| known.topic(topic).is_none()) {
            // Fetch all topics in one request. The per-topic lookups below report any error.
            let _ = self.client.all_topics().await;
        }
        let mut by_leader = BTreeMap::<i32, PartitionRequests<V>>::new();
        for (name, requested) in topics {
            let topic = self.client.topic(&name, false).await;
            for (partition, value) in requested {
                match topic.clone().and_then(|topic| leader(&topic, partition.partition)) {
                    Ok(leader) => by_leader.entry(leader).or_default().push((partition, value)),
                    Err(error) => {
                        self.client.handle_error(Target::Leader(&name, partition.partition), &error);
                        let retry = should_retry(&error);
                        progress.record(partition, Err(error), retry);
                    }
                }
            }
        }
        by_leader
    }

    /// Waits until a partition has a leader. Fails immediately if the partition does not exist.
    pub(super) async fn has_leader(&self, partition: &TopicPartition) -> Result<(), Error> {
        let found = self.with_retries("Metadata", || async move {
            let topic = self.client.topic(&partition.topic, false).await;
            match topic.and_then(|topic| leader(&topic, partition.partition)) {
                Err(error) if should_retry(&error) => {
                    self.client.handle_error(Target::Leader(&partition.topic, partition.partition), &error);
                    Err(error)
                }
                other => Ok(other),
            }
        });
        found.await?.map(drop)
    }
}

fn leader(topic: &Topic, partition: i32) -> Result<i32, Error> {
    let known = topic.partition(partition).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    Ok(known.leader.ok_or(ErrorCode::LEADER_NOT_AVAILABLE)?)
}

/// Whether to look a partition's leader up again after this error.
fn should_retry(error: &Error) -> bool {
    error.is_retriable() && error.code() != Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
}
