//! The config APIs for the clients of a controller listener (KIP-919). A standby controller describes configs and
//! changes its log levels too.

use milena_api::{Api, Call, Handler, HandlerFuture, ListenerKind, OwnedRequest, RequestError, run_on};
use milena_broker::shared::{check_controller_configs, describe_configs, merge_config_results};
use milena_net::Outgoing;
use milena_protocol::ApiKey;

use super::GuardedController;

/// Runs off the reactor, because a dynamic value may refer to a file.
pub(super) const DESCRIBE: Api<GuardedController> = Api::per_resource(
    ApiKey::DESCRIBE_CONFIGS,
    1..=4,
    ListenerKind::Controller,
    Handler::Later(|request, controller| run_on(controller.workers(), request, &controller, describe)),
);

fn describe(call: &Call<'_>, controller: &GuardedController, out: &mut Outgoing) -> Result<(), RequestError> {
    let (image, config) = controller.image_and_config(call);
    describe_configs(call, &image, &config, out)
}

/// Handles AlterConfigs and IncrementalAlterConfigs that no broker has checked.
pub(super) fn alter(request: OwnedRequest, controller: GuardedController) -> HandlerFuture {
    Box::pin(async move {
        let checker = controller.clone();
        let checked = controller.workers().call(move || {
            let call = request.call();
            let checked = check_controller_configs(&call, &checker.image(&call), checker.static_config().node_id());
            (checked, request)
        });
        let (checked, request) = checked.await.ok_or(RequestError::Abandoned)?;
        let (outcomes, remaining) = checked?;
        let response = match remaining {
            Some(body) => Some(controller.request(&request.call(), body.into()).await?),
            None => None,
        };
        let merged =
            controller.workers().call(move || merge_config_results(&request.call(), outcomes, response.as_deref()));
        merged.await.ok_or(RequestError::Abandoned)?
    })
}
