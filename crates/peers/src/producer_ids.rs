//! Producer ids. The controller allocates them in blocks, so that most ids need no write to the metadata log. The next
//! block is fetched before the current one runs out. Unused ids are lost when the broker stops.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
pub use milena_metadata::PRODUCER_ID_STEP;
use milena_protocol::ErrorCode;
use milena_protocol::messages::{AllocateProducerIdsRequest, AllocateProducerIdsResponse};
use milena_types::BrokerEpoch;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::controller_channel::{ControllerChannel, check};

/// The next block is fetched when this many ids are left: a tenth of a block, as in Kafka.
const PREFETCH_AT: i64 = 100;
/// How long a caller waits for a block. It is below a client's default request timeout.
const MAX_WAIT: Duration = Duration::from_secs(20);

/// The ids this broker may give out. Clones share them.
#[derive(Clone)]
pub struct ProducerIds(Arc<Shared>);

struct Shared {
    channel: Arc<ControllerChannel>,
    blocks: Mutex<Blocks>,
    /// Held while a block is requested, so that callers share one request.
    allocating: tokio::sync::Mutex<()>,
    running_out: Notify,
}

/// The unused ids.
#[derive(Default)]
struct Blocks {
    current: Range<i64>,
    next: Range<i64>,
}

impl Blocks {
    fn left(&self) -> i64 {
        [&self.current, &self.next].map(|block| block.end - block.start).iter().sum()
    }
}

impl ProducerIds {
    /// Starts without a block.
    pub fn new(channel: Arc<ControllerChannel>) -> Self {
        let (blocks, allocating, running_out) = Default::default();
        Self(Arc::new(Shared { channel, blocks, allocating, running_out }))
    }

    /// Returns an unused producer id.
    ///
    /// # Errors
    /// COORDINATOR_LOAD_IN_PROGRESS, which clients retry, when a new block can't be allocated.
    pub async fn next(&self) -> Result<i64, ErrorCode> {
        if let Some(id) = self.take() {
            return Ok(id);
        }
        _ = tokio::time::timeout(MAX_WAIT, self.boxed_refill()).await;
        self.take().ok_or(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
    }

    /// Like [`next`](Self::next), but fails instead of waiting for a block.
    pub fn try_next(&self) -> Result<i64, ErrorCode> {
        self.take().ok_or(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS).inspect_err(|_| self.0.running_out.notify_one())
    }

    /// Discards the blocks from before a restore, whose ids may be in the restored logs.
    pub fn discard_outdated(&self, first_unallocated: i64) {
        let Blocks { current, next } = &mut *self.0.blocks.lock();
        for block in [current, next] {
            if block.end / PRODUCER_ID_STEP < first_unallocated / PRODUCER_ID_STEP {
                *block = 0..0;
            }
        }
    }

    /// Fetches blocks ahead of their use, for ever.
    pub async fn prefetch(&self) {
        loop {
            self.0.running_out.notified().await;
            self.refill().await;
        }
    }

    fn take(&self) -> Option<i64> {
        let blocks = &mut *self.0.blocks.lock();
        if blocks.current.is_empty() {
            blocks.current = std::mem::take(&mut blocks.next);
        }
        let id = blocks.current.next()?;
        if blocks.left() <= PREFETCH_AT {
            self.0.running_out.notify_one();
        }
        Some(id)
    }

    fn boxed_refill(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.refill())
    }

    /// Requests the next block, unless another caller has done so. After a failure the next id causes another attempt.
    async fn refill(&self) {
        let _allocating = self.0.allocating.lock().await;
        let is_needed = |blocks: &Blocks| blocks.next.is_empty() && blocks.left() <= PREFETCH_AT;
        if is_needed(&self.0.blocks.lock())
            && let Ok(block) = self.allocate().await
        {
            self.0.blocks.lock().next = block;
        }
    }

    async fn allocate(&self) -> Result<Range<i64>, ErrorCode> {
        let channel = &self.0.channel;
        let (broker_id, broker_epoch) = (channel.broker_id.0, BrokerEpoch::to_wire(channel.broker_epoch()));
        let response = channel.call(0, AllocateProducerIdsRequest { broker_id, broker_epoch }).await?;
        let AllocateProducerIdsResponse { error_code, producer_id_start: start, producer_id_len: len, .. } =
            response.decode()?;
        check(error_code)?;
        let end = start.checked_add(len.into()).filter(|end| (0..*end).contains(&start));
        Ok(start..end.ok_or(ErrorCode::CORRUPT_MESSAGE)?)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

    use milena_types::BrokerId;

    use super::*;
    use crate::controller_channel::testing::Scripted;

    /// Producer ids from a controller that has this many blocks, and the number of blocks that it was asked for.
    fn with_blocks(available: i64) -> (ProducerIds, Arc<AtomicI64>) {
        let requested = Arc::new(AtomicI64::new(0));
        let counter = Arc::clone(&requested);
        let controller = Scripted::new(move |_| {
            let number = counter.fetch_add(1, Relaxed);
            let block = AllocateProducerIdsResponse {
                producer_id_start: number * 5000,
                producer_id_len: 1000,
                ..Default::default()
            };
            if number < available { Ok(block) } else { Err(ErrorCode::NOT_CONTROLLER) }
        });
        (ProducerIds::new(ControllerChannel::new(controller, BrokerId(1))), requested)
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_block_is_fetched_when_a_tenth_is_left() {
        let (ids, requested) = with_blocks(2);
        let take = async {
            for expected in (0..1000).chain(5000..5500) {
                assert_eq!(ids.next().await, Ok(expected));
                tokio::time::sleep(Duration::from_millis(1)).await;
                assert_eq!(requested.load(Relaxed), if expected < 899 { 1 } else { 2 }, "after {expected}");
            }
        };
        tokio::select! {
            biased;
            () = ids.prefetch() => {}
            () = take => {}
        }
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_controller_the_block_is_used_up_and_then_clients_retry() {
        let (ids, _) = with_blocks(1);
        let take = async {
            for expected in 0..1000 {
                assert_eq!(ids.next().await, Ok(expected));
                tokio::task::yield_now().await;
            }
            assert_eq!(ids.next().await, Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));
        };
        tokio::select! {
            biased;
            () = ids.prefetch() => {}
            () = take => {}
        }
    }
}
