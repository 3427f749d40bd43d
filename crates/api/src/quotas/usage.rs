//! The metrics of clients that have a quota.

use std::sync::Arc;

use milena_metadata::Quota;
use milena_metrics::{Counter, Exposition, Labels, Window};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Accounts, Meter, PAGE, Quotas, Samples};

/// Limits on the reported accounts and on their names, because clients choose their ids.
const MAX_REPORTED: usize = 3000;
const MAX_NAME_BYTES: usize = 512;

/// The name and the throttle times of an account.
#[derive(Debug, Default)]
pub(super) struct Usage {
    labels: Labels,
    is_time: bool,
    throttles: Counter,
    throttle_ms: Counter,
    window: Mutex<Window<(u64, u64)>>,
}

impl Usage {
    pub(super) fn count_throttle(&self, throttle_ms: i32) {
        self.throttles.add(1);
        self.throttle_ms.add(throttle_ms as u64);
    }
}

impl Quotas {
    /// A [`meter`](Self::meter) that the metrics report under its `owner`: a user and a client id.
    pub(crate) fn reported_meter(&self, quota: Quota, resource: &str, owner: [Option<&str>; 2], now: Instant) -> Meter {
        let (meter, [user, client_id]) = (self.meter(quota, now), owner.map(Option::unwrap_or_default));
        let Accounts { samples, usage: reported, .. } = &mut *self.accounts.lock();
        // A sweep finds the usage by its samples, which a client that shares an account lacks.
        let fits = reported.len() < MAX_REPORTED && samples.contains_key(&quota.account);
        // An empty client id would have the labels of the user's own quota.
        if fits && user.len() + client_id.len() <= MAX_NAME_BYTES && !owner.contains(&Some("")) {
            reported.entry(quota.account).or_insert_with(|| {
                let labels = Labels::new("resource", resource).with("user", user).with("clientId", client_id);
                Arc::new(Usage { labels, is_time: resource == "Request", ..Usage::default() })
            });
        }
        Meter { usage: reported.get(&quota.account).cloned(), ..meter }
    }

    /// The reported accounts. Each page takes the lock anew.
    pub(super) fn reported_pages(&self) -> impl Iterator<Item = Vec<(Arc<Usage>, Arc<Mutex<Samples>>)>> {
        let mut next = Some(0);
        std::iter::from_fn(move || {
            let first = next?;
            let Accounts { samples, usage, .. } = &*self.accounts.lock();
            let mut accounts = usage.range(first..);

            let page = accounts.by_ref().take(PAGE);
            let page = page.filter_map(|(id, usage)| Some((Arc::clone(usage), Arc::clone(samples.get(id)?)))).collect();
            next = accounts.next().map(|(id, _)| *id);
            Some(page)
        })
    }

    pub(crate) fn collect(&self, out: &mut Exposition) {
        for (usage, samples) in self.reported_pages().flatten() {
            let (used, span) = self.windows.measure(&mut samples.lock(), Instant::now());
            let mut rate = match usage.is_time {
                true => out.gauge("kafka_server_quota_request_time", "Percent of a thread used under a quota."),
                false => out.gauge("kafka_server_quota_byte_rate", "Bytes per second under a quota."),
            };
            rate.sample(&usage.labels, used / span);
            let mut window = usage.window.lock();
            let (count, ms) = (usage.throttles.get(), usage.throttle_ms.get());
            let before = window.advance(out.now, &(count, ms));
            out.gauge("kafka_server_quota_throttle_time", "Mean delay of recently throttled requests, in ms.")
                .sample(&usage.labels, (ms - before.1) / (count - before.0).max(1));
        }
    }
}
