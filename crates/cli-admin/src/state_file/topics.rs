//! The section `topics`.

use std::collections::{BTreeMap, HashMap};

use anyhow::{Context, Result};
use milena_client::Admin;
use milena_client::admin::{ConfigResource, ResourceType, TopicListing};
use milena_operations::throttle::REPLICAS;
use milena_protocol::ErrorCode;
use serde_json::{Value, json};

use super::copies::Copies;
use super::plan::{Action, Change, Field, Kind, PARTITIONS, Plan, REPLICATION_FACTOR, Target};
use super::source::{Line, Problem};
use super::spare::Spared;
use super::yaml::{Node, Parsed, each};
use super::{configs, replicas};
use crate::has_error_code;

/// Their owners create them, and depend on their partition counts.
const INTERNAL: [&str; 4] =
    ["__consumer_offsets", "__transaction_state", "__share_group_state", milena_operations::SCHEMAS_TOPIC];
/// Hosted clusters and their tools keep their own topics under these prefixes.
const RESERVED_PREFIXES: [&str; 2] = ["__", "_confluent"];

pub(super) type Topics = BTreeMap<String, Topic>;

pub(super) struct Topic {
    line: Line,
    /// With its line.
    partitions: Option<(i32, Line)>,
    /// With its line.
    replication_factor: Option<(i16, Line)>,
    configs: Vec<Field>,
}

fn is_internal(name: &str) -> bool {
    milena_operations::is_internal(name, INTERNAL.contains(&name))
}

pub(super) fn parse(section: &Node, problems: &mut Vec<Problem>) -> Topics {
    let mut metric_names = HashMap::new();
    each(section.entries(), problems, |node| {
        // The controller compares a new topic only with those that exist.
        if let Some(other) = metric_names.insert(node.key.replace('.', "_"), node.key.clone()) {
            return Err(
                node.problem(format!("collides with {other}, because `.` and `_` are the same in metric names"))
            );
        }
        Ok((node.key.to_string(), parse_topic(node)?))
    })
}

fn parse_topic(node: &Node) -> Parsed<Topic> {
    if !node.is_null() {
        node.check_keys(&[PARTITIONS, REPLICATION_FACTOR, "configs"])?;
    }
    let values = node.get("configs");
    if let Some(misplaced) = values.and_then(|values| values.get(PARTITIONS).or(values.get(REPLICATION_FACTOR))) {
        return Err(misplaced.problem("not a config; move it beside `configs`"));
    }
    Ok(Topic {
        line: node.line,
        partitions: node.get(PARTITIONS).map(|it| it.positive().map(|count| (count, it.line))).transpose()?,
        replication_factor: node
            .get(REPLICATION_FACTOR)
            .map(|it| it.positive().map(|count| (count, it.line)))
            .transpose()?,
        configs: values.map_or(Ok(Vec::new()), |values| configs::parse_values(values, ResourceType::Topic))?,
    })
}

async fn list(admin: &Admin) -> Result<BTreeMap<String, TopicListing>> {
    Ok(admin.list_topics().await?.into_iter().map(|it| (it.name.clone(), it)).collect())
}

pub(super) async fn compare(
    admin: &Admin,
    wanted: &Topics,
    spared: &Spared,
    copies: &Copies,
    plan: &mut Plan,
) -> Result<()> {
    let existing = list(admin).await?;
    for (name, topic) in wanted {
        match existing.get(name) {
            Some(current) => compare_size(current, topic, plan),
            None if is_internal(name) => {
                plan.problems
                    .push(Problem::at(topic.line, format!("topic {name}: internal, and created on first use")));
            }
            None => {
                let mut change = Change::new(Action::Create, Target::Topic(name.clone()), Some(topic.line));
                change.fields.extend(topic.partitions.map(|(count, line)| Field::new(PARTITIONS, line, count)));
                change
                    .fields
                    .extend(topic.replication_factor.map(|(count, line)| Field::new(REPLICATION_FACTOR, line, count)));
                change.fields.extend_from_slice(&topic.configs);
                plan.changes.push(change);
            }
        }
    }
    let replicas = replicas::read(admin).await?;
    let (listed, unlisted): (Vec<_>, Vec<_>) = existing.keys().partition(|name| wanted.contains_key(*name));
    for (name, mut current) in configs::read(admin, ResourceType::Topic, listed).await? {
        let Some(topic) = wanted.get(&name) else { continue };
        if let Some((replicas, factor)) = replicas.get(&name).zip(topic.replication_factor) {
            let sets_throttle = topic.configs.iter().any(|field| REPLICAS.contains(&&*field.name));
            replicas.compare(&name, factor, current.as_ref().ok().filter(|_| !sets_throttle), plan);
        }
        if let Ok(current) = &mut current {
            // Without its `cleanup.policy`, an internal topic would lose its records.
            let is_spared = |key: &str| is_internal(&name) || copies.has_config(&name, key);
            current.retain(|key, _| !is_spared(key) || topic.configs.iter().any(|field| field.name == *key));
        }
        configs::compare_values(ConfigResource::topic(name), Some(topic.line), current, &topic.configs, plan);
    }
    for name in unlisted {
        let is_reserved = RESERVED_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        if is_reserved || is_internal(name) || existing[name].internal {
            continue;
        }
        if spared.has_topic(name) {
            plan.spare(Kind::Topics, format!("topic {name}"));
        } else if plan.prunes(Kind::Topics) {
            plan.changes.push(Change::new(Action::Delete, Target::Topic(name.clone()), None));
        }
    }
    Ok(())
}

fn compare_size(current: &TopicListing, wanted: &Topic, plan: &mut Plan) {
    let TopicListing { name, partitions, .. } = current;
    let problem = |line, cause: &str| Problem::at(line, format!("topic {name}: {cause}"));
    let Some((count, line)) = wanted.partitions.filter(|(count, _)| *count as usize != *partitions) else { return };
    if (count as usize) < *partitions {
        plan.problems.push(problem(line, &format!("it has {partitions} partitions, and partitions cannot be removed")));
    } else if is_internal(name) {
        plan.problems.push(problem(line, "an internal topic must keep its partition count"));
    } else {
        let field = Field { old: Some(partitions.to_string()), ..Field::new(PARTITIONS, line, count) };
        plan.update(Target::Topic(name.clone()), Some(line), vec![field]);
    }
}

pub(super) async fn export(admin: &Admin) -> Result<Value> {
    let mut topics = list(admin).await?;
    topics.retain(|name, topic| !topic.internal && !is_internal(name));
    let replicas = replicas::read(admin).await?;
    let mut section = json!({});
    for (name, values) in configs::read(admin, ResourceType::Topic, topics.keys().collect()).await? {
        let is_deleted = has_error_code(&values, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        let Some(topic) = topics.get(&name).filter(|_| !is_deleted) else { continue };
        section[&name] = json!({ PARTITIONS: topic.partitions });
        // If the partitions differ, any one number would make the export add or remove replicas.
        if let [factor] = Vec::from_iter(replicas.get(&name).into_iter().flat_map(replicas::Replicas::factors))[..] {
            section[&name][REPLICATION_FACTOR] = json!(factor);
        }
        if let Some(values) = configs::export_values(values.with_context(|| format!("the configs of topic {name}"))?) {
            section[&name]["configs"] = values;
        }
    }
    Ok(section)
}
