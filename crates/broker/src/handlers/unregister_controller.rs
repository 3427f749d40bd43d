//! UnregisterController.

use milena_controller::{ApiError, Records, View, refuse_controller_unregistration, unregister_controller};
use milena_net::Outgoing;
use milena_protocol::{ApiKey, ErrorCode};

use crate::registry::{Api, Handler};
use crate::request::{Call, RequestError};

/// Removes a controller's registration.
pub const API: Api = Api::new(ApiKey::UNREGISTER_CONTROLLER, 0..=0, Handler::Controller(decide, refuse));

fn decide(call: &Call<'_>, view: View<'_>, out: &mut Outgoing) -> Result<Records, RequestError> {
    let (records, response) = unregister_controller(view, &call.request()?);
    call.answer(out, &response)?;
    Ok(records)
}

fn refuse(call: &Call<'_>, error: ErrorCode, out: &mut Outgoing) -> Result<(), RequestError> {
    call.answer(out, &refuse_controller_unregistration(ApiError::code(error)))
}
