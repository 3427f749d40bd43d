//! Finds the deletions and reassignments of a plan that a topic policy refuses. Their requests have no `validate_only`.

use anyhow::Result;
use milena_client::Admin;
use milena_client::admin::ConfigChange;
use milena_config::policy::{self, Policies, Violation};
use milena_operations::policies::{self, BrokerKeys};

use super::plan::{Action, Change, Plan, Step, Target};
use super::replicas;

/// Both the present policies and those of the file count, so one run never lifts a protection and deletes the topic.
pub(super) async fn validate(admin: &Admin, plan: &mut Plan) -> Result<()> {
    show_effects(admin, plan).await;

    let changes = Vec::from_iter(plan.changes.iter().filter_map(|change| Some((affected_topic(change)?, change))));
    if changes.is_empty() {
        return Ok(());
    }

    let names = Vec::from_iter(changes.iter().map(|(name, _)| String::clone(name)));
    let present = policies::of_topics(admin, &names).await?;
    let planned = planned(admin, &plan.changes).await?;
    if present.is_empty() && planned.is_none() {
        return Ok(());
    }

    let replicas = replicas::read(admin).await?;
    for (name, change) in changes {
        let most_replicas = replicas.get(name).into_iter().flat_map(replicas::Replicas::factors).max().unwrap_or(0);
        let refusal = |policies: &Policies| -> Option<Violation> {
            match change.target {
                Target::Replicas { factor, .. } => policies.check_reassignment(name, most_replicas, factor).err(),
                _ => policies.check_deletion(name).err(),
            }
        };
        if let Some(violation) = present.get(name).into_iter().chain(&planned).find_map(refusal) {
            plan.problems.push(change.problem(violation));
        }
    }
    Ok(())
}

/// A typo in a policy's list of topics would otherwise show only as a changed value.
async fn show_effects(admin: &Admin, plan: &mut Plan) {
    let defaults = plan.changes.iter().filter(|change| change.step() == Step::BrokerDefaults);
    let fields = defaults.flat_map(|change| &change.fields);
    let changes = Vec::from_iter(fields.filter_map(|it| Some(ConfigChange::Set(it.name.clone(), it.new.clone()?))));

    // A user who may not read the policies can still change them.
    let effects = policies::effects_of(admin, &changes).await.unwrap_or_default();
    plan.notes.extend(effects.selections);
    plan.warnings.extend(effects.warnings);
}

fn affected_topic(change: &Change) -> Option<&String> {
    match &change.target {
        Target::Topic(topic) if change.action == Action::Delete => Some(topic),
        Target::Replicas { topic, .. } => Some(topic),
        _ => None,
    }
}

/// The cluster's policies after the changes, if those set any of their keys.
async fn planned(admin: &Admin, changes: &[Change]) -> Result<Option<Policies>> {
    let defaults = changes.iter().filter(|change| change.step() == Step::BrokerDefaults);
    let fields = Vec::from_iter(defaults.flat_map(|change| &change.fields).filter(|it| policy::is_key(&it.name)));
    if fields.is_empty() {
        return Ok(None);
    }

    let mut keys = BrokerKeys::read_any(admin).await?;
    keys.dynamic.extend(fields.into_iter().filter_map(|field| Some((field.name.clone(), field.new.clone()?))));
    Ok(Some(keys.policies()))
}
