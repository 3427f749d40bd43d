//! Reads the source, in requests that Kafka 2.1 serves to a consumer. The next round is the retry of a broker's
//! request, so one that is down delays no other.

mod cluster;
mod ends;
mod group_configs;
mod groups;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use milena_client::{Call, Client, Error, Target, check};
use milena_config::Overrides;
use milena_config::describe;
use milena_config::mirror::DELETE_RETENTION;
use milena_metadata::ConfigResourceType;
use milena_protocol::messages::DescribeConfigsRequest;
use milena_protocol::messages::describe_configs_request::DescribeConfigsResource;
use milena_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use milena_protocol::{ErrorCode, Request};

pub(super) use self::cluster::{Cluster, SourceTopic};
pub(super) use self::ends::{End, Ends};
pub(super) use self::groups::GroupReading;
use super::view::ByTopic;
use crate::context::{Context, SourceError};
use crate::sync::configs::HAS_DEFAULT_DELETE_RETENTION;

const TIMEOUT: Duration = Duration::from_secs(10);
/// Limit on the topics of one DescribeConfigs.
pub(super) const MAX_DESCRIBED: usize = 500;

pub(super) struct Source<'a> {
    client: Client,
    context: &'a Context,
    /// A broker that the others have just listed.
    member: Cell<Option<i32>>,
}

impl<'a> Source<'a> {
    pub(super) fn new(context: &'a Context) -> Result<Self, SourceError> {
        Ok(Self { client: context.client()?, context, member: Cell::default() })
    }

    pub(super) fn call<'c, R: Request>(&'c self, target: Target<'c>, request: &'c R) -> Call<'c, R> {
        // An expired request closes its connection, so that the next round does not queue behind it.
        self.client.call(target, request).request_timeout(TIMEOUT).within(TIMEOUT + TIMEOUT / 2).once()
    }

    /// A broker for requests that each can serve.
    pub(super) fn any(&self) -> Target<'static> {
        self.member.get().map_or(Target::Any, Target::Broker)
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
            let read = self.call(self.any(), &request).read(|response| {
                for topic in &response.results {
                    let values = topic.configs.iter();
                    let values = values.filter_map(|it| Some((it.name.to_string(), it.value.as_deref()?.to_owned())));
                    let is_default = |it: &DescribeConfigsResourceResult<'_>| {
                        it.name == DELETE_RETENTION && it.config_source == describe::Source::Default.code()
                    };
                    let mark = (HAS_DEFAULT_DELETE_RETENTION.to_owned(), String::new());
                    let values = values.chain(topic.configs.iter().any(is_default).then_some(mark));
                    let result = check(topic.error_code, topic.error_message.as_deref())
                        .map(|()| values.collect::<BTreeMap<_, _>>());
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
