//! The SCRAM credentials of users (KIP-554).

use std::num::NonZeroU32;

use milena_protocol::ErrorCode;
use milena_protocol::messages::DescribeUserScramCredentialsRequest;
use milena_protocol::messages::alter_user_scram_credentials_request::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
};
pub use milena_security::sasl::ScramMechanism;

use super::Admin;
use crate::call::Target;
use crate::error::{Error, check};

/// The public part of a SCRAM credential.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScramCredentialInfo {
    /// The user's name.
    pub user: String,
    /// A user has at most one credential for each mechanism.
    pub mechanism: ScramMechanism,
    /// How often the password was hashed.
    pub iterations: i32,
}

impl Admin {
    /// Lists the credentials of all users, sorted by user and mechanism.
    ///
    /// # Errors
    /// When no broker responds, or the request is rejected.
    pub async fn list_scram_credentials(&self) -> Result<Vec<ScramCredentialInfo>, Error> {
        let request = DescribeUserScramCredentialsRequest { users: None };
        let read = self.client.call(Target::Any, &request).read(|response| {
            check(response.error_code, response.error_message.as_deref())?;
            let mut all = Vec::new();
            for result in &response.results {
                check(result.error_code, result.error_message.as_deref())?;
                all.extend(result.credential_infos.iter().filter_map(|info| {
                    let mechanism = ScramMechanism::from_id(info.mechanism)?;
                    Some(ScramCredentialInfo { user: result.user.to_string(), mechanism, iterations: info.iterations })
                }));
            }
            all.sort_by(|a, b| (&a.user, a.mechanism.id()).cmp(&(&b.user, b.mechanism.id())));
            Ok(all)
        });
        read.await
    }

    /// Creates or replaces a credential. The password is hashed on the calling thread, and is not sent.
    ///
    /// # Errors
    /// UNACCEPTABLE_CREDENTIAL for an empty name or password, or `iterations` outside [`ScramMechanism::ITERATIONS`].
    pub async fn set_scram_credential(
        &self,
        user: &str,
        mechanism: ScramMechanism,
        password: &str,
        iterations: i32,
    ) -> Result<(), Error> {
        let unacceptable = |message| check(ErrorCode::UNACCEPTABLE_CREDENTIAL.0, Some(message));
        let rounds = match NonZeroU32::new(iterations.unsigned_abs()) {
            _ if password.is_empty() => return unacceptable("Password must not be empty"),
            Some(rounds) if ScramMechanism::ITERATIONS.contains(&iterations) => rounds,
            _ => return unacceptable("The iterations must be from 4096 to 16384"),
        };
        let salt = ScramMechanism::random_text().into_bytes();
        let upsertion = ScramCredentialUpsertion {
            name: user.into(),
            mechanism: mechanism.id(),
            iterations,
            salted_password: mechanism.salted_password(password, &salt, rounds).into(),
            salt: salt.into(),
        };
        self.alter_credential(AlterUserScramCredentialsRequest { upsertions: vec![upsertion], deletions: vec![] }).await
    }

    /// Deletes a credential. If it is the user's last, Milena closes the user's connections and removes its delegation tokens.
    ///
    /// # Errors
    /// RESOURCE_NOT_FOUND if there is no such credential.
    pub async fn delete_scram_credential(&self, user: &str, mechanism: ScramMechanism) -> Result<(), Error> {
        let deletion = ScramCredentialDeletion { name: user.into(), mechanism: mechanism.id() };
        self.alter_credential(AlterUserScramCredentialsRequest { deletions: vec![deletion], upsertions: vec![] }).await
    }

    async fn alter_credential(&self, request: AlterUserScramCredentialsRequest<'_>) -> Result<(), Error> {
        let read = self.client.call(Target::Controller, &request).read(|response| {
            let result = response.results.first().ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
            check(result.error_code, result.error_message.as_deref())
        });
        read.await
    }
}
