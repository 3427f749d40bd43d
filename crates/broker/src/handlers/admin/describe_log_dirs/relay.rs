//! The report on replication between racks. It needs neither the store nor a log's lock.

use milena_api::{Call, RequestError};
use milena_config::effect::RACK_AWARE_SELECTOR;
use milena_net::Outgoing;
use milena_protocol::messages::describe_log_dirs_response::{DescribeLogDirsResponse, RelayReport, RelayTopic};
use milena_replica::replicas::{HostedTopic, Topics};
use milena_types::Route;

use crate::handlers::services::Reporters;

/// An empty `topic` selects all.
pub(super) fn respond(
    call: &Call<'_>,
    (reporters, topic): &(Reporters, String),
    out: &mut Outgoing,
) -> Result<(), RequestError> {
    let hosted = reporters.replicas.topics();
    let relay = Some(report(topic, &hosted, reporters));
    call.respond(out, &DescribeLogDirsResponse { relay, ..Default::default() })
}

fn report<'t>(topic: &str, hosted: &'t Topics, reporters: &Reporters) -> RelayReport<'t> {
    let [upload_problem, download_problem] = match &reporters.relay {
        Some(relay) => relay.problems(),
        None => [None, None],
    };

    let selected = hosted.iter().take_while(|_| topic.is_empty()).chain(hosted.by_name(topic));
    RelayReport {
        has_store: reporters.relay.is_some(),
        has_selector: reporters.metadata.config().replica_selector_class() == Some(RACK_AWARE_SELECTOR),
        upload_problem: upload_problem.unwrap_or_default().into(),
        download_problem: download_problem.unwrap_or_default().into(),
        elapsed_ms: reporters.storage.env().monotonic().as_millis() as i64,
        topics: selected.filter_map(|topic| describe(topic)).collect(),
    }
}

/// `None` for a topic without the relay whose records have crossed no racks.
fn describe(topic: &HostedTopic) -> Option<RelayTopic<'_>> {
    // The partitions of a topic share their counters.
    let partition = topic.partitions().next()?;
    let bytes = Route::ALL.map(|route| partition.traffic().cross_rack_bytes(route).cast_signed());
    let is_enabled = partition.relay().is_enabled();
    if !is_enabled && !bytes.iter().any(|bytes| *bytes > 0) {
        return None;
    }

    Some(RelayTopic { name: topic.identity.name.as_str().into(), is_enabled, bytes: bytes.into_iter().collect() })
}
