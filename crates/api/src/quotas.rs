//! A node's client quotas, and the usage that is measured against them.

mod usage;

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use milena_config::BrokerConfig;
use milena_memory::Share;
use milena_metadata::{ClientQuotas, Quota};
use parking_lot::Mutex;
use tokio::time::Instant;

use usage::Usage;

/// An account with its samples and its place in the table.
const ACCOUNT_BYTES: usize = 320;
/// The accounts that a sweep or a scrape visits in one hold of their lock, which network threads take.
const PAGE: usize = 256;

pub(crate) struct Quotas {
    is_any_set: AtomicBool,
    pub(crate) table: ArcSwap<QuotaTable>,
    windows: Windows,
    accounts: Mutex<Accounts>,
    /// Limit on the accounts in use, because clients choose their ids. Further clients share one account per limit.
    max_accounts: usize,
}

#[derive(Debug, Default)]
pub(crate) struct QuotaTable {
    pub(crate) clients: ClientQuotas,
    /// Connections per second by address. `None` is the default.
    connection_rates: BTreeMap<Option<IpAddr>, f64>,
}

/// `quota.window.num` and `quota.window.size.seconds`.
#[derive(Debug, Clone, Copy)]
struct Windows {
    count: u32,
    size: Duration,
}

/// The start and the usage of each recent window, oldest first.
type Samples = VecDeque<(Instant, f64)>;

#[derive(Default)]
struct Accounts {
    samples: BTreeMap<u64, Arc<Mutex<Samples>>>,
    /// The accounts that the metrics report.
    usage: BTreeMap<u64, Arc<Usage>>,
    /// When the last sweep began.
    swept_at: Option<Instant>,
    /// The account at which an unfinished sweep continues.
    sweep_from: Option<u64>,
}

impl Accounts {
    /// Drops the idle accounts of the next page, if a sweep is due or unfinished.
    fn sweep_page(&mut self, windows: Windows, now: Instant) {
        if self.sweep_from.is_none() && self.swept_at.is_none_or(|at| windows.has_expired(at, now)) {
            self.swept_at = Some(now);
            self.sweep_from = Some(0);
        }
        let Some(first) = self.sweep_from else { return };

        self.sweep_from = self.samples.range(first..).nth(PAGE).map(|(next, _)| *next);
        let last = self.sweep_from.map_or(u64::MAX, |next| next - 1);

        let is_recent = |samples: &Samples| samples.back().is_some_and(|last| !windows.has_expired(last.0, now));
        let is_idle = |_: &u64, it: &mut Arc<Mutex<Samples>>| Arc::strong_count(it) == 1 && !is_recent(&it.lock());
        for (account, _) in self.samples.extract_if(first..=last, is_idle) {
            self.usage.remove(&account);
        }
    }
}

impl Quotas {
    pub(crate) fn new(config: &BrokerConfig, memory: &Share) -> Self {
        let windows = Windows { count: config.quota_window_num().unsigned_abs(), size: config.quota_window_size() };
        let max_accounts = memory.limit() / ACCOUNT_BYTES;
        Self { is_any_set: false.into(), table: ArcSwap::default(), windows, accounts: Mutex::default(), max_accounts }
    }

    #[inline]
    pub(crate) fn is_any_set(&self) -> bool {
        self.is_any_set.load(Ordering::Acquire)
    }

    pub(crate) fn publish(&self, clients: &ClientQuotas) {
        if self.table.load().clients.is_clone_of(clients) {
            return;
        }
        let rates = clients.iter().filter_map(|(entity, values)| {
            let address = entity.get("ip")?.as_deref().map(str::parse::<IpAddr>).transpose().ok()?;
            Some((address.map(|ip| ip.to_canonical()), *values.get("connection_creation_rate")?))
        });
        self.table.store(Arc::new(QuotaTable { clients: clients.clone(), connection_rates: rates.collect() }));
        self.is_any_set.store(!clients.is_empty(), Ordering::Release);
    }

    /// The meter of a quota. Its usage outlives connections and changes of the limit.
    pub(crate) fn meter(&self, Quota { limit, account }: Quota, now: Instant) -> Meter {
        let mut accounts = self.accounts.lock();
        accounts.sweep_page(self.windows, now);

        let samples = &mut accounts.samples;
        let fits = samples.len() < self.max_accounts || samples.contains_key(&account);
        let samples = samples.entry(if fits { account } else { limit.to_bits() }).or_default();
        Meter { limit, windows: self.windows, samples: Arc::clone(samples), usage: None }
    }

    /// Counts a new connection, or returns its throttle time if its address has exceeded its rate.
    pub(crate) fn charge_connection(&self, ip: IpAddr) -> Option<Duration> {
        let rates = &self.table.load().connection_rates;
        let (limit, now) = (*rates.get(&Some(ip)).or_else(|| rates.get(&None))?, Instant::now());
        let throttle_ms = self.meter(Quota::new(limit, ip), now).try_charge(1.0, now);
        (throttle_ms > 0).then(|| Duration::from_millis(throttle_ms as u64).min(self.windows.size))
    }
}

impl Windows {
    fn has_expired(self, start: Instant, now: Instant) -> bool {
        now - start >= self.size * self.count
    }

    /// Drops expired samples. Returns the usage, and the seconds to average it over.
    fn measure(self, samples: &mut Samples, now: Instant) -> (f64, f64) {
        while samples.front().is_some_and(|oldest| self.has_expired(oldest.0, now)) {
            samples.pop_front();
        }
        let span = samples.front().map_or(0.0, |oldest| (now - oldest.0).as_secs_f64()).max(self.min_span());
        (samples.iter().fold(0.0, |sum, (_, used)| sum + used), span)
    }

    /// The least time that usage is averaged over, in seconds.
    fn min_span(self) -> f64 {
        (self.size * (self.count - 1).max(1)).as_secs_f64()
    }
}

/// A limit per second, with the usage of all clients that share it. A throttle time is the pause, in ms, after which the
/// average over the windows is down to the limit.
#[derive(Debug)]
pub(crate) struct Meter {
    limit: f64,
    windows: Windows,
    samples: Arc<Mutex<Samples>>,
    usage: Option<Arc<Usage>>,
}

impl Meter {
    /// Adds usage, and returns the throttle time.
    pub(crate) fn charge(&self, amount: f64, now: Instant) -> i32 {
        let mut samples = self.samples.lock();
        self.add(&mut samples, amount, now);
        self.throttle_ms(&mut samples, 0.0, now)
    }

    /// Adds usage if it is within the limit. Otherwise returns the throttle time.
    pub(crate) fn try_charge(&self, amount: f64, now: Instant) -> i32 {
        let mut samples = self.samples.lock();
        let throttle_ms = self.throttle_ms(&mut samples, amount, now);
        if throttle_ms == 0 {
            self.add(&mut samples, amount, now);
        }
        throttle_ms
    }

    /// The throttle time for the usage so far, up to one window.
    pub(crate) fn bounded_throttle_ms(&self, now: Instant) -> i32 {
        let max = i32::try_from(self.windows.size.as_millis()).unwrap_or(i32::MAX);
        self.throttle_ms(&mut self.samples.lock(), 0.0, now).min(max)
    }

    /// The most that an idle client may use at once.
    pub(crate) fn burst(&self) -> f64 {
        self.limit * self.windows.min_span()
    }

    fn add(&self, samples: &mut Samples, amount: f64, now: Instant) {
        match samples.back_mut() {
            Some((start, used)) if now - *start < self.windows.size => *used += amount,
            _ => samples.push_back((now, amount)),
        }
    }

    fn throttle_ms(&self, samples: &mut Samples, additional: f64, now: Instant) -> i32 {
        let (used, span) = self.windows.measure(samples, now);
        let throttle_ms = (((used + additional) / self.limit - span) * 1e3).round().max(0.0) as i32;
        if let Some(usage) = self.usage.as_ref().filter(|_| throttle_ms > 0) {
            usage.count_throttle(throttle_ms);
        }
        throttle_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUOTA: Quota = Quota { limit: 10_000.0, account: 0 };

    fn quotas() -> Quotas {
        let budget = milena_memory::Budget::new(Some(128 << 20));
        Quotas::new(
            &BrokerConfig::load(&milena_config::Settings::new()).unwrap(),
            budget.share(milena_memory::Use::Quotas),
        )
    }

    #[test]
    fn the_throttle_time_pays_for_the_excess_and_a_refused_charge_is_not_counted() {
        let now = Instant::now();
        let meter = quotas().meter(QUOTA, now);
        assert_eq!((meter.try_charge(150_000.0, now), meter.try_charge(100_000.0, now)), (5000, 0));
        assert_eq!((meter.charge(100_000.0, now), meter.bounded_throttle_ms(now)), (10_000, 1000));
        assert_eq!(meter.charge(1.0, now + Duration::from_secs(11)), 0);
    }

    #[test]
    fn a_client_that_is_muted_for_its_throttle_times_gets_about_its_rate() {
        let start = Instant::now();
        let (meter, mut now, mut sent) = (quotas().meter(QUOTA, start), start, 0.0);
        while now - start < Duration::from_secs(1000) {
            now += Duration::from_millis(1 + meter.charge(1000.0, now) as u64);
            sent += 1000.0;
        }
        assert!((0.95..1.15).contains(&(sent / 1000.0 / QUOTA.limit)), "{sent}");
    }

    #[test]
    fn accounts_are_bounded_and_idle_ones_are_dropped() {
        let (quotas, now) = (quotas(), Instant::now());
        (0..quotas.max_accounts as u64 + 9).for_each(|account| drop(quotas.meter(Quota { account, ..QUOTA }, now)));
        assert_eq!(quotas.accounts.lock().samples.len(), quotas.max_accounts + 1);

        // Each new meter sweeps one page.
        let count = || quotas.accounts.lock().samples.len();
        for _ in 0..=quotas.max_accounts / PAGE {
            let before = count();
            quotas.meter(QUOTA, now + Duration::from_secs(11));
            assert!(before - count() <= PAGE, "{before} accounts became {}", count());
        }
        assert_eq!(count(), 1);
    }

    #[test]
    fn a_scrape_reads_the_accounts_in_pages() {
        let (quotas, now) = (quotas(), Instant::now());
        let meter = |account| quotas.reported_meter(Quota { account, ..QUOTA }, "Produce", [Some("alice"), None], now);
        let _meters = Vec::from_iter((0..2 * PAGE as u64 + 9).map(meter));

        assert_eq!(Vec::from_iter(quotas.reported_pages().map(|page| page.len())), [PAGE, PAGE, 9]);
    }
}
