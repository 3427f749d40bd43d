//! Malformed input: frames that are truncated, corrupted, or claim more data than they have. Well-behaved connections
//! must still be served, and memory must stay flat. These tests measure process memory, so they have their own binary
//! and run one at a time.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "the nodes and their clients use real time")]
#![allow(unreachable_pub, reason = "a test has no public surface; `pub` says what a module offers to the others")]

mod common;

#[path = "suite/transcripts/exchanges.rs"]
mod exchanges;
mod hostile {
    pub mod amplify;
    pub mod batches;
    pub mod bombs;
    pub mod frames;
}

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, Once, PoisonError};

/// Counts panics in broker threads, which only close a connection and would otherwise go unnoticed.
static PANICS: AtomicUsize = AtomicUsize::new(0);

/// Held by the running test. On drop it asserts that no broker thread panicked.
struct Alone {
    _guard: MutexGuard<'static, ()>,
}

fn alone() -> Alone {
    static ALONE: Mutex<()> = Mutex::new(());
    static HOOK: Once = Once::new();
    let guard = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    HOOK.call_once(|| {
        let default = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let is_broker = std::thread::current().name().is_some_and(|name| !name.contains("::"));
            PANICS.fetch_add(usize::from(is_broker), Ordering::SeqCst);
            default(info);
        }));
    });
    PANICS.store(0, Ordering::SeqCst);
    Alone { _guard: guard }
}

impl Drop for Alone {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            assert_eq!(PANICS.load(Ordering::SeqCst), 0, "a thread of the broker has panicked");
        }
    }
}

/// A field of this process's status file, in bytes. `VmRSS` is the resident memory and `VmHWM` its peak.
fn memory(line: &str) -> u64 {
    common::memory("/proc/self/status", line)
}
