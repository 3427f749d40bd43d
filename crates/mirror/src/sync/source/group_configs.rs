//! The configs of the source's groups. Kafka has them from 4.0 on, and lists them from 4.1 on.

use std::collections::{BTreeMap, BTreeSet};

use milena_client::{Error, check};
use milena_config::Overrides;
use milena_metadata::ConfigResourceType;
use milena_protocol::messages::describe_configs_request::DescribeConfigsResource;
use milena_protocol::messages::{DescribeConfigsRequest, ListConfigResourcesRequest};
use milena_protocol::{ApiKey, ErrorCode};
use tokio::time::timeout;

use super::{Source, TIMEOUT};

/// The first version of ListConfigResources that lists groups.
const FIRST_LIST_VERSION: i16 = 1;
/// The `config_source` of a value that is set on the group itself.
const DYNAMIC_GROUP_CONFIG: i8 = 8;

impl Source<'_> {
    /// Group configs came with the consumer protocol of KIP-848.
    pub(in crate::sync) async fn has_group_configs(&self) -> Result<bool, Error> {
        let connection = timeout(TIMEOUT, self.client.connection(self.any())).await;
        let connection = connection.map_err(|_| ErrorCode::REQUEST_TIMED_OUT)??;
        Ok(connection.versions().highest(ApiKey::CONSUMER_GROUP_HEARTBEAT, &(0..=i16::MAX)).is_ok())
    }

    /// The groups with configs, also those that have never had a member. This needs DescribeConfigs on the cluster.
    pub(in crate::sync) async fn configured_groups(&self) -> Result<BTreeSet<String>, Error> {
        let request = ListConfigResourcesRequest { resource_types: vec![ConfigResourceType::GROUP.0].into() };
        let read = self.call(self.any(), &request).versions(FIRST_LIST_VERSION..).read(|response| {
            check(response.error_code, None)?;
            Ok(response.config_resources.iter().map(|it| it.resource_name.to_string()).collect::<BTreeSet<_>>())
        });
        read.await
    }

    /// The values that are set on each of the groups.
    pub(in crate::sync) async fn group_configs(
        &self,
        ids: &[String],
    ) -> Result<BTreeMap<String, Result<Overrides, Error>>, Error> {
        let resources = ids.iter().map(|id| DescribeConfigsResource {
            resource_type: ConfigResourceType::GROUP.0,
            resource_name: id.as_str().into(),
            configuration_keys: None,
        });
        let request = DescribeConfigsRequest { resources: resources.collect(), ..Default::default() };

        let read = self.call(self.any(), &request).read(|response| {
            let groups = response.results.iter().map(|group| {
                let own = group.configs.iter().filter(|it| it.config_source == DYNAMIC_GROUP_CONFIG);
                let values = own.filter_map(|it| Some((it.name.to_string(), it.value.as_deref()?.to_owned())));
                let values = check(group.error_code, group.error_message.as_deref())
                    .map(|()| values.collect::<BTreeMap<_, _>>());
                (group.resource_name.to_string(), values)
            });
            Ok(groups.collect::<BTreeMap<_, _>>())
        });
        read.await
    }
}
