//! The configs of the type `client-metrics`, and which of them apply to a client.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use milena_api::Call;
use milena_config::value::parse_list;
use milena_metadata::{ConfigMap, ConfigResourceType, Image};
use milena_protocol::Uuid;
use milena_records::crc32c;
use milena_replica::millis::millis;
use regex_lite::{Error, Regex, RegexBuilder};

/// The default of `interval.ms`. As in Kafka, no client gets a longer interval.
const DEFAULT_INTERVAL_MS: i32 = 300_000;
/// The prefix that selects all metrics.
const ALL: &str = "*";
/// Size limit of a compiled pattern, bytes. It bounds the matching time.
const MAX_PATTERN_BYTES: usize = 64 << 10;

/// The union of the subscriptions that match a client.
pub(crate) struct Subscription {
    /// A checksum of the other fields and the instance id, so it is the same on all brokers.
    pub id: i32,
    pub interval_ms: i32,
    pub prefixes: BTreeSet<String>,
}

impl Subscription {
    pub(crate) fn interval(&self) -> Duration {
        millis(self.interval_ms)
    }

    pub(crate) fn covers(&self, metric: &str) -> bool {
        self.prefixes.iter().any(|prefix| prefix == ALL || metric.starts_with(prefix))
    }
}

/// One subscription, with the compiled pattern for each attribute of a client.
struct Compiled {
    config: Arc<ConfigMap>,
    /// `None` if one is invalid, so that no client matches.
    patterns: Option<Vec<(String, Regex)>>,
}

impl Compiled {
    fn new(config: &Arc<ConfigMap>) -> Self {
        let compile = |entry: String| {
            let (attribute, pattern) = entry.split_once('=')?;
            let warn = |error: &Error| tracing::warn!(entry, %error, "a client metrics subscription matches no client");
            let pattern = whole_match(pattern.trim()).inspect_err(warn).ok()?;
            Some((attribute.trim().to_owned(), pattern))
        };
        Self { config: Arc::clone(config), patterns: list(config, "match").into_iter().map(compile).collect() }
    }

    fn matches(&self, id: Uuid, call: &Call<'_>) -> bool {
        let matches =
            |(name, pattern): &(String, Regex)| attribute(name, id, call).is_some_and(|value| pattern.is_match(&value));
        self.patterns.as_ref().is_some_and(|patterns| patterns.iter().all(matches))
    }
}

/// The subscriptions as of the last request.
#[derive(Default)]
pub(crate) struct Subscriptions(Vec<Compiled>);

impl Subscriptions {
    pub(crate) fn of_client(&mut self, image: &Image, id: Uuid, call: &Call<'_>) -> Subscription {
        let current = || image.configs().of_kind(ConfigResourceType::CLIENT_METRICS);
        if !current().eq(self.0.iter().map(|compiled| &compiled.config)) {
            self.0 = current().map(Compiled::new).collect();
        }
        let (mut interval_ms, mut prefixes) = (DEFAULT_INTERVAL_MS, BTreeSet::new());
        for Compiled { config, .. } in self.0.iter().filter(|compiled| compiled.matches(id, call)) {
            let own = config.get("interval.ms").and_then(|text| text.trim().parse().ok());
            interval_ms = interval_ms.min(own.unwrap_or(DEFAULT_INTERVAL_MS));
            prefixes.extend(list(config, "metrics"));
        }
        if prefixes.contains(ALL) {
            prefixes.retain(|prefix| prefix == ALL);
        }
        Subscription { id: crc32c(format!("{id}{prefixes:?}{interval_ms}").as_bytes()) as i32, interval_ms, prefixes }
    }
}

/// Compiles a pattern that must match an entire attribute. Kafka does not use RE2/J for these.
fn whole_match(pattern: &str) -> Result<Regex, Error> {
    let compile = |text: &str| RegexBuilder::new(text).size_limit(MAX_PATTERN_BYTES).build();
    // Compile it alone first, to reject patterns such as `a)(b` that are valid only inside the wrapping group.
    compile(pattern)?;
    compile(&format!(r"\A(?:{pattern})\z"))
}

fn list(config: &ConfigMap, key: &str) -> Vec<String> {
    config.get(key).map(|text| parse_list(text)).unwrap_or_default()
}

fn attribute(name: &str, id: Uuid, Call { header, session, .. }: &Call<'_>) -> Option<String> {
    let software = |part: usize| session.software.get().map_or("unknown", |software| &software[part]).to_owned();
    Some(match name {
        "client_instance_id" => id.to_string(),
        "client_id" => header.client_id.as_deref().unwrap_or_default().to_owned(),
        "client_software_name" => software(0),
        "client_software_version" => software(1),
        "client_source_address" => session.peer.remote.ip().to_string(),
        "client_source_port" => session.peer.remote.port().to_string(),
        _ => return None,
    })
}
