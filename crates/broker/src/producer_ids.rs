//! Producer ids. The controller allocates them in blocks, so that most ids need no write to the metadata log. The rest
//! of a block is lost when the broker stops.

use std::ops::Range;
use std::sync::Arc;

use milena_protocol::ErrorCode;
use milena_protocol::messages::{AllocateProducerIdsRequest, AllocateProducerIdsResponse};
use milena_types::BrokerEpoch;
use tokio::sync::Mutex;

use crate::controller_channel::{ControllerChannel, check};

/// The ids this broker may give out.
pub(crate) struct ProducerIds {
    channel: Arc<ControllerChannel>,
    /// The unused ids of the current block. Stays locked while the next block is allocated, so other callers wait.
    unused: Mutex<Range<i64>>,
}

impl ProducerIds {
    pub(crate) fn new(channel: Arc<ControllerChannel>) -> Self {
        Self { channel, unused: Mutex::default() }
    }

    /// Returns an unused producer id.
    ///
    /// # Errors
    /// COORDINATOR_LOAD_IN_PROGRESS, which clients retry, when a new block can't be allocated.
    pub(crate) async fn next(&self) -> Result<i64, ErrorCode> {
        let mut unused = self.unused.lock().await;
        if unused.is_empty() {
            *unused = self.allocate().await.unwrap_or_default();
        }
        unused.next().ok_or(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
    }

    async fn allocate(&self) -> Result<Range<i64>, ErrorCode> {
        let (broker_id, broker_epoch) = (self.channel.broker_id.0, BrokerEpoch::to_wire(self.channel.broker_epoch()));
        let response = self.channel.call(0, AllocateProducerIdsRequest { broker_id, broker_epoch }).await?;
        let block: AllocateProducerIdsResponse = response.decode()?;
        check(block.error_code)?;
        Ok(block.producer_id_start..block.producer_id_start.saturating_add(block.producer_id_len.into()))
    }
}
