//! Limits the requests that check on overdue brokers, because a slow cluster makes many requests overdue at once. Whoever
//! asks puts the response in the client's caches, where the other checks read it.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::time::Instant;

use crate::coordinators::CoordinatorKind;

/// The least time between two requests for the list of brokers, which is small.
pub(super) const SHORT_INTERVAL: Duration = Duration::from_millis(200);
/// The same for a topic or a coordinator.
pub(super) const LONG_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) enum Question {
    Brokers,
    Topic(Arc<str>),
    Coordinator(CoordinatorKind, String),
}

/// When each recent question was asked.
#[derive(Debug, Default)]
pub(super) struct Questions(Mutex<FxHashMap<Question, Instant>>);

impl Questions {
    /// Whether the caller is to ask, because nobody has within `interval`.
    pub(super) fn claim(&self, question: Question, interval: Duration) -> bool {
        let now = Instant::now();
        let mut asked = self.0.lock();
        if asked.get(&question).is_some_and(|at| now - *at < interval) {
            return false;
        }
        if question == Question::Brokers {
            asked.retain(|_, at| now - *at < LONG_INTERVAL);
        }
        asked.insert(question, now);
        true
    }
}
