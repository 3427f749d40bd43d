//! ListPartitionReassignments: the replicas that reassignments are adding and removing.

use milena_controller::list_partition_reassignments;
use milena_net::Outgoing;
use milena_protocol::ApiKey;

use crate::registry::{Api, Handler};
use crate::request::{Call, RequestError};
use crate::services::Services;

/// Lists the reassignments in progress.
pub const API: Api = Api::new(ApiKey::LIST_PARTITION_REASSIGNMENTS, 0..=0, Handler::Now(handle));

fn handle(call: &Call<'_>, services: &Services, out: &mut Outgoing) -> Result<(), RequestError> {
    call.answer(out, &list_partition_reassignments(&services.image(), &call.request()?))
}
