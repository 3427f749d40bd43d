//! Checks mirrors and frozen topics.

use std::collections::BTreeMap;

use milena_client::Admin;

use super::{Findings, Level};
use crate::abbreviate;
use crate::cluster_state::is_denied;
use crate::mirror::{MirrorReport, Notice, NoticeKind, PartitionReport, Report, State, SyncReport, TopicReport};
use crate::recovery::brokers;

const CHECK: &str = "mirrors";
/// The age of "complete as of" above which a mirror is behind, as in the alert rules.
const MAX_AGE_MS: i64 = 300_000;

/// Reads the report and checks it. It is empty after a failure.
pub(super) async fn read(admin: &Admin, findings: &mut Findings) -> Report {
    let report = Box::pin(Report::read(admin)).await;
    match &report {
        Ok(report) => check_mirrors(report, findings),
        // The check of the controller names the missing permission.
        Err(_) if is_denied(&report) => {}
        Err(error) => findings.failed(CHECK, error),
    }
    report.unwrap_or_default()
}

/// Whether a topic's transactions and group offsets are those of a source.
pub(super) fn is_mirrored(report: &Report, topic: &str) -> bool {
    report.topics.get(topic).is_some_and(|topic| topic.state.is_mirrored() || topic.state == State::Promoting)
}

/// Reports nothing on a cluster without mirrors or frozen topics.
pub fn check_mirrors(report: &Report, findings: &mut Findings) {
    for (name, mirror) in &report.mirrors {
        let topics = report.topics_of(mirror).collect();
        let mut check = MirrorCheck { name, mirror, topics, findings: Findings::default() };
        check.run(report);
        findings.append([check.findings]);
    }
    let frozen = abbreviate(report.topics.values().filter(|it| it.state == State::Frozen).map(|it| &it.name));
    if !frozen.is_empty() {
        let advice = "Their producers wait. If another cluster has taken over, `milena mirror rejoin` copies from it. \
                      Otherwise run `milena mirror freeze --topic TOPIC --undo --execute`.";
        findings.add(Level::Warning, CHECK, format!("frozen topics: {frozen}"), advice);
    }
    let is_in_use = report.topics.values().any(|it| it.state != State::Promoted)
        || report.mirrors.values().any(|it| !it.settings.is_promoted);
    if is_in_use && !report.unsupported_nodes.is_empty() {
        let message = format!("nodes without mirroring: {}", abbreviate(&report.unsupported_nodes));
        let advice = "While such a controller is active, no topic can be promoted, and read-only topics are not \
                      protected. Run this version of Milena on them.";
        findings.add(Level::Error, CHECK, message, advice);
    }
}

struct MirrorCheck<'a> {
    name: &'a str,
    mirror: &'a MirrorReport,
    topics: Vec<&'a TopicReport>,
    findings: Findings,
}

impl<'a> MirrorCheck<'a> {
    fn run(&mut self, report: &Report) {
        self.missing_records();
        self.promotion();
        if let Some(halt) = self.mirror.emptied_source() {
            let advice = "This cluster may have the last copy, so fail over with `milena mirror promote MIRROR --force`. \
                          Only if the source's topics were deleted on purpose, check its ACLs and group configs, and run \
                          `milena mirror rejoin MIRROR --topic '*'`.";
            self.add(Level::Warning, &format!("reports that {halt}"), advice);
        }
        // After the promotion of the whole mirror, the source may be gone.
        let needs_source =
            self.topics.iter().any(|topic| topic.state.is_mirrored()) || !self.mirror.settings.is_promoted;
        if needs_source {
            self.copying(report);
        } else if self.findings.all.is_empty() {
            let advice = "Once no producer can reach the source, remove the mirror with `milena mirror delete MIRROR`.";
            let is_counted = self.topics.iter().all(|topic| topic.sync.stranded_offsets.is_some());
            let unknown = if is_counted { "" } else { "The source could not be checked for later records. " };
            self.add(Level::Note, "is promoted", &format!("{unknown}{advice}"));
        }
    }

    /// The message follows the mirror's name, which also replaces `MIRROR` in the advice.
    fn add(&mut self, level: Level, message: &str, advice: &str) {
        self.findings.add(level, CHECK, format!("{} {message}", self.name), advice.replace("MIRROR", self.name));
    }

    /// The topic, the index and the report of each partition.
    fn partitions(&self) -> impl Iterator<Item = (&'a TopicReport, usize, &'a PartitionReport)> {
        let of =
            |topic: &'a TopicReport| topic.partitions.iter().enumerate().map(move |(index, it)| (topic, index, it));
        self.topics.iter().copied().flat_map(of)
    }

    /// Lists the partitions that have a cause, with the first cause.
    fn affected(&self, cause: impl Fn(&TopicReport, &PartitionReport) -> Option<String>) -> Option<String> {
        let all = self
            .partitions()
            .filter_map(|(topic, index, it)| cause(topic, it).map(|cause| (format!("{}-{index}", topic.name), cause)));
        with_first_cause(&Vec::from_iter(all))
    }

    fn missing_records(&mut self) {
        if let Some(halted) = self.affected(|_, it| it.halt.clone()) {
            let advice = "A halted partition stays readable, and may be the last copy. `milena mirror promote MIRROR \
                          --topic TOPIC --force` keeps its records. `milena mirror rejoin MIRROR --topic TOPIC` follows \
                          the source again, and first shows what that truncates.";
            self.add(Level::Error, &format!("has halted in {halted}"), advice);
        }
        let skipped = |count: i64| (count > 0).then(|| format!("{count} in all"));
        if let Some(skipped) = self.affected(|_, it| skipped(it.skipped_offsets)) {
            let advice = "The source no longer had these records. Unless it compacted or deleted them on purpose, \
                          lengthen its retention or raise the mirror's throttle.";
            self.add(Level::Warning, &format!("has skipped offsets in {skipped}"), advice);
        }
        let stranded = abbreviate(self.topics.iter().filter_map(|topic| {
            topic.sync.stranded_offsets.filter(|count| *count > 0).map(|count| format!("{} ({count})", topic.name))
        }));
        if !stranded.is_empty() {
            let advice = "They will not be copied. Move the source's remaining producers here, and produce again the \
                          records that you need. `milena mirror delete MIRROR` ends this report.";
            self.add(Level::Error, &format!("has left offsets of promoted topics at the source: {stranded}"), advice);
        }
    }

    fn promotion(&mut self) {
        let promoting = abbreviate(self.topics.iter().filter(|it| it.state == State::Promoting).map(|it| &it.name));
        if promoting.is_empty() {
            return;
        }
        let awaited = self.affected(|topic, it| {
            let cause = if it.leader.is_some() { "its last records are not committed" } else { "no leader reports it" };
            (topic.state == State::Promoting && !it.is_sealed)
                .then(|| it.problem.as_deref().unwrap_or(cause).to_owned())
        });
        let awaited = awaited.as_deref().unwrap_or("the controller");
        let advice = "Producers wait. A promotion ends within seconds once there is an active controller, and every \
                      partition has a leader, min.insync.replicas and disk space.";
        self.add(Level::Warning, &format!("is promoting {promoting}, and waits for {awaited}"), advice);
    }

    fn copying(&mut self, report: &Report) {
        let mirror = self.mirror;
        let age_ms = mirror.sync.as_ref().and_then(SyncReport::age_ms);
        let rpo = age_ms.map_or_else(|| "an unknown RPO".to_owned(), |ms| format!("an RPO of {} s", ms / 1000));
        if mirror.settings.is_paused {
            let advice = "The source may delete records before they are copied. Run `milena mirror resume MIRROR \
                          --execute`.";
            return self.add(Level::Warning, &format!("is paused, and has {rpo}"), advice);
        }
        if let Some(problem) = mirror.source_problems.values().next() {
            let from = brokers(mirror.source_problems.keys());
            let advice = "The brokers retry. `milena mirror alter MIRROR` corrects the address or the login. If the source \
                          is lost, `milena mirror promote MIRROR --force` shows the cost of a failover.";
            let message = format!("has {rpo}, and {from} cannot read {}: {problem}", mirror.address());
            return self.add(Level::Error, &message, advice);
        }
        let failing =
            self.affected(|topic, it| it.problem.clone().filter(|_| topic.state.is_mirrored() && it.halt.is_none()));
        if let Some(failing) = failing {
            let advice = "The leaders retry. Check these partitions on both clusters, and the login's Read permission.";
            self.add(Level::Warning, &format!("cannot copy {failing}"), advice);
        }
        self.notices();
        let lag = report.lag_of(mirror).map_or_else(|| "unknown".to_owned(), |lag| lag.to_string());
        let progress = format!("has {rpo}; lag in offsets: {lag}");
        if age_ms.is_none_or(|age| age > MAX_AGE_MS) {
            let cause = mirror.sync.as_ref().and_then(|sync| sync.held_back_by.as_ref());
            let cause = cause.map(|cause| format!("; held back: {cause}")).unwrap_or_default();
            let advice = "A failover may lose later records and group offsets. This is expected during the first copy. If \
                          the lag in `milena mirror describe MIRROR` does not fall, check the throttle, the source's \
                          quotas and its open transactions.";
            self.add(Level::Warning, &format!("{progress}{cause}"), advice);
        } else if self.findings.all.iter().all(|finding| finding.level == Level::Note) {
            self.findings.ok(CHECK, format!("{} {progress}", self.name));
        }
    }

    /// One finding for each kind. A broker's detail includes the remedy.
    fn notices(&mut self) {
        let mut kinds = BTreeMap::<&str, Vec<&Notice>>::new();
        for notice in self.mirror.notices() {
            kinds.entry(&notice.kind).or_default().push(notice);
        }
        for (kind, notices) in kinds {
            let level =
                if NoticeKind::parse(kind).is_some_and(NoticeKind::is_expected) { Level::Note } else { Level::Warning };
            let Notice { resource, detail, .. } = notices[0];
            let subject = format!("{kind} {resource}");
            let others = if notices.len() > 1 { " and others" } else { "" };
            let advice = "`milena mirror describe MIRROR` lists what is not copied, and `milena mirror alter MIRROR` \
                          changes the selection.";
            self.add(level, &format!("reports {}{others}: {detail}", subject.trim_end()), advice);
        }
    }
}

fn with_first_cause(causes: &[(String, String)]) -> Option<String> {
    match causes {
        [] => None,
        [(name, cause)] => Some(format!("{name}: {cause}")),
        [(first, cause), ..] => Some(format!("{} ({first}: {cause})", abbreviate(causes.iter().map(|(name, _)| name)))),
    }
}

#[cfg(test)]
mod tests;
