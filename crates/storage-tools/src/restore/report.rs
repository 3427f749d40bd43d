//! The output of a restore.

use std::collections::BTreeSet;
use std::process::ExitCode;

use anyhow::Result;
use milena_cli::commands::DRY_RUN;
use milena_cli::failure::Multiple;
use milena_cli::output::{Format, Output, Table};
use milena_log::counted;
use milena_metadata::SCHEMAS_TOPIC;
use milena_operations::{abbreviate, enumerate};
use milena_remote::backup::Backup;
use serde_json::{Value, json};

use super::bucket::describe;
use super::extent::Extent;
use super::plan::{Action, Plan, TopicPlan};

pub(crate) fn print_plan(plan: &Plan, output: Output) {
    if !output.is_table() {
        return;
    }
    if let Some(source) = &plan.source {
        output.note(&describe(source));
    }
    if plan.is_rehearsal {
        output.note("a rehearsal: the topics stay with the cluster that has them");
    }
    output.table(&topics(plan));
    if plan.is_own {
        let groups =
            plan.topics.iter().flat_map(|it| it.topic.group_offsets()).map(|(_, id, _)| id).collect::<BTreeSet<_>>();
        if !groups.is_empty() {
            output.note(&format!("to add: the missing offsets of {}", enumerate(groups)));
        } else if plan.topics.is_empty() {
            output.note("the cluster lacks no offset and no schema of this backup; --list shows older ones, and those of other clusters");
        }
    } else if !plan.reclaims() {
        output.note(&format!(
            "to add: {}, {}, the configs of {}",
            counted(plan.settings.acls.len() as u64, "ACL", "ACLs"),
            counted(plan.settings.quotas.len() as u64, "quota", "quotas"),
            counted(plan.settings.group_configs.len() as u64, "group", "groups")
        ));
    }
    if let versions @ 1.. = plan.schemas.versions() {
        output.note(&format!(
            "to add to the registry: {}",
            counted(versions as u64, "schema version", "schema versions")
        ));
    }
    for replay in &plan.replays {
        output.note(&format!(
            "to replay: group {} from the start of {}",
            replay.group,
            enumerate(replay.inputs.keys())
        ));
    }
    if let offsets @ 1.. = plan.relayed_offsets {
        let effect = if plan.is_rehearsal { "only a real restore takes" } else { "to take" };
        let offsets = counted(offsets, "offset", "offsets");
        output.note(&format!("{effect} from the relay's objects: {offsets}, of which the last may be unacknowledged"));
    }
    not_restored(plan, output).iter().for_each(|line| output.note(&format!("not restored: {line}")));
    warnings(plan).iter().for_each(|line| output.note(&format!("warning: {line}")));
}

/// The plan and its result, as `--json` prints them.
pub(crate) fn value(plan: &Plan) -> Value {
    let source = |it: &Backup| json!({ "id": it.incarnation.to_string(), "cluster_id": it.cluster_id, "time_ms": it.time_ms, "backup": it.number });
    json!({
        "executed": plan.is_executed,
        "rehearsal": plan.is_rehearsal,
        "source": plan.source.as_ref().map(source),
        "topics": topics(plan).value(),
        "acls": plan.settings.acls.len(),
        "quotas": plan.settings.quotas.len(),
        "group_configs": plan.settings.group_configs.len(),
        "schema_versions": plan.schemas.versions(),
        "replays": Vec::from_iter(plan.replays.iter().map(|it| &it.group)),
        "relayed_offsets": plan.relayed_offsets,
        "not_restored": not_restored(plan, Output::new(Format::Json)),
        "warnings": warnings(plan),
        "errors": errors(plan),
    })
}

fn errors(plan: &Plan) -> Vec<String> {
    let of_topics = plan.topics.iter().filter_map(|it| Some(format!("topic {}: {}", it.name, it.error.as_ref()?)));
    of_topics.chain(plan.errors.iter().chain(&plan.refusals).cloned()).collect()
}

/// Prints the result. Errors fail the command only with `--execute`.
pub(crate) fn finish(plan: &Plan, is_requested: bool, output: Output) -> Result<ExitCode> {
    if !output.is_table() {
        output.value(&value(plan));
    }

    let mut errors = errors(plan);
    if !is_requested {
        errors.iter().for_each(|error| output.note(&format!("blocked: {error}")));
        output.note(DRY_RUN);
    } else if errors.is_empty() && plan.is_rehearsal {
        output.note("the rehearsal is complete; this cluster never copies or deletes the segments of these topics");
    } else if errors.is_empty() {
        output.note("the restore is complete");
    } else {
        errors.push(
            if plan.is_executed { "  Run the command again to continue." } else { "  Nothing was changed." }.to_owned(),
        );
        return Err(Multiple(errors).into());
    }
    Ok(ExitCode::SUCCESS)
}

fn topics(plan: &Plan) -> Table {
    let columns = ["topic", "action", "partitions", "offsets", "segments", "bytes", "groups"];
    let mut table = Table::new(columns).with_byte_columns(&["bytes"]).with_hidden_columns(&["id", "ranges", "error"]);
    for topic in &plan.topics {
        // An own backup adds no records.
        let extents = topic.extents.iter().filter(|_| !plan.is_own);
        let is_examined = topic.action == Action::Restore;
        let ranges = extents
            .clone()
            .enumerate()
            .map(|(index, it)| json!({ "partition": index, "start": it.offsets.start, "end": it.offsets.end }));
        table.row([
            json!(topic.name),
            json!(action(topic)),
            json!(topic.topic.log_start_offsets.len()),
            json!(extents.clone().map(|it| it.offsets.end - it.offsets.start).reduce(i64::saturating_add)),
            json!(is_examined.then(|| extents.clone().map(|it| it.segments.len()).sum::<usize>())),
            json!(is_examined.then(|| extents.map(Extent::bytes).sum::<u64>())),
            json!(topic.topic.group_offsets().count()),
            json!(topic.topic.id.to_string()),
            ranges.collect(),
            json!(topic.error),
        ]);
    }
    table
}

fn action(topic: &TopicPlan) -> &'static str {
    match topic.action {
        _ if topic.error.is_some() => "blocked",
        Action::Restore => "restore",
        Action::Resume => "resume",
        Action::Reclaim => "reclaim",
        Action::Add => "add",
        Action::CreateEmpty => "create-empty",
        Action::Keep => "keep",
        Action::Skip => "skip",
    }
}

fn not_restored(plan: &Plan, output: Output) -> Vec<String> {
    if plan.reclaims() {
        return vec![
            "what clients wrote to the other cluster; a run that takes topics back changes only their ownership markers"
                .to_owned(),
        ];
    }
    if plan.is_own {
        return vec![
            "records, topics and settings, and the offsets in untiered topics; a cluster's own backup adds only \
                     missing offsets and schemas"
                .to_owned(),
        ];
    }

    let tails = plan.topics.iter().flat_map(|topic| {
        topic
            .extents
            .iter()
            .enumerate()
            .map(|(index, it)| format!("{}-{index} from offset {}", topic.name, it.offsets.end))
    });
    let losses = plan.topics.iter().flat_map(|topic| {
        topic
            .known_losses()
            .map(|(index, lost)| format!("{}-{index} offsets {} to {}", topic.name, lost.start, lost.end - 1))
    });
    let has_schemas = plan.source.as_ref().is_some_and(|source| source.registry.is_some());
    let has_records = |it: &TopicPlan| it.topic.is_tiered || (has_schemas && it.takes_schemas());
    // A topic without an id was not in the backup: the restore adds it to skip schema ids.
    let untiered = plan.topics.iter().filter(|it| !has_records(it) && !it.topic.id.is_zero()).map(|it| it.name.clone());
    // Every partition has a tail, so only this list is shortened for the eye.
    let tails = if output.is_table() { abbreviate(tails) } else { enumerate(tails) };
    let lists = [
        ("the uncopied tail of each partition", tails),
        ("the records in these tails that were committed at the backup", enumerate(losses)),
        ("the records and group offsets of compacted and other untiered topics", enumerate(untiered)),
        ("topics with segments that are in no backup, unless --topic names them", enumerate(&plan.unlisted)),
    ];

    let lists = lists.into_iter().filter(|(_, items)| !items.is_empty());
    let mut lines: Vec<_> = lists.map(|(title, items)| format!("{title}: {items}")).collect();
    lines.extend(plan.settings.omitted.iter().map(|it| (*it).to_owned()));
    if has_schemas && plan.topics.iter().all(|it| it.name != SCHEMAS_TOPIC) {
        lines.push(format!("the schemas, unless --topic names {SCHEMAS_TOPIC}"));
    }
    lines.extend_from_slice(&plan.left_behind);
    lines
}

fn warnings(plan: &Plan) -> Vec<String> {
    let mut lines = [&*plan.warnings, &plan.settings.warnings].concat();
    if plan.source.as_ref().is_some_and(|source| source.has_stale_offsets) {
        lines.push("a broker did not report its offsets for this backup, so some may be older than it".to_owned());
    }
    for topic in plan.topics.iter().filter(|topic| topic.action != Action::Skip) {
        lines.extend(topic.warnings.iter().map(|warning| format!("topic {}: {warning}", topic.name)));
    }
    lines
}
