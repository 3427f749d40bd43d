//! A limit on concurrent work that can change at run time.

use std::cell::Cell;

use tokio::sync::{Semaphore, SemaphorePermit};

/// Grants its slots in the order of the requests.
pub(super) struct Slots {
    semaphore: Semaphore,
    permits: Cell<usize>,
    limit: Cell<usize>,
}

impl Slots {
    pub(super) fn new(limit: usize) -> Self {
        Self { semaphore: Semaphore::new(limit), permits: Cell::new(limit), limit: Cell::new(limit) }
    }

    pub(super) fn set_limit(&self, limit: usize) {
        self.limit.set(limit);
        self.semaphore.add_permits(limit.saturating_sub(self.permits.get()));
        self.permits.update(|permits| permits.max(limit));
    }

    pub(super) async fn acquire(&self) -> SemaphorePermit<'_> {
        loop {
            let permit = self.semaphore.acquire().await.expect("the semaphore is never closed");
            if self.permits.get() <= self.limit.get() {
                return permit;
            }
            permit.forget();
            self.permits.update(|permits| permits - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn the_limit_can_rise_and_fall() {
        let slots = Slots::new(2);
        for limit in [2, 4, 1, 3] {
            slots.set_limit(limit);
            let held: Vec<_> = std::iter::from_fn(|| slots.acquire().now_or_never()).collect();
            assert_eq!(held.len(), limit);
        }
    }
}
