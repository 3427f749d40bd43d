//! Makes topics read-only, so that their mirror in another cluster can be promoted without a loss.

use milena_client::Admin;
use milena_client::admin::TopicListing;
use milena_protocol::messages::incremental_alter_configs_request::MirrorChange;

use super::change::{self, transition};
use super::selection::local_topics;
use super::{MirrorError, Report, State, Wait};

/// A selected topic.
#[derive(Debug, Clone)]
pub struct Step {
    /// The topic.
    pub topic: TopicListing,
    /// Its state before the change. An ordinary topic has none.
    pub state: Option<State>,
    /// Whether it changes. A copied topic never does: only a promotion makes it writable.
    pub is_changed: bool,
}

/// Lists the topics that match, and has the controller validate their change.
pub async fn plan(target: &Admin, patterns: &[String], is_undo: bool) -> Result<Vec<Step>, MirrorError> {
    Ok(send(target, patterns, is_undo, true).await?.0)
}

/// Freezes or unfreezes the topics that match, and waits until all brokers have applied that.
pub async fn execute(
    target: &Admin,
    patterns: &[String],
    is_undo: bool,
    wait: &mut Wait,
) -> Result<Vec<Step>, MirrorError> {
    wait.outcome = "the topics may have changed; run the command again";
    wait.restart();
    loop {
        match send(target, patterns, is_undo, false).await {
            Ok((steps, offset)) => return wait.applied(target, offset).await.map(|_| steps),
            Err(error) if error.is_stale() => wait.pause(vec![error.to_string()]).await?,
            Err(error) => return Err(error),
        }
    }
}

async fn send(
    target: &Admin,
    patterns: &[String],
    is_undo: bool,
    validate_only: bool,
) -> Result<(Vec<Step>, i64), MirrorError> {
    let report = Report::read(target).await?;
    report.check_support()?;
    let step = |topic: TopicListing| {
        let state = report.topics.get(&topic.name).map(|topic| topic.state);
        let is_changed =
            if is_undo { state == Some(State::Frozen) } else { matches!(state, None | Some(State::Promoted)) };
        Step { topic, state, is_changed }
    };
    let steps: Vec<Step> = local_topics(target, patterns).await?.into_iter().map(step).collect();
    if let Some(step) = steps.iter().find(|step| step.state == Some(State::Promoting) && !is_undo) {
        return Err(MirrorError::refused(format!("topic {} is being promoted; freeze it afterwards", step.topic.name)));
    }
    let state = if is_undo { "" } else { State::Frozen.name() };
    let changed = steps.iter().filter(|step| step.is_changed).map(|step| &step.topic);
    let changes: Vec<_> = changed.map(|it| transition(&report, &it.name, it.id, state)).collect();
    let offset = match changes.is_empty() {
        true => report.metadata_offset(),
        false => change::send(target, MirrorChange { topics: changes, ..Default::default() }, validate_only).await?,
    };
    Ok((steps, offset))
}
