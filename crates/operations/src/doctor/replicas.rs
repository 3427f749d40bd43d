//! Explains what the brokers report about their replicas.

use milena_types::Condition;

use super::{Findings, Level};
use crate::recovery::{Impact, Reports};

pub(super) fn check(reports: &Reports, findings: &mut Findings) {
    if let Some(message) = reports.waiting_summary() {
        let advice = "These brokers may have records that the running replicas lack, so start them. If they are gone for \
                      good, `milena cluster recover` shows what an election without them may lose.";
        findings.add(Level::Error, "elections", message, advice);
    }
    for sick in reports.sick.values() {
        let advice = "Check that machine's CPU, disk and network. The broker returns to the ISRs by itself.";
        findings.add(Level::Warning, "brokers", sick.to_string(), advice);
    }
    for (reason, brokers) in &reports.exempt {
        let ids = Vec::from_iter(brokers.iter().map(i32::to_string)).join(", ");
        let subject = if brokers.len() == 1 { format!("broker {ids} has") } else { format!("brokers {ids} have") };
        let advice = "Such a broker is replaced only when it stops cleanly or restarts, or its session expires, as in Kafka. \
             After a return alone, a dead process is still replaced at once. `milena client list` shows the acks of each producer.";
        findings.add(Level::Note, "failover", format!("{subject} Kafka's timeouts, because of {reason}"), advice);
    }
    for stopped in &reports.stopped_shares {
        findings.add(
            Level::Warning,
            "groups",
            format!("in the share group {}, {stopped}", stopped.group),
            &stopped.advice,
        );
    }
    for (condition, message) in reports.summaries() {
        let level = match condition.impact() {
            Impact::Loss | Impact::Unhealthy => Level::Error,
            Impact::Delay | Impact::Unknown => Level::Warning,
            Impact::Harmless => Level::Note,
        };
        findings.add(level, "replicas", message, advice(condition.condition()));
    }
}

fn advice(condition: Option<Condition>) -> &'static str {
    match condition {
        Some(Condition::Incomplete) => {
            "They catch up by themselves once their partitions have a leader. Keep the other replicas running."
        }
        Some(Condition::Damaged) => {
            "They are repaired from another replica that has these records, so start any that is down. Check the disk."
        }
        Some(Condition::Stalled) => {
            "A write or an fsync does not return. Check the disk. They return by themselves when it responds."
        }
        Some(Condition::SlowDisk) => {
            "The disk is much slower than those of the other replicas. Check it, and the limits of its volume. The replicas \
             leave the ISRs that can spare them, and return by themselves when it has recovered."
        }
        Some(Condition::DiskFull) => "Free space on that broker's disk. They then return by themselves.",
        Some(Condition::AwaitsSpace) => {
            "Free space on that broker's disk, enlarge it, or lower milena.log.min.free.bytes. The work then resumes by itself."
        }
        Some(Condition::FutureTimestamp) => {
            "That record's segment and all later ones stay on the disk until it has expired. In a tiered topic, \
             local.retention.bytes frees the disk and loses nothing. Otherwise delete the old records with retention.bytes \
             or `milena topic delete-records`. message.timestamp.after.max.ms rejects further such records."
        }
        Some(Condition::RemoteFutureTimestamp) => {
            "That record's segment and all later ones stay in the object store until it has expired. Delete the old records \
             with retention.bytes or `milena topic delete-records`. message.timestamp.after.max.ms rejects further such records."
        }
        Some(Condition::Unreachable) => {
            "Their followers do not fetch. Check that the other brokers can connect to this broker's inter-broker listener."
        }
        Some(Condition::Lost) => {
            "The log lacks these records, but a replica may have quarantined them in *.cut files, which `milena log dump --print-data-log` \
             prints. Produce them again from there, or from their source if it shows `isvalid: false`. In a compacted topic, \
             skip the keys that have a newer value. The report ends when the log start passes the offsets or, if they were \
             cut, when the files are deleted. A loss that has left neither damage nor a file is reported until the broker restarts."
        }
        Some(Condition::Kept) => {
            "The files hold records that were cut from the log. Save any that you need with \
             `milena log dump --print-data-log FILE`, and then delete the files."
        }
        Some(Condition::Repaired) => {
            "Their records were restored from another replica. If this recurs, replace the disk."
        }
        Some(Condition::UncleanElection) => {
            "Records acknowledged before that epoch may be lost. Start any other replica that is down: one that has such \
             records quarantines them in *.cut files. Unless an operator requested the election or all replicas had crashed, \
             review unclean.leader.election.enable. The report ends when that broker restarts."
        }
        None => "Run the `milena doctor` of that broker's release.",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::reports;

    #[test]
    fn a_loss_is_an_error_an_unknown_condition_a_warning_and_a_repair_a_note() {
        let mut findings = Findings::default();
        ["lost", "damaged", "novel", "kept", "repaired"].iter().for_each(|kind| check(&reports(kind), &mut findings));
        let levels: Vec<_> = findings.all.iter().map(|finding| finding.level.name()).collect();
        assert_eq!(levels, ["error", "error", "warning", "note", "note"]);
        assert_eq!(findings.all[1].message, "damaged replicas: t-0 on broker 2 (why)");
        let advice = |index: usize| findings.all[index].advice.as_deref().unwrap();
        assert!(advice(0).contains("*.cut") && advice(3).contains("milena log dump"));
    }

    #[test]
    fn a_future_timestamp_is_a_warning_with_its_remedy() {
        for kind in ["future-timestamp", "remote-future-timestamp"] {
            let mut findings = Findings::default();
            check(&reports(kind), &mut findings);
            assert_eq!(findings.all[0].level.name(), "warning");
            assert!(findings.all[0].advice.as_deref().unwrap().contains("delete-records"));
        }
    }

    #[test]
    fn an_unclean_election_is_a_note_that_names_its_partition() {
        let mut findings = Findings::default();
        check(&reports("unclean-election"), &mut findings);
        assert_eq!(findings.all[0].level.name(), "note");
        assert_eq!(findings.all[0].message, "unclean leader elections: t-0 on broker 2 (why)");
    }
}
