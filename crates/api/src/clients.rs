//! Who writes and reads which topic. This only observes: at a limit, it drops rows and counts them.
//!
//! Each connection counts in rows of its own, under a lock that only a report contends for. When it ends, they are merged
//! into the node's closed rows. A connection's lock is taken before the node's, never after it.

mod ledger;
mod logins;
#[cfg(test)]
mod tests;
mod usage;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use milena_memory::Share;
use milena_protocol::Uuid;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use self::ledger::Ledger;
pub use self::logins::FailedLogin;
use self::logins::FailedLogins;
pub use self::usage::{Activity, BatchKind, Usage};

/// Limit on each text that a client chooses.
pub const MAX_TEXT_BYTES: usize = 256;
/// How long a row stays after its last request.
pub const RETENTION: Duration = Duration::from_hours(24);
/// Limit on the rows of one connection.
const MAX_OPEN_ROWS: usize = 1024;
/// A connection at that limit closes its rows and begins anew, at most once in this many seconds.
const RENEWAL_SECONDS: u32 = 60;

/// Who is at the other end of a connection.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity {
    /// The principal's name. Empty for a failed login that names no known user.
    pub user: Box<str>,
    /// The client id of the connection's first request.
    pub client_id: Box<str>,
    /// The TCP peer.
    pub host: IpAddr,
    /// Its name and version, or empty.
    pub software: Box<str>,
    /// The listener's name.
    pub listener: Arc<str>,
}

/// A topic, and what a client does with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Use {
    /// Zero for the failures at topics that are unknown or denied, whose names the client chooses.
    pub topic: Uuid,
    /// What it does.
    pub activity: Activity,
}

/// The key of a row.
pub type Key = (Use, Arc<Identity>);

/// The first [`MAX_TEXT_BYTES`] of a text.
pub fn cut(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_TEXT_BYTES)]
}

fn has_expired(at: u32, now: u32) -> bool {
    u64::from(now.saturating_sub(at)) > RETENTION.as_secs()
}

/// The clients of one node.
#[derive(Debug)]
pub struct Clients {
    /// The time of the last [tick](Self::tick) in seconds, so that no request reads a clock.
    now: AtomicU32,
    ledger: Mutex<Ledger>,
    failed_logins: Mutex<FailedLogins>,
}

impl Clients {
    /// An empty list that stays within `memory`.
    pub(crate) fn new(memory: &Share) -> Self {
        Self { now: AtomicU32::new(0), ledger: Ledger::new(memory).into(), failed_logins: Mutex::default() }
    }

    /// Sets the time, and removes some closed rows that have expired or whose topic no longer `exists`.
    pub fn tick(&self, now: Duration, exists: impl Fn(Uuid) -> bool) {
        let now = now.as_secs() as u32;
        self.now.store(now, Relaxed);
        let is_live =
            |it: &Use, usage: &Usage| !has_expired(usage.seen_at, now) && (it.topic.is_zero() || exists(it.topic));
        let mut ledger = self.ledger.lock();
        ledger.sweep_page(is_live);
        ledger.dropped.age(now);
    }

    /// Lists a failed login, and logs it unless its user has had too many lines.
    pub fn login_failed(&self, login: &FailedLogin<'_>) {
        let Some(unreported) = self.failed_logins.lock().add(login, self.now.load(Relaxed), Instant::now()) else {
            return;
        };

        let Identity { user, client_id, host, listener, .. } = &login.identity;
        tracing::info!(
            user = (!user.is_empty()).then_some(&**user),
            mechanism = login.mechanism,
            %host,
            %listener,
            client_id = &**client_id,
            unreported = (unreported > 0).then_some(unreported),
            "{}: {}",
            if user.is_empty() { "login failed without a known user" } else { "login failed" },
            login.reason
        );
    }

    pub(crate) fn login_succeeded(&self, identity: &Identity, mechanism: &str) {
        self.failed_logins.lock().forget_fallback(identity, mechanism);
    }

    /// The rows that `matches` selects, with their connections added up. It holds a lock for at most 4,096 rows.
    pub fn rows(&self, matches: impl Fn(&Key) -> bool) -> BTreeMap<Key, Usage> {
        let now = self.now.load(Relaxed);
        let mut rows = BTreeMap::<Key, Usage>::new();
        let mut add = |key: Key, usage: Usage| {
            if !has_expired(usage.seen_at, now) && matches(&key) {
                rows.entry(key).or_default().merge(&usage);
            }
        };

        let failed_logins = self.failed_logins.lock().rows();
        for (key, usage) in failed_logins {
            add(key, usage);
        }

        // In this order, a connection that ends meanwhile is not counted twice.
        let mut after = None;
        loop {
            let page = self.ledger.lock().closed_page(after.as_ref());
            let Some((last, _)) = page.last() else { break };
            after = Some(last.clone());
            page.into_iter().for_each(|(key, usage)| add(key, usage));
        }

        let mut from = 0;
        loop {
            let page = self.ledger.lock().open_page(from);
            let Some((last, _)) = page.last() else { break };
            from = last + 1;
            for (_, table) in page {
                let open = table.state.lock().rows.clone();
                open.into_iter().for_each(|(it, usage)| add((it, Arc::clone(&table.identity)), usage));
            }
        }

        for usage in rows.values_mut() {
            usage.last_error.take_if(|(_, at)| has_expired(*at, now));
        }
        rows
    }

    /// The rows for which there was no memory. It returns to 0 a day after the last.
    pub fn dropped_rows(&self) -> u64 {
        self.ledger.lock().dropped.count
    }
}

/// The rows of one connection.
#[derive(Debug)]
struct Table {
    identity: Arc<Identity>,
    state: Mutex<TableState>,
}

#[derive(Debug, Default)]
struct TableState {
    /// Sorted.
    rows: Vec<(Use, Usage)>,
    /// Its number in the ledger, while it has rows.
    number: Option<u64>,
    /// When it last closed its rows to make space.
    renewed_at: Option<u32>,
    /// When a row was last refused. Until the next tick, no other asks for memory.
    refused_at: Option<u32>,
    /// When [`Recorder::is_due`] was last true.
    walked_at: Option<u32>,
}

/// A connection's part in [`Clients`]. Dropping it closes its rows.
#[derive(Debug)]
pub(crate) struct Connection {
    clients: Arc<Clients>,
    table: Arc<Table>,
}

impl Connection {
    pub(crate) fn new(clients: &Arc<Clients>, identity: Identity) -> Self {
        let table = Arc::new(Table { identity: Arc::new(identity), state: Mutex::default() });
        Self { clients: Arc::clone(clients), table }
    }

    #[inline]
    pub(crate) fn recorder(&self) -> Recorder<'_> {
        Recorder { connection: self, state: self.table.state.lock(), now: self.clients.now.load(Relaxed) }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.recorder().close_rows();
    }
}

/// Counts one request.
pub struct Recorder<'c> {
    connection: &'c Connection,
    state: MutexGuard<'c, TableState>,
    now: u32,
}

impl Recorder<'_> {
    /// The row of a topic, which is marked as seen. `None` if it is dropped.
    #[inline]
    pub fn row(&mut self, wanted: Use, api_version: i16) -> Option<&mut Usage> {
        // Most connections have one row.
        let is_first = self.state.rows.first().is_some_and(|(it, _)| *it == wanted);
        let at = if is_first { 0 } else { self.find_or_add(wanted)? };

        let usage = &mut self.state.rows[at].1;
        usage.seen_at = self.now;
        usage.api_version = api_version;
        Some(usage)
    }

    /// True once after each tick. A fetch session then marks its quiet topics as seen too.
    #[inline]
    pub fn is_due(&mut self) -> bool {
        self.state.walked_at.replace(self.now) != Some(self.now)
    }

    #[inline(never)]
    fn find_or_add(&mut self, wanted: Use) -> Option<usize> {
        self.state.rows.binary_search_by_key(&wanted, |(it, _)| *it).ok().or_else(|| self.add(wanted))
    }

    #[cold]
    fn add(&mut self, wanted: Use) -> Option<usize> {
        if self.state.refused_at == Some(self.now) {
            return None;
        }
        // Otherwise a client of many short-lived topics would never show a new one.
        let may_renew = self.state.renewed_at.is_none_or(|at| self.now >= at + RENEWAL_SECONDS);
        if self.state.rows.len() >= MAX_OPEN_ROWS && may_renew {
            self.state.renewed_at = Some(self.now);
            self.close_rows();
        }

        let Connection { clients, table } = self.connection;
        let mut ledger = clients.ledger.lock();
        if self.state.rows.len() >= MAX_OPEN_ROWS || !ledger.admit_row(table, &mut self.state.number) {
            ledger.dropped.add();
            self.state.refused_at = Some(self.now);
            return None;
        }
        drop(ledger);

        let at = self.state.rows.partition_point(|(it, _)| *it < wanted);
        self.state.rows.insert(at, (wanted, Usage::default()));
        Some(at)
    }

    fn close_rows(&mut self) {
        if let Some(number) = self.state.number.take() {
            let rows = std::mem::take(&mut self.state.rows);
            self.connection.clients.ledger.lock().close(number, rows);
        }
    }
}
