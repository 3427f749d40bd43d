//! Reports how long deleted records stay on the disks.

use std::io::{IsTerminal, stdout};
use std::time::Duration;

use milena_cli::output::{Output, warn};
use milena_client::admin::ConfigEntry;
use milena_client::{Admin, Target};
use milena_operations::cluster_state::{may_describe_cluster, with_fenced};
use milena_operations::recovery::Reports;
use milena_operations::{brokers, time};

/// The deletion has succeeded, so a broker that hangs must not hold up the command for long.
const TIMEOUT: Duration = Duration::from_secs(2);

pub(super) const AFTER_DELETE_RECORDS: &str =
    "the files of whole segments go within minutes; a segment with later records stays on the disks as it is";

/// The line of `topic describe`, if the topic has a retention by time. A segment expires with its newest record.
pub(super) fn retention(configs: &[ConfigEntry]) -> Option<String> {
    let value = |name| configs.iter().find(|entry| entry.name == name)?.value.as_deref();
    let millis = |name| value(name)?.parse::<i64>().ok().filter(|ms| *ms >= 0);
    let longest = millis("retention.ms")?.checked_add(millis("segment.ms")?)?;

    let line = format!("a record stays for up to about {}: retention.ms + segment.ms", time::age(longest));
    value("cleanup.policy")?.contains("delete").then_some(line)
}

/// Names the places that still have the records of deleted topics.
pub(super) async fn report_deleted_topics(admin: &Admin, output: Output) {
    // Scripts read one line for each topic.
    if stdout().is_terminal() {
        output.note("running brokers remove the files after log.segment.delete.delay.ms, by default a minute");
    }

    let admin = admin.within(TIMEOUT);
    let Ok(cluster) = with_fenced(&admin).await else {
        return warn("the brokers cannot be listed; one that is down keeps its replicas until it starts");
    };
    let ids = |fenced| Vec::from_iter(cluster.brokers.iter().filter(|it| it.fenced == fenced).map(|it| it.id));

    let mut reports = Reports::default();
    if may_describe_cluster(&admin, Target::Any).await.unwrap_or(false) {
        reports = Reports::read(&admin, &ids(false)).await;
    }

    let down = [ids(true), reports.unresponsive].concat();
    if !down.is_empty() {
        warn(&format!("down, so any replicas there stay until the next start: {}", brokers(&down)));
    }
    if !reports.stray_bytes.is_empty() {
        let holders = brokers(reports.stray_bytes.keys());
        warn(&format!("the *-stray directories on {holders} may have records too, and stay until you delete them"));
    }
}
