//! AlterUserScramCredentials (KIP-554).

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use milena_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use milena_protocol::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use milena_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, RemoveUserScramCredentialRecord,
    UserScramCredentialRecord,
};
use milena_protocol::{ErrorCode, MetadataRecord};
use milena_security::sasl::ScramMechanism;

use super::tokens;
use crate::error::ApiError;
use crate::limits::MAX_RECORDS;
use crate::view::{Records, View};

const MIN_ITERATIONS: i32 = *ScramMechanism::ITERATIONS.start();
const MAX_ITERATIONS: i32 = *ScramMechanism::ITERATIONS.end();

type Outcome = Result<MetadataRecord<'static>, ApiError>;

/// Handles an AlterUserScramCredentials request. A user may occur once, and gets one result. With its last credential,
/// a user loses its delegation tokens.
pub(crate) fn alter_user_scram_credentials<'a>(
    view: View<'_>,
    request: &AlterUserScramCredentialsRequest<'a>,
) -> Result<(Records, AlterUserScramCredentialsResponse<'a>), ErrorCode> {
    if request.deletions.len() + request.upsertions.len() > MAX_RECORDS {
        return Err(ErrorCode::POLICY_VIOLATION);
    }

    let deletions = request.deletions.iter().map(|deletion| (&deletion.name, delete(view, deletion)));
    let upsertions = request.upsertions.iter().map(|upsertion| (&upsertion.name, upsert(view, upsertion)));
    let mut outcomes = BTreeMap::new();
    for (user, outcome) in deletions.chain(upsertions) {
        match outcomes.entry(user.clone()) {
            Entry::Vacant(vacant) => {
                vacant.insert(outcome);
            }
            Entry::Occupied(mut earlier) if earlier.get().is_ok() => {
                let message = "A user credential cannot be altered twice in the same request";
                *earlier.get_mut() = Err(ApiError::new(ErrorCode::DUPLICATE_RESOURCE, message));
            }
            // A user keeps the first error.
            Entry::Occupied(_) => {}
        }
    }

    let mut records = Records::new();
    let mut results = Vec::new();
    for (user, outcome) in outcomes {
        let error = match outcome {
            Ok(record) => {
                records.push(record);
                ApiError::code(ErrorCode::NONE)
            }
            Err(error) => error,
        };
        results.push(AlterUserScramCredentialsResult { user, error_code: error.code.0, error_message: error.message });
    }

    let removals = tokens::remove_held_by(view, &deleted_users(view, &records));
    records.extend(removals);

    // Kafka lists the failures last.
    results.sort_by_key(|result| result.error_code != ErrorCode::NONE.0);
    Ok((records, AlterUserScramCredentialsResponse { results, ..Default::default() }))
}

/// The users whose last credential these records remove.
fn deleted_users<'r>(view: View<'_>, records: &'r Records) -> Vec<&'r str> {
    let removed = records.iter().filter_map(|record| match record {
        MetadataRecord::RemoveUserScramCredential(removal) => Some(&*removal.name),
        _ => None,
    });
    removed.filter(|user| view.image.scram().mechanisms_of(user).count() == 1).collect()
}

fn delete(view: View<'_>, &ScramCredentialDeletion { ref name, mechanism }: &ScramCredentialDeletion<'_>) -> Outcome {
    check(view, name, mechanism)?;
    if view.image.scram().get(mechanism, name).is_none() {
        let message = "Attempt to delete a user credential that does not exist";
        return Err(ApiError::new(ErrorCode::RESOURCE_NOT_FOUND, message));
    }
    Ok(RemoveUserScramCredentialRecord { name: name.to_string().into(), mechanism }.into())
}

fn upsert(view: View<'_>, upsertion: &ScramCredentialUpsertion<'_>) -> Outcome {
    let &ScramCredentialUpsertion { ref name, mechanism, iterations, ref salt, ref salted_password } = upsertion;
    let scram = check(view, name, mechanism)?;

    let unacceptable = |message| Err(ApiError::new(ErrorCode::UNACCEPTABLE_CREDENTIAL, message));
    if iterations < MIN_ITERATIONS {
        return unacceptable("Too few iterations");
    }
    if iterations > MAX_ITERATIONS {
        return unacceptable("Too many iterations");
    }
    if salted_password.is_empty() {
        return unacceptable("The salted password must not be empty");
    }

    let (stored_key, server_key) = scram.server_keys(salted_password);
    let record = UserScramCredentialRecord {
        name: name.to_string().into(),
        mechanism,
        salt: salt.to_vec().into(),
        stored_key: stored_key.into(),
        server_key: server_key.into(),
        iterations,
    };
    Ok(record.into())
}

fn check(view: View<'_>, user: &str, mechanism: i8) -> Result<ScramMechanism, ApiError> {
    if !view.image.features().metadata_version().supports_scram() {
        Err(ApiError::new(ErrorCode::UNSUPPORTED_VERSION, "The current metadata.version does not support SCRAM"))
    } else if user.is_empty() {
        Err(ApiError::new(ErrorCode::UNACCEPTABLE_CREDENTIAL, "Username must not be empty"))
    } else {
        ScramMechanism::from_id(mechanism)
            .ok_or_else(|| ApiError::new(ErrorCode::UNSUPPORTED_SASL_MECHANISM, "Unknown SCRAM mechanism"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestNode;

    /// The expected prefixes were computed with Python's `hmac` and `hashlib`.
    #[test]
    fn the_stored_and_server_keys_are_derived_with_the_mechanisms_hash() {
        let mut node = TestNode::new();
        for (mechanism, expected) in
            [(1, [0xa4324f74d5b895be, 0xfee09732de6d5652]), (2, [0xf3d0ea46a8c05660, 0xf9273a3772446947])]
        {
            let (salt, salted_password) = (b"salt".into(), b"salted".into());
            let upsertion =
                ScramCredentialUpsertion { name: "u".into(), mechanism, iterations: 4096, salt, salted_password };
            node.commit(&[upsert(node.view(), &upsertion).unwrap()]);
            let stored = node.image.scram().get(mechanism, "u").unwrap();
            let prefixes =
                [&stored.stored_key, &stored.server_key].map(|key| u64::from_be_bytes(*key.first_chunk().unwrap()));
            assert_eq!((prefixes, &stored.salt[..]), (expected, &b"salt"[..]));
        }
    }
}
