//! Lists whose memory a thread uses again and again, also where their items borrow from something that does not last.
//!
//! The arrays of Produce and Fetch are such lists: decoding and each struct's `list` take them, a message's `recycle` gives them
//! back. [`reused!`](crate::reused) makes one for any other use.

use std::cell::RefCell;
use std::ops::{Deref, DerefMut};

/// Most lists on a shelf.
const MOST_LISTS: usize = 16;
/// Most bytes of an array of a message that are kept.
const MOST_ARRAY_BYTES: usize = 64 << 10;
/// Most bytes of a [`Reused`] that are kept.
#[doc(hidden)]
pub const MOST_REUSED_BYTES: usize = 1 << 20;

/// Empty lists of one thread. `T` is their item with `'static` for each lifetime.
#[derive(Debug)]
pub struct Shelf<T>(RefCell<Vec<Vec<T>>>);

impl<T> Shelf<T> {
    /// One without lists.
    pub const fn empty() -> Self {
        Self(RefCell::new(Vec::new()))
    }

    /// An empty list, with the memory of an earlier one if there is one.
    #[inline]
    pub fn take(&self) -> Vec<T> {
        self.0.borrow_mut().pop().unwrap_or_default()
    }

    /// Drops the items of a list and keeps its memory, unless that is much.
    #[inline]
    pub fn keep<U>(&self, list: Vec<U>) {
        let Some(list) = emptied(list, MOST_ARRAY_BYTES) else { return };
        let mut lists = self.0.borrow_mut();
        if lists.len() < MOST_LISTS {
            lists.push(list);
        }
    }
}

/// The memory of a list, for items that differ in their lifetimes only; `None` when there is none, or more than `most` bytes.
#[doc(hidden)]
#[inline]
pub fn emptied<U, T>(mut list: Vec<U>, most: usize) -> Option<Vec<T>> {
    const { assert!(size_of::<T>() == size_of::<U>()) };
    list.clear();
    let is_worth_it = (1..=most).contains(&(list.capacity() * size_of::<U>()));
    // Collected in place.
    is_worth_it.then(|| list.into_iter().map(|_| unreachable!("the list is empty")).collect())
}

/// A list that goes back to the place where it was made when it is dropped.
#[derive(Debug)]
pub struct Reused<T> {
    list: Vec<T>,
    keep: fn(Vec<T>),
}

/// An empty [`Reused`] with the memory of the last one that this thread made at this place. Takes the type of the items, with
/// `'static` for each lifetime.
#[macro_export]
macro_rules! reused {
    ($item:ty) => {{
        thread_local!(static KEPT: std::cell::Cell<Vec<$item>> = const { std::cell::Cell::new(Vec::new()) });
        $crate::reuse::Reused::new(KEPT.take(), |list| {
            if let Some(list) = $crate::reuse::emptied(list, $crate::reuse::MOST_REUSED_BYTES) {
                KEPT.set(list);
            }
        })
    }};
}

impl<T> Reused<T> {
    #[doc(hidden)]
    pub fn new(list: Vec<T>, keep: fn(Vec<T>)) -> Self {
        Self { list, keep }
    }

    /// The same, with these items.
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

#[cfg(test)]
mod tests {
    #[test]
    fn a_list_comes_back_empty_with_its_memory_unless_that_is_much() {
        let found_before = |count| {
            let text = String::from("lasts for one use");
            let list = reused!(&'static str);
            let found = (list.len(), list.capacity());
            drop(list.with(std::iter::repeat_n(text.as_str(), count)));
            found
        };
        assert_eq!([10, 1, 100_000, 1].map(found_before), [(0, 0), (0, 10), (0, 10), (0, 0)]);
    }
}
