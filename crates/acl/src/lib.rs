//! Access control with the rules of Kafka's `StandardAuthorizer`.
//!
//! [`Acls`] finds the ACL that decides an operation. A node's [`Authorizer`] adds super users and the default, and gives
//! each connection a [`Caller`], the only source of an [`Authorized`].

mod acl;
mod authorizer;
mod filter;
mod host;
mod index;
mod mismatch;

pub use acl::{Acl, CLUSTER_NAME, Operation, ResourceType};
pub use authorizer::{Authorized, Authorizer, Caller, DenialObserver, OPERATIONS_OMITTED, OwnedAuthorized, kind};
pub use filter::AclFilter;
pub use index::{AclSearch, Acls, Decision, Identity, Matches};
