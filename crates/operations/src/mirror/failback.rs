//! A planned switch from a Milena source to this cluster, which loses nothing.
//!
//! | the mirror | a run |
//! |---|---|
//! | copies | freezes its topics at the source, drops the local ALLOWs if that is the choice, and goes on as below |
//! | is promoted | waits until its topics take writes, and deletes it |
//! | does not exist | fails: an earlier run may have ended, but a later failover leaves the same state |
//! | was promoted by force | is refused: the clusters have diverged, and a resync needs the mirror |

use std::collections::BTreeSet;

use milena_client::Admin;
use milena_config::mirror::rejoin_points;
use milena_protocol::ErrorCode;

use super::local_allows::{Choice, LocalAllows};
use super::logs::check_source;
use super::promote::{self, Promotion};
use super::{MirrorError, MirrorReport, Report, TopicReport, Wait, change, freeze, patterns};
use crate::streams::is_changelog;

/// A request for a failback.
#[derive(Debug, Clone, Default)]
pub struct Failback {
    /// The mirror's name.
    pub mirror: String,
    /// What becomes of the ALLOWs that the source lacks.
    pub acls: Choice,
}

/// The effects of a failback.
#[derive(Debug, Clone, Default)]
pub struct Plan {
    /// The mirror, with its notices.
    pub mirror: MirrorReport,
    /// The topics that are promoted here.
    pub topics: Vec<TopicReport>,
    /// The topics that are frozen at the source.
    pub frozen: Vec<String>,
    /// The ALLOWs that the source lacks.
    pub allows: LocalAllows,
    /// The conditions that the promotion would wait for.
    pub pending: Vec<String>,
    /// Why the plan cannot be executed, with the remedies.
    pub obstacles: Vec<String>,
}

impl Plan {
    /// The changelogs of Kafka Streams that have rejoined, which may have cut them.
    pub fn rejoined_changelogs(&self) -> impl Iterator<Item = &str> {
        let rejoined = self.topics.iter().filter(|topic| rejoin_points(&topic.keys).next().is_some());
        rejoined.map(|topic| topic.name.as_str()).filter(|name| is_changelog(name))
    }
}

impl Failback {
    /// Reads both clusters, and has the source's controller validate the freeze. Changes nothing.
    pub async fn plan(&self, target: &Admin, source: &Admin) -> Result<Plan, MirrorError> {
        let report = Report::read(target).await?;
        let mirror = report.mirror(&self.mirror)?;
        check_source(source, mirror).await?;

        let promotion = self.promotion();
        let topics = Vec::from_iter(promotion.select(&report)?.into_iter().cloned());
        let mut plan = Plan { mirror: mirror.clone(), pending: promotion.pending(&report)?, topics, ..Plan::default() };
        if !mirror.settings.is_promoted {
            plan.frozen = moving_topics(source, mirror, &plan.topics).await?;
        } else if plan.topics.iter().any(was_forced) {
            let name = &self.mirror;
            plan.obstacles.push(format!(
                "mirror {name} was promoted by force; `resync` the cluster that the applications have left, and fail back there"
            ));
        }
        if !plan.frozen.is_empty() {
            freeze::plan(source, &plan.frozen, false).await.map_err(at_source)?;
        }

        plan.allows = LocalAllows::read(target, source, &mirror.settings).await?;
        plan.obstacles.extend(plan.allows.obstacle(self.acls));
        Ok(plan)
    }

    /// Returns once the topics take writes here. After a failure, they may stay frozen at the source.
    pub async fn execute(
        &self,
        target: &Admin,
        source: &Admin,
        plan: &Plan,
        wait: &mut Wait,
    ) -> Result<(), MirrorError> {
        MirrorError::check(&plan.obstacles)?;
        if !plan.frozen.is_empty() {
            freeze::execute(source, &plan.frozen, false, wait).await.map_err(at_source)?;
        }
        plan.allows.apply(target, self.acls).await?;

        promote::execute(target, &self.promotion(), wait).await?;

        // The source's own mirror copies ACLs only while no mirror here does.
        wait.outcome = "the topics take writes; run the command again to delete the mirror";
        if let Err(error) = change::delete(target, &self.mirror, false).await {
            // After a lost response, the retry finds no mirror.
            if Report::read(target).await?.mirrors.contains_key(&self.mirror) {
                return Err(error);
            }
        }
        Ok(())
    }

    fn promotion(&self) -> Promotion {
        Promotion { mirror: self.mirror.clone(), ..Promotion::default() }
    }
}

fn was_forced(topic: &TopicReport) -> bool {
    topic.origin.as_ref().and_then(|origin| origin.promotion).is_some_and(|promotion| promotion.is_forced)
}

/// The source's topics that the mirror copies, or is about to. The others stay in use there.
async fn moving_topics(
    source: &Admin,
    mirror: &MirrorReport,
    copies: &[TopicReport],
) -> Result<Vec<String>, MirrorError> {
    let topics = patterns::source_topics(source).await.map_err(MirrorError::Source)?;

    // A copy goes on after the selection has changed.
    let copied =
        copies.iter().filter(|topic| topic.state.is_mirrored()).map(|topic| &topic.name).collect::<BTreeSet<_>>();
    let names = topics.into_iter().map(|topic| topic.name);
    Ok(names.filter(|name| mirror.settings.selects_topic(name) || copied.contains(name)).collect())
}

/// The freeze takes the source for its target.
fn at_source(error: MirrorError) -> MirrorError {
    match error {
        MirrorError::Target(error) if error.code() == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => {
            MirrorError::refused(
                "the source denies the freeze; the login of --from-config needs Alter on the cluster".into(),
            )
        }
        MirrorError::Target(error) => MirrorError::Source(error),
        MirrorError::Unsupported => {
            MirrorError::refused("the source cannot freeze its topics; stop its producers, and use `promote`".into())
        }
        error => error,
    }
}
