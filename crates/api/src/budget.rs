//! Limits on the memory and the reactor time that building one response takes.

use crate::error::RequestError;

/// The approximate limit on a response's size in memory before encoding. A small request can ask for a large response,
/// for example by repeating the same item.
const MAX_RESPONSE_BYTES: usize = 256 << 20;

/// The remaining size budget of a response that is built from many parts.
pub struct ResponseBudget {
    left: usize,
}

impl Default for ResponseBudget {
    fn default() -> Self {
        Self::of(MAX_RESPONSE_BYTES)
    }
}

impl ResponseBudget {
    /// A budget of `bytes` bytes.
    pub fn of(bytes: usize) -> Self {
        Self { left: bytes }
    }

    /// Bytes that are left.
    pub fn left(&self) -> usize {
        self.left
    }

    /// Charges a part of `bytes` bytes to the budget.
    ///
    /// # Errors
    /// [`RequestError::TooLong`] when the budget is exceeded.
    pub fn take(&mut self, bytes: usize) -> Result<(), RequestError> {
        self.left = self.left.checked_sub(bytes).ok_or(RequestError::TooLong { limit: MAX_RESPONSE_BYTES })?;
        Ok(())
    }

    /// Charges `count` parts that may each repeat a topic's name.
    ///
    /// # Errors
    /// As [`take`](Self::take).
    pub fn take_with_name(&mut self, count: usize, name: &str) -> Result<(), RequestError> {
        /// The approximate size of a part without the name.
        const REST_BYTES: usize = 128;
        self.take(count.saturating_mul(name.len() + REST_BYTES))
    }
}

/// How many parts of a response are built before yielding to the reactor's other connections.
const PARTS_PER_YIELD: u32 = 256;

/// Yields periodically while a response is built from many parts that never wait.
#[derive(Default)]
pub struct YieldBudget {
    parts: u32,
}

impl YieldBudget {
    /// Call before each part. Yields when the budget is used up.
    pub async fn tick(&mut self) {
        if self.parts == PARTS_PER_YIELD {
            self.parts = 0;
            tokio::task::yield_now().await;
        }
        self.parts += 1;
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[test]
    fn a_response_of_many_parts_yields_to_other_connections() {
        let mut response = Box::pin(async {
            let mut budget = YieldBudget::default();
            for _ in 0..3 * PARTS_PER_YIELD {
                budget.tick().await;
            }
        });
        let mut poll = || response.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        assert_eq!([poll(), poll(), poll()], [Poll::Pending, Poll::Pending, Poll::Ready(())]);
    }
}
