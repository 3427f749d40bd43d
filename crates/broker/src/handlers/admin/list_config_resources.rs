//! ListConfigResources. v0: client metrics subscriptions only. v1: filter by type, where an empty list means all.

use std::borrow::Cow;
use std::sync::Arc;

use milena_api::{Access, ListenerKind, Operation};
use milena_api::{Api, Cost, Handler};
use milena_api::{Call, RequestError};
use milena_metadata::{ConfigResourceType, Image};
use milena_net::Outgoing;
use milena_peers::metadata_cache::MetadataCache;
use milena_protocol::messages::ListConfigResourcesRequest;
use milena_protocol::messages::list_config_resources_response::{ConfigResource, ListConfigResourcesResponse};
use milena_protocol::{ApiKey, ErrorCode};

/// Lists the resources that have configs.
pub(in crate::handlers) const API: Api<Arc<MetadataCache>> = Api::new(
    ApiKey::LIST_CONFIG_RESOURCES,
    0..=1,
    ListenerKind::Broker,
    Access::Cluster(Operation::DescribeConfigs),
    Cost::Admin,
    Handler::Now(handle),
);

/// All resource types, in response order.
const TYPES: [ConfigResourceType; 5] = [
    ConfigResourceType::GROUP,
    ConfigResourceType::CLIENT_METRICS,
    ConfigResourceType::BROKER_LOGGER,
    ConfigResourceType::BROKER,
    ConfigResourceType::TOPIC,
];

fn handle(call: &Call<'_>, metadata: &Arc<MetadataCache>, out: &mut Outgoing) -> Result<(), RequestError> {
    let request: ListConfigResourcesRequest<'_> = call.request()?;
    let image = metadata.image();
    call.respond(out, &response(&image, &request.resource_types, call.header.version))
}

fn response<'i>(image: &'i Image, requested: &[i8], version: i16) -> ListConfigResourcesResponse<'i> {
    let known = |code: &i8| TYPES.iter().any(|t| t.0 == *code);
    if !requested.iter().all(known) {
        return ListConfigResourcesResponse { error_code: ErrorCode::UNSUPPORTED_VERSION.0, ..Default::default() };
    }
    let expected = |kind: &ConfigResourceType| match version {
        0 => *kind == ConfigResourceType::CLIENT_METRICS,
        _ => requested.is_empty() || requested.contains(&kind.0),
    };
    let mut config_resources = Vec::new();
    for kind in TYPES.into_iter().filter(expected) {
        let named = |resource_name: Cow<'i, str>| ConfigResource { resource_name, resource_type: kind.0 };
        config_resources.extend(names(image, kind).into_iter().map(named));
    }
    ListConfigResourcesResponse { config_resources, ..Default::default() }
}

/// Resource names of one type: all topics, all unfenced brokers, or the groups and subscriptions that have overrides.
fn names(image: &Image, kind: ConfigResourceType) -> Vec<Cow<'_, str>> {
    match kind {
        ConfigResourceType::TOPIC => image.topics().iter().map(|t| Cow::Borrowed(&*t.name)).collect(),
        ConfigResourceType::BROKER | ConfigResourceType::BROKER_LOGGER => {
            image.cluster().brokers().filter(|b| !b.fenced).map(|b| Cow::Owned(b.id.to_string())).collect()
        }
        kind => {
            let set = image.configs().iter().filter(|(resource, _)| resource.kind == kind);
            set.map(|(resource, _)| Cow::Borrowed(&*resource.name)).collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use milena_protocol::messages::ConfigRecord;
    use milena_replica::testing::image::{broker, image, topic};

    use super::*;

    /// Error and resources as `type:name`.
    fn send(requested: &[i8], version: i16) -> (i16, String) {
        let config = |resource_type, name: &'static str| {
            ConfigRecord { resource_type, resource_name: name.into(), name: "x".into(), value: Some("1".into()) }.into()
        };
        let records = [broker(1, false), broker(2, true), config(32, "g"), config(16, "m"), config(4, "1")];
        let image = image(records.into_iter().chain(topic("t", 1, &[&[1]])).chain(topic("s", 2, &[&[1]])));
        let response = response(&image, requested, version);
        let resource = |r: &ConfigResource<'_>| format!("{}:{}", r.resource_type, r.resource_name);
        let resources: Vec<String> = response.config_resources.iter().map(resource).collect();
        (response.error_code, resources.join(" "))
    }

    #[test]
    fn all_types_are_listed_unless_some_are_requested() {
        assert_eq!(send(&[], 1), (0, "32:g 16:m 8:1 4:1 2:s 2:t".to_owned()));
        assert_eq!(send(&[4, 32, 4], 1), (0, "32:g 4:1".to_owned()));
        assert_eq!(send(&[], 0), (0, "16:m".to_owned()));
    }

    #[test]
    fn an_unknown_type_rejects_the_request() {
        for requested in [[2, 99], [0, 2], [1, 1]] {
            assert_eq!(send(&requested, 1), (35, String::new()));
        }
    }
}
