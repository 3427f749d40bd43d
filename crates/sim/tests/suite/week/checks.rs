//! The demands on the cluster itself: it recovers, and neither its logs, its files nor `doctor` show any harm.

use std::time::Duration;

use milena_operations::doctor::{self, Finding, Findings, Level, Stores};
use milena_sim::take_warnings;
use milena_testkit::alarms::{reports_damage, reports_second_copy};
use tokio::time::Instant;

use super::journal::Harm;
use super::{SECOND, Week};
use crate::history::{INVOICES, PAYMENTS};
use crate::topology::id;

/// From a broker's return to the ISRs until it leads again.
const MAX_LEADER_RETURN: Duration = Duration::from_secs(60);
/// A request that a power loss has swallowed keeps its transaction open until its timeout of 30 s. No later record is copied
/// to the store before the round that follows.
const MAX_STUCK_TRANSACTION: Duration = Duration::from_secs(40);
const DOCTOR_BUDGET: Duration = Duration::from_secs(15);

impl Week<'_> {
    /// Waits until all ISRs are full, and all partitions have their preferred leaders.
    pub(super) fn check_recovery(&mut self) {
        // A step against a broker may still be under way when its fault ends.
        self.sim.run_for(2 * SECOND);
        if self.chance(30) {
            self.check_doctor();
        }
        self.await_full_isr();

        let deadline = Instant::now() + MAX_LEADER_RETURN;
        while let Some(moved) = self.partitions.iter().find(|(_, state)| state.leader != state.replicas[0]) {
            if Instant::now() > deadline {
                // A return would lose writes with acks=0.
                if moved.0.0 != "acks-0" {
                    self.report(Harm::LeaderNotBack, &format!("{moved:?}"));
                }
                return self.elect_preferred_leaders();
            }
            self.await_full_isr();
        }
    }

    pub(super) fn check_reports(&mut self) {
        self.check_doctor();

        for warning in take_warnings() {
            let line = format!("{} {}", warning.message, warning.fields.join(" "));
            if self.follows_power_loss(&line) {
                continue;
            }
            if reports_second_copy(&warning.message) {
                self.report(Harm::SecondCopy, &line);
            } else if warning.is_error || reports_damage(&warning.message) {
                self.report(Harm::DamageReport, &line);
            }
        }
    }

    pub(super) fn check_doctor(&mut self) {
        let findings = self.admin(async |admin| {
            let mut findings = Findings::default();
            doctor::check(&admin, DOCTOR_BUDGET, Stores::Probe, &mut findings).await.unwrap();
            findings.all
        });

        for finding in findings {
            let is_harmless = match finding.level {
                Level::Ok => true,
                Level::Note if self.follows_power_loss(&finding.message) => true,
                // Those of replicas are about repairs and `*.cut` files.
                Level::Note => finding.check != "replicas",
                Level::Warning => self.is_true(&finding),
                Level::Error => false,
            };
            if !is_harmless {
                self.report(
                    Harm::DoctorFinding,
                    &format!("{:?} of {}: {}", finding.level, finding.check, finding.message),
                );
            }
        }
    }

    /// Whether a crash of all nodes explains a report. After a power loss no replica vouches for its log, in case its
    /// disk has ignored a flush, and the unsynced end of any log can have a hole, whose successors are quarantined.
    fn follows_power_loss(&self, report: &str) -> bool {
        let is_election = report.to_lowercase().starts_with("unclean leader election");
        let is_torn = ["/__cluster_metadata-0/", ".cut"].iter().any(|part| report.contains(part))
            && !report.contains("may have been acknowledged");

        // This topic allows unclean elections, so its first replica to start does not wait for the other.
        let is_allowed = report.contains("pairs-") && (is_election || report.contains(".cut"));
        (self.lost_power_at.is_some() && (is_election || is_torn)) || (self.has_crashed && is_allowed)
    }

    /// Whether a warning describes a backlog of today, or a node that today's event has hit and that has not recovered.
    fn is_true(&self, warning: &Finding) -> bool {
        let message = &warning.message;
        let lagging = message.strip_prefix("copy lag: ").and_then(|rest| Some(rest.split_once(" in ")?.1));
        if let Some(lagging) = lagging.or(message.strip_prefix("the RPO has grown in ")) {
            let may_be_open = self.lost_power_at.is_some_and(|at| at.elapsed() < MAX_STUCK_TRANSACTION);
            let is_late =
                |topic| Some(topic) == self.newly_tiered || (may_be_open && [PAYMENTS, INVOICES].contains(&topic));
            return lagging.split(", ").all(|it| it.rsplit_once('-').is_some_and(|(topic, _)| is_late(topic)));
        }

        // The jobs commit the numbers of their steps as offsets, and a fault can delay the application's first commits.
        for (problem, groups) in [
            ("an offset beyond the end of the log: ", ["inputs-", "outputs-"]),
            ("no committed offset: ", ["audit", "copy"]),
        ] {
            if let Some(named) = message.strip_prefix(problem) {
                return named.split("), ").all(|it| groups.iter().any(|group| it.starts_with(group)));
            }
        }

        self.victims.iter().map(|node| id(node)).any(|id| match warning.check {
            "brokers" => {
                // To a node that is cut off, its followers are silent.
                let is_cut_off = message.contains(&format!("is silent: partitions led by broker {id} have"));
                *message == format!("fenced: {id}") || message.starts_with(&format!("broker {id} is ")) || is_cut_off
            }
            "quorum" => message.starts_with(&format!("voter {id} is down or lagging")),
            "partitions" => message.contains("under-replicated"),
            _ => false,
        })
    }

    /// Reads the disks' operations, so it also finds a file that has since been deleted with its replica.
    pub(super) fn check_files(&self) {
        for node in self.topology.nodes {
            let is_harm = |step: &&String| step.contains(".cut") && !self.follows_power_loss(step);
            if let Some(step) = self.sim.disk(node).trace().iter().find(is_harm) {
                self.report(Harm::CutFile, &format!("{node}: {step}"));
            }
        }
    }

    fn report(&self, harm: Harm, detail: &str) {
        self.sim.record(format_args!("{harm:?}: {detail}"));
        self.journal.report(harm, detail);
    }
}
