//! Access control lists.

use std::fmt;

use milena_protocol::ErrorCode;
use milena_protocol::messages::DescribeAclsRequest;
use milena_protocol::messages::create_acls_request::{AclCreation, CreateAclsRequest};
use milena_protocol::messages::delete_acls_request::{DeleteAclsFilter, DeleteAclsRequest};

use super::{Admin, Outcomes};
use crate::call::Target;
use crate::error::{Error, check};

macro_rules! codes {
    ($(#[$doc:meta])* $type:ident { $($name:ident = $code:literal),* }) => {
        $(#[$doc])*
        ///
        /// It holds Kafka's code and displays as Kafka's name. The default, `ANY`, is valid only in an [`AclFilter`].
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $type(pub i8);

        impl $type {
            $(
                #[doc = concat!("Kafka's `", stringify!($name), "`.")]
                pub const $name: Self = Self($code);
            )*

            /// Parses a name, ignoring case, `_` and `-`.
            pub fn from_name(name: &str) -> Option<Self> {
                let letters = |name: &str| name.replace(['_', '-'], "").to_ascii_uppercase();
                [$(Self::$name),*].into_iter().find(|known| letters(&known.to_string()) == letters(name))
            }
        }

        impl Default for $type {
            fn default() -> Self {
                Self::ANY
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(match *self {
                    $(Self::$name => stringify!($name),)*
                    _ => "UNKNOWN",
                })
            }
        }
    };
}

codes! {
    /// The type of the resource that an ACL protects.
    AclResourceType { ANY = 1, TOPIC = 2, GROUP = 3, CLUSTER = 4, TRANSACTIONAL_ID = 5, DELEGATION_TOKEN = 6, USER = 7 }
}
codes! {
    /// How a resource name is compared. In a filter, `MATCH` selects all patterns that apply to the name.
    AclPatternType { ANY = 1, MATCH = 2, LITERAL = 3, PREFIXED = 4 }
}
codes! {
    /// An operation on a resource.
    AclOperation {
        ANY = 1, ALL = 2, READ = 3, WRITE = 4, CREATE = 5, DELETE = 6, ALTER = 7, DESCRIBE = 8, CLUSTER_ACTION = 9,
        DESCRIBE_CONFIGS = 10, ALTER_CONFIGS = 11, IDEMPOTENT_WRITE = 12, CREATE_TOKENS = 13, DESCRIBE_TOKENS = 14,
        TWO_PHASE_COMMIT = 15
    }
}
codes! {
    /// Whether an ACL allows or denies.
    AclPermission { ANY = 1, DENY = 2, ALLOW = 3 }
}

/// One access control entry with its resource pattern.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Acl {
    /// The type of the resource.
    pub resource_type: AclResourceType,
    /// A name, a prefix or the literal `*`. The cluster's name is `kafka-cluster`.
    pub resource_name: String,
    /// `LITERAL` or `PREFIXED`.
    pub pattern_type: AclPatternType,
    /// Such as `User:alice` or `User:*`.
    pub principal: String,
    /// An address, a CIDR block or `*`.
    pub host: String,
    /// The operation that the ACL allows or denies.
    pub operation: AclOperation,
    /// A Deny overrides every Allow.
    pub permission: AclPermission,
}

/// Selects the ACLs that have all the given fields. The default selects every ACL.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields of `Acl`")]
pub struct AclFilter {
    pub resource_type: AclResourceType,
    pub resource_name: Option<String>,
    pub pattern_type: AclPatternType,
    pub principal: Option<String>,
    pub host: Option<String>,
    pub operation: AclOperation,
    pub permission: AclPermission,
}

/// Selects exactly this ACL.
impl From<Acl> for AclFilter {
    fn from(acl: Acl) -> Self {
        Self {
            resource_type: acl.resource_type,
            resource_name: Some(acl.resource_name),
            pattern_type: acl.pattern_type,
            principal: Some(acl.principal),
            host: Some(acl.host),
            operation: acl.operation,
            permission: acl.permission,
        }
    }
}

// DescribeAcls and DeleteAcls have the same fields in different types.
macro_rules! encode_filter {
    ($message:ident, $filter:ident) => {
        $message {
            resource_type_filter: $filter.resource_type.0,
            resource_name_filter: $filter.resource_name.as_deref().map(Into::into),
            pattern_type_filter: $filter.pattern_type.0,
            principal_filter: $filter.principal.as_deref().map(Into::into),
            host_filter: $filter.host.as_deref().map(Into::into),
            operation: $filter.operation.0,
            permission_type: $filter.permission.0,
        }
    };
}

macro_rules! decode_acl {
    ($resource:ident, $entry:ident) => {
        Acl {
            resource_type: AclResourceType($resource.resource_type),
            resource_name: $resource.resource_name.to_string(),
            pattern_type: AclPatternType($resource.pattern_type),
            principal: $entry.principal.to_string(),
            host: $entry.host.to_string(),
            operation: AclOperation($entry.operation),
            permission: AclPermission($entry.permission_type),
        }
    };
}

impl Admin {
    /// Lists the ACLs that a filter selects, sorted.
    ///
    /// # Errors
    /// SECURITY_DISABLED without an authorizer, and CLUSTER_AUTHORIZATION_FAILED without Describe on the cluster.
    pub async fn describe_acls(&self, filter: &AclFilter) -> Result<Vec<Acl>, Error> {
        let request = encode_filter!(DescribeAclsRequest, filter);
        let read = self.client.call(Target::Any, &request).read(|response| {
            check(response.error_code, response.error_message.as_deref())?;
            let mut acls = Vec::new();
            for resource in &response.resources {
                acls.extend(resource.acls.iter().map(|entry| decode_acl!(resource, entry)));
            }
            acls.sort();
            Ok(acls)
        });
        read.await
    }

    /// Creates ACLs. Creating one that exists succeeds.
    ///
    /// # Errors
    /// When no controller responds.
    pub async fn create_acls(&self, acls: Vec<Acl>) -> Result<Outcomes<Acl, ()>, Error> {
        let request = CreateAclsRequest { creations: acls.iter().map(creation).collect() };
        let read = self.client.call(Target::Controller, &request).read(|response| {
            outcomes(&acls, response.results.iter().map(|it| check(it.error_code, it.error_message.as_deref())))
        });
        read.await
    }

    /// Deletes the ACLs that each filter selects, and returns them sorted. After a retry, those that an earlier attempt
    /// deleted are missing from the result.
    ///
    /// # Errors
    /// When no controller responds.
    pub async fn delete_acls(&self, filters: Vec<AclFilter>) -> Result<Outcomes<AclFilter, Vec<Acl>>, Error> {
        let request =
            DeleteAclsRequest { filters: filters.iter().map(|it| encode_filter!(DeleteAclsFilter, it)).collect() };
        let read = self.client.call(Target::Controller, &request).read(|response| {
            let results = response.filter_results.iter().map(|result| {
                check(result.error_code, result.error_message.as_deref())?;
                let mut deleted = Vec::new();
                for acl in &result.matching_acls {
                    check(acl.error_code, acl.error_message.as_deref())?;
                    deleted.push(decode_acl!(acl, acl));
                }
                deleted.sort();
                Ok(deleted)
            });
            outcomes(&filters, results)
        });
        read.await
    }
}

fn creation(acl: &Acl) -> AclCreation<'_> {
    AclCreation {
        resource_type: acl.resource_type.0,
        resource_name: acl.resource_name.as_str().into(),
        resource_pattern_type: acl.pattern_type.0,
        principal: acl.principal.as_str().into(),
        host: acl.host.as_str().into(),
        operation: acl.operation.0,
        permission_type: acl.permission.0,
    }
}

/// Pairs items and results by position. A retriable error fails the attempt, as both changes are idempotent.
fn outcomes<K: Clone, T>(
    items: &[K],
    mut results: impl Iterator<Item = Result<T, Error>>,
) -> Result<Outcomes<K, T>, Error> {
    let outcomes = items.iter().map(|item| match results.next().ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)? {
        Err(error) if error.is_retriable() => Err(error),
        result => Ok((item.clone(), result)),
    });
    outcomes.collect()
}
