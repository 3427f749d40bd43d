//! What `milena topic` and `milena config` say of the relay.

use milena_cli::output::warn;
use milena_client::Admin;
use milena_operations::relay::{KEYS, Reports, Route, Traffic};
use serde_json::{Map, Value, json};

/// The brokers always replicate these directly.
pub(crate) const OWN_TOPICS: [&str; 5] =
    ["__consumer_offsets", "__remote_log_metadata", "__share_group_state", "__transaction_state", "_schemas"];

/// Whether this setting turns the relay on.
pub(crate) fn enables(name: &str, value: &str) -> bool {
    KEYS.contains(&name) && value.trim().eq_ignore_ascii_case("true")
}

/// Says what the relay asks of producers, and what keeps it from working.
pub(crate) async fn advise(admin: &Admin) {
    warn(
        "with the relay, an acknowledgement takes about 0.3 s. A Java producer with the default batch.size then writes only \
         0.2 MiB/s to a partition; set batch.size=262144 and linger.ms=100",
    );
    for (obstacle, remedy) in Reports::read(admin, None, true).await.obstacles() {
        warn(&format!("{obstacle}. {remedy}"));
    }
}

/// The lines below a topic's partitions, and the same as JSON.
pub(crate) fn describe(traffic: &Traffic, reports: &Reports) -> (Vec<String>, Value) {
    let problems = Vec::from_iter(reports.obstacles().into_iter().filter(|_| traffic.is_enabled).map(|(text, _)| text));
    let bytes = Map::from_iter(Route::ALL.map(|route| (route.name().to_owned(), json!(traffic.of(route)))));
    let value = json!({ "enabled": traffic.is_enabled, "bytes": bytes, "problems": problems });
    let summary = format!("replicated to other racks since the brokers started: {}", traffic.summary());
    ([vec![summary], problems].concat(), value)
}
