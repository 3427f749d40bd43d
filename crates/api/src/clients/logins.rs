//! Failed logins, in the log and in the list of clients. Any peer can cause them, so each user has limits of its own, all
//! unknown names count as one user, and none of them takes the memory of authenticated clients.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use milena_protocol::{ErrorCode, Uuid};
use tokio::time::Instant;

use super::{Activity, Identity, Key, Usage, Use};

/// At this limit and the next, the least recent entry is dropped.
const MAX_USERS: usize = 256;
pub(super) const MAX_ROWS_PER_USER: usize = 16;
/// Limit on the lines for one user in a [`LOG_INTERVAL`].
pub(super) const MAX_LINES_PER_USER: u32 = 10;
pub(super) const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A failed login.
pub struct FailedLogin<'a> {
    /// Its user must exist, or be empty.
    pub identity: Identity,
    /// `None` if the client has chosen none that is enabled.
    pub mechanism: Option<&'static str>,
    /// The error in the list of clients.
    pub error: ErrorCode,
    /// The error in the log.
    pub reason: &'a dyn Display,
}

#[derive(Debug, Default)]
pub(super) struct FailedLogins {
    users: BTreeMap<Box<str>, User>,
}

#[derive(Debug)]
struct User {
    /// The least recent first.
    rows: VecDeque<Row>,
    failed_at: Instant,
    interval_start: Instant,
    /// Since `interval_start`.
    lines: u32,
    /// The failures since the last line.
    unreported: u64,
}

#[derive(Debug)]
struct Row {
    identity: Arc<Identity>,
    /// Of the last failure.
    mechanism: Option<&'static str>,
    usage: Usage,
}

impl FailedLogins {
    /// Counts a failure at the time of the last `tick`. If it is to be logged, returns the number of those that were not.
    pub(super) fn add(&mut self, login: &FailedLogin<'_>, tick: u32, now: Instant) -> Option<u64> {
        let name = &login.identity.user;
        if self.users.len() >= MAX_USERS && !self.users.contains_key(name) {
            let oldest = self.users.iter().min_by_key(|(_, user)| user.failed_at).map(|(name, _)| name.clone());
            self.users.remove(&oldest.expect("the map is full"));
        }

        let new = User { rows: VecDeque::new(), failed_at: now, interval_start: now, lines: 0, unreported: 0 };
        let user = self.users.entry(name.clone()).or_insert(new);
        user.failed_at = now;
        user.count(login, tick);
        user.admit_line(now)
    }

    /// Removes the failure of a client that has only tried another mechanism first, as the console and the REST proxy do.
    pub(super) fn forget_fallback(&mut self, identity: &Identity, accepted_mechanism: &str) {
        if let Some(user) = self.users.get_mut(&identity.user) {
            user.rows.retain(|row| *row.identity != *identity || row.mechanism == Some(accepted_mechanism));
        }
    }

    pub(super) fn rows(&self) -> Vec<(Key, Usage)> {
        let logs_in = Use { topic: Uuid::ZERO, activity: Activity::LogsIn };
        let rows = self.users.values().flat_map(|user| &user.rows);
        rows.map(|row| ((logs_in, Arc::clone(&row.identity)), row.usage)).collect()
    }
}

impl User {
    fn count(&mut self, login: &FailedLogin<'_>, tick: u32) {
        let position = self.rows.iter().position(|row| *row.identity == login.identity);
        let earlier = position.and_then(|at| self.rows.remove(at));
        if self.rows.len() >= MAX_ROWS_PER_USER {
            self.rows.pop_front();
        }

        let mut usage = Usage { seen_at: tick, ..earlier.map(|row| row.usage).unwrap_or_default() };
        usage.fail(login.error);
        self.rows.push_back(Row { identity: Arc::new(login.identity.clone()), mechanism: login.mechanism, usage });
    }

    fn admit_line(&mut self, now: Instant) -> Option<u64> {
        if now - self.interval_start >= LOG_INTERVAL {
            self.interval_start = now;
            self.lines = 0;
        }
        if self.lines >= MAX_LINES_PER_USER {
            self.unreported += 1;
            return None;
        }

        self.lines += 1;
        Some(std::mem::take(&mut self.unreported))
    }
}
