//! The repartition and changelog topics of Streams groups. Every heartbeat asks for the missing ones again, and reports
//! the errors of the attempt before it.

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_acl::Operation;
use milena_api::Call;
use milena_config::BrokerConfig;
use milena_protocol::ErrorCode;
use milena_protocol::messages::create_topics_request::CreatableTopic;

use super::{AutoTopics, MAX_RECORDS, Requester, default_replication_factor};

/// Limit on the groups that wait. The topics of one group fit a record batch.
const MAX_GROUPS: usize = 64;
/// Limit on the topics whose last error is kept.
const MAX_ERRORS: usize = 1000;

type Request<'r> = (Option<Arc<Requester>>, Vec<CreatableTopic<'r>>);

#[derive(Default)]
pub(super) struct StreamsTopics {
    by_group: BTreeMap<String, Request<'static>>,
    errors: BTreeMap<String, String>,
}

impl AutoTopics {
    /// Has a group's topics created in the name of a member, if it may create all of them. Returns the known reasons for
    /// a failure, each with its topic.
    pub(crate) fn create_for_streams(
        &self,
        group: &str,
        topics: Vec<CreatableTopic<'static>>,
        call: &Call<'_>,
    ) -> Vec<String> {
        let denied =
            topics.iter().filter(|it| call.session.caller.cluster_or_topic(Operation::Create, &it.name).is_err());
        let denied: Vec<_> =
            denied.map(|topic| format!("{} (the client lacks the Create permission)", topic.name)).collect();
        if !denied.is_empty() {
            return denied;
        }
        let mut streams = self.streams.lock();
        let errors = topics.iter().filter_map(|topic| streams.errors.get(&*topic.name)).cloned().collect();
        if streams.by_group.len() < MAX_GROUPS {
            streams.by_group.insert(group.to_owned(), (Some(Requester::of(call)), topics));
            self.added.notify_one();
        }
        errors
    }
}

impl StreamsTopics {
    /// One request for each group, with as many of its topics as the controller accepts at once.
    pub(super) fn take_requests<'r>(&mut self, config: &BrokerConfig) -> Vec<Request<'r>> {
        let mut requests: Vec<_> = std::mem::take(&mut self.by_group).into_values().collect();
        for (_, topics) in &mut requests {
            let mut records = 0;
            let fitting = topics.iter().take_while(|topic| {
                records += 1 + topic.configs.len() + usize::try_from(topic.num_partitions).unwrap_or(0);
                records <= MAX_RECORDS
            });
            topics.truncate(fitting.count().max(1));
            for topic in topics.iter_mut().filter(|topic| topic.replication_factor == -1) {
                topic.replication_factor = default_replication_factor(config);
            }
        }
        requests
    }

    /// Keeps the controller's result for a topic.
    pub(super) fn record(&mut self, topic: &str, error: ErrorCode, message: &str) {
        self.errors.remove(topic);
        if !matches!(error, ErrorCode::NONE | ErrorCode::TOPIC_ALREADY_EXISTS) {
            if self.errors.len() == MAX_ERRORS {
                self.errors.pop_first();
            }
            self.errors.insert(topic.to_owned(), format!("{topic} ({}: {message:.500})", error.name()));
        }
    }
}
