//! Reports the certificates that a node depends on, in its metrics and its log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_config::effect::serves_https;
use milena_config::{BrokerConfig, properties};
use milena_metrics::{Collector, Exposition, Labels};
use milena_runtime::Env;
use milena_security::SecuredListener;
use parking_lot::Mutex;

use crate::https;

const DAY_SECONDS: i64 = 24 * 60 * 60;

pub(crate) struct Certificates {
    env: Env,
    /// The stores of the HTTP listeners and of the console's client, if they have any.
    stores: Vec<Arc<SecuredListener>>,
    /// The day of the last check, and the warnings of that day.
    logged: Mutex<(i64, BTreeSet<String>)>,
}

impl Certificates {
    pub(crate) fn start(env: &Env, config: &BrokerConfig) -> Arc<Self> {
        let mut stores = Vec::new();
        if serves_https(config) {
            stores.extend(env.security().observe(https::NAME, true, &https::properties_for_logins(config)));
        }

        // The console reports a file that it cannot read.
        let file = config.milena_console_client_config().filter(|path| !path.is_empty());
        if let Some(Ok(client)) = file.map(|path| properties::read(path.as_ref())) {
            stores.extend(env.security().observe(
                "console",
                false,
                &client.iter().map(|it| (&it.name, &it.value)).collect(),
            ));
        }
        env.metrics().register(Arc::new(Self { env: env.clone(), stores, logged: Mutex::default() }))
    }

    pub(crate) fn has_stores(&self) -> bool {
        !self.stores.is_empty()
    }

    /// Logs each certificate that needs a renewal, once a day. It reads files.
    pub(crate) fn check(&self) {
        self.env.security().follow_observed();

        let now = self.env.now_ms() / 1000;
        let (day, logged) = &mut *self.logged.lock();
        if *day != now / DAY_SECONDS {
            *day = now / DAY_SECONDS;
            logged.clear();
        }
        for (purpose, certificate) in self.env.security().certificates() {
            let Some(problem) = certificate.problem(now) else { continue };
            let warning = format!("the certificate {:?} {problem}", certificate.subject);
            if logged.insert(warning.clone()) {
                tracing::warn!(listener = %purpose, "{warning}");
            }
        }
    }
}

impl Collector for Certificates {
    /// No label has a subject or the name of a mirror, because the default listener has these series too.
    fn collect(&self, out: &mut Exposition) {
        let now = self.env.now_ms() / 1000;
        let mut series = BTreeMap::new();
        for (purpose, certificate) in self.env.security().certificates() {
            let kind = if certificate.is_authority { "authority" } else { "node" };
            let component = purpose.split(' ').next().unwrap_or_default().to_owned();
            let (end, is_due) = series.entry((component, kind)).or_insert((i64::MAX, false));
            *end = (*end).min(*certificate.validity.end());
            *is_due |= certificate.problem(now).is_some();
        }
        let series =
            series.into_iter().map(|((purpose, kind), it)| (Labels::new("listener", purpose).with("kind", kind), it));
        let series = Vec::from_iter(series);

        let help = "When the first certificate of this kind expires, in seconds since 1970.";
        let ends = series.iter().map(|(labels, (end, _))| (labels, *end));
        out.gauge("milena_certificate_expiry_timestamp_seconds", help).integers(ends);

        let help = "1 if a certificate of this kind is about to expire, or is not valid.";
        let flags = series.iter().map(|(labels, (_, is_due))| (labels, i64::from(*is_due)));
        out.gauge("milena_certificate_expiring", help).integers(flags);
    }
}
