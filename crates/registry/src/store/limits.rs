//! The limits that follow from the node's memory.

use std::time::Duration;

use milena_memory::{Lease, Share, Use};
use milena_records::max_whole_bytes;
use milena_runtime::Env;
use milena_schema::Memory;
use tokio::time::timeout;

use super::Store;
use crate::error::ApiError;

/// Limit on the size of a batch's records before compression. All nodes skip a larger one.
pub(super) const MAX_RECORDS_BYTES: usize = 64 << 20;
/// Until its response, a request has its schema as the body, as a text, as printed and as a record.
const BODY_COPIES: usize = 4;
const MAX_WAIT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(super) struct Limits {
    pub schemas: Memory,
    pub decompression: Share,
}

impl Limits {
    pub(super) fn new(env: &Env) -> Self {
        Self { schemas: Memory::new(env.memory(Use::Schemas)), decompression: env.memory(Use::Decompression).clone() }
    }

    /// For the records of a batch that this node writes, so that it can replay them.
    pub(super) fn records_bytes(&self) -> usize {
        MAX_RECORDS_BYTES.min(max_whole_bytes(&self.decompression))
    }

    /// The stored state is outside the budget, but must leave the node able to start. Replay stops at a quarter of the memory limit.
    pub(super) fn replayed_bytes(&self) -> usize {
        self.schemas.share().limit().saturating_mul(8)
    }

    /// Writes stop well before replay does.
    fn written_bytes(&self) -> usize {
        self.replayed_bytes() / 2
    }
}

impl Store {
    /// Leases the memory of a request with this body, until its response.
    ///
    /// # Errors
    /// Code 413 if it never fits, and 503 if it has not become free in time.
    pub async fn admit(&self, body: &[u8]) -> Result<Lease, ApiError> {
        let memory = self.memory();
        if body.is_empty() {
            return Ok(memory.share().empty());
        }

        let bytes = BODY_COPIES * body.len();
        if bytes.max(memory.json_bytes(body)) > memory.max_job_bytes() {
            let limit = memory.max_job_bytes() >> 10;
            let message =
                format!("The request needs more memory than the {limit} KiB that the node's memory limit allows.");
            return Err(ApiError::new(413, message));
        }

        let lease =
            timeout(MAX_WAIT, memory.share().take(bytes)).await.unwrap_or_else(|_| memory.share().try_take(bytes));
        lease.map_err(|error| ApiError::new(503, format!("The registry is busy: {error}.")))
    }

    pub(crate) fn memory(&self) -> &Memory {
        &self.shared.limits.schemas
    }

    /// The size beyond which the state takes no further schemas, if it may have reached that.
    pub(crate) fn near_limit(&self) -> Option<usize> {
        let limit = self.shared.limits.written_bytes();
        (self.shared.replay.read().max_state_bytes > limit).then_some(limit)
    }
}
