//! ApiVersions. v1: throttle time. v3: flexible, client software, features. v4: features with minimum level 0. v5: the
//! cluster and node that the client expects.

use std::borrow::Cow;
use std::sync::Arc;

use milena_acl::Operation;
use milena_api::{Access, ListenerKind};
use milena_api::{Api, ApiSpec, Cost, Handler};
use milena_api::{Call, RequestError};
use milena_metadata::{Image, KRAFT_VERSION, features};
use milena_net::Outgoing;
use milena_peers::metadata_cache::MetadataCache;
use milena_protocol::messages::ApiVersionsRequest;
use milena_protocol::messages::api_versions_response::{
    ApiVersion, ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
};
use milena_protocol::{ApiKey, ErrorCode, Message, Writer};
use milena_rpc::NodeApiVersions;
use milena_telemetry::is_exported;
use milena_types::{BrokerId, Offset};

use crate::failover::Failover;
use crate::forwarder::Forwarder;

type State = (Arc<MetadataCache>, Arc<Forwarder>, Arc<[ApiSpec]>, Arc<Failover>);

/// Lists the supported API versions and features.
pub(in crate::handlers) const API: Api<State> =
    Api::new(ApiKey::API_VERSIONS, 0..=5, ListenerKind::Broker, Access::PreAuth, Cost::Size, Handler::Now(handle));

/// First version with the client's software name and version.
const FIRST_SOFTWARE_VERSION: i16 = 3;
/// A connection keeps this much of each, for matching telemetry subscriptions.
const MAX_SOFTWARE_BYTES: usize = 128;
/// First version whose clients accept a feature with minimum level 0.
const FIRST_LEVEL_0_VERSION: i16 = 4;

fn handle(
    call: &Call<'_>,
    (metadata, forwarder, apis, failover): &State,
    out: &mut Outgoing,
) -> Result<(), RequestError> {
    let request: ApiVersionsRequest<'_> = call.request()?;
    let version = call.header.version;
    if let Err(error) = check_api_versions(&request, version, &metadata.node.cluster_id, metadata.node.id) {
        return call.respond(out, &ApiVersionsResponse { error_code: error.0, ..Default::default() });
    }
    if version >= FIRST_SOFTWARE_VERSION {
        let words = [&request.client_software_name, &request.client_software_version];
        call.session.software.get_or_init(|| words.map(|ascii| ascii[..ascii.len().min(MAX_SOFTWARE_BYTES)].into()));
    }
    let image = metadata.image();

    // A probe names its cluster. Only a broker may report a broker's state.
    if request.cluster_id.is_some()
        && let Some(prober) = request.prober
        && call.session.principal.is_some()
        && call.session.caller.may_on_cluster(Operation::ClusterAction)
    {
        failover.on_probed(image.cluster(), prober);
    }

    let body = image.encoded_api_versions(version, || {
        let unstable = metadata.config().unstable_api_versions_enable();
        let mut api_keys = advertised(apis, unstable, forwarder.api_versions().as_deref());
        // As in Kafka, clients are offered telemetry only if it has a receiver.
        if !is_exported(&metadata.config()) {
            api_keys.retain(|api| {
                !matches!(ApiKey(api.api_key), ApiKey::GET_TELEMETRY_SUBSCRIPTIONS | ApiKey::PUSH_TELEMETRY)
            });
        }
        let mut writer = Writer::new();
        api_versions_response(version, &image, image.kraft_version, api_keys).encode(&mut writer, version)?;
        Ok(writer.into_bytes().into())
    })?;
    // The response header is just the correlation id, in every version.
    out.bytes.extend_from_slice(&call.header.correlation_id.to_be_bytes());
    out.bytes.extend_from_slice(body);
    if let Some(logged) = &call.header.logged {
        logged.responded(&|visit| visit(ErrorCode::NONE.0));
    }
    Ok(())
}

/// Validates the client's software name and version, and the cluster and node it expects. The cluster id and node id
/// must be both set or both unset.
///
/// # Errors
/// The response's error code.
pub fn check_api_versions(
    request: &ApiVersionsRequest<'_>,
    version: i16,
    cluster_id: &str,
    node_id: BrokerId,
) -> Result<(), ErrorCode> {
    if version < FIRST_SOFTWARE_VERSION {
        return Ok(());
    }
    if !is_software_word(&request.client_software_name) || !is_software_word(&request.client_software_version) {
        return Err(ErrorCode::INVALID_REQUEST);
    }
    match (&request.cluster_id, request.node_id) {
        (None, -1) => Ok(()),
        (None, _) | (_, -1) => Err(ErrorCode::INVALID_REQUEST),
        (Some(cluster), id) if cluster == cluster_id && BrokerId(id) == node_id => Ok(()),
        _ => Err(ErrorCode::REBOOTSTRAP_REQUIRED),
    }
}

/// ASCII letters and digits, with `-` and `.` allowed except at either end.
fn is_software_word(word: &str) -> bool {
    let word = word.as_bytes();
    let is_edge = |byte: Option<&u8>| byte.is_some_and(u8::is_ascii_alphanumeric);
    let is_inner = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.');
    is_edge(word.first()) && is_edge(word.last()) && word.iter().all(is_inner)
}

/// The response of a listener that serves `api_keys`.
pub fn api_versions_response<'r>(
    version: i16,
    image: &'r Image,
    kraft_version: i16,
    api_keys: Vec<ApiVersion>,
) -> ApiVersionsResponse<'r> {
    let finalized = |(name, level): (&'r str, i16)| FinalizedFeatureKey {
        name: Cow::Borrowed(name),
        max_version_level: level,
        min_version_level: level,
    };
    let kraft = (kraft_version > 0).then_some((KRAFT_VERSION, kraft_version));
    ApiVersionsResponse {
        api_keys,
        supported_features: supported_features(version),
        finalized_features_epoch: Offset::to_wire(image.provenance().last_contained_offset),
        finalized_features: image.features().iter().chain(kraft).map(finalized).collect(),
        ..Default::default()
    }
}

/// The versions of `apis`. Of a forwarded API, only the versions that a remote `controller` supports too.
fn advertised(apis: &[ApiSpec], unstable: bool, controller: Option<&NodeApiVersions>) -> Vec<ApiVersion> {
    let listed = |api: &ApiSpec| {
        let (mut min_version, mut max_version) = (api.advertised_min, api.newest(unstable));
        if let Some(controller) = controller.filter(|_| api.access == Access::Forwarded) {
            let (_, supported) = controller.iter().find(|(key, _)| *key == api.key)?;
            (min_version, max_version) = (min_version.max(*supported.start()), max_version.min(*supported.end()));
        }
        (min_version <= max_version).then_some(ApiVersion { api_key: api.key.0, min_version, max_version })
    };
    apis.iter().filter_map(listed).collect()
}

/// Supported features. Older clients mistake a minimum level of 0 for a missing one and fail, so such features are
/// omitted for them.
fn supported_features(version: i16) -> Vec<SupportedFeatureKey<'static>> {
    let is_listed = |min: i16| min > 0 || version >= FIRST_LEVEL_0_VERSION;
    let listed = features().iter().filter(|feature| is_listed(feature.min));
    listed
        .map(|feature| SupportedFeatureKey {
            name: Cow::Borrowed(feature.name),
            min_version: feature.min,
            max_version: feature.max,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(request: &ApiVersionsRequest<'_>, version: i16) -> Result<(), ErrorCode> {
        check_api_versions(request, version, "c", BrokerId(1))
    }

    fn request(software: &'static str, cluster: Option<&'static str>, node_id: i32) -> ApiVersionsRequest<'static> {
        ApiVersionsRequest {
            client_software_name: software.into(),
            client_software_version: "1.0".into(),
            cluster_id: cluster.map(Cow::Borrowed),
            node_id,
            ..Default::default()
        }
    }

    #[test]
    fn software_is_named_by_letters_digits_and_inner_dots_and_dashes() {
        for good in ["a", "apache-kafka-java", "x.y", "9"] {
            assert_eq!(check(&request(good, None, -1), 3), Ok(()), "{good}");
        }
        for bad in ["", "-a", "a.", "a b", "\u{e9}"] {
            assert_eq!(check(&request(bad, None, -1), 3), Err(ErrorCode::INVALID_REQUEST), "{bad}");
        }
        assert_eq!(check(&request("", None, -1), 2), Ok(()));
    }

    #[test]
    fn cluster_and_node_come_together_and_must_be_this_one() {
        let check = |cluster, id| check(&request("a", cluster, id), 5);
        assert_eq!(check(Some("c"), 1), Ok(()));
        assert_eq!(check(Some("c"), 2), Err(ErrorCode::REBOOTSTRAP_REQUIRED));
        assert_eq!(check(Some("d"), 1), Err(ErrorCode::REBOOTSTRAP_REQUIRED));
        assert_eq!(check(Some("c"), -1), Err(ErrorCode::INVALID_REQUEST));
        assert_eq!(check(None, 1), Err(ErrorCode::INVALID_REQUEST));
    }

    #[test]
    fn a_feature_of_level_0_is_listed_from_version_4_on() {
        let names = |version| supported_features(version).iter().map(|f| f.name.to_string()).collect::<Vec<_>>();
        assert_eq!(names(3), ["metadata.version"]);
        assert_eq!(names(4).len(), features().len());
    }

    #[test]
    fn every_api_is_listed_with_its_versions() {
        let image = Image::default();
        let response = api_versions_response(4, &image, 1, advertised(&crate::handlers::apis(), false, None));
        let listed = |key: ApiKey| {
            response.api_keys.iter().find(|api| api.api_key == key.0).map(|a| (a.min_version, a.max_version))
        };
        assert_eq!(listed(ApiKey::PRODUCE), Some((0, 13)));
        assert_eq!(listed(ApiKey::API_VERSIONS), Some((0, 5)));
        assert!(response.api_keys.is_sorted_by_key(|api| api.api_key));
        assert_eq!(response.finalized_features.len(), 1);
    }
}
