//! The limits on the work of one event.

/// Limit on the items (partitions, members, tasks) of a cheap event, which may run on a network thread.
pub(crate) const MAX_CHEAP_ITEMS: usize = 256;

/// Whether the sizes of some lists add up to at most [`MAX_CHEAP_ITEMS`]. An empty list counts as one item, so that
/// the check itself is bounded.
pub(crate) fn are_few(sizes: impl IntoIterator<Item = usize>) -> bool {
    sizes.into_iter().try_fold(MAX_CHEAP_ITEMS, |left, size| left.checked_sub(size.max(1))).is_some()
}
