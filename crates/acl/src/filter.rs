//! The filters of DescribeAcls and DeleteAcls.

use milena_protocol::messages::DescribeAclsRequest;
use milena_protocol::messages::delete_acls_request::DeleteAclsFilter;

use crate::acl::{Acl, VALID_CODES, WILDCARD};

/// The code that matches all values of its field.
const ANY: i8 = 1;
/// The pattern type that matches all patterns which apply to the name.
const MATCH: i8 = 2;

/// Selects ACLs by their fields. Wildcards and implied operations have no special meaning here.
#[derive(Debug, Clone, Copy)]
pub struct AclFilter<'a> {
    /// Resource type, pattern type, operation and permission type.
    pub codes: [i8; 4],
    pub(crate) name: Option<&'a str>,
    pub(crate) principal: Option<&'a str>,
    pub(crate) host: Option<&'a str>,
}

macro_rules! from_messages {
    ($($message:ident)*) => {$(
        impl<'a> From<&'a $message<'_>> for AclFilter<'a> {
            fn from(it: &'a $message<'_>) -> Self {
                Self {
                    codes: [it.resource_type_filter, it.pattern_type_filter, it.operation, it.permission_type],
                    name: it.resource_name_filter.as_deref(),
                    principal: it.principal_filter.as_deref(),
                    host: it.host_filter.as_deref(),
                }
            }
        }
    )*};
}

from_messages!(DescribeAclsRequest DeleteAclsFilter);

impl AclFilter<'_> {
    /// Whether all its codes are known.
    pub fn is_valid(&self) -> bool {
        VALID_CODES.iter().zip(self.codes).all(|((_, valid), code)| (ANY..=*valid.end()).contains(&code))
    }

    /// Whether it selects `acl`.
    pub fn matches(&self, acl: &Acl) -> bool {
        let has_name = |name: &str| match (self.matches_patterns(), acl.pattern_type) {
            (true, Acl::PREFIXED) => name.starts_with(&acl.resource_name),
            (true, _) => acl.resource_name == name || acl.resource_name == WILDCARD,
            (false, _) => acl.resource_name == name,
        };
        self.has_codes(acl.codes())
            && self.name.is_none_or(has_name)
            && self.principal.is_none_or(|principal| principal == acl.principal)
            && self.host.is_none_or(|host| host == acl.host)
    }

    /// Whether its name selects all patterns that apply to it, and not only those with that name.
    pub(crate) fn matches_patterns(&self) -> bool {
        self.codes[1] == MATCH
    }

    pub(crate) fn has_resource_type(&self, code: i8) -> bool {
        [ANY, code].contains(&self.codes[0])
    }

    /// Whether it can select an ACL with these codes.
    pub(crate) fn has_codes(&self, [resource_type, pattern_type, operation, permission_type]: [i8; 4]) -> bool {
        self.has_resource_type(resource_type)
            && [ANY, MATCH, pattern_type].contains(&self.codes[1])
            && [ANY, operation].contains(&self.codes[2])
            && [ANY, permission_type].contains(&self.codes[3])
    }
}
