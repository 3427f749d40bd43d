//! DescribeUserScramCredentials (KIP-554).

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_api::{Access, Api, Call, Cost, Handler, ListenerKind, Operation, RequestError, ResponseBudget};
use milena_metadata::{ApiError, Image};
use milena_net::Outgoing;
use milena_peers::metadata_cache::MetadataCache;
use milena_protocol::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use milena_protocol::messages::{DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse};
use milena_protocol::{ApiKey, ErrorCode};

/// Returns the mechanisms and iteration counts of users, and never their keys.
pub(in crate::handlers) const API: Api<Arc<MetadataCache>> = Api::new(
    ApiKey::DESCRIBE_USER_SCRAM_CREDENTIALS,
    0..=0,
    ListenerKind::Broker,
    Access::Cluster(Operation::Describe),
    Cost::Admin,
    Handler::Now(|call, metadata, out| describe_user_scram_credentials(call, &metadata.image(), out)),
);

/// The ids of SCRAM-SHA-256 and SCRAM-SHA-512.
const MECHANISMS: [i8; 2] = [1, 2];

/// Responds to DescribeUserScramCredentials. A null or empty list means all users.
///
/// # Errors
/// When the request is malformed or the response is too large.
pub fn describe_user_scram_credentials(call: &Call<'_>, image: &Image, out: &mut Outgoing) -> Result<(), RequestError> {
    let request: DescribeUserScramCredentialsRequest<'_> = call.request()?;
    let mut counts = BTreeMap::new();
    let mut budget = ResponseBudget::new(call.session);
    for user in request.users.iter().flatten() {
        // An error message repeats the name.
        budget.take_with_name(2, &user.name)?;
        *counts.entry(&*user.name).or_default() += 1;
    }
    if counts.is_empty() {
        counts.extend(image.scram().iter().map(|(_, user, _)| (user, 1)));
    }
    let results = counts.into_iter().map(|(user, count)| {
        let mut result = DescribeUserScramCredentialsResult { user: user.into(), ..Default::default() };
        match describe(image, user, count) {
            Ok(credentials) => result.credential_infos = credentials,
            Err(error) => (result.error_code, result.error_message) = (error.code.0, error.message),
        }
        result
    });
    call.respond(out, &DescribeUserScramCredentialsResponse { results: results.collect(), ..Default::default() })
}

/// The credentials of a user that the request lists `count` times.
fn describe(image: &Image, user: &str, count: usize) -> Result<Vec<CredentialInfo>, ApiError> {
    if count > 1 {
        let message = format!("Cannot describe SCRAM credentials for the same user twice in a single request: {user}");
        return Err(ApiError::new(ErrorCode::DUPLICATE_RESOURCE, message));
    }
    let info =
        |mechanism| Some(CredentialInfo { mechanism, iterations: image.scram().get(mechanism, user)?.iterations });
    let credentials: Vec<_> = MECHANISMS.into_iter().filter_map(info).collect();
    if credentials.is_empty() {
        let message = format!("Attempt to describe a user credential that does not exist: {user}");
        return Err(ApiError::new(ErrorCode::RESOURCE_NOT_FOUND, message));
    }
    Ok(credentials)
}
