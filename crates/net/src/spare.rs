//! A per-thread cache of allocations from finished requests, for reuse by later ones. Spares are looked up by type,
//! which may be unnameable, like a future's. They belong to the thread, so an idle connection holds none. Lists that
//! borrow from a request are not `'static`, and use `milena_protocol`'s `reuse` instead.

use std::any::{Any, TypeId};
use std::cell::RefCell;

/// Maximum size of one spare, in bytes.
const MAX_SPARE_BYTES: usize = 128 << 10;
/// Maximum total size of a thread's spares of one type, in bytes.
const MAX_LIST_BYTES: usize = 1 << 20;

thread_local! {
    /// A [`SpareList`] for each of the few types. The ids spare the search a virtual call per list.
    static LISTS: RefCell<Vec<(TypeId, Box<dyn Any>)>> = const { RefCell::new(Vec::new()) };
}

struct SpareList<T> {
    /// Each spare with its size in bytes.
    spares: Vec<(T, usize)>,
    bytes: usize,
}

/// Takes this thread's most recently kept `T`, if any.
pub fn take<T: 'static>() -> Option<T> {
    with_list(|list| {
        let (spare, bytes) = list.spares.pop()?;
        list.bytes -= bytes;
        Some(spare)
    })
}

/// Caches `spare`, which has `bytes` on the heap, unless that exceeds a limit. Empty it first, because anything it
/// references may live as long as the thread. Its `Drop` must not call into this module.
pub fn keep<T: 'static>(spare: T, bytes: usize) {
    let bytes = bytes + size_of::<(T, usize)>();
    with_list(|list| {
        if bytes <= MAX_SPARE_BYTES && list.bytes + bytes <= MAX_LIST_BYTES {
            list.bytes += bytes;
            list.spares.push((spare, bytes));
        }
    });
}

fn with_list<T: 'static, R>(work: impl FnOnce(&mut SpareList<T>) -> R) -> R {
    LISTS.with_borrow_mut(|lists| {
        let index = lists.iter().position(|(id, _)| *id == TypeId::of::<T>()).unwrap_or_else(|| {
            lists.push((TypeId::of::<T>(), Box::new(SpareList::<T> { spares: Vec::new(), bytes: 0 })));
            lists.len() - 1
        });
        work(lists[index].1.downcast_mut().expect("a list has the type of its id"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spares_are_reused_by_type_within_the_limits() {
        keep('x', 0);
        keep('y', MAX_SPARE_BYTES);
        for _ in 0..2 {
            (0..100_u8).for_each(|number| keep(number, MAX_LIST_BYTES / 10));
            assert_eq!(std::iter::from_fn(take).collect::<Vec<u8>>(), [8, 7, 6, 5, 4, 3, 2, 1, 0]);
        }
        assert_eq!([take(), take()], [Some('x'), None]);
    }
}
