//! SCRAM credentials and delegation tokens as stored in the metadata log.

use std::fmt;
use std::sync::Arc;

use rpds::RedBlackTreeMapSync;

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

/// All delegation tokens by token id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DelegationTokens {
    pub(crate) entries: RedBlackTreeMapSync<String, Arc<DelegationToken>>,
}

impl DelegationTokens {
    /// Looks up a token by id.
    pub fn get(&self, id: &str) -> Option<&Arc<DelegationToken>> {
        self.entries.get(id)
    }

    /// All tokens, ascending by id.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Arc<DelegationToken>)> {
        self.entries.iter().map(|(id, token)| (id.as_str(), token))
    }
}
