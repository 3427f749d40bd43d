//! The addresses of the cluster's other nodes. DNS servers may be lost together with a node, so failover must not wait
//! for them.
//!
//! Every new connection still asks for a lookup, because a node may have moved. Lookups run in one task, and a name has
//! at most one at a time. So one that hangs blocks one thread, however many connections wait for it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use milena_rpc::{Addresses, Connecting, Connector, Locating, Resolving};
use parking_lot::Mutex;
use tokio::sync::{Notify, SetOnce};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::Env;
use crate::task::Task;

/// The age at which a lookup is late, so that the remembered addresses are tried.
const LATE_AFTER: Duration = Duration::from_millis(100);
/// The pause after a failed lookup, while a connection waits for a fresh answer.
const RETRY_BACKOFF: Duration = Duration::from_millis(250);
/// The first interval between the lookups of a watched name. It doubles, because DNS may lag behind a node's restart.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_secs(1);
const MAX_REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// No refresh begins while this many lookups run. That leaves most of tokio's 512 blocking threads to connections.
const MAX_RUNNING_FOR_REFRESH: usize = 128;
/// From this many names on, a new one replaces the least recently used that is not watched.
const MAX_NAMES: usize = 1024;
/// Limit on the remembered addresses of a name.
const MAX_ADDRESSES: usize = 32;

/// Looks up and remembers the host names of one node's peers. Its task starts with the first name, and ends when it is
/// dropped.
pub struct Resolver {
    env: Env,
    cluster_id: String,
    shared: Arc<Shared>,
    task: Mutex<Option<Task>>,
}

#[derive(Default)]
struct Shared {
    names: Mutex<BTreeMap<String, Name>>,
    /// Wakes the task.
    changed: Notify,
}

struct Name {
    /// The last answer; empty before the first.
    addresses: Vec<String>,
    lookup: Option<Arc<Lookup>>,
    /// Whether `lookup` waits for the task to start it.
    is_queued: bool,
    is_failing: bool,
    /// `Some` if the name is watched.
    refresh: Option<Refresh>,
    last_used: Instant,
}

struct Lookup {
    late_at: Instant,
    result: SetOnce<io::Result<Vec<String>>>,
}

struct Refresh {
    due: Instant,
    interval: Duration,
}

impl Resolver {
    pub(crate) fn new(env: Env, cluster_id: String) -> Self {
        Self { env, cluster_id, shared: Arc::default(), task: Mutex::default() }
    }

    /// Keeps the addresses of `hosts` current from now on, in place of the previous ones. Those that are new or in
    /// `moved` are looked up at once.
    pub fn watch(&self, hosts: &BTreeSet<&str>, moved: &BTreeSet<&str>) {
        let mut names = self.shared.names.lock();
        for (_, name) in names.iter_mut().filter(|(host, _)| !hosts.contains(host.as_str())) {
            name.refresh = None;
        }
        for host in hosts.iter().filter(|host| !is_literal(host)) {
            let name = entry(&mut names, host);
            if name.refresh.is_none() || moved.contains(host) {
                name.refresh = Some(Refresh { due: Instant::now(), interval: MIN_REFRESH_INTERVAL });
            }
        }
        let is_needed = !names.is_empty();
        drop(names);

        if is_needed && let Err(error) = self.wake_task() {
            tracing::error!(%error, "cannot start the thread that looks up host names; it will be retried");
        }
    }

    /// The addresses of `host`: a fresh answer if it is prompt or the first, and otherwise the last one.
    async fn locate<'a>(&'a self, host: &'a str) -> io::Result<Addresses<'a>> {
        let (lookup, remembered) = self.begin_lookup(host)?;
        if remembered.is_empty() {
            return lookup.answer().await.map(Addresses::fresh);
        }
        match timeout_at(lookup.late_at, lookup.answer()).await {
            Ok(Ok(ips)) => Ok(Addresses::fresh(ips)),
            _ => Ok(Addresses { ips: remembered, next_answer: Some(Box::pin(self.next_answer(host, lookup))) }),
        }
    }

    /// Repeats a lookup until it succeeds. A name may have no address for a moment while its node moves.
    async fn next_answer(&self, host: &str, mut lookup: Arc<Lookup>) -> io::Result<Vec<String>> {
        loop {
            if let Ok(ips) = lookup.answer().await {
                return Ok(ips);
            }
            sleep(RETRY_BACKOFF).await;
            (lookup, _) = self.begin_lookup(host)?;
        }
    }

    /// Returns the name's running lookup or a new one, and its remembered addresses.
    fn begin_lookup(&self, host: &str) -> io::Result<(Arc<Lookup>, Vec<String>)> {
        let mut names = self.shared.names.lock();
        let name = entry(&mut names, host);
        let begun = (name.begin_lookup(), name.addresses.clone());
        drop(names);

        self.wake_task()?;
        Ok(begun)
    }

    fn wake_task(&self) -> io::Result<()> {
        let mut task = self.task.lock();
        if task.is_none() {
            let (shared, dns) = (Arc::clone(&self.shared), self.env.connector());
            *task = Some(self.env.spawn("resolver", |shutdown| async move {
                shutdown.unless_requested(shared.run(dns)).await;
            })?);
        }
        self.shared.changed.notify_one();
        Ok(())
    }
}

fn is_literal(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok()
}

/// Finds or adds a name, and marks it as used.
fn entry<'n>(names: &'n mut BTreeMap<String, Name>, host: &str) -> &'n mut Name {
    if names.len() >= MAX_NAMES && !names.contains_key(host) {
        let unused = names.iter().filter(|(_, name)| name.refresh.is_none() && name.lookup.is_none());
        if let Some(oldest) = unused.min_by_key(|(_, name)| name.last_used).map(|(host, _)| host.clone()) {
            names.remove(&oldest);
        }
    }

    let last_used = Instant::now();
    let new =
        || Name { addresses: Vec::new(), lookup: None, is_queued: false, is_failing: false, refresh: None, last_used };
    let name = names.entry(host.to_owned()).or_insert_with(new);
    name.last_used = last_used;
    name
}

impl Name {
    fn begin_lookup(&mut self) -> Arc<Lookup> {
        self.is_queued |= self.lookup.is_none();
        let new = || Arc::new(Lookup { late_at: Instant::now() + LATE_AFTER, result: SetOnce::new() });
        Arc::clone(self.lookup.get_or_insert_with(new))
    }
}

impl Lookup {
    async fn answer(&self) -> io::Result<Vec<String>> {
        match self.result.wait().await {
            Ok(ips) => Ok(ips.clone()),
            Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
        }
    }
}

impl Shared {
    async fn run(&self, dns: Arc<dyn Connector>) {
        let mut running = JoinSet::new();
        loop {
            let (hosts, next_refresh) = self.take_due(running.len());
            for host in hosts {
                let dns = Arc::clone(&dns);
                running.spawn_local(async move { (dns.resolve(&host).await, host) });
            }
            tokio::select! {
                biased;
                Some(ended) = running.join_next() => {
                    let (result, host) = ended.expect("a lookup does not panic");
                    self.finish(&host, result);
                }
                () = self.changed.notified() => {}
                () = sleep_until(next_refresh.unwrap_or_else(Instant::now)), if next_refresh.is_some() => {}
            }
        }
    }

    /// Returns the names to look up now, and the time of the next refresh that can begin.
    fn take_due(&self, running: usize) -> (Vec<String>, Option<Instant>) {
        let now = Instant::now();
        let mut hosts = Vec::new();
        let mut names = self.names.lock();
        for (host, name) in names.iter_mut() {
            let has_capacity = running + hosts.len() < MAX_RUNNING_FOR_REFRESH;
            if let Some(refresh) = name.refresh.as_mut().filter(|refresh| refresh.due <= now && has_capacity) {
                refresh.due = now + refresh.interval;
                refresh.interval = MAX_REFRESH_INTERVAL.min(refresh.interval * 2);
                name.begin_lookup();
            }
            if std::mem::take(&mut name.is_queued) {
                hosts.push(host.clone());
            }
        }

        // A refresh that is still due waits for the end of a lookup.
        let due = names.values().filter_map(|name| Some(name.refresh.as_ref()?.due));
        (hosts, due.filter(|due| *due > now).min())
    }

    fn finish(&self, host: &str, result: io::Result<Vec<String>>) {
        let mut names = self.names.lock();
        let name = names.get_mut(host).expect("a name stays while it has a lookup");
        match &result {
            Ok(ips) => {
                name.addresses = ips.iter().take(MAX_ADDRESSES).cloned().collect();
                if std::mem::take(&mut name.is_failing) {
                    tracing::info!(host, "a node's host name resolves again");
                }
            }
            Err(error) if !name.is_failing && !name.addresses.is_empty() => {
                name.is_failing = true;
                tracing::warn!(host, %error, "cannot look up a node's host name; using its last addresses");
            }
            Err(_) => {}
        }

        // Only this task sets it.
        _ = name.lookup.take().expect("the name has a lookup").result.set(result);
    }
}

/// Opens the streams of `inner` at the addresses of a [`Resolver`].
pub(crate) struct ClusterConnector {
    pub(crate) inner: Arc<dyn Connector>,
    pub(crate) resolver: Arc<Resolver>,
}

impl fmt::Debug for ClusterConnector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ClusterConnector").field(&self.inner).finish()
    }
}

impl Connector for ClusterConnector {
    fn resolve<'a>(&'a self, host: &'a str) -> Resolving<'a> {
        Box::pin(async move { Ok(self.locate(host).await?.ips) })
    }

    fn locate<'a>(&'a self, host: &'a str) -> Locating<'a> {
        if is_literal(host) { self.inner.locate(host) } else { Box::pin(self.resolver.locate(host)) }
    }

    fn connect<'a>(&'a self, host: &'a str, port: u16) -> Connecting<'a> {
        self.inner.connect(host, port)
    }

    fn cluster_id(&self) -> Option<&str> {
        Some(&self.resolver.cluster_id)
    }
}

#[cfg(test)]
mod tests;
