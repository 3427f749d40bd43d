//! Spreads independent work over the machine's cores.

use std::sync::{Mutex, PoisonError};
use std::{iter, panic, thread};

/// The number of cores that this process may use.
#[must_use]
pub fn cores() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

/// Calls `work` for each item on this many threads. The results have the order of the items.
///
/// # Panics
/// With a panic of `work`, once the other threads have ended.
pub fn map<I, T: Send>(threads: usize, items: impl Iterator<Item = I> + Send, work: impl Fn(I) -> T + Sync) -> Vec<T> {
    let queue = Mutex::new(items.enumerate());
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
    let worker = || Vec::from_iter(iter::from_fn(next).map(|(index, item)| (index, work(item))));
    let mut results: Vec<_> = thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(worker)).collect();
        workers.into_iter().flat_map(|it| it.join().unwrap_or_else(|panic| panic::resume_unwind(panic))).collect()
    });
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    #[test]
    fn items_run_concurrently_and_keep_their_order() {
        let barrier = Barrier::new(3);
        let double = |item| {
            barrier.wait();
            item * 2
        };
        assert_eq!(super::map(3, 0..6, double), [0, 2, 4, 6, 8, 10]);
    }

    #[test]
    #[should_panic = "item 2"]
    fn a_panic_reaches_the_caller() {
        super::map(2, 0..4, |item| assert!(item != 2, "item {item}"));
    }
}
