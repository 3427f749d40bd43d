//! ElectLeaders. v1: election type, top-level error. v2: flexible.

use milena_controller::{ApiError, Records, View, elect_leaders, refuse_elections};
use milena_net::Outgoing;
use milena_protocol::messages::ElectLeadersRequest;
use milena_protocol::{ApiKey, ErrorCode};

use crate::registry::{Api, Handler};
use crate::request::{Call, RequestError, ResponseBudget};

/// Runs preferred or unclean leader elections.
pub const API: Api = Api::new(ApiKey::ELECT_LEADERS, 0..=2, Handler::Controller(decide, refuse));

fn decide(call: &Call<'_>, view: View<'_>, out: &mut Outgoing) -> Result<Records, RequestError> {
    let request: ElectLeadersRequest<'_> = call.request()?;
    let mut room = ResponseBudget::default();
    for topic in request.topic_partitions.iter().flatten() {
        room.take_with_name(topic.partitions.len(), &topic.topic)?;
    }
    let (records, response) = elect_leaders(view, &request, call.header.version);
    call.answer(out, &response)?;
    Ok(records)
}

fn refuse(call: &Call<'_>, error: ErrorCode, out: &mut Outgoing) -> Result<(), RequestError> {
    call.answer(out, &refuse_elections(&call.request()?, &ApiError::code(error), call.header.version))
}
