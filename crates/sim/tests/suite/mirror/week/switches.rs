//! Promotions, by the steps of "Run a standby" in the manual.

use milena_sim::LinkFault;

use super::checks::in_topic;
use super::snapshot::{self, Snapshot};
use super::{Harm, Role, Stop, Week};
use crate::load::pause;
use crate::mirror::operator::Command;

const ALL: &[&str] = &["*"];

impl Week<'_> {
    /// The standby is promoted and tested while the application stays where it is.
    pub(super) fn drill(&mut self) -> Result<(), Stop> {
        self.force_promotion()?;
        self.work(Role::Standby);
        self.work(Role::Active);
        self.end_transaction();

        self.check_writable(Role::Standby)?;
        self.rejoin()?;
        self.check_evening()?;
        self.add_topic(Role::Active);
        Ok(())
    }

    /// The active cluster takes writes after the link has failed, and may then go down. Later it rejoins.
    pub(super) fn fail_over(&mut self) -> Result<(), Stop> {
        pause(self.sim, 300);
        let fault = self.sim.pick(&[LinkFault::Reject, LinkFault::Cut]);
        self.link().disturb(self.sim, fault);
        if self.chance(80) {
            self.work(Role::Active);
        }
        self.end_transaction();

        let lost = self.active.site;
        let is_stopped = lost.nodes.len() == 1 && self.chance(60);
        if is_stopped {
            self.sim.stop_node(lost.nodes[0]);
        }
        self.force_promotion()?;
        self.move_application();
        self.work_for_a_while();

        self.sim.repair_links();
        if is_stopped {
            self.sim.start_node(lost.nodes[0]);
            self.await_full_isr(lost)?;
        }
        self.restore_standby()
    }

    /// A planned move, which is also the way back after a failover.
    pub(super) fn switch_over(&mut self) -> Result<(), Stop> {
        self.end_transaction();
        let link = self.link();
        let is_one_command = self.chance(50);
        if !is_one_command {
            self.command_on(link.reversed(), Command::Freeze(ALL))?;
        }
        let command = if is_one_command { Command::Failback } else { Command::Promote };
        match self.step(|sim| link.spawn(sim, command))? {
            Ok(()) => {}
            // An interrupted run has deleted the mirror. The work that follows shows whether the topics take writes.
            Err(error) if is_one_command && error.contains("no mirror") => {}
            Err(error) if error.contains("`rejoin") => {
                self.await_complete()?;
                self.command(command)?;
            }
            Err(error) => return Err(self.stop(Harm::FailedCommand, &format!("the promotion: {error}"))),
        }

        let source = self.check_writable(Role::Active)?;
        let copy = snapshot::read(self.sim, self.standby.site);
        let findings = [self.compare_copy(&source, &copy), self.compare_group_configs()].concat();
        self.report_all(self.standby.site.domain, findings)?;
        self.adopt(&copy);
        if is_one_command {
            self.standby.has_mirror = false;
        } else if self.chance(70) {
            self.delete_mirror()?;
        }

        self.move_application();
        self.work(Role::Active);
        self.restore_standby()?;
        self.command(Command::Unfreeze(ALL))
    }

    fn force_promotion(&mut self) -> Result<(), Stop> {
        let gap = self.sim.pick(&[0, 0, 0, 1000]);
        self.command(Command::Force { gap })?;

        let copy = snapshot::read(self.sim, self.standby.site);
        let mut findings = self.lost_history(&copy);
        for (&name, topic) in &self.active.topics {
            let Some(served) = copy.get(name) else {
                findings.extend(topic.max_copied_offset.map(|_| (Harm::MissingTopic, name.to_owned())));
                continue;
            };
            let mut expected = self.expected_copy(name, served);
            expected.lose_lag(served);
            // A change of the retention may be part of the lag.
            expected.retention_ms = served.retention_ms();
            expected.expire(self.sim.now_ms());
            findings.extend(in_topic(name, expected.compare(served)));

            // The group may repeat records, but not skip any.
            if topic.max_copied_offset.is_some_and(|max| served.committed.is_none_or(|offset| offset > max)) {
                let detail =
                    format!("group {name} is at {:?}, and the source's at {:?}", served.committed, topic.committed);
                findings.push((Harm::WrongOffset, detail));
            }
        }
        self.report_all(self.standby.site.domain, findings)?;
        self.adopt(&copy);
        Ok(())
    }

    /// Gives the promoted topics a model of their own.
    fn adopt(&mut self, copy: &Snapshot) {
        for name in Vec::from_iter(self.active.topics.keys().copied()) {
            let Some(served) = copy.get(name) else { continue };
            let mut topic = self.expected_copy(name, served);
            topic.lose_lag(served);
            topic.retention_ms = served.retention_ms();
            topic.keep_served(served, self.sim.now_ms());
            topic.committed = served.committed;
            self.standby.topics.insert(name, topic);
        }
        self.standby.kept.clear();
        self.adopt_group_configs();
    }

    fn move_application(&mut self) {
        std::mem::swap(&mut self.active, &mut self.standby);
        self.sim.record(format_args!("the application moves to {}", self.active.site.domain));
        self.renew_offsets();
    }

    /// The manual creates the mirror anew. After a drill, the old one stays.
    fn restore_standby(&mut self) -> Result<(), Stop> {
        if self.standby.has_mirror && self.chance(70) {
            self.delete_mirror()?;
        }
        if !self.standby.has_mirror {
            self.create_mirror()?;
        }
        self.check_writable(Role::Standby)?;
        self.rejoin()
    }

    fn delete_mirror(&mut self) -> Result<(), Stop> {
        let link = self.link();
        match self.step(|sim| link.spawn(sim, Command::Delete))? {
            // After a lost response, the retry finds no mirror.
            Err(error) if !error.contains("no mirror") => Err(self.stop(Harm::FailedCommand, &error)),
            _ => {
                self.standby.has_mirror = false;
                Ok(())
            }
        }
    }
}
