//! AddRaftVoter and RemoveRaftVoter. A single-node quorum has no connections to other controllers, and its only voter
//! cannot be removed, so every change is rejected with the error that Kafka would return.

use milena_controller::{Request, RequestError};
use milena_metadata::ApiError;
use milena_protocol::ErrorCode;
use milena_protocol::messages::{
    AddRaftVoterRequest, AddRaftVoterResponse, RemoveRaftVoterRequest, RemoveRaftVoterResponse,
};
use milena_raft::ReplicaKey;
use milena_types::BrokerId;

use super::QuorumStatus;

pub(super) fn add(request: &Request, quorum: &QuorumStatus<'_>) -> Result<Vec<u8>, RequestError> {
    let ApiError { code, message } = add_error(&request.decode()?, quorum);
    let response = AddRaftVoterResponse { error_code: code.0, error_message: message, ..Default::default() };
    Ok(request.encode_response(&response)?)
}

pub(super) fn remove(request: &Request, quorum: &QuorumStatus<'_>) -> Result<Vec<u8>, RequestError> {
    let ApiError { code, message } = remove_error(&request.decode()?, quorum);
    let response = RemoveRaftVoterResponse { error_code: code.0, error_message: message, ..Default::default() };
    Ok(request.encode_response(&response)?)
}

fn add_error(request: &AddRaftVoterRequest<'_>, quorum: &QuorumStatus<'_>) -> ApiError {
    let key = ReplicaKey { id: BrokerId(request.voter_id), directory_id: request.voter_directory_id };
    if let Err(error) = check(request.cluster_id.as_deref(), key, quorum, "adding") {
        return error;
    }
    if quorum.voters.iter().any(|voter| voter.key.id == key.id) {
        let message = format!("The voter id for {key} is already part of the set of voters {}.", voter_list(quorum));
        return ApiError::new(ErrorCode::DUPLICATE_VOTER, message);
    }
    let message = "Aborted add voter operation for since API_VERSIONS returned an error BROKER_NOT_AVAILABLE";
    ApiError::new(ErrorCode::REQUEST_TIMED_OUT, message)
}

fn remove_error(request: &RemoveRaftVoterRequest<'_>, quorum: &QuorumStatus<'_>) -> ApiError {
    let key = ReplicaKey { id: BrokerId(request.voter_id), directory_id: request.voter_directory_id };
    if let Err(error) = check(request.cluster_id.as_deref(), key, quorum, "removing") {
        return error;
    }
    let message = format!("Cannot remove voter {key} from the set of voters {}", voter_list(quorum));
    ApiError::new(ErrorCode::VOTER_NOT_FOUND, message)
}

/// Rejects a wrong cluster id, an invalid voter, and a static quorum (`kraft.version` 0).
fn check(cluster_id: Option<&str>, key: ReplicaKey, quorum: &QuorumStatus<'_>, action: &str) -> Result<(), ApiError> {
    if let Some(given) = cluster_id.filter(|given| *given != quorum.cluster_id) {
        let message = format!("The given id \"{given}\" doesn't match the cluster id \"{}\"", quorum.cluster_id);
        return Err(ApiError::new(ErrorCode::INCONSISTENT_CLUSTER_ID, message));
    }
    if key.id < BrokerId(0) || key.directory_id.is_zero() {
        return Err(ApiError::new(ErrorCode::INVALID_REQUEST, "Invalid voter"));
    }
    if quorum.kraft_version == 0 {
        let message = format!("Cluster doesn't support {action} voter because the kraft.version feature is 0");
        return Err(ApiError::new(ErrorCode::UNSUPPORTED_VERSION, message));
    }
    Ok(())
}

/// Formats the voter set as Kafka does.
fn voter_list(quorum: &QuorumStatus<'_>) -> String {
    format!("[{}]", quorum.voters.iter().map(|voter| voter.key.to_string()).collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use milena_protocol::Uuid;
    use milena_raft::{Voter, VoterSet};

    use super::*;

    fn quorum(kraft_version: i16, voters: &VoterSet) -> QuorumStatus<'_> {
        QuorumStatus { cluster_id: "c", kraft_version, voters }
    }

    #[test]
    fn no_voter_can_be_added() {
        let key = ReplicaKey { id: BrokerId(1), directory_id: Uuid::ONE };
        let voters = VoterSet::new([Voter { key, endpoints: vec![], kraft_versions: (0, 1) }]);
        let add = |kraft_version, voter_id, cluster_id: Option<&'static str>| {
            let cluster_id = cluster_id.map(Into::into);
            let request =
                AddRaftVoterRequest { voter_id, voter_directory_id: Uuid::ONE, cluster_id, ..Default::default() };
            add_error(&request, &quorum(kraft_version, &voters))
        };
        let unsupported = "Cluster doesn't support adding voter because the kraft.version feature is 0";
        assert_eq!(add(0, 7, Some("c")), ApiError::new(ErrorCode::UNSUPPORTED_VERSION, unsupported));
        assert_eq!(add(1, 7, None).code, ErrorCode::REQUEST_TIMED_OUT);
        assert_eq!(add(1, 7, Some("d")).code, ErrorCode::INCONSISTENT_CLUSTER_ID);
        assert_eq!(add(1, -1, None).code, ErrorCode::INVALID_REQUEST);
        let duplicate = "The voter id for ReplicaKey(id=1, directoryId=AAAAAAAAAAAAAAAAAAAAAQ) is already part of the set \
                         of voters [ReplicaKey(id=1, directoryId=AAAAAAAAAAAAAAAAAAAAAQ)].";
        assert_eq!(add(1, 1, None), ApiError::new(ErrorCode::DUPLICATE_VOTER, duplicate));
    }

    #[test]
    fn no_voter_can_be_removed() {
        let request = RemoveRaftVoterRequest { cluster_id: None, voter_id: 7, voter_directory_id: Uuid::ONE };
        let message =
            "Cannot remove voter ReplicaKey(id=7, directoryId=AAAAAAAAAAAAAAAAAAAAAQ) from the set of voters []";
        let error = remove_error(&request, &quorum(1, &VoterSet::default()));
        assert_eq!(error, ApiError::new(ErrorCode::VOTER_NOT_FOUND, message));
    }
}
