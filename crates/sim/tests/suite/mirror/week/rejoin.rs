//! A rejoin by the manual: the plan, the export of the stranded writes, and the execution.

use milena_operations::mirror::Wait;
use milena_operations::mirror::rejoin::{self, History, PartitionPlan, Plan};
use milena_operations::mirror::resync::Resync;

use super::checks::{Findings, in_topic};
use super::model::{Entry, Fate, Id, Topic};
use super::snapshot::{self, Served, Snapshot};
use super::{Harm, Role, Stop, Week};
use crate::mirror::operator::TIMEOUT;

/// The source's retention may remove further records between a plan and its execution.
const MAX_PLANS: usize = 3;
const REMOTE_CUT: &str = "would truncate remote segments";
const KEEP_FLAG: &str = "--keep-history";
const DELETE_FLAG: &str = "--delete-history";

impl Week<'_> {
    /// Makes the standby's writable, halted and incomplete topics follow the active cluster.
    pub(super) fn rejoin(&mut self) -> Result<(), Stop> {
        for _ in 0..MAX_PLANS {
            let source = self.check_writable(Role::Active)?;
            let (history, plan) = self.plan_rejoin()?;
            // The export is the part of this from each partition's `common_end` on.
            let local = snapshot::read(self.sim, self.standby.site);

            match self.run_rejoin(history, true)? {
                Ok(executed) => return self.on_rejoined(history, [&plan, &executed], &source, &local),
                Err(error) if error.contains(DELETE_FLAG) || error.contains(REMOTE_CUT) => {}
                Err(error) => return Err(self.stop(Harm::FailedCommand, &format!("rejoin: {error}"))),
            }
        }
        Err(self.stop(Harm::FailedCommand, "each execution of a rejoin finds a new obstacle"))
    }

    /// Applies the remedies that the plan names.
    fn plan_rejoin(&mut self) -> Result<(History, Plan), Stop> {
        let mut history = History::Undecided;
        loop {
            let outcome = self.run_rejoin(history, false)?;
            let plan = outcome.map_err(|error| self.stop(Harm::FailedCommand, &format!("the plan: {error}")))?;
            if self.delete_tiered_topics(&plan) {
                continue;
            }

            let undecided = Vec::from_iter(plan.obstacles.iter().filter(|obstacle| obstacle.contains(DELETE_FLAG)));
            if undecided.is_empty() || history == History::Delete {
                return Ok((history, plan));
            }
            let may_keep = history == History::Undecided && undecided.iter().all(|it| it.contains(KEEP_FLAG));
            history = if may_keep && self.chance(60) { History::Keep } else { History::Delete };
        }
    }

    /// Checks the export, and leaves in the standby's model what no plan has named.
    fn on_rejoined(
        &mut self,
        history: History,
        [plan, executed]: [&Plan; 2],
        source: &Snapshot,
        local: &Snapshot,
    ) -> Result<(), Stop> {
        let mut findings = Findings::new();
        for partition in &plan.partitions {
            let name = &*partition.partition.topic;
            // A copy that has halted without a divergence has no records of its own.
            let Some(own) = self.standby.topics.get_mut(name) else { continue };
            let new = self.active.topics.get_mut(name).unwrap();
            own.expire(self.sim.now_ms());
            findings.extend(in_topic(name, check_export(own, new, &local[name], partition)));

            // These stay as if the source had had them, and had deleted them. Its retention may add some after the plan.
            let later = executed.partitions.iter().find(|it| it.partition == partition.partition).unwrap_or(partition);
            let is_doubted = |offset| [partition, later].iter().any(|it| it.doubted().contains(&offset));
            for (id, entry) in own.entries.iter().filter(|(_, entry)| is_doubted(entry.offset)) {
                new.entries.entry(*id).or_insert(Entry { fate: Fate::Deleted, ..*entry });
            }
            retain_history(own, new, &source[name], partition);
            if history == History::Delete {
                own.entries.retain(|_, entry| !partition.history.contains(&entry.offset));
            }
        }

        // The flags apply to every topic that both clusters have, also to one that follows already.
        let shared = self.active.topics.keys().filter(|name| local.contains_key(**name));
        match history {
            History::Undecided => {}
            History::Keep => self.standby.kept.extend(shared),
            History::Delete => {
                for name in std::mem::take(&mut self.standby.kept) {
                    self.standby.topics.remove(name);
                }
            }
        }
        self.forget_copies();
        self.report_all(self.standby.site.domain, findings)
    }

    /// The remedy for a partition that is copied anew, and has remote segments. The operator has saved all records of these topics.
    /// Returns whether there was any.
    fn delete_tiered_topics(&mut self, plan: &Plan) -> bool {
        let is_named = |name: &&str| {
            let text = format!("topic {name} {REMOTE_CUT}");
            plan.obstacles.iter().any(|obstacle| obstacle.contains(&text))
        };
        let names = Vec::from_iter(self.active.topics.keys().copied().filter(is_named));
        for name in &names {
            self.sim.record(format_args!("delete {name} on {}", self.standby.site.domain));
            self.standby.site.delete_topic(self.sim, name);
            self.standby.topics.remove(name);
            self.standby.kept.remove(name);
        }
        !names.is_empty()
    }

    /// Until the next evening, a failover would find the standby incomplete.
    fn forget_copies(&mut self) {
        for topic in self.active.topics.values_mut() {
            topic.max_copied_offset = None;
            for entry in topic.entries.values_mut() {
                entry.is_copied = false;
            }
        }
    }

    fn run_rejoin(&mut self, history: History, executes: bool) -> Result<Result<Plan, String>, Stop> {
        let link = self.link();
        self.sim.record(format_args!("rejoin on {} with {history:?}, executes: {executes}", link.target.domain));
        let is_resync = executes && self.chance(50);
        let outcome = self.step(|sim| {
            link.spawn_with(sim, async move |[target, source], name| {
                let patterns = ["*".to_owned()];
                if is_resync {
                    let resync = Resync { mirror: name.into(), history, is_after_drill: true, ..Resync::default() };
                    let plan = Box::pin(resync.plan(target, source, None)).await?;
                    Box::pin(resync.execute(target, source, &plan, &mut Wait::new(TIMEOUT))).await
                } else if executes {
                    rejoin::execute(target, source, name, &patterns, history, &mut Wait::new(TIMEOUT)).await
                } else {
                    rejoin::plan(target, source, name, &patterns, history).await
                }
            })
        })?;

        let described = outcome.as_ref().map(|plan| (&plan.partitions, &plan.obstacles));
        self.sim.record(format_args!("{described:?}"));
        Ok(outcome)
    }
}

/// Whether the active cluster has never had this record, or has aborted it.
fn is_stranded(id: Id, new: &Topic) -> bool {
    new.fate(id).is_none_or(|fate| fate == Fate::Aborted)
}

/// The export must have the stranded records, and no earlier one that would overwrite a later value.
fn check_export(own: &Topic, new: &Topic, local: &Served, plan: &PartitionPlan) -> Findings {
    let common_end = plan.cut.common_end;
    let describe = |id, offset| format!("record {id} at offset {offset}, with the common end at {common_end}");
    let mut findings = Findings::new();
    for (id, entry) in own.live() {
        if is_stranded(id, new) && entry.offset < common_end {
            findings.push((Harm::NotExported, describe(id, entry.offset)));
        }
    }

    // A superseded record of a transaction does not show whether the promotion has aborted it.
    let may_span =
        |entry: &Entry| entry.is_transactional && entry.fate != Fate::Kept && plan.shared.contains(&entry.offset);
    let may_be_stranded = |id: Id| is_stranded(id, new) || may_span(&new.entries[&id]);

    // The export is one range, so it cannot leave out the copied records that follow a stranded one.
    let copied = local.records.range(common_end..).take_while(|(_, id)| !may_be_stranded(**id));
    for (offset, id) in copied.filter(|(_, id)| new.is_superseded(**id)) {
        findings.push((Harm::OutdatedExport, describe(*id, *offset)));
    }
    findings
}

/// Leaves the records of which the standby has the only copy, unless the plan has named them, and those that have expired.
fn retain_history(own: &mut Topic, new: &Topic, source: &Served, plan: &PartitionPlan) {
    own.entries.retain(|id, entry| {
        let is_only_copy = !source.has(*id) && entry.offset < plan.cut.common_end.max(plan.cut.offset());
        !is_stranded(*id, new) && (entry.fate != Fate::Kept || is_only_copy)
    });
}
