//! Features and members of the cluster, and the reads that only the controller authorizes.

use milena_acl::CLUSTER_NAME;
use milena_protocol::messages::{
    self, DescribeQuorumResponse, ListPartitionReassignmentsResponse, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use serde_json::json;

use super::{AuditedRequest, is_denial};

pub(super) fn update_features(audited: &AuditedRequest) -> Option<()> {
    let request: UpdateFeaturesRequest<'_> = audited.request()?;
    let response: UpdateFeaturesResponse<'_> = audited.response();
    // From version 2, a response has only the top-level code.
    let implied = request.feature_updates.iter().map(|it| (&it.feature, 0));
    let results = response.results.iter().map(|it| (&it.feature, it.error_code)).chain(implied);
    let mut codes = audited.codes(response.error_code, results).validate_only(request.validate_only);
    for it in &request.feature_updates {
        audited.record(("feature", &it.feature), codes.take(&it.feature), &|| json!({"level": it.max_version_level}));
    }
    Some(())
}

macro_rules! node_changes {
    ($($function:ident: $request:ident.$id:ident, $response:ident;)*) => {$(
        pub(super) fn $function(audited: &AuditedRequest) -> Option<()> {
            let messages::$request { $id, .. } = audited.request()?;
            let messages::$response { error_code, .. } = audited.response();
            audited.record(("node", &$id.to_string()), Some(audited.code(error_code)), &|| json!({}));
            Some(())
        }
    )*};
}

node_changes! {
    unregister_broker: UnregisterBrokerRequest.broker_id, UnregisterBrokerResponse;
    unregister_controller: UnregisterControllerRequest.controller_id, UnregisterControllerResponse;
    add_voter: AddRaftVoterRequest.voter_id, AddRaftVoterResponse;
    remove_voter: RemoveRaftVoterRequest.voter_id, RemoveRaftVoterResponse;
}

pub(super) fn describe_quorum(audited: &AuditedRequest) -> Option<()> {
    record_read(audited, audited.response::<DescribeQuorumResponse<'_>>().error_code)
}

pub(super) fn list_reassignments(audited: &AuditedRequest) -> Option<()> {
    record_read(audited, audited.response::<ListPartitionReassignmentsResponse<'_>>().error_code)
}

fn record_read(audited: &AuditedRequest, code: i16) -> Option<()> {
    is_denial(code).then(|| audited.actor.access_denied(("cluster", CLUSTER_NAME), "describe"))
}
