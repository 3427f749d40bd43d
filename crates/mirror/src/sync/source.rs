//! Reads the source, in requests that Kafka 2.1 serves to a consumer. The next round is the retry of a broker's
//! request, so one that is down delays no other.

mod ends;
mod groups;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use milena_client::{Call, Client, Error, Target, check};
use milena_config::Overrides;
use milena_metadata::ConfigResourceType;
use milena_protocol::messages::describe_configs_request::DescribeConfigsResource;
use milena_protocol::messages::metadata_response::MetadataResponseTopic;
use milena_protocol::messages::{DescribeConfigsRequest, MetadataRequest};
use milena_protocol::{ErrorCode, Request, Uuid};

pub(super) use self::ends::{End, Ends};
pub(super) use self::groups::GroupReading;
use super::view::{ByTopic, LocalTopic};
use crate::context::{Context, SourceError};

const TIMEOUT: Duration = Duration::from_secs(10);
/// The first version of Metadata that can forbid the creation of topics.
const FIRST_METADATA_VERSION: i16 = 4;
/// Older versions of Metadata have stale leader epochs during a reassignment.
const FIRST_RELIABLE_EPOCH_VERSION: i16 = 9;
/// Limit on the topics of one DescribeConfigs.
pub(super) const MAX_DESCRIBED: usize = 500;

pub(super) struct Source<'a> {
    client: Client,
    context: &'a Context,
}

/// One Metadata response. It silently omits the topics that the login may not describe.
#[derive(Default)]
pub(super) struct Cluster {
    brokers: BTreeSet<i32>,
    has_reliable_epochs: bool,
    pub topics: ByTopic<SourceTopic>,
}

pub(super) struct SourceTopic {
    /// Zero if the source has no topic ids.
    pub id: Uuid,
    pub is_internal: bool,
    /// The leader and its epoch by partition, or -1. It is empty if the topic has an error.
    pub leaders: Vec<(i32, i32)>,
}

impl SourceTopic {
    fn new(topic: &MetadataResponseTopic<'_>) -> Self {
        let mut leaders = vec![(-1, -1); if topic.error_code == 0 { topic.partitions.len() } else { 0 }];
        for partition in topic.partitions.iter() {
            if let Some(leader) = leaders.get_mut(partition.partition_index as usize) {
                *leader = (partition.leader_id, partition.leader_epoch);
            }
        }
        Self { id: topic.topic_id, is_internal: topic.is_internal, leaders }
    }
}

impl Cluster {
    /// The topic that `local` is a copy of, and not a later one of that name.
    pub(super) fn original(&self, local: &LocalTopic) -> Option<&SourceTopic> {
        let topic = self.topics.get(&local.name)?;
        let is_same = |id: &String| topic.id.is_zero() || id.parse().is_ok_and(|id: Uuid| id == topic.id);
        local.origin.topic_id.as_ref().is_none_or(is_same).then_some(topic)
    }

    /// A topic costs about as much as two partitions.
    pub(super) fn items(&self) -> usize {
        self.topics.values().map(|topic| 2 + topic.leaders.len()).sum()
    }
}

impl<'a> Source<'a> {
    pub(super) fn new(context: &'a Context) -> Result<Self, SourceError> {
        Ok(Self { client: context.client()?, context })
    }

    pub(super) fn call<'c, R: Request>(&'c self, target: Target<'c>, request: &'c R) -> Call<'c, R> {
        // An expired request closes its connection, so that the next round does not queue behind it.
        self.client.call(target, request).request_timeout(TIMEOUT).within(TIMEOUT + TIMEOUT / 2).once()
    }

    pub(super) async fn cluster(&self) -> Result<Cluster, SourceError> {
        self.metadata(true).await
    }

    async fn metadata(&self, has_topics: bool) -> Result<Cluster, SourceError> {
        let topics = (!has_topics).then(Vec::new);
        let request = MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() };
        let reply = self.call(Target::Any, &request).versions(FIRST_METADATA_VERSION..).reply().await?;
        let response = reply.decode()?;
        check(response.error_code, None)?;
        self.context.check_cluster(response.cluster_id.as_deref())?;
        // A broker with ZooKeeper serves clients before it has any metadata.
        if response.brokers.is_empty() {
            return Err(Error::from(ErrorCode::BROKER_NOT_AVAILABLE).into());
        }
        let topics = response.topics.iter().filter_map(|it| Some((it.name.as_deref()?.into(), SourceTopic::new(it))));
        Ok(Cluster {
            brokers: response.brokers.iter().map(|broker| broker.node_id).collect(),
            has_reliable_epochs: reply.version() >= FIRST_RELIABLE_EPOCH_VERSION,
            topics: topics.collect(),
        })
    }

    /// The effective values of `keys`, with an entry for each of the topics.
    pub(super) async fn configs(&self, names: &[Arc<str>], keys: &[&str]) -> ByTopic<Result<Overrides, Error>> {
        let mut described = ByTopic::new();
        let mut failure = Error::from(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        for names in names.chunks(MAX_DESCRIBED) {
            let resources = names.iter().map(|name| DescribeConfigsResource {
                resource_type: ConfigResourceType::TOPIC.0,
                resource_name: (&**name).into(),
                configuration_keys: Some(keys.iter().map(|key| (*key).into()).collect()),
            });
            let request = DescribeConfigsRequest { resources: resources.collect(), ..Default::default() };
            let read = self.call(Target::Any, &request).read(|response| {
                for topic in &response.results {
                    let values = topic.configs.iter();
                    let values = values.filter_map(|it| Some((it.name.to_string(), it.value.as_deref()?.to_owned())));
                    let result = check(topic.error_code, topic.error_message.as_deref()).map(|()| values.collect());
                    described.insert((*topic.resource_name).into(), result);
                }
                Ok(())
            });
            if let Err(error) = read.await {
                failure = error;
                break;
            }
        }
        names.iter().map(|it| (Arc::clone(it), described.remove(it).unwrap_or_else(|| Err(failure.clone())))).collect()
    }
}
