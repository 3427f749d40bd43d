//! Counts how often this thread has locked a log, or come across a partition in a scan.

use std::cell::Cell;

thread_local!(static VISITS: Cell<u64> = const { Cell::new(0) });

pub(crate) fn note() {
    VISITS.set(VISITS.get() + 1);
}

pub(crate) fn count() -> u64 {
    VISITS.get()
}
