//! The record of a run: every network write, every disk operation and every fault, with its simulated time.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;
use twox_hash::XxHash3_64;

/// Events shown before the first difference between two traces.
const CONTEXT_EVENTS: usize = 10;

/// The events of a run, one line each. Clones share them.
#[derive(Clone)]
pub struct Trace {
    start: Instant,
    /// Whether network writes and disk operations are recorded, besides the faults.
    pub(crate) has_io: bool,
    events: Arc<Mutex<Vec<String>>>,
}

impl Trace {
    pub(crate) fn new(start: Instant, has_io: bool) -> Self {
        Self { start, has_io, events: Arc::default() }
    }

    pub(crate) fn record(&self, event: fmt::Arguments<'_>) {
        self.events.lock().push(format!("{:>7} ms {event}", self.start.elapsed().as_millis()));
    }

    pub(crate) fn record_bytes(&self, event: fmt::Arguments<'_>, bytes: &[u8]) {
        if self.has_io {
            self.record(format_args!("{event}: {} bytes, hash {:016x}", bytes.len(), XxHash3_64::oneshot(bytes)));
        }
    }

    pub(crate) fn text(&self) -> String {
        self.events.lock().join("\n")
    }

    /// A hash of all events.
    pub fn hash(&self) -> u64 {
        XxHash3_64::oneshot(self.text().as_bytes())
    }

    /// Describes the first event that differs from `other`, with the events before it. `None` if the traces are equal.
    pub fn first_difference(&self, other: &Self) -> Option<String> {
        let left = self.events.lock().clone();
        let right = other.events.lock();
        let at = (0..left.len().max(right.len())).find(|&at| left.get(at) != right.get(at))?;
        let before = left[at.saturating_sub(CONTEXT_EVENTS)..at].join("\n");
        Some(format!("{before}\nfirst run:  {:?}\nsecond run: {:?}", left.get(at), right.get(at)))
    }
}
