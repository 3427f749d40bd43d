//! Makes a cluster the standby of another: the old primary after a failover, and the standby after a failback or a drill.
//!
//! | step | a second run skips it because |
//! |---|---|
//! | create the mirror | it exists |
//! | rejoin the topics that both clusters have | they are copied |
//! | drop the local ALLOWs, if that is the choice | they are gone |
//! | unfreeze the topics that only this cluster has | they are writable |
//! | wait until the copy is complete | |

use std::collections::BTreeSet;

use milena_client::Admin;

use super::local_allows::{Choice, LocalAllows};
use super::logs::check_source;
use super::rejoin::{self, History, Request};
use super::selection::local_topics;
use super::{MirrorError, MirrorReport, Report, State, Wait, create, freeze, patterns, promote};
use crate::abbreviate;
use crate::streams::{belongs_to, is_repartition};

/// A request for a resync.
#[derive(Debug, Clone, Default)]
pub struct Resync {
    /// The mirror's name.
    pub mirror: String,
    /// What becomes of old records that the source lacks.
    pub history: History,
    /// What becomes of the ALLOWs that the source lacks.
    pub acls: Choice,
    /// Whether this cluster was promoted only for a test, so that its writes since then may be cut.
    pub is_after_drill: bool,
}

/// The effects of a resync. It holds secrets, so it has no `Debug`.
#[derive(Clone, Default)]
pub struct Plan {
    /// The mirror's creation, unless it continues with its earlier settings.
    pub creation: Option<create::Plan>,
    /// The cuts. They are provisional while the topics take writes.
    pub rejoin: rejoin::Plan,
    /// The repartition topics of Kafka Streams, which follow the source's log start without a flag.
    pub purged: Vec<String>,
    /// The frozen topics that the mirror will not copy.
    pub unfrozen: Vec<String>,
    /// The kinds of state that the mirror never copies.
    pub not_copied: Vec<&'static str>,
    /// The ALLOWs that the source lacks.
    pub allows: LocalAllows,
    /// Why the plan cannot be executed, with the remedies.
    pub obstacles: Vec<String>,
    /// The selected topics that both clusters have.
    shared: Vec<String>,
}

impl Resync {
    /// Compares both clusters. Changes nothing. Without a `creation`, the mirror must exist.
    pub async fn plan(
        &self,
        target: &Admin,
        source: &Admin,
        creation: Option<create::Plan>,
    ) -> Result<Plan, MirrorError> {
        let report = Report::read(target).await?;
        let mirror = match &creation {
            Some(creation) if !creation.exists => &creation.report(),
            _ => report.mirror(&self.mirror)?,
        };
        check_source(source, mirror).await?;

        let mut plan = Plan::default();
        plan.select_topics(target, source, &report, mirror).await?;
        if self.history == History::Keep {
            plan.purged.clear();
        }
        plan.not_copied = promote::not_copied(&mirror.settings);
        plan.rejoin.is_paused = mirror.settings.is_paused;
        if !plan.shared.is_empty() {
            plan.rejoin = Box::pin(self.request(target, source, &plan).plan_with(&report, mirror)).await?;
        } else if mirror.settings.is_promoted {
            let name = &self.mirror;
            plan.obstacles.push(format!("mirror {name} is promoted, and has no topic to rejoin; `delete` it first"));
        } else if mirror.settings.is_source_emptied {
            plan.obstacles.push("the source was emptied, and has no topic to rejoin; fail over".to_owned());
        }
        plan.obstacles.extend(self.primary_obstacle(&plan.rejoin));
        plan.allows = LocalAllows::read(target, source, &mirror.settings).await?;
        if plan.rejoin.trusts_emptied_source {
            self.protect_last_copy(&mut plan);
        }

        plan.obstacles.extend(creation.iter().flat_map(|creation| creation.obstacles.clone()));
        plan.obstacles.extend(plan.rejoin.obstacles.clone());
        plan.obstacles.extend(plan.allows.obstacle(self.acls));
        Ok(Plan { creation, ..plan })
    }

    /// A drill and a failover leave the same state, so only the operator knows whether the applications use this cluster.
    fn primary_obstacle(&self, rejoin: &rejoin::Plan) -> Option<String> {
        let written = rejoin.partitions.iter().filter(|it| it.is_primary && it.given_up() > 0);
        let written = abbreviate(written.map(|it| &it.partition));
        (!self.is_after_drill && !written.is_empty()).then(|| {
            format!(
                "this cluster was promoted last, and the source lacks its later records in {written}; `resync` the source \
                 and fail back first, or add --after-drill to cut them"
            )
        })
    }

    /// After its source was emptied, this cluster may be the only one with the records and the ACLs.
    fn protect_last_copy(&self, plan: &mut Plan) {
        if plan.allows.may_be_copies && self.acls == Choice::Keep && !plan.allows.acls.is_empty() {
            let remedy = "give them to the source first, or fail over";
            plan.obstacles.push(format!("the source was emptied, and a resync cannot keep the copied ACLs; {remedy}"));
        }

        let cut = abbreviate(plan.rejoin.partitions.iter().filter(|it| it.given_up() > 0).map(|it| &it.partition));
        if self.history != History::Delete && !cut.is_empty() {
            let remedy = "fail over, or add --delete-history to give it up";
            plan.obstacles.push(format!("the source was emptied, so this may be the last copy of {cut}; {remedy}"));
        }
    }

    /// Returns the rejoin as it was executed. The copy may not be complete yet. After a failure, topics may stay frozen.
    pub async fn execute(
        &self,
        target: &Admin,
        source: &Admin,
        plan: &Plan,
        wait: &mut Wait,
    ) -> Result<rejoin::Plan, MirrorError> {
        MirrorError::check(&plan.obstacles)?;
        if let Some(creation) = plan.creation.as_ref().filter(|creation| !creation.exists) {
            create::execute(target, creation, wait).await?;
        }

        let mut rejoined = plan.rejoin.clone();
        wait.outcome = "the resync is unfinished; run the command again";
        if !plan.shared.is_empty() {
            rejoined = Box::pin(self.request(target, source, plan).execute(&self.mirror, wait)).await?;
        }

        wait.outcome = "the resync is unfinished; run the command again";
        plan.allows.apply(target, self.acls).await?;
        if !plan.unfrozen.is_empty() {
            freeze::execute(target, &plan.unfrozen, true, wait).await?;
        }
        Ok(rejoined)
    }

    /// Waits until the records and group offsets that the source has now are here, unless the mirror is paused.
    pub async fn await_copy(&self, target: &Admin, plan: &Plan, wait: &mut Wait) -> Result<(), MirrorError> {
        if !plan.rejoin.is_paused {
            wait.restart();
            promote::await_complete(target, &self.mirror, wait).await?;
        }
        Ok(())
    }

    fn request<'a>(&self, target: &'a Admin, source: &'a Admin, plan: &'a Plan) -> Request<'a> {
        let mut request = Request::new(target, source, &plan.shared, self.history);
        request.purged = &plan.purged;
        // A cluster that has just come back still lists the members that it had, until their sessions expire.
        request.awaits_members = true;
        request
    }
}

impl Plan {
    async fn select_topics(
        &mut self,
        target: &Admin,
        source: &Admin,
        report: &Report,
        mirror: &MirrorReport,
    ) -> Result<(), MirrorError> {
        let at_source = patterns::source_topics(source).await.map_err(MirrorError::Source)?;
        let at_source = at_source.into_iter().map(|topic| topic.name).collect::<BTreeSet<_>>();
        for topic in local_topics(target, &[]).await? {
            if at_source.contains(&topic.name) && mirror.settings.topics.matches(&topic.name) {
                self.shared.push(topic.name);
            } else if report.topics.get(&topic.name).is_some_and(|it| it.state == State::Frozen) {
                self.unfrozen.push(topic.name);
            }
        }

        // An application that has first run after the failover has its group only at the source.
        let mut groups = target.list_groups(&[], &[]).await?;
        groups.extend(source.list_groups(&[], &[]).await.map_err(MirrorError::Source)?);
        let is_purged = |name: &&String| is_repartition(name) && groups.iter().any(|group| belongs_to(name, &group.id));
        self.purged = self.shared.iter().filter(is_purged).cloned().collect();
        Ok(())
    }
}
