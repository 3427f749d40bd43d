//! The writes and fsyncs in progress in a log directory, for the watchdog. Those under a log's lock need no entry,
//! because the watchdog samples the locks.

use std::sync::Arc;

use parking_lot::Mutex;

/// The calls of one directory, numbered in the order in which they began.
#[derive(Default)]
pub struct PendingCalls(Arc<Mutex<Numbers>>);

#[derive(Default)]
struct Numbers {
    next: u64,
    pending: Vec<u64>,
}

/// A call is pending until this is dropped.
#[must_use]
pub(crate) struct PendingCall(Arc<Mutex<Numbers>>, u64);

impl PendingCalls {
    pub(crate) fn begin(&self) -> PendingCall {
        let mut numbers = self.0.lock();
        let number = numbers.next;
        numbers.next += 1;
        numbers.pending.push(number);
        PendingCall(Arc::clone(&self.0), number)
    }

    /// The number of the oldest pending call.
    pub fn oldest(&self) -> Option<u64> {
        self.0.lock().pending.first().copied()
    }
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        self.0.lock().pending.retain(|number| *number != self.1);
    }
}
