//! Names the producers whose acks turn off early failover.

use std::collections::BTreeSet;

use milena_client::Admin;
use milena_client::admin::TopicDescription;

use super::{Findings, Level};
use crate::abbreviate;
use crate::clients::{Activity, Filter, Report};
use crate::recovery::Reports;

/// For how long such a write exempts its broker.
const EXEMPTION_MS: i64 = 5 * 60_000;

/// Reports nothing if the clients cannot be listed: another note has the brokers.
pub(super) async fn check(admin: &Admin, topics: &[TopicDescription], reports: &Reports, findings: &mut Findings) {
    let exempt = Vec::from_iter(reports.exempt.values().flatten().copied());
    let Ok(report) = Report::read_from(admin, &exempt, &Filter::default()).await else { return };

    let replicated = topics.iter().filter(|topic| topic.partitions.iter().any(|it| it.replicas.len() > 1));
    let replicated = replicated.map(|topic| &topic.name).collect::<BTreeSet<_>>();
    let producers = report.rows.iter().filter_map(|(client, usage)| {
        let topic = client.topic.as_ref().filter(|_| usage.batches > 0 && usage.seen_age_ms <= EXEMPTION_MS)?;
        let is_cause = client.activity == Activity::Writes(0)
            || (client.activity == Activity::Writes(1) && replicated.contains(topic));
        is_cause.then(|| {
            format!(
                "{} of {} at {} ({} to {topic})",
                client.client_id,
                client.user,
                client.host,
                client.activity.text()
            )
        })
    });

    let producers = abbreviate(producers);
    if !producers.is_empty() {
        let advice = "Give them acks=all. `milena client list` shows all clients.";
        findings.add(Level::Note, "failover", format!("these producers turn off early failover: {producers}"), advice);
    }
}
