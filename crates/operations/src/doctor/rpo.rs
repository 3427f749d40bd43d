//! Reports the RPO of the tiered topics: the age of the oldest committed record that a restore would lack.

use std::cmp::Reverse;

use super::{Findings, Level};
use crate::abbreviate;
use crate::tiers::RemoteReports;

const CHECK: &str = "RPO";

/// An RPO that the settings do not explain is only a warning, because the cluster works.
pub(super) fn check(reports: &RemoteReports, findings: &mut Findings) {
    let points = reports.partitions.iter().filter_map(|(name, status)| Some((name, status.recovery_point.as_ref()?)));
    let mut points = Vec::from_iter(points);
    points.sort_by_key(|(_, point)| Reverse(point.age_ms));

    // An earlier release reports no limit.
    let late = points.iter().filter(|(_, point)| point.max_age_ms > 0 && point.age_ms > point.max_age_ms);
    let late = abbreviate(late.map(|(name, point)| {
        format!("{name} ({} s instead of at most {} s)", point.age_ms / 1000, point.max_age_ms / 1000)
    }));
    if !late.is_empty() {
        let advice = "A restore would lack the records of that time. If no other finding names a cause, check for an open \
                      transaction, remote.log.copy.disable and a quota on copies. A new leader catches up with its first copy.";
        findings.add(Level::Warning, CHECK, format!("the RPO has grown in {late}"), advice);
        return;
    }

    match points.iter().find(|(_, point)| point.offset < point.high_watermark) {
        Some((name, point)) => findings.ok(CHECK, format!("the highest is {} s, in {name}", point.age_ms / 1000)),
        None if points.is_empty() => {}
        None => findings.ok(CHECK, "0 s in each tiered partition that reports one".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use milena_client::TopicPartition;

    use super::*;
    use crate::tiers::{RecoveryPoint, RemoteStatus};

    #[test]
    fn an_rpo_above_its_partitions_limit_is_a_warning() {
        for (seconds, expected) in [
            (&[][..], None),
            (&[(0, 60)], Some("ok: 0 s in each tiered partition that reports one")),
            (&[(5, 60), (60, 60)], Some("ok: the highest is 60 s, in t-1")),
            (&[(900, 0)], Some("ok: the highest is 900 s, in t-0")),
            (&[(900, 3600), (61, 60)], Some("warning: the RPO has grown in t-1 (61 s instead of at most 60 s)")),
        ] {
            let partitions = (0..).zip(seconds).map(|(index, &(age, limit))| {
                let point = RecoveryPoint {
                    high_watermark: age,
                    age_ms: age * 1000,
                    max_age_ms: limit * 1000,
                    ..Default::default()
                };
                (TopicPartition::new("t", index), RemoteStatus { recovery_point: Some(point), ..Default::default() })
            });

            let mut findings = Findings::default();
            check(&RemoteReports { partitions: partitions.collect(), ..Default::default() }, &mut findings);
            let lines = Vec::from_iter(findings.all.iter().map(|it| format!("{}: {}", it.level.name(), it.message)));
            assert_eq!(lines, Vec::from_iter(expected));
        }
    }
}
