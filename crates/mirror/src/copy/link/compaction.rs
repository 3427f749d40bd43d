//! Asks how the source compacts the topics that join a session, because that decides which gaps are safe.

use std::collections::{BTreeMap, BTreeSet};

use milena_config::mirror::is_kept;
use milena_config::value::parse_list;
use milena_metadata::{ConfigResourceType, PartitionId};
use milena_protocol::ApiKey;
use milena_protocol::messages::DescribeConfigsRequest;
use milena_protocol::messages::describe_configs_request::DescribeConfigsResource;
use milena_rpc::{RpcError, decode_response};

use super::{Link, Partitions};

const POLICY: &str = "cleanup.policy";
const RETENTION: &str = "delete.retention.ms";

impl Link<'_> {
    /// Where the source hides a config, the copy's own value stands.
    pub(super) async fn find_compaction(&mut self, joined: &[PartitionId]) -> Result<(), RpcError> {
        let Partitions { copiers, names, by_name, .. } = &mut *self.partitions;
        let topics = joined.iter().filter(|id| copiers[id].has_records()).map(|id| id.0).collect::<BTreeSet<_>>();
        if topics.is_empty() {
            return Ok(());
        }
        let Ok(version) = self.versions.highest(ApiKey::DESCRIBE_CONFIGS, &(1..=4)) else { return Ok(()) };

        let resources = topics.iter().map(|topic| DescribeConfigsResource {
            resource_type: ConfigResourceType::TOPIC.0,
            resource_name: names[topic].0.as_str().into(),
            configuration_keys: Some([POLICY, RETENTION].into_iter().map(Into::into).collect()),
        });
        let request = DescribeConfigsRequest { resources: resources.collect(), ..Default::default() };
        let frame = self.peer.call_connected(&request, version).await?;

        let mirror = self.context.mirror();
        let image = self.context.host.metadata.image();
        for topic in decode_response::<DescribeConfigsRequest<'_>>(&frame, version)?.results {
            let name = &*topic.resource_name;
            let Some(&local_id) = by_name.get(name) else { continue };
            let described =
                topic.configs.iter().filter_map(|it| Some((it.name.to_string(), it.value.as_deref()?.to_owned())));
            let mut wanted = mirror.copy_configs(name, described.collect::<BTreeMap<_, _>>()).values;
            wanted.retain(|key, _| !image.configs().topic(name).is_some_and(|own| is_kept(own, key)));

            let is_compacted = wanted.get(POLICY).map(|policy| parse_list(policy).iter().any(|it| it == "compact"));
            let retention_ms = wanted.get(RETENTION).and_then(|ms| ms.trim().parse().ok());
            for (_, copier) in copiers.range_mut((local_id, 0)..=(local_id, i32::MAX)) {
                copier.on_compaction(is_compacted, retention_ms);
            }
        }
        Ok(())
    }
}
