//! Compares both clusters with their models.

use milena_sim::take_warnings;

use super::application::CONFIG_CHANGES;
use super::model::{Fate, Retention, Topic};
use super::snapshot::{self, Served, Snapshot};
use super::{Harm, Role, SECOND, Stop, Week};
use crate::mirror::operator::Command;

/// Log starts and configs follow within this many seconds after a copy is complete.
const MAX_FOLLOW_SECONDS: usize = 4;

pub(super) type Findings = Vec<(Harm, String)>;

impl Week<'_> {
    /// The standby must become complete, and both clusters must agree with the model.
    pub(super) fn check_evening(&mut self) -> Result<(), Stop> {
        self.await_complete()?;
        let source = self.check_writable(Role::Active)?;
        self.check_copy(&source)?;
        if self.absent.is_none() && self.chance(25) {
            self.command(Command::Verify)?;
        }

        for warning in take_warnings().into_iter().filter(|warning| warning.is_error) {
            let line = format!("{} {}", warning.message, warning.fields.join(" "));
            // A forced promotion ends a halt before any command has shown it.
            if warning.message.contains("has halted") {
                if !self.is_announced(&line) {
                    self.report(Harm::Halt, &line);
                }
            } else if !(self.has_unclean_election && warning.message == "the leader lacks committed records") {
                self.report(Harm::LoggedError, &line);
            }
        }
        self.diverged = None;
        Ok(())
    }

    pub(super) fn check_end(&mut self) -> Result<(), Stop> {
        self.run_worker(Role::Active);
        self.command(Command::Verify)?;

        let excused = self.has_unclean_election.then_some("a leader was elected without the committed offsets");
        for site in [self.active.site, self.standby.site].into_iter().filter(|site| site.nodes.len() > 1) {
            self.await_full_isr(site)?;
            site.watcher.set_resting(false);
            site.check_replicas_except(self.sim, excused);
        }
        Ok(())
    }

    /// Checks a cluster that takes writes, and returns what it serves.
    pub(super) fn check_writable(&mut self, role: Role) -> Result<Snapshot, Stop> {
        let site = self.cluster(role).site;
        let snapshot = snapshot::read(self.sim, site);
        let now_ms = self.sim.now_ms();

        let mut findings = Findings::new();
        for (name, topic) in &mut self.cluster(role).topics {
            topic.expire(now_ms);
            findings.extend(in_topic(name, topic.compare(&snapshot[*name])));
        }
        self.report_all(site.domain, findings)?;
        Ok(snapshot)
    }

    /// Checks a standby that has just been complete.
    fn check_copy(&mut self, source: &Snapshot) -> Result<(), Stop> {
        let mut waited_seconds = 0;
        let copy = loop {
            let copy = snapshot::read(self.sim, self.standby.site);
            let mut findings = self.compare_copy(source, &copy);
            findings.extend(self.compare_group_configs());
            let may_follow = |(harm, _): &(Harm, String)| matches!(harm, Harm::DeletedRecord | Harm::StaleConfig);

            // The report names missing history only once the source's longer retention has followed.
            let lacks_records = findings.iter().any(|(harm, _)| *harm == Harm::LostRecord);
            let may_change = waited_seconds < MAX_FOLLOW_SECONDS
                && (findings.iter().any(may_follow) || (lacks_records && self.copy_missing_history()?));
            if !may_change {
                self.report_all(self.standby.site.domain, findings)?;
                break copy;
            }
            self.sim.run_for(SECOND);
            waited_seconds += 1;
        };

        for name in Vec::from_iter(self.active.topics.keys().copied()) {
            let served = &copy[name];
            if self.standby.retention_of(name) == Retention::Own {
                self.keep_copy(name, served);
            }

            let topic = self.active.topics.get_mut(name).unwrap();
            topic.max_copied_offset = served.committed.max(topic.committed);
            for (id, entry) in &mut topic.entries {
                entry.is_copied = served.has(*id);
            }
        }
        Ok(())
    }

    /// From now on the standby must keep these records, also if the source loses them.
    pub(super) fn keep_copy(&mut self, name: &'static str, served: &Served) {
        let mut own = self.expected_copy(name, served);
        own.keep_served(served, self.sim.now_ms());
        self.standby.topics.insert(name, own);
    }

    /// The differences between the standby and a complete copy.
    pub(super) fn compare_copy(&self, source: &Snapshot, copy: &Snapshot) -> Findings {
        let mut findings = self.lost_history(copy);
        for (&name, topic) in &self.active.topics {
            let Some(served) = copy.get(name) else {
                findings.push((Harm::MissingTopic, name.to_owned()));
                continue;
            };
            findings.extend(in_topic(name, self.expected_copy(name, served).compare(served)));

            if topic.committed.is_some() && served.committed != topic.committed {
                let detail = format!("group {name} is at {:?}, and not at {:?}", served.committed, topic.committed);
                findings.push((Harm::WrongOffset, detail));
            }

            let follows = |key: &&str| match *key {
                "retention.ms" => self.standby.retention_of(name) == Retention::Source,
                "cleanup.policy" => !self.standby.kept.contains(name),
                _ => true,
            };
            for key in CONFIG_CHANGES.iter().map(|(_, key, _)| *key).filter(follows) {
                if served.configs[key] != source[name].configs[key] {
                    findings.push((Harm::StaleConfig, format!("{name} has {key}={}", served.configs[key])));
                }
            }
        }
        findings
    }

    /// The records that the standby must keep, whatever the source has, and does not serve.
    pub(super) fn lost_history(&self, copy: &Snapshot) -> Findings {
        let mut findings = Findings::new();
        // The source's later records and tombstones supersede those of a compacted topic.
        for (&name, own) in self.standby.topics.iter().filter(|(_, own)| !own.is_compacted) {
            let Some(served) = copy.get(name) else { continue };
            let mut own = own.clone();
            if self.standby.retention != Retention::Source && self.active.topics.contains_key(name) {
                own.retention_ms = served.retention_ms();
            }
            own.expire(self.sim.now_ms());

            let lost = own.missing(served).map(|(id, entry)| format!("{name}: record {id} at offset {}", entry.offset));
            findings.extend(lost.map(|detail| (Harm::LostHistory, detail)));
        }
        findings
    }

    /// The source's records, less those that a retention of the operator's choice may remove from the standby.
    pub(super) fn expected_copy(&self, name: &str, served: &Served) -> Topic {
        let now_ms = self.sim.now_ms();
        let mut expected = self.active.topics[name].clone();
        expected.expire(now_ms);

        let retention = self.standby.retention_of(name);
        if retention != Retention::Source {
            expected.retention_ms = served.retention_ms();
            expected.expire(now_ms);

            // Such a copy does not fetch again what it had removed before its rejoin.
            let own = self.standby.topics.get(name);
            for (id, entry) in expected.entries.iter_mut().filter(|(_, entry)| entry.fate == Fate::Kept) {
                if own.is_some_and(|own| matches!(own.fate(*id), Some(Fate::Expired | Fate::Deleted))) {
                    entry.fate = Fate::Expired;
                }
            }
        }
        if retention == Retention::Own {
            expected.allow_deleted();
        }
        expected
    }

    /// The week ends if a topic is missing, because the application could not go on.
    pub(super) fn report_all(&self, domain: &str, findings: Findings) -> Result<(), Stop> {
        for (harm, detail) in &findings {
            self.report(*harm, &format!("on {domain}, {detail}"));
        }
        if findings.iter().any(|(harm, _)| *harm == Harm::MissingTopic) { Err(Stop) } else { Ok(()) }
    }
}

pub(super) fn in_topic(name: &str, findings: Findings) -> impl Iterator<Item = (Harm, String)> {
    findings.into_iter().map(move |(harm, detail)| (harm, format!("{name}: {detail}")))
}
