//! Counters, and their division among threads.

use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

const STRIPES: usize = 16;

/// A count that any thread can read.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds from any thread.
    #[inline]
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Relaxed);
    }

    /// Adds without a locked instruction. Only for a counter with one writer.
    #[inline]
    pub fn add_exclusive(&self, count: u64) {
        self.0.store(self.get() + count, Relaxed);
    }

    /// The count.
    #[inline]
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

#[derive(Default)]
#[repr(align(64))]
struct CacheLine<T>(T);

/// Copies of `T` on separate cache lines, each allocated on first use. Threads get the copies in turn, so they share one
/// only if there are more than 16.
#[derive(Default)]
pub struct Striped<T>([OnceLock<Box<CacheLine<T>>>; STRIPES]);

static THREADS: AtomicUsize = AtomicUsize::new(0);
thread_local!(static THREAD_NUMBER: usize = THREADS.fetch_add(1, Relaxed));

impl<T: Default> Striped<T> {
    /// The calling thread's copy.
    #[inline]
    pub fn local(&self) -> &T {
        &self.0[THREAD_NUMBER.with(|number| number % STRIPES)].get_or_init(Box::default).0
    }

    /// The copies that have been used.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().filter_map(OnceLock::get).map(|line| &line.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_threads_than_stripes_lose_no_count() {
        let counters = Striped::<Counter>::default();
        std::thread::scope(|scope| {
            for _ in 0..40 {
                scope.spawn(|| (0..1000).for_each(|_| counters.local().add(1)));
            }
        });
        assert_eq!((counters.iter().count(), counters.iter().map(Counter::get).sum::<u64>()), (STRIPES, 40_000));
    }
}
