//! ApiVersions on a controller listener. Kafka's nodes send no request that it does not list.

use milena_api::{Access, Api, ApiSpec, Call, Cost, Handler, ListenerKind, RequestError};
use milena_broker::{api_versions_response, check_api_versions};
use milena_net::Outgoing;
use milena_protocol::ApiKey;
use milena_protocol::messages::api_versions_response::ApiVersion;
use milena_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse};

use super::ControllerApis;

pub(super) const API: Api<ControllerApis> =
    Api::new(ApiKey::API_VERSIONS, 0..=5, ListenerKind::Controller, Access::PreAuth, Cost::Size, Handler::Now(handle));

fn handle(call: &Call<'_>, apis: &ControllerApis, out: &mut Outgoing) -> Result<(), RequestError> {
    let (request, version): (ApiVersionsRequest<'_>, _) = (call.request()?, call.header.version);
    if let Err(error) = check_api_versions(&request, version, &apis.cluster_id, apis.node_id) {
        return call.respond(out, &ApiVersionsResponse { error_code: error.0, ..Default::default() });
    }
    let advertised = |api: &ApiSpec| ApiVersion {
        api_key: api.key.0,
        min_version: api.advertised_min,
        max_version: api.newest(false),
    };
    let mut api_keys: Vec<_> = super::routes().iter().map(|route| advertised(&route.spec)).collect();
    api_keys.sort_unstable_by_key(|api| api.api_key);
    let committed = apis.controller.committed();
    call.respond(out, &api_versions_response(version, &committed.image, committed.kraft_version, api_keys))
}
