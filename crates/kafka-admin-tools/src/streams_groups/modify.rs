//! The actions that change Streams groups, their offsets and their internal topics.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use milena_cli::output::{escape, print};
use milena_client::admin::{StreamsGroupDescription, TopicPartition};
use milena_client::{Admin, Error};
use milena_kafka_tools::jopt_simple::Options;
use milena_kafka_tools::{JavaException, ToolError, java};
use milena_protocol::ErrorCode;

use super::KIND;
use crate::consumer_groups::offsets_csv::Plan;
use crate::consumer_groups::{self, reset};
use crate::group_tools::{self, print_failure};
use crate::streams_topics::{delete_topics, has_internal_name};

/// `--delete`.
pub(crate) async fn delete(admin: &Admin, options: &Options) -> Result<(), ToolError> {
    let not_found =
        |id: &str| JavaException::argument(format!("Group '{id}' does not exist or is not a streams group."));
    let (groups, failed) = group_tools::deletable(admin, options, KIND, not_found).await?;
    let mut internal = Vec::new();
    if options.has("delete-all-internal-topics") {
        for id in &groups {
            internal.push((id, internal_topics(&admin.describe_streams_group(id).await?)));
        }
    }
    let deleted = group_tools::delete(admin, KIND, &groups, failed).await?;
    internal.retain(|(id, topics)| deleted.contains(id) && !topics.is_empty());
    let mut failures = String::new();
    for (id, topics) in &internal {
        let failed = delete_topics(admin, topics).await?;
        for (topic, _) in &failed {
            print(&format!("Failed to delete internal topic: {}\n", escape(topic)));
        }
        if let Some((_, error)) = failed.first() {
            let (id, reason) = (escape(id), java::exception(error).text());
            let _ = writeln!(
                failures,
                "* Internal topics of the streams group '{id}' could not be deleted due to: {reason}"
            );
        }
    }
    if !failures.is_empty() {
        print(&format!("Deletion of some associated internal topics failed:\n{failures}"));
    } else if !internal.is_empty() {
        let names = internal.iter().map(|(id, _)| escape(id)).collect::<Vec<_>>().join("', '");
        print(&format!("Deletion of associated internal topics of the streams groups ('{names}') was successful.\n"));
    }
    Ok(())
}

fn is_source(group: &StreamsGroupDescription, topic: &str) -> bool {
    group.subtopologies.iter().flat_map(|part| &part.source_topics).any(|source| source == topic)
}

/// Decides by the name, so that topics of an earlier topology count too.
fn is_internal(group: &StreamsGroupDescription, topic: &str) -> bool {
    has_internal_name(&group.id, topic) && !is_source(group, topic)
}

/// The internal topics that are safe to delete. A member can declare any topic as internal, so the name must fit too.
fn internal_topics(group: &StreamsGroupDescription) -> Vec<String> {
    let parts = group.subtopologies.iter();
    let declared = parts.flat_map(|part| part.repartition_source_topics.iter().chain(&part.changelog_topics));
    let (id, mut topics) = (&group.id, BTreeSet::new());
    for topic in declared.filter(|topic| !is_source(group, topic)) {
        if is_internal(group, topic) {
            topics.insert(topic.clone());
        } else {
            print_failure(&format!(
                "The internal topic '{topic}' is not inferred as internal and thus will not be deleted with the group '{id}'."
            ));
        }
    }
    Vec::from_iter(topics)
}

/// The partitions of source topics in which the group has committed offsets.
async fn input_partitions(admin: &Admin, id: &str) -> Result<Vec<TopicPartition>, ToolError> {
    let group = admin.describe_streams_group(id).await.map_err(|error| java::exception(&error).rethrown())?;
    let committed = reset::committed(admin, id).await?.into_keys();
    Ok(committed.filter(|partition| is_source(&group, &partition.topic)).collect())
}

/// `--delete-offsets`.
pub(crate) async fn delete_offsets(admin: &Admin, options: &Options) -> Result<(), ToolError> {
    let id = options.value("group")?.unwrap_or_default();
    let (topics, partitions) = match options.has("all-input-topics") {
        true => (Vec::new(), input_partitions(admin, id).await?),
        false => (options.values("input-topic"), Vec::new()),
    };
    consumer_groups::delete_offsets(admin, id, &topics, partitions).await
}

/// `--reset-offsets`. Every group is planned before the first is changed.
pub(crate) async fn reset_offsets(admin: &Admin, options: &Options) -> Result<(), ToolError> {
    let ids = group_tools::selected(admin, options, KIND).await?;
    let given = reset::given_offsets(admin, options, &ids).await?;
    let (mut plan, mut inactive) = (Plan::new(), Vec::new());
    for id in ids {
        match admin.describe_streams_group(&id).await {
            Ok(group) if reset::is_inactive(&group.state) => inactive.push(group),
            Ok(group) => {
                reset::report_active(&id, &group.state);
                plan.insert(id, BTreeMap::new());
                continue;
            }
            Err(error) if error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND) => {}
            Err(error) => return Err(java::exception(&error).rethrown().into()),
        }
        let committed = reset::committed(admin, &id).await?;
        let partitions = partitions_to_reset(admin, options, &id, &committed).await?;
        let offsets = reset::plan_offsets(admin, &committed, partitions, &reset::target(options, &id, &given)?).await?;
        if offsets.is_empty() && !options.has("all-input-topics") {
            // The reset was rejected. Without it, the application would not rebuild the state in its internal topics.
            inactive.retain(|group| group.id != id);
        }
        plan.insert(id, offsets);
    }
    if options.has("execute") {
        reset::commit(admin, &plan).await?;
        for group in &inactive {
            delete_after_reset(admin, options, group).await?;
        }
    }
    reset::print_plan(options, &plan, table);
    Ok(())
}

async fn partitions_to_reset(
    admin: &Admin,
    options: &Options,
    id: &str,
    committed: &BTreeMap<TopicPartition, i64>,
) -> Result<Vec<TopicPartition>, ToolError> {
    if options.has("all-input-topics") {
        return input_partitions(admin, id).await;
    }
    if !options.has("input-topic") && !options.has("from-file") {
        let message = "One of the reset scopes should be defined: --all-input-topics, --input-topic.";
        return Err(ToolError::Usage(message.to_owned()));
    }
    let partitions = reset::named_partitions(admin, options, "input-topic").await?;
    if partitions.iter().all(|partition| committed.contains_key(partition)) {
        return Ok(partitions);
    }
    reset::check_exist(admin, &partitions).await?;
    print_failure(&format!("One or more topics are not part of the group '{id}'."));
    Ok(Vec::new())
}

async fn delete_after_reset(admin: &Admin, options: &Options, group: &StreamsGroupDescription) -> Result<(), Error> {
    let topics = match options.has("delete-all-internal-topics") {
        true => internal_topics(group),
        false => options.values("delete-internal-topic").into_iter().map(str::to_owned).collect(),
    };
    if let Some(topic) = topics.iter().find(|topic| !is_internal(group, topic)) {
        print_failure(&format!(
            "No topic was deleted, because '{topic}' is not an internal topic of the group '{}'.",
            group.id
        ));
    } else if !topics.is_empty()
        && let Some((_, error)) = delete_topics(admin, &topics).await?.first()
    {
        let reason = match error.code() {
            Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => "because the topics do not exist.".to_owned(),
            _ => format!("due to {}", java::exception(error).text()),
        };
        print_failure(&format!("Deleting internal topics for group '{}' failed {reason}", group.id));
    }
    Ok(())
}

fn table(plan: &Plan) -> String {
    reset::layout(plan, [30, 30, 15])
}
