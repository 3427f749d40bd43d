//! Who may use an API. Every API states its rule, and dispatch checks it before any handler runs.

use std::sync::Arc;

use milena_acl::{Caller, Operation};
use milena_protocol::ErrorCode;
use milena_runtime::ThreadPool;

/// An API's access rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Allowed before authentication.
    PreAuth,
    /// Needs this operation on the cluster.
    Cluster(Operation),
    /// Needs ClusterAction or Alter on the cluster: brokers use the API, and so do administrators.
    ClusterActionOrAlter,
    /// Needs authentication. The rest depends on the topics, groups or transactional ids in the request.
    PerResource,
    /// Needs authentication. The controller applies its own rule to the principal in the Envelope.
    Forwarded,
}

impl Access {
    /// Checks the part of the rule that does not depend on the request.
    pub(crate) fn check(self, caller: &Caller) -> Result<(), ErrorCode> {
        match self {
            Self::PreAuth | Self::PerResource | Self::Forwarded => Ok(()),
            Self::Cluster(operation) => caller.cluster(operation).map(drop),
            Self::ClusterActionOrAlter if caller.may_on_cluster(Operation::Alter) => Ok(()),
            Self::ClusterActionOrAlter => caller.cluster(Operation::ClusterAction).map(drop),
        }
    }

    pub(crate) fn is_only_for_nodes(self) -> bool {
        matches!(self, Self::Cluster(Operation::ClusterAction))
    }

    /// Whether quotas leave an admitted request alone, so that they cannot stall the cluster itself.
    pub(crate) fn is_exempt_from_quotas(self) -> bool {
        matches!(self, Self::PreAuth | Self::Cluster(Operation::ClusterAction) | Self::ClusterActionOrAlter)
    }
}

/// Handler state that gives out topics, groups, transactions and tokens only for a [`Caller`] or a proof from one. The
/// handler of an [`Access::PerResource`] or [`Access::Forwarded`] API can have no other state.
#[diagnostic::on_unimplemented(note = "only an API that needs a right on the cluster may use `{Self}`")]
pub trait Guarded {}

impl<T: Guarded> Guarded for Arc<T> {}
impl Guarded for ThreadPool {}
