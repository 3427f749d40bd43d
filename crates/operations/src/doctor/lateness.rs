//! Judges groups by the age of their oldest unread record.

use std::collections::{BTreeMap, BTreeSet};

use milena_client::Admin;
use milena_client::admin::GroupListing;

use super::{Findings, Level};
use crate::configs::Cleanup;
use crate::groups::{LATE_MS, PartitionLag, max_behind_ms};
use crate::share_waits::Waits;
use crate::{abbreviate, time};

/// How far a group is behind in one topic.
pub(super) struct Lateness<'g> {
    group: &'g GroupListing,
    topic: String,
    behind_ms: i64,
}

impl<'g> Lateness<'g> {
    /// One for each topic in which the group is behind. `lags` are sorted.
    pub(super) fn of(group: &'g GroupListing, lags: &[PartitionLag]) -> Vec<Self> {
        let topics = lags.chunk_by(|one, other| one.partition.topic == other.partition.topic);
        let late = topics.filter_map(|lags| {
            let behind_ms = max_behind_ms(lags).filter(|ms| *ms > 0)?;
            Some(Self { group, topic: lags[0].partition.topic.to_string(), behind_ms })
        });
        late.collect()
    }
}

/// Without the right to read a topic's configs, only the age counts. The `waits` of a share group are not lateness.
pub(super) async fn check(
    admin: &Admin,
    all: &[Lateness<'_>],
    waits: &BTreeMap<String, Waits>,
    findings: &mut Findings,
) {
    let names = Vec::from_iter(all.iter().map(|it| it.topic.clone()).collect::<BTreeSet<_>>());
    let cleanups = Cleanup::read(admin, &names).await.unwrap_or_default();

    let mut at_risk = Vec::new();
    let mut late = Vec::new();
    for Lateness { group, topic, behind_ms } in all {
        let age = time::age(*behind_ms);
        let retention_ms = cleanups.get(topic).and_then(|cleanup| cleanup.retention_ms);
        if let Some(retention_ms) = retention_ms.filter(|ms| *behind_ms > ms / 2) {
            at_risk.push(format!("{} ({age} in {topic}, which keeps {})", group.id, time::age(retention_ms)));
        } else if behind_ms - waits.get(&group.id).map_or(0, Waits::total_ms) >= LATE_MS && group.state != "Empty" {
            late.push(format!("{} ({age} in {topic})", group.id));
        }
    }

    if !at_risk.is_empty() {
        let advice = "Their unread records will be deleted. Raise retention.ms to gain time, and restart or add consumers. \
                      `milena group describe GROUP` shows each partition.";
        findings.add(
            Level::Warning,
            "groups",
            format!("behind by over half of the retention: {}", abbreviate(at_risk)),
            advice,
        );
    }
    if !late.is_empty() {
        let advice = "Their consumers are stuck or too slow, or they replay records with old timestamps. \
                      `milena group describe GROUP` shows each partition.";
        findings.add(Level::Warning, "groups", format!("an hour or more behind: {}", abbreviate(late)), advice);
    }
}
