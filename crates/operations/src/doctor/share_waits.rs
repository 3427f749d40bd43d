//! Share groups whose waits outlast their records, or whose brokers do not wait.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use milena_client::{Admin, Target};

use super::{Findings, Level};
use crate::configs::Cleanup;
use crate::share_waits::Waits;
use crate::{abbreviate, brokers, time};

/// `topics` has those of each share group. Returns the waits of the groups that have any.
pub(super) async fn check(
    admin: &Admin,
    topics: &BTreeMap<String, Vec<String>>,
    findings: &mut Findings,
) -> BTreeMap<String, Waits> {
    if topics.is_empty() {
        return BTreeMap::new();
    }

    // A broker that knows the settings reports them.
    let groups = Vec::from_iter(topics.keys().cloned());
    let ids = Vec::from_iter(admin.client().known().brokers().map(|it| it.id).filter(|id| !admin.skips(*id)));
    let reports = join_all(Vec::from_iter(ids.iter().map(|id| Waits::read(admin, Target::Broker(*id), &groups)))).await;
    let reports =
        ids.into_iter().zip(reports).filter_map(|(id, report)| Some((id, report.ok()?))).collect::<BTreeMap<_, _>>();
    let Some(all) = reports.values().find(|report| !report.is_empty()) else { return BTreeMap::new() };

    let lacking = Vec::from_iter(reports.iter().filter(|(_, report)| report.is_empty()).map(|(id, _)| *id));
    if !lacking.is_empty() {
        let message = format!("the records of {} do not wait on {}", abbreviate(all.keys()), brokers(&lacking));
        let advice = "Kafka and earlier releases of Milena deliver at once. Run this release on those brokers.";
        findings.add(Level::Warning, "groups", message, advice);
    }

    let names =
        Vec::from_iter(all.keys().filter_map(|group| topics.get(group)).flatten().cloned().collect::<BTreeSet<_>>());
    let cleanups = Cleanup::read(admin, &names).await.unwrap_or_default();
    let mut at_risk = Vec::new();
    for (group, waits) in all {
        for topic in topics.get(group).into_iter().flatten() {
            let retention_ms = cleanups.get(topic).and_then(|cleanup| cleanup.retention_ms);
            if let Some(retention_ms) = retention_ms.filter(|ms| waits.total_ms() > ms / 2) {
                let [total, kept] = [waits.total_ms(), retention_ms].map(time::age);
                at_risk.push(format!("{group} ({total} in {topic}, which keeps {kept})"));
            }
        }
    }
    if !at_risk.is_empty() {
        let message = format!("the waits of a record add up to over half of the retention: {}", abbreviate(at_risk));
        let advice = "Retention also deletes records that wait. Raise retention.ms, or shorten the group's waits.";
        findings.add(Level::Warning, "groups", message, advice);
    }
    all.clone()
}
