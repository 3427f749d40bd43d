//! The report on replication between racks. It needs neither the store nor a log's lock.

use milena_config::BrokerConfig;
use milena_config::effect::RACK_AWARE_SELECTOR;
use milena_protocol::extended::describe_log_dirs_response::{RelayReport, RelayTopic};
use milena_remote::relay::Relay;
use milena_replica::replicas::Topics;
use milena_runtime::Env;
use milena_types::Route;

/// An empty `topic` selects all.
pub(super) fn report<'t>(topic: &str, hosted: &'t Topics, config: &BrokerConfig, env: &Env) -> RelayReport<'t> {
    let selected = hosted.iter().take_while(|_| topic.is_empty()).chain(hosted.by_name(topic));
    let topics = selected.filter_map(|topic| {
        let partition = topic.partitions().next()?;
        let bytes = Route::ALL.map(|route| partition.traffic().cross_rack_bytes(route).cast_signed());
        let is_enabled = partition.relay().is_enabled();
        let name = topic.identity.name.as_str().into();
        (is_enabled || bytes.iter().any(|it| *it > 0)).then(|| RelayTopic {
            name,
            is_enabled,
            bytes: bytes.into_iter().collect(),
        })
    });
    let problems = env.metrics().find::<Relay>().map(|relay| relay.problems());
    let has_store = problems.is_some();
    let [upload_problem, download_problem] = problems.unwrap_or_default().map(|it| it.unwrap_or_default().into());
    RelayReport {
        has_store,
        has_selector: config.replica_selector_class() == Some(RACK_AWARE_SELECTOR),
        upload_problem,
        download_problem,
        elapsed_ms: env.monotonic().as_millis() as i64,
        topics: topics.collect(),
    }
}
