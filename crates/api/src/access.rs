//! Who may use an API. Every API states its rule, and dispatch checks it before any handler runs.

use crate::session::{Principal, Session};

/// An API's access rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Allowed before authentication.
    PreAuth,
    /// Needs this operation on the cluster.
    Cluster(Operation),
    /// Needs authentication. The rest depends on the topics, groups or transactional ids in the request.
    PerResource,
    /// Needs authentication. The controller applies its own rule to the principal in the Envelope.
    Forwarded,
}

/// An ACL operation on the cluster resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// ALTER.
    Alter,
    /// DESCRIBE.
    Describe,
    /// DESCRIBE_CONFIGS.
    DescribeConfigs,
    /// CLUSTER_ACTION, for requests between nodes.
    ClusterAction,
}

/// Decides what a principal may do. Without an authorizer, as in Kafka, it may do everything.
pub trait Authorizer: Send + Sync {
    /// Whether `principal` may perform `operation` on the cluster.
    fn allows_on_cluster(&self, principal: &Principal, operation: Operation) -> bool;
}

impl Access {
    /// Whether the session passes the part of the rule that does not depend on the request.
    #[inline]
    pub(crate) fn admits(self, session: &Session, authorizer: Option<&dyn Authorizer>) -> bool {
        match (self, &session.principal) {
            (Self::PreAuth, _) | (Self::PerResource | Self::Forwarded, Some(_)) => true,
            (Self::Cluster(operation), Some(principal)) => {
                authorizer.is_none_or(|authorizer| authorizer.allows_on_cluster(principal, operation))
            }
            (_, None) => false,
        }
    }
}
