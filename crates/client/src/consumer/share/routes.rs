//! Maps an assignment, which has only topic ids, to names and leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use milena_protocol::Uuid;
use tokio::time::sleep;

use super::ShareContext;
use super::member::ShareAssignment;
use crate::abort_on_drop::AbortOnDrop;
use crate::client::Client;
use crate::error::Error;
use crate::metadata::Topic;
use crate::topic_partition::TopicPartition;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TopicIdPartition {
    pub(super) topic_id: Uuid,
    pub(super) name: TopicPartition,
}

/// Partitions by the id of their leader.
type ByLeader = BTreeMap<i32, BTreeSet<TopicIdPartition>>;

pub(super) struct Routes {
    client: Client,
    topics: Arc<BTreeSet<String>>,
    /// Only the first refresh creates topics, so that a deleted one does not come back.
    create_topics: bool,
    refresh: Option<AbortOnDrop<()>>,
    /// The refreshes since the metadata was last complete.
    attempts: u32,
}

impl Routes {
    pub(super) fn new(context: &ShareContext, topics: Arc<BTreeSet<String>>) -> Self {
        let (client, create_topics) = (context.client.clone(), context.config.create_topics);
        Self { client, topics, create_topics, refresh: None, attempts: 0 }
    }

    /// The assigned topics that the cached metadata has, with their assigned partitions.
    fn resolve<'a>(&self, assignment: &'a ShareAssignment) -> Vec<(Arc<Topic>, &'a Vec<i32>)> {
        let known = self.client.known();
        let topics = self.topics.iter().filter_map(|name| known.topic(name));
        topics.filter_map(|topic| Some((Arc::clone(topic), assignment.get(&topic.id)?))).collect()
    }

    pub(super) fn names(&self, assignment: &ShareAssignment) -> Vec<TopicPartition> {
        let mut names = Vec::new();
        for (topic, indexes) in self.resolve(assignment) {
            names.extend(indexes.iter().map(|index| TopicPartition::new(Arc::clone(&topic.name), *index)));
        }
        names
    }

    /// Returns the partitions that have a leader, and refreshes the metadata if it is incomplete or stale.
    pub(super) fn poll(&mut self, assignment: &ShareAssignment, cx: &mut Context<'_>) -> Result<ByLeader, Error> {
        if let Some(Poll::Ready(refreshed)) = self.refresh.as_mut().map(|task| Pin::new(task).poll(cx)) {
            self.refresh = None;
            refreshed?;
        }
        let topics = self.resolve(assignment);
        let mut is_complete = topics.len() == assignment.len() && !self.create_topics;
        let mut leaders = ByLeader::new();
        for (topic, indexes) in topics {
            is_complete &= topic.is_fresh(self.client.oldest());
            for index in indexes {
                let Some(leader) = topic.leader(*index) else {
                    is_complete = false;
                    continue;
                };
                let name = TopicPartition::new(Arc::clone(&topic.name), *index);
                leaders.entry(leader).or_default().insert(TopicIdPartition { topic_id: topic.id, name });
            }
        }
        if is_complete {
            self.attempts = 0;
        } else if self.refresh.is_none() {
            self.start_refresh();
            // The next poll registers the waker with the task.
            cx.waker().wake_by_ref();
        }
        Ok(leaders)
    }

    fn start_refresh(&mut self) {
        let (client, topics) = (self.client.clone(), Arc::clone(&self.topics));
        let create = std::mem::take(&mut self.create_topics);
        let delay = if self.attempts == 0 { Duration::ZERO } else { client.retry_delay(self.attempts) };
        self.attempts = self.attempts.saturating_add(1);
        self.refresh = Some(AbortOnDrop::spawn(async move {
            sleep(delay).await;
            let known = client.known();
            topics.iter().filter_map(|name| known.topic(name)).for_each(|topic| topic.expire());
            let mut result = Ok(());
            for name in topics.iter() {
                match client.topic(name, create).await {
                    Err(error) if !error.is_retriable() => result = Err(error),
                    _ => {}
                }
            }
            result
        }));
    }
}
