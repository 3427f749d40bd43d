//! The config APIs for the clients of a controller listener (KIP-919). A standby controller describes configs and
//! changes its log levels too.

use milena_api::{Api, Call, Handler, HandlerFuture, ListenerKind, OwnedRequest, RequestError, run_on};
use milena_broker::shared::{check_controller_configs, describe_configs, merge_config_results};
use milena_controller::with_overrides;
use milena_net::Outgoing;
use milena_protocol::ApiKey;

use super::{ControllerApis, sender_of};

/// Runs off the reactor, because a dynamic value may refer to a file.
pub(super) const DESCRIBE: Api<ControllerApis> = Api::per_resource(
    ApiKey::DESCRIBE_CONFIGS,
    1..=4,
    ListenerKind::Controller,
    Handler::Later(|request, apis| run_on(&apis.workers, request, &apis, describe)),
);

fn describe(call: &Call<'_>, apis: &ControllerApis, out: &mut Outgoing) -> Result<(), RequestError> {
    let image = apis.controller.committed().image;
    describe_configs(call, &image, &with_overrides(&apis.config, &image), out)
}

/// Handles AlterConfigs and IncrementalAlterConfigs that no broker has checked.
pub(super) fn alter(request: OwnedRequest, apis: ControllerApis) -> HandlerFuture {
    Box::pin(async move {
        let (image, node_id, header) =
            (apis.controller.committed().image, apis.node_id, request.call().header.detached());
        let checked = apis.workers.call(move || (check_controller_configs(&request.call(), &image, node_id), request));
        let (checked, request) = checked.await.ok_or(RequestError::Abandoned)?;
        let (outcomes, remaining) = checked?;
        let response = match remaining {
            Some(body) => Some(
                apis.controller.request(header.key, header.version, body.into(), sender_of(&request.call())).await?,
            ),
            None => None,
        };
        let merged = apis.workers.call(move || merge_config_results(&request.call(), outcomes, response.as_deref()));
        merged.await.ok_or(RequestError::Abandoned)?
    })
}
