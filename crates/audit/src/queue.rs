//! The lines that wait for the writer, and the limits on their rate and their memory.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use milena_memory::Share;

use crate::event::{Event, Outcome};

const WINDOW: Duration = Duration::from_secs(60);
/// Lines of one rate-limited kind in a window.
const MAX_LINES: u32 = 300;
const MAX_LINES_PER_CLIENT: u32 = 30;
/// Changes of unknown outcome matter more. They need a limit too, because any client can choose a timeout of 0.
const UNKNOWN_FACTOR: u32 = 10;

/// Each kind of line has its own limits, so that a flood of one hides no other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Change,
    UnknownChange,
    FailedChange,
    Access,
    Login,
}

impl Kind {
    pub(crate) const NAMES: [&str; 5] = ["change", "unknown_change", "failed_change", "access", "login"];

    pub(crate) fn of(event: &Event<'_>) -> Self {
        match (event.action, event.outcome) {
            (Event::LOGIN, _) => Self::Login,
            (Event::ACCESS, _) => Self::Access,
            (_, Outcome::Success) => Self::Change,
            (_, Outcome::Unknown) => Self::UnknownChange,
            (_, Outcome::Denied | Outcome::Failure) => Self::FailedChange,
        }
    }

    pub(crate) fn is_rate_limited(self) -> bool {
        self != Self::Change
    }

    /// The size of the queue from which a line is omitted. A client without rights can cause all kinds but the first.
    fn max_queued_bytes(self, limit: usize) -> usize {
        if self == Self::Change { limit } else { limit / 8 }
    }
}

struct Window {
    end: Instant,
    lines: u32,
    /// Has only clients with a line, so the limit on lines bounds it.
    by_client: BTreeMap<u64, u32>,
}

#[derive(Default)]
pub(crate) struct Queue {
    lines: VecDeque<Box<str>>,
    windows: BTreeMap<Kind, Window>,
    pub bytes: usize,
    max_bytes: usize,
    /// The lines that were left out since the start, by kind.
    pub omitted: [u64; Kind::NAMES.len()],
    pub is_closed: bool,
}

impl Queue {
    pub(crate) fn new(memory: &Share) -> Self {
        Self { max_bytes: memory.limit(), ..Self::default() }
    }

    /// Whether a line may be pushed. If not, it is counted. `client` is a hash of the client's identity.
    pub(crate) fn admit(&mut self, kind: Kind, client: u64, now: Instant) -> bool {
        let is_admitted = self.bytes < kind.max_queued_bytes(self.max_bytes)
            && (!kind.is_rate_limited() || self.charge(kind, client, now));
        self.omitted[kind as usize] += u64::from(!is_admitted);
        is_admitted
    }

    fn charge(&mut self, kind: Kind, client: u64, now: Instant) -> bool {
        self.windows.retain(|_, window| now < window.end);
        let empty = Window { end: now + WINDOW, lines: 0, by_client: BTreeMap::new() };
        let window = self.windows.entry(kind).or_insert(empty);
        let factor = if kind == Kind::UnknownChange { UNKNOWN_FACTOR } else { 1 };
        if window.lines == MAX_LINES * factor || window.by_client.get(&client) == Some(&(MAX_LINES_PER_CLIENT * factor))
        {
            return false;
        }
        window.lines += 1;
        *window.by_client.entry(client).or_default() += 1;
        true
    }

    pub(crate) fn push(&mut self, line: String) {
        self.bytes += line.len();
        self.lines.push_back(line.into());
    }

    pub(crate) fn pop(&mut self) -> Option<Box<str>> {
        self.lines.pop_front().inspect(|line| self.bytes -= line.len())
    }
}

#[cfg(test)]
mod tests {
    use milena_memory::{Budget, Use};

    use super::*;

    #[test]
    fn a_flood_is_counted_in_bounded_memory_and_hides_no_other_kind() {
        let mut queue = Queue::new(Budget::default().share(Use::Audit));
        let now = Instant::now();
        assert_eq!((0..1000).filter(|_| queue.admit(Kind::Login, 0, now)).count(), 30);
        assert_eq!((0..1000).filter(|client| queue.admit(Kind::Login, *client, now)).count(), 270);
        assert_eq!(queue.windows[&Kind::Login].by_client.len(), 271);
        assert!(queue.admit(Kind::Access, 0, now));
        assert!((0..1000).all(|_| queue.admit(Kind::Change, 0, now)));
        assert!(queue.admit(Kind::Login, 0, now + WINDOW));
        assert_eq!(queue.omitted, [0, 0, 0, 0, 1700]);
    }

    #[test]
    fn most_of_the_queue_is_reserved_for_changes() {
        let mut queue = Queue::new(Budget::default().share(Use::Audit));
        for (kind, mebibytes) in [(Kind::UnknownChange, 8), (Kind::Login, 8), (Kind::Change, 64)] {
            while queue.admit(kind, 0, Instant::now()) {
                queue.push("x".repeat(1 << 20));
            }
            assert_eq!(queue.bytes, mebibytes << 20);
        }
        queue.pop();
        assert!(queue.admit(Kind::Change, 0, Instant::now()));
        assert_eq!(queue.omitted, [1, 1, 0, 0, 1]);
    }
}
