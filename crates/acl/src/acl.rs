//! One ACL, and the codes of its elements.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::IpNet;
use milena_protocol::ErrorCode;

/// The name of the only resource of type [`ResourceType::Cluster`].
pub const CLUSTER_NAME: &str = "kafka-cluster";
/// As a literal resource name or as a host, it matches all.
pub(crate) const WILDCARD: &str = "*";

/// The codes that an ACL may have, in the order of [`Acl::codes`], with Kafka's names of the fields.
pub(crate) const VALID_CODES: [(&str, RangeInclusive<i8>); 4] = [
    ("resourceType", ResourceType::Topic as i8..=ResourceType::User as i8),
    ("patternType", Acl::LITERAL..=Acl::PREFIXED),
    ("operation", Acl::ALL_OPERATIONS..=Operation::TwoPhaseCommit as i8),
    ("permissionType", Acl::DENY..=Acl::ALLOW),
];

/// An operation on a resource. The discriminants are Kafka's codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "Kafka's names")]
pub enum Operation {
    Read = 3,
    Write = 4,
    Create = 5,
    Delete = 6,
    Alter = 7,
    Describe = 8,
    ClusterAction = 9,
    DescribeConfigs = 10,
    AlterConfigs = 11,
    IdempotentWrite = 12,
    CreateTokens = 13,
    DescribeTokens = 14,
    TwoPhaseCommit = 15,
}

/// A type of resource. The discriminants are Kafka's codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "Kafka's names")]
pub enum ResourceType {
    Topic = 2,
    Group = 3,
    Cluster = 4,
    TransactionalId = 5,
    DelegationToken = 6,
    User = 7,
}

impl ResourceType {
    /// The type with Kafka's code.
    pub fn from_code(code: i8) -> Option<Self> {
        use ResourceType::*;
        [Topic, Group, Cluster, TransactionalId, DelegationToken, User].into_iter().find(|known| *known as i8 == code)
    }

    /// The operations that apply to this type.
    pub fn operations(self) -> &'static [Operation] {
        use Operation::*;
        match self {
            Self::Topic => &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs],
            Self::Group => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
            Self::Cluster => &[Create, Alter, Describe, ClusterAction, DescribeConfigs, AlterConfigs, IdempotentWrite],
            Self::TransactionalId => &[Write, Describe, TwoPhaseCommit],
            Self::DelegationToken => &[Describe],
            Self::User => &[CreateTokens, DescribeTokens],
        }
    }

    pub(crate) fn denial(self) -> ErrorCode {
        match self {
            Self::Topic => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            Self::Group => ErrorCode::GROUP_AUTHORIZATION_FAILED,
            Self::Cluster => ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
            Self::TransactionalId => ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
            Self::DelegationToken | Self::User => ErrorCode::DELEGATION_TOKEN_AUTHORIZATION_FAILED,
        }
    }
}

/// One access control entry. It holds Kafka's codes, so that an entry of a newer release survives a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Acl {
    /// The code of a [`ResourceType`].
    pub resource_type: i8,
    /// The resource name or name prefix.
    pub resource_name: String,
    /// [`Acl::LITERAL`] or [`Acl::PREFIXED`].
    pub pattern_type: i8,
    /// The principal, such as `User:alice`.
    pub principal: String,
    /// An address, a CIDR block, or `*`.
    pub host: String,
    /// The code of an [`Operation`], or [`Acl::ALL_OPERATIONS`].
    pub operation: i8,
    /// [`Acl::DENY`] or [`Acl::ALLOW`].
    pub permission_type: i8,
}

impl Acl {
    /// The pattern type of a whole name, or of `*`.
    pub const LITERAL: i8 = 3;
    /// The pattern type of a name prefix.
    pub const PREFIXED: i8 = 4;
    /// The operation code that stands for every operation.
    pub const ALL_OPERATIONS: i8 = 2;
    /// The permission type that overrides every Allow.
    pub const DENY: i8 = 2;
    /// The permission type that grants an operation.
    pub const ALLOW: i8 = 3;

    pub(crate) fn codes(&self) -> [i8; 4] {
        [self.resource_type, self.pattern_type, self.operation, self.permission_type]
    }

    /// An address as authorizers compare it: as text, in Java's unabbreviated format.
    pub fn host_of(address: IpAddr) -> String {
        match address.to_canonical() {
            IpAddr::V6(ip) => ip.segments().map(|segment| format!("{segment:x}")).join(":"),
            ip => ip.to_string(),
        }
    }

    /// Whether the host is written as a CIDR block.
    pub fn has_cidr_host(&self) -> bool {
        self.host.contains('/')
    }

    /// Why this ACL cannot be created, as a message for the client.
    pub fn defect(&self) -> Option<String> {
        let invalid = VALID_CODES.iter().zip(self.codes()).find(|((_, valid), code)| !valid.contains(code));
        Some(if self.resource_type == ResourceType::Cluster as i8 && self.resource_name != CLUSTER_NAME {
            format!("The only valid name for the CLUSTER resource is {CLUSTER_NAME}")
        } else if self.resource_name.is_empty() {
            "Invalid empty resource name".into()
        } else if let Some(((field, _), code)) = invalid {
            format!("Invalid {field} {code}")
        } else if !self.principal.contains(':') {
            format!("The principal `{}` needs a type, as in User:alice", self.principal)
        } else if self.host.is_empty() {
            "The host is empty; * matches all hosts".into()
        } else if self.has_cidr_host() && self.network().is_none() {
            format!("Invalid CIDR notation '{}'", self.host)
        } else {
            return None;
        })
    }

    /// The addresses of a host other than `*`. Kafka compares a single address as text, in Java's unabbreviated format.
    pub(crate) fn network(&self) -> Option<IpNet> {
        match self.host.parse() {
            Ok(IpAddr::V6(ip)) if self.host != ip.segments().map(|segment| format!("{segment:x}")).join(":") => None,
            Ok(ip) => Some(ip.into()),
            // Clients never have an IPv4-mapped address.
            Err(_) => self.host.parse().ok().filter(|block: &IpNet| block.addr() == block.addr().to_canonical()),
        }
    }

    /// Whether this ACL is about `operation`. Only an Allow implies other operations.
    pub(crate) fn covers(&self, operation: Operation) -> bool {
        let implying: &[Operation] = match operation {
            _ if self.permission_type != Self::ALLOW => &[],
            Operation::Describe => &[Operation::Read, Operation::Write, Operation::Delete, Operation::Alter],
            Operation::DescribeConfigs => &[Operation::AlterConfigs],
            _ => &[],
        };
        [Self::ALL_OPERATIONS, operation as i8].contains(&self.operation)
            || implying.iter().any(|&other| other as i8 == self.operation)
    }
}
