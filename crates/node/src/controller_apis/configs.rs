//! The config APIs for the clients of a controller listener (KIP-919). A standby controller describes configs and
//! changes its log levels too.

use milena_api::{Api, Call, Cost, Handler, HandlerFuture, ListenerKind, OwnedRequest, RequestError};
use milena_broker::shared::{check_controller_configs, describe_configs, merge_config_results};
use milena_net::Outgoing;
use milena_protocol::ApiKey;

use super::GuardedController;

pub(super) const DESCRIBE: Api<GuardedController> =
    Api::per_resource(ApiKey::DESCRIBE_CONFIGS, 1..=4, ListenerKind::Controller, Cost::Admin, Handler::Now(describe));

fn describe(call: &Call<'_>, controller: &GuardedController, out: &mut Outgoing) -> Result<(), RequestError> {
    let (image, config) = controller.image_and_config(call);
    describe_configs(call, &image, &config, out)
}

/// Handles AlterConfigs and IncrementalAlterConfigs that no broker has checked.
pub(super) fn alter(request: OwnedRequest, controller: GuardedController) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let node_id = controller.static_config().node_id();
        let (outcomes, remaining) = check_controller_configs(&call, &controller.image(&call), node_id)?;
        let response = match remaining {
            Some(body) => Some(controller.request(&call, body.into()).await?),
            None => None,
        };
        merge_config_results(&call, outcomes, response.as_deref())
    })
}
