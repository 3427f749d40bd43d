//! A short list that needs no allocation. A failover copies hundreds of thousands of partitions, and their small
//! allocations would take half of its time.

use std::fmt;
use std::ops::Deref;

use smallvec::{Array, SmallVec};

/// A slice that is stored in place if it fits the array `A`. It equals any list with the same items.
#[derive(Default)]
pub struct InlineList<A: Array>(SmallVec<A>);

impl<A: Array<Item: Copy>> Clone for InlineList<A> {
    fn clone(&self) -> Self {
        Self::from(&self[..])
    }
}

impl<A: Array<Item: Copy>> From<&[A::Item]> for InlineList<A> {
    fn from(items: &[A::Item]) -> Self {
        Self(SmallVec::from_slice(items))
    }
}

impl<A: Array> FromIterator<A::Item> for InlineList<A> {
    fn from_iter<I: IntoIterator<Item = A::Item>>(items: I) -> Self {
        Self(items.into_iter().collect())
    }
}

impl<A: Array> Deref for InlineList<A> {
    type Target = [A::Item];

    fn deref(&self) -> &[A::Item] {
        &self.0
    }
}

impl<A: Array> AsRef<[A::Item]> for InlineList<A> {
    fn as_ref(&self) -> &[A::Item] {
        self
    }
}

impl<'a, A: Array> IntoIterator for &'a InlineList<A> {
    type Item = &'a A::Item;
    type IntoIter = std::slice::Iter<'a, A::Item>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<A: Array<Item: PartialEq>, Other: AsRef<[A::Item]>> PartialEq<Other> for InlineList<A> {
    fn eq(&self, other: &Other) -> bool {
        self[..] == *other.as_ref()
    }
}

impl<A: Array<Item: Eq>> Eq for InlineList<A> {}

impl<A: Array<Item: fmt::Debug>> fmt::Debug for InlineList<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self[..].fmt(f)
    }
}
