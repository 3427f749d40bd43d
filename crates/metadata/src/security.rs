//! SCRAM credentials and delegation tokens as stored in the metadata log.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use milena_protocol::MetadataRecord;
use milena_protocol::messages::{CreateDelegationTokenResponse, DelegationTokenRecord};
use rpds::RedBlackTreeMapSync;

/// The ids of SCRAM-SHA-256 and SCRAM-SHA-512.
const MECHANISMS: [i8; 2] = [1, 2];

/// The values that a server stores for a SCRAM password.
#[derive(Clone, PartialEq, Eq)]
pub struct ScramCredential {
    /// Random salt.
    pub salt: Vec<u8>,
    /// Hash of the client key.
    pub stored_key: Vec<u8>,
    /// Key for the server's signature.
    pub server_key: Vec<u8>,
    /// PBKDF2 rounds.
    pub iterations: i32,
}

impl fmt::Debug for ScramCredential {
    /// Omits the keys so that they are never logged.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScramCredential").field("iterations", &self.iterations).finish_non_exhaustive()
    }
}

/// All SCRAM credentials, by mechanism (1 SCRAM-SHA-256, 2 SCRAM-SHA-512) and user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScramCredentials {
    pub(crate) entries: RedBlackTreeMapSync<(i8, String), Arc<ScramCredential>>,
}

impl ScramCredentials {
    /// One user's credential of one mechanism.
    pub fn get(&self, mechanism: i8, user: &str) -> Option<&Arc<ScramCredential>> {
        self.entries.get(&(mechanism, user.to_owned()))
    }

    /// The mechanisms for which a user has a credential.
    pub fn mechanisms_of(&self, user: &str) -> impl Iterator<Item = i8> {
        MECHANISMS.into_iter().filter(move |mechanism| self.get(*mechanism, user).is_some())
    }

    /// All credentials, ascending by mechanism, then user.
    pub fn iter(&self) -> impl Iterator<Item = (i8, &str, &Arc<ScramCredential>)> {
        self.entries.iter().map(|((mechanism, user), credential)| (*mechanism, user.as_str(), credential))
    }
}

/// A delegation token; its secret is derived, not stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DelegationToken {
    /// The principal that the token authenticates as.
    pub owner: String,
    /// The principal that requested the token.
    pub requester: String,
    /// Principals that may renew it.
    pub renewers: Vec<String>,
    /// Creation time, in milliseconds since 1970.
    pub issue_timestamp: i64,
    /// End of the maximum lifetime, in milliseconds since 1970. Renewal cannot go past it.
    pub max_timestamp: i64,
    /// When it expires unless renewed, milliseconds since 1970.
    pub expiration_timestamp: i64,
}

impl DelegationToken {
    /// The last millisecond in which it is valid.
    pub fn expires_at(&self) -> i64 {
        self.expiration_timestamp.min(self.max_timestamp)
    }

    /// The owner, the requester and the renewers.
    pub fn principals(&self) -> impl Iterator<Item = &str> {
        [&self.owner, &self.requester].into_iter().chain(&self.renewers).map(String::as_str)
    }

    /// The record that creates or replaces the token `id`.
    pub fn into_record(self, id: &str) -> MetadataRecord<'static> {
        MetadataRecord::DelegationToken(DelegationTokenRecord {
            owner: self.owner.into(),
            requester: self.requester.into(),
            renewers: self.renewers.into_iter().map(Into::into).collect(),
            issue_timestamp: self.issue_timestamp,
            max_timestamp: self.max_timestamp,
            expiration_timestamp: self.expiration_timestamp,
            token_id: id.to_owned().into(),
        })
    }

    /// A response with only the principals, each given as type and name. Before version 3 it has no requester.
    pub fn empty_response<'a>(
        version: i16,
        owner: (&'a str, &'a str),
        requester: (&'a str, &'a str),
    ) -> CreateDelegationTokenResponse<'a> {
        let requester = if version < 3 { ("", "") } else { requester };
        CreateDelegationTokenResponse {
            principal_type: owner.0.into(),
            principal_name: owner.1.into(),
            token_requester_principal_type: requester.0.into(),
            token_requester_principal_name: requester.1.into(),
            ..Default::default()
        }
    }
}

/// All delegation tokens by token id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DelegationTokens {
    pub(crate) entries: RedBlackTreeMapSync<String, Arc<DelegationToken>>,
}

impl DelegationTokens {
    /// Whether there is no token.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Looks up a token by id.
    pub fn get(&self, id: &str) -> Option<&Arc<DelegationToken>> {
        self.entries.get(id)
    }

    /// All tokens, ascending by id.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Arc<DelegationToken>)> {
        self.entries.iter().map(|(id, token)| (id.as_str(), token))
    }
}

/// The accounts whose open connections must close.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Revoked {
    /// The mechanism and the user of each deleted SCRAM credential, even if a later record has created it again.
    pub credentials: BTreeSet<(i8, String)>,
    /// The ids of the tokens that were removed, or that expire earlier than their sessions may assume.
    pub tokens: BTreeSet<String>,
}
