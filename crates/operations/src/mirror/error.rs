//! Why a command on a mirror has failed.

use milena_client::Error;
use milena_protocol::ErrorCode;

/// Why a command on a mirror has failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum MirrorError {
    /// A request to the cluster that has the mirror failed.
    #[error(transparent)]
    Target(#[from] Error),
    /// A request to the source failed.
    #[error("the source: {0}")]
    Source(Error),
    /// A broker or the controller has ignored the request.
    #[error("this cluster has no mirroring; connect to the target, whose nodes must all run this release of Milena")]
    Unsupported,
    /// There is no such mirror or topic.
    #[error("{0}")]
    NotFound(String),
    /// The obstacles, each with its remedy.
    #[error("{}", .0.join("; "))]
    Refused(Vec<String>),
    /// A wait has timed out.
    #[error("timed out; {outcome}: {}", pending.join("; "))]
    TimedOut {
        /// The state in which that leaves the cluster.
        outcome: &'static str,
        /// The conditions that were not met.
        pending: Vec<String>,
    },
}

impl MirrorError {
    pub(super) fn refused(obstacle: String) -> Self {
        Self::Refused(vec![obstacle])
    }

    /// Fails unless there are no obstacles.
    pub fn check(obstacles: &[String]) -> Result<(), Self> {
        if obstacles.is_empty() { Ok(()) } else { Err(Self::Refused(obstacles.to_vec())) }
    }

    /// Whether a change was decided on outdated metadata. A retry after a lost response fails in the same way.
    pub(super) fn is_stale(&self) -> bool {
        matches!(self, Self::Target(error) if error.code() == Some(ErrorCode::INVALID_UPDATE_VERSION))
    }
}
