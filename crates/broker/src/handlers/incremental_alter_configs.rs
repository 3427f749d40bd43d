//! IncrementalAlterConfigs. v1: flexible.

use milena_config::alter::Operation;
use milena_controller::{AlterOutcome, ApiError, Records, View, incremental_alter_configs};
use milena_metadata::ConfigResourceType;
use milena_net::Outgoing;
use milena_protocol::messages::{IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse};
use milena_protocol::{ApiKey, ErrorCode};

use crate::log_levels;
use crate::registry::{Api, Handler};
use crate::request::{Call, RequestError};

/// Changes individual configs and logger levels.
pub const API: Api = Api::new(ApiKey::INCREMENTAL_ALTER_CONFIGS, 0..=1, Handler::Controller(decide, refuse));

fn decide(call: &Call<'_>, view: View<'_>, out: &mut Outgoing) -> Result<Records, RequestError> {
    let request: IncrementalAlterConfigsRequest<'_> = call.request()?;
    let (records, response) = incremental_alter_configs(view, &request);
    call.answer(out, &response)?;
    if !request.validate_only {
        alter_log_levels(&request, &response);
    }
    Ok(records)
}

/// Applies the accepted changes of loggers. They have no metadata records and last until the process ends.
fn alter_log_levels(request: &IncrementalAlterConfigsRequest<'_>, response: &IncrementalAlterConfigsResponse<'_>) {
    for (resource, outcome) in request.resources.iter().zip(&response.responses) {
        if resource.resource_type == ConfigResourceType::BROKER_LOGGER.0 && outcome.error_code == 0 {
            log_levels::alter(resource.configs.iter().map(|config| {
                let is_set = Operation::from_code(config.config_operation) == Some(Operation::Set);
                (&*config.name, config.value.as_deref().filter(|_| is_set))
            }));
        }
    }
}

fn refuse(call: &Call<'_>, error: ErrorCode, out: &mut Outgoing) -> Result<(), RequestError> {
    let request: IncrementalAlterConfigsRequest<'_> = call.request()?;
    let refused = |kind, name| AlterOutcome { kind, name, error: ApiError::code(error) }.into();
    let responses = request.resources.into_iter().map(|it| refused(it.resource_type, it.resource_name)).collect();
    call.answer(out, &IncrementalAlterConfigsResponse { responses, ..Default::default() })
}
