//! ACLs, SCRAM credentials and delegation tokens as stored in the metadata log.

use std::fmt;
use std::sync::Arc;

use milena_protocol::Uuid;
use rpds::RedBlackTreeMapSync;

/// One access control entry; the numbers are Kafka's ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acl {
    /// Resource type: 2 topic, 3 group, 4 cluster, 5 transactional id, 6 delegation token, 7 user.
    pub resource_type: i8,
    /// The resource name or name prefix.
    pub resource_name: String,
    /// 3 literal, 4 prefixed.
    pub pattern_type: i8,
    /// The principal, such as `User:alice`.
    pub principal: String,
    /// The client host. `*` matches any host.
    pub host: String,
    /// The ACL operation code.
    pub operation: i8,
    /// 2 deny, 3 allow.
    pub permission_type: i8,
}

/// All ACLs by id. Clones share their data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acls {
    pub(crate) entries: RedBlackTreeMapSync<Uuid, Arc<Acl>>,
}

impl Acls {
    /// Looks up an entry by id.
    pub fn get(&self, id: Uuid) -> Option<&Arc<Acl>> {
        self.entries.get(&id)
    }

    /// All entries, ascending by id.
    pub fn iter(&self) -> impl Iterator<Item = (Uuid, &Arc<Acl>)> {
        self.entries.iter().map(|(id, acl)| (*id, acl))
    }

    /// Number of entries.
    pub fn len(&self) -> usize {
        self.entries.size()
    }

    /// Whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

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
