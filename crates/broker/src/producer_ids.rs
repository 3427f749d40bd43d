//! Producer ids. The controller allocates them in blocks, so that most ids need no write to the metadata log. The rest
//! of a block is lost when the broker stops.

use std::ops::Range;

use milena_controller::{ProducerIdBlock, Records, allocate_producer_ids};
use milena_metadata::Image;
use milena_protocol::ErrorCode;
use tokio::sync::Mutex;

use crate::controller::ControllerHandle;

/// The ids this broker may give out.
#[derive(Default)]
pub struct ProducerIds {
    /// The unused ids of the current block. Stays locked while the next block is allocated, so other callers wait.
    left: Mutex<Range<i64>>,
}

impl ProducerIds {
    /// Returns an unused producer id. `broker` is this broker's id.
    ///
    /// # Errors
    /// When a new block can't be allocated: COORDINATOR_LOAD_IN_PROGRESS if a retry may succeed.
    pub async fn next(&self, broker: i32, controller: &ControllerHandle) -> Result<i64, ErrorCode> {
        let mut left = self.left.lock().await;
        if left.is_empty() {
            let allocated = controller.change(move |view| next_block(view.image, broker)).await;
            let block = allocated.map_err(|_| ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)??;
            *left = block.first..block.first + block.length;
        }
        left.next().ok_or(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
    }
}

fn next_block(image: &Image, broker: i32) -> (Records, Result<ProducerIdBlock, ErrorCode>) {
    let epoch = image.cluster().broker(broker).map_or(-1, |registered| registered.epoch);
    match allocate_producer_ids(image, broker, epoch) {
        Ok((records, block)) => (records, Ok(block)),
        Err(refusal) => (Vec::new(), Err(refusal.code)),
    }
}
