//! What `milena acl` and kafka-acls share: the operations that apply to a resource type.

use milena_acl::ResourceType;
use milena_client::admin::{AclOperation, AclResourceType};

/// The authorizer's type for a client's code.
pub fn resource_type(kind: AclResourceType) -> Option<ResourceType> {
    use ResourceType::*;
    [Topic, Group, Cluster, TransactionalId, DelegationToken, User].into_iter().find(|known| *known as i8 == kind.0)
}

/// The operations that an ACL for this resource type can have.
pub fn operations(kind: AclResourceType) -> Vec<AclOperation> {
    let specific = resource_type(kind).into_iter().flat_map(ResourceType::operations);
    specific.map(|operation| AclOperation(*operation as i8)).chain([AclOperation::ALL]).collect()
}
