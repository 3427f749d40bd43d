//! Limits on the memory and the reactor time that building one response takes.

use milena_memory::{Lease, Share};
use milena_protocol::has_more_elements;

use crate::error::RequestError;
use crate::header::Header;
use crate::session::Session;

/// A response of up to this size needs no lease, so that large ones cannot fail it.
const UNLEASED_BYTES: usize = 64 << 10;
/// What an element of a request takes at most once it is decoded, with its part of the response.
const ELEMENT_BYTES: usize = 256;

/// Refuses a request that would take more than the share of responses, as it is decoded and answered.
pub(crate) fn check_request(header: &Header<'_>, body: &[u8], session: &Session) -> Result<(), RequestError> {
    let Header { key, version, .. } = *header;
    let limit = session.responses.as_ref().map_or(usize::MAX, |share| share.limit() / ELEMENT_BYTES);
    if has_more_elements(key, version, body, limit) {
        Err(RequestError::TooManyElements { key, limit })
    } else {
        Ok(())
    }
}

/// The approximate memory of a response that is built from many parts, before it is encoded. A small request can ask for
/// a large response, for example by repeating the same item.
pub struct ResponseBudget {
    limit: usize,
    used: usize,
    unleased: usize,
    share: Option<Share>,
    lease: Option<Lease>,
}

impl ResponseBudget {
    /// The limit on one response, however large the share is.
    const MAX_BYTES: usize = 256 << 20;

    /// The budget of a response to this client, which all responses of the node share.
    pub fn new(session: &Session) -> Self {
        let limit = session.responses.as_ref().map_or(usize::MAX, Share::limit).min(Self::MAX_BYTES);
        Self { share: session.responses.clone(), ..Self::of(limit) }
    }

    /// A budget of `bytes` bytes for one response.
    pub fn of(bytes: usize) -> Self {
        Self { limit: bytes, used: 0, unleased: UNLEASED_BYTES, share: None, lease: None }
    }

    /// Allows `bytes` more outside the share, for a description that is in proportion to the stored state. Only a handler
    /// that never waits may do so, because the threads of its pool then bound their sum.
    #[must_use]
    pub fn with_stored_state(self, bytes: usize) -> Self {
        Self { limit: (self.limit + bytes).min(Self::MAX_BYTES), unleased: self.unleased + bytes, ..self }
    }

    /// Bytes that are left.
    pub fn left(&self) -> usize {
        self.limit - self.used
    }

    /// Charges a part of `bytes` bytes to the budget.
    ///
    /// # Errors
    /// [`RequestError::TooLong`] when the budget is exceeded, and [`RequestError::OutOfMemory`] while other responses
    /// have the rest of the share.
    pub fn take(&mut self, bytes: usize) -> Result<(), RequestError> {
        if bytes > self.left() {
            return Err(RequestError::TooLong { limit: self.limit });
        }

        self.used += bytes;
        if let Some(share) = self.share.as_ref().filter(|_| self.used > self.unleased) {
            self.lease.get_or_insert_with(|| share.empty()).try_resize(self.used + UNLEASED_BYTES - self.unleased)?;
        }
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
    use milena_memory::{Budget, Use};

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

    #[test]
    fn large_responses_share_their_memory_and_fail_no_small_one() {
        let share = Budget::new(Some(128 << 20)).share(Use::Responses).clone();
        let mut session = Session::default();
        session.responses = Some(share.clone());
        let mut first = ResponseBudget::new(&session);
        first.take(share.limit()).unwrap();

        let take = |bytes| ResponseBudget::new(&session).take(bytes);
        assert!(matches!(first.take(1), Err(RequestError::TooLong { .. })));
        assert!(matches!(take(UNLEASED_BYTES + 1), Err(RequestError::OutOfMemory(_))));
        assert!(take(UNLEASED_BYTES).is_ok());

        assert!(ResponseBudget::new(&session).with_stored_state(9 << 20).take(9 << 20).is_ok());

        drop(first);
        assert!(take(share.limit()).is_ok());
    }
}
