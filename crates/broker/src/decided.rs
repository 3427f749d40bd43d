//! Requests that the controller handles. The request is decoded and the response encoded on the controller thread, so
//! neither is copied. The response is sent once the records are durable and applied to the partitions. If the records
//! can't be written, every item of the request fails.

use std::sync::Arc;

use milena_controller::{Records, View};
use milena_net::{Outgoing, Reply};
use milena_protocol::ErrorCode;

use crate::controller::{ControllerError, ControllerHandle};
use crate::dispatch::frame;
use crate::request::{Call, OwnedRequest, RequestError};

/// Handles one request: writes the response to the buffer and returns the records to commit before it is sent.
///
/// # Errors
/// When the request can't be decoded or the response can't be encoded. No record is written then.
pub type Decide = fn(&Call<'_>, View<'_>, &mut Outgoing) -> Result<Records, RequestError>;

/// Writes a response with an error for every item of the request.
///
/// # Errors
/// As for [`Decide`].
pub type Refuse = fn(&Call<'_>, ErrorCode, &mut Outgoing) -> Result<(), RequestError>;

/// Runs a request on the controller and returns the response.
///
/// # Errors
/// Those of `decide`; [`RequestError::Controller`] when the controller has stopped.
pub async fn answer(
    request: OwnedRequest,
    controller: ControllerHandle,
    decide: Decide,
    refuse: Refuse,
) -> Result<Reply, RequestError> {
    let request = Arc::new(request);
    let decided = Arc::clone(&request);
    let change = move |view: View<'_>| {
        let mut out = Outgoing::new();
        match decide(&decided.call(), view, &mut out) {
            Ok(records) => (records, Ok(out)),
            Err(refusal) => (Vec::new(), Err(refusal)),
        }
    };
    match controller.change(change).await {
        Err(ControllerError::Storage) => frame(|out| refuse(&request.call(), ErrorCode::KAFKA_STORAGE_ERROR, out)),
        Err(ControllerError::Undecided) => frame(|out| refuse(&request.call(), ErrorCode::UNKNOWN_SERVER_ERROR, out)),
        decided => decided?.map(Reply::frame),
    }
}

#[cfg(test)]
mod tests;
