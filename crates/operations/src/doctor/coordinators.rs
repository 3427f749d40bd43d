//! Checks the transactions and the groups of the coordinators that respond.

use std::collections::BTreeMap;

use milena_client::Admin;
use milena_client::admin::{GroupListing, TopicDescription, TransactionFilter};
use milena_protocol::ErrorCode;

use super::lateness::{self, Lateness};
use super::mirrors::is_mirrored;
use super::writes::{MAX_TRANSACTION_AGE_MS, OpenTransactions};
use super::{Findings, Level, share_waits};
use crate::abbreviate;
use crate::groups::{OffsetProblem, SHARE, lags, reads_topics, total_lag};
use crate::mirror::Report;

/// Lag in records at which an active group is reported.
const HIGH_LAG: i64 = 100_000;

/// Reports the partitions of an internal topic that no responding broker leads. Lists omit their contents without an error.
pub(super) fn offline(admin: &Admin, topics: &[TopicDescription], name: &str, check: &'static str) -> Findings {
    let mut findings = Findings::default();
    let partitions = topics.iter().filter(|topic| topic.name == name).flat_map(|topic| &topic.partitions);
    let count = partitions.filter(|it| it.leader.is_none_or(|id| admin.skips(id))).count();
    if count > 0 {
        let message = format!("no coordinator responds for {count} of the partitions of {name}");
        let advice = format!("Their {check} are unavailable and were not checked. Bring their brokers back.");
        findings.add(Level::Warning, check, message, advice);
    }
    findings
}

pub(super) async fn long_transactions(admin: &Admin, findings: &mut Findings) {
    let filter = TransactionFilter { longer_than: Some(MAX_TRANSACTION_AGE_MS), ..TransactionFilter::default() };
    let listed = match admin.list_transactions(&filter).await {
        Err(error) => return findings.failed("transactions", &error),
        Ok(listed) => listed,
    };
    // The filter also matches ids whose last transaction has ended, or that never had one.
    let open = listed.iter().filter(|it| it.state == "Ongoing" || it.state.starts_with("Prepare"));
    let ids = abbreviate(open.map(|it| &it.id));
    if !ids.is_empty() {
        let advice = "`milena txn describe ID` shows their partitions, on which read_committed consumers are blocked.";
        findings.add(Level::Warning, "transactions", format!("running for more than 15 minutes: {ids}"), advice);
    }
}

pub(super) fn hanging_transactions(open: &OpenTransactions, mirrors: &Report, findings: &mut Findings) {
    // A copied transaction has the source's timestamps, and its marker may not have arrived yet.
    let local = open.hanging.iter().filter(|it| !is_mirrored(mirrors, &it.topic));
    let hanging = abbreviate(local.map(|it| format!("{}:{}", it.topic, it.partition)));
    if !hanging.is_empty() {
        let message = format!("open for more than 15 minutes on {hanging}");
        let advice = "They block read_committed consumers, and in __consumer_offsets the reading of committed offsets. Run \
                      `milena txn producers TOPIC:PARTITION`, then `milena txn abort TOPIC:PARTITION --start-offset OFFSET`.";
        findings.add(Level::Error, "transactions", message, advice);
    }
    if open.unchecked > 0 {
        let advice = "The check needs a leader that responds, and the Read permission on the topic.";
        findings.add(
            Level::Note,
            "transactions",
            format!("partitions that were not checked: {}", open.unchecked),
            advice,
        );
    } else if hanging.is_empty() {
        findings.ok("transactions", "no hanging transactions");
    }
}

/// Passes only if `findings`, which are those about groups, stay empty.
pub(super) async fn groups(admin: &Admin, groups: &[GroupListing], mirrors: &Report, findings: &mut Findings) {
    let mut inactive = Vec::new();
    let mut slow = Vec::new();
    let mut unknown = Vec::new();
    let mut denied = Vec::new();
    let mut invalid = Vec::new();
    let mut behind = Vec::new();
    let mut ageless = Vec::new();
    let mut shared_topics = BTreeMap::new();
    for (group, mut partitions) in groups.iter().zip(lags(admin, groups).await) {
        // A consumer that fails at its first record leaves such a group behind.
        if reads_topics(group) && partitions.as_ref().is_ok_and(Vec::is_empty) {
            invalid.push((OffsetProblem::Uncommitted, group.id.clone()));
        }

        // Such a group has its members at the source.
        if group.state == "Empty"
            && let Ok(partitions) = &mut partitions
        {
            partitions.retain(|it| !is_mirrored(mirrors, &it.partition.topic));
        }

        if partitions.iter().flatten().any(|it| it.lag > Some(0) && it.behind_ms.is_none()) {
            ageless.push(&group.id);
        }
        if let (SHARE, Ok(partitions)) = (&*group.kind, &partitions) {
            let topics = partitions.chunk_by(|one, other| one.partition.topic == other.partition.topic);
            shared_topics.insert(group.id.clone(), topics.map(|it| it[0].partition.topic.to_string()).collect());
        }
        behind.extend(Lateness::of(group, partitions.as_deref().unwrap_or_default()));
        for problem in OffsetProblem::ALL {
            if let Some(names) = problem.partitions(partitions.as_deref().unwrap_or_default()) {
                invalid.push((problem, format!("{} ({names})", group.id)));
            }
        }
        match partitions.as_deref().map(|lags| total_lag(lags).unwrap_or(0)) {
            Err(error) if error.code() == Some(ErrorCode::GROUP_AUTHORIZATION_FAILED) => denied.push(&group.id),
            Err(error) => unknown.push(format!("{}: {error}", group.id)),
            Ok(lag) if lag > 0 && group.state == "Empty" => inactive.push(format!("{} ({lag} records)", group.id)),
            Ok(lag) if lag >= HIGH_LAG => slow.push(format!("{} ({lag} records)", group.id)),
            Ok(_) if partitions.iter().flatten().any(|it| it.lacks_end()) => {
                unknown.push(format!("{}: some end offsets are unavailable", group.id));
            }
            Ok(_) => {}
        }
    }

    invalid_offsets(&invalid, findings);
    let waits = Box::pin(share_waits::check(admin, &shared_topics, findings)).await;
    Box::pin(lateness::check(admin, &behind, &waits, findings)).await;
    if !denied.is_empty() {
        let message =
            format!("this login may not describe these groups, so their lag is unknown: {}", abbreviate(denied));
        let advice = "An administrator can grant it with `milena acl add User:NAME describe --group '*'`.";
        findings.add(Level::Warning, "groups", message, advice);
    }
    if !unknown.is_empty() {
        findings.failed("groups", &abbreviate(unknown));
    }
    if inactive.is_empty() && slow.is_empty() && findings.all.is_empty() {
        let limit = if ageless.is_empty() {
            String::new()
        } else {
            format!(" by count; the age is unknown for {}", abbreviate(ageless))
        };
        findings.ok("groups", format!("{}, none lagging{limit}", groups.len()));
    }
    if !inactive.is_empty() {
        let advice = "Start their consumers, or remove unused groups with `milena group delete`.";
        findings.add(Level::Note, "groups", format!("lagging and without members: {}", abbreviate(inactive)), advice);
    }
    if !slow.is_empty() {
        let advice =
            "Their consumers are too slow or stuck. `milena group describe GROUP` shows the lag of each partition.";
        findings.add(Level::Warning, "groups", format!("high lag: {}", abbreviate(slow)), advice);
    }
}

/// Adds a warning for each problem that one of the `groups` has.
fn invalid_offsets(groups: &[(OffsetProblem, String)], findings: &mut Findings) {
    for problem in OffsetProblem::ALL {
        let names = abbreviate(groups.iter().filter(|(found, _)| *found == problem).map(|(_, name)| name));
        if names.is_empty() {
            continue;
        }

        let cause = match problem {
            OffsetProblem::Uncommitted => "Their lag is unknown: their consumers are new, stuck, or do not commit.",
            OffsetProblem::BeforeStart => "Records were deleted before these groups had committed them.",
            OffsetProblem::BeyondEnd => "Their lag is unknown: the log was truncated, or a wrong offset was committed.",
        };
        let advice = format!(
            "{cause} A consumer that starts there follows auto.offset.reset, and may skip records. `milena group reset` \
             sets a position."
        );
        findings.add(Level::Warning, "groups", format!("{}: {names}", problem.text()), advice);
    }
}
