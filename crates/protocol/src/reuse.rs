//! Thread-local reuse of `Vec` allocations, including for items that borrow short-lived data.
//!
//! Produce and Fetch arrays use it: decoding and each struct's `list` take a vector from the pool, and a message's
//! `recycle` returns it. [`reused!`](crate::reused) provides a reusable vector for any other purpose.

use std::cell::RefCell;
use std::ops::{Deref, DerefMut};

/// Maximum number of vectors per pool.
const MAX_LISTS: usize = 16;
/// Maximum capacity of a pooled message array, in bytes.
const MAX_ARRAY_BYTES: usize = 64 << 10;
/// Maximum capacity that a [`Reused`] retains, in bytes.
#[doc(hidden)]
pub const MOST_REUSED_BYTES: usize = 1 << 20;

/// A per-thread pool of empty vectors. `T` is the item type with `'static` for each lifetime.
#[derive(Debug)]
pub struct Shelf<T>(RefCell<Vec<Vec<T>>>);

impl<T> Shelf<T> {
    /// Creates an empty pool.
    pub const fn empty() -> Self {
        Self(RefCell::new(Vec::new()))
    }

    /// Returns an empty vector, reusing a pooled allocation if there is one.
    #[inline]
    pub fn take(&self) -> Vec<T> {
        self.0.borrow_mut().pop().unwrap_or_default()
    }

    /// Clears `list` and pools its allocation, unless it is too large or the pool is full.
    #[inline]
    pub fn keep<U>(&self, list: Vec<U>) {
        let Some(list) = emptied(list, MAX_ARRAY_BYTES) else { return };
        let mut lists = self.0.borrow_mut();
        if lists.len() < MAX_LISTS {
            lists.push(list);
        }
    }
}

/// Clears `list` and reuses its allocation for an item type that differs only in lifetimes. Returns `None` if the
/// capacity is zero or above `max_bytes` bytes.
#[doc(hidden)]
#[inline]
pub fn emptied<U, T>(mut list: Vec<U>, max_bytes: usize) -> Option<Vec<T>> {
    const { assert!(size_of::<T>() == size_of::<U>()) };
    list.clear();
    let is_reusable = (1..=max_bytes).contains(&(list.capacity() * size_of::<U>()));
    // `collect` reuses the allocation in place.
    is_reusable.then(|| list.into_iter().map(|_| unreachable!("the list is empty")).collect())
}

/// A vector whose allocation returns to its call site's thread-local cache on drop.
#[derive(Debug)]
pub struct Reused<T> {
    list: Vec<T>,
    keep: fn(Vec<T>),
}

/// Creates an empty [`Reused`] with the allocation that this thread last used at this call site. Takes the item type,
/// with `'static` for each lifetime.
#[macro_export]
macro_rules! reused {
    ($item:ty) => {{
        thread_local!(static KEPT: std::cell::Cell<Vec<$item>> = const { std::cell::Cell::new(Vec::new()) });
        $crate::reuse::Reused::new(KEPT.with(std::cell::Cell::take), |list| {
            if let Some(list) = $crate::reuse::emptied(list, $crate::reuse::MOST_REUSED_BYTES) {
                KEPT.with(|kept| kept.set(list));
            }
        })
    }};
}

impl<T> Reused<T> {
    #[doc(hidden)]
    pub fn new(list: Vec<T>, keep: fn(Vec<T>)) -> Self {
        Self { list, keep }
    }

    /// Appends `items` and returns the vector.
    #[must_use]
    pub fn with(mut self, items: impl IntoIterator<Item = T>) -> Self {
        self.list.extend(items);
        self
    }
}

impl<T> Deref for Reused<T> {
    type Target = Vec<T>;

    fn deref(&self) -> &Vec<T> {
        &self.list
    }
}

impl<T> DerefMut for Reused<T> {
    fn deref_mut(&mut self) -> &mut Vec<T> {
        &mut self.list
    }
}

impl<T> Drop for Reused<T> {
    fn drop(&mut self) {
        (self.keep)(std::mem::take(&mut self.list));
    }
}
