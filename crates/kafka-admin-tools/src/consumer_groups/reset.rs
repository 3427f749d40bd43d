//! `--reset-offsets`. Nothing is changed without `--execute`. The share and Streams tools use the same steps.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

use milena_cli::input::text;
use milena_cli::output::{Cell, column_width, escape, print, print_data, print_error};
use milena_client::Admin;
use milena_client::admin::{CommittedOffset, OffsetSpec, TopicPartition};
use milena_kafka_tools::jopt_simple::Options;
use milena_kafka_tools::{JavaException, ToolError, java};
use milena_operations::position::{Clamped, as_timestamp};
use milena_operations::reset::{self, ResetTarget};
use milena_operations::{ParseError, time};
use milena_protocol::ErrorCode;

use super::super::group_tools;
use super::offsets_csv::{self, Plan, Row};

/// The mutually exclusive options that select the new offsets.
pub(crate) const SCENARIOS: [&str; 8] =
    ["to-offset", "shift-by", "to-datetime", "by-duration", "to-earliest", "to-latest", "to-current", "from-file"];

/// Checks the options of this action.
pub(crate) fn check(options: &Options) -> Result<(), ToolError> {
    if options.has("dry-run") && options.has("execute") {
        let message = "Option [reset-offsets] only accepts one of [execute] and [dry-run]";
        return Err(ToolError::Usage(message.to_owned()));
    }
    if !options.has("dry-run") && !options.has("execute") {
        print_error(
            "WARN: No action will be performed as the --execute option is missing. In a future major release, the default \
             behavior of this command will be to prompt the user before executing the reset rather than doing a dry run. \
             You should add the --dry-run option explicitly if you are scripting this command and want to keep the \
             current default behavior without prompting.\n",
        );
    }
    group_tools::check_exclusive(options, &SCENARIOS)
}

/// Runs the action. Every group is planned before the first is changed.
pub(crate) async fn run(admin: &Admin, options: &Options) -> Result<(), ToolError> {
    let groups = super::selected(admin, options).await?;
    let given = given_offsets(admin, options, &groups).await?;
    let mut plan = Plan::new();
    for (group, described) in admin.describe_groups(&groups).await? {
        let state = match described {
            Ok(described) => described.state,
            Err(error) if error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND) => "Dead".to_owned(),
            Err(error) => return Err(error.into()),
        };
        let offsets = if is_inactive(&state) {
            plan_group(admin, options, &group, &given).await?
        } else {
            report_active(&group, &state);
            BTreeMap::new()
        };
        plan.insert(group, offsets);
    }
    if options.has("execute") {
        commit(admin, &plan).await?;
    }
    print_plan(options, &plan, table);
    Ok(())
}

/// Whether a group in this state can be reset.
pub(crate) fn is_inactive(state: &str) -> bool {
    ["Empty", "Dead"].contains(&state)
}

/// Prints why a group is not reset.
pub(crate) fn report_active(group: &str, state: &str) {
    group_tools::print_failure(&format!(
        "Assignments can only be reset if the group '{group}' is inactive, but the current state is {state}."
    ));
}

/// The offsets of `--from-file` for these groups.
pub(crate) async fn given_offsets(admin: &Admin, options: &Options, groups: &[String]) -> Result<Plan, ToolError> {
    match options.value("from-file")? {
        Some(path) => from_file(admin, Path::new(path), groups, options.values("group").len() == 1).await,
        None => Ok(Plan::new()),
    }
}

/// Prints the plan as a `table`, or as CSV with `--export`.
pub(crate) fn print_plan(options: &Options, plan: &Plan, table: fn(&Plan) -> String) {
    match options.has("export") {
        true => print_data(&offsets_csv::write(plan, options.values("group").len() == 1)),
        false => print(&table(plan)),
    }
}

/// Commits the new offsets.
pub(crate) async fn commit(admin: &Admin, plan: &Plan) -> Result<(), ToolError> {
    for (group, offsets) in plan.iter().filter(|(_, offsets)| !offsets.is_empty()) {
        let offsets: Vec<(TopicPartition, CommittedOffset)> =
            offsets.iter().map(|(partition, offset)| (partition.clone(), CommittedOffset::at(*offset))).collect();
        for (_, changed) in admin.alter_offsets(group, &offsets).await? {
            changed?;
        }
    }
    Ok(())
}

/// The new offsets of a group. `given` holds those of `--from-file`.
async fn plan_group(
    admin: &Admin,
    options: &Options,
    group: &str,
    given: &Plan,
) -> Result<BTreeMap<TopicPartition, i64>, ToolError> {
    let partitions = partitions(admin, options, group).await?;
    let target = target(options, group, given)?;
    let is_relative = matches!(target, ResetTarget::Shift(_) | ResetTarget::Current);
    let current = if is_relative { committed(admin, group).await? } else { BTreeMap::new() };
    plan_offsets(admin, &current, partitions, &target).await
}

/// The committed offsets of a consumer or Streams group.
pub(crate) async fn committed(admin: &Admin, group: &str) -> Result<BTreeMap<TopicPartition, i64>, ToolError> {
    Ok(milena_operations::groups::committed(admin, group, "consumer").await?)
}

/// The new offsets of partitions in which a group has these `current` offsets.
pub(crate) async fn plan_offsets(
    admin: &Admin,
    current: &BTreeMap<TopicPartition, i64>,
    partitions: Vec<TopicPartition>,
    target: &ResetTarget,
) -> Result<BTreeMap<TopicPartition, i64>, ToolError> {
    check_exist(admin, &partitions).await?;
    let outcome = reset::plan(admin, current, partitions, target).await?;
    for partition in &outcome.empty {
        print(&format!(
            "\nWarn: Partition {} from topic {} is empty. Falling back to latest known offset.\n",
            partition.partition, partition.topic
        ));
    }

    // Kafka's tools log this to standard error.
    for clamped @ Clamped { partition, requested, offset } in &outcome.clamped {
        let relation = if clamped.is_beyond_end() { "higher than latest" } else { "lower than earliest" };
        let time = as_timestamp(*requested).filter(|_| !matches!(target, ResetTarget::Shift(_))).map(time::format);
        let hint = time.map(|time| format!(". It looks like a timestamp; for that, use --to-datetime {time}"));
        print_error(&format!(
            "WARN New offset ({requested}) is {relation} offset for topic partition {partition}. Value will be set to \
             {offset}{}\n",
            hint.unwrap_or_default()
        ));
    }
    Ok(outcome.offsets)
}

async fn partitions(admin: &Admin, options: &Options, group: &str) -> Result<Vec<TopicPartition>, ToolError> {
    if options.has("all-topics") {
        let committed = admin.committed_offsets(group).await?;
        return Ok(committed.into_iter().map(|(partition, _)| partition).collect());
    }
    if !options.has("topic") && !options.has("from-file") {
        let message = "One of the reset scopes should be defined: --all-topics, --topic.";
        return Err(ToolError::Usage(message.to_owned()));
    }
    named_partitions(admin, options, "topic").await
}

/// The partitions that the values of an option name.
pub(crate) async fn named_partitions(
    admin: &Admin,
    options: &Options,
    option: &str,
) -> Result<Vec<TopicPartition>, ToolError> {
    let mut partitions = BTreeSet::new();
    for topic in options.values(option) {
        match partitions_of(admin, topic).await {
            Err(ToolError::Exception(cause)) => return Err(JavaException { from_future: false, ..cause }.into()),
            found => partitions.extend(found?),
        }
    }
    Ok(partitions.into_iter().collect())
}

/// Expands `topic` or `topic:0,1` to partitions.
pub(crate) async fn partitions_of(admin: &Admin, text: &str) -> Result<Vec<TopicPartition>, ToolError> {
    let Some((topic, numbers)) = text.split_once(':') else {
        let mut described = admin.describe_topics(&[text.to_owned()]).await?;
        let Some((_, topic)) = described.pop() else { return Ok(Vec::new()) };
        let topic = topic?;
        return Ok(topic.partitions.iter().map(|known| TopicPartition::new(text, known.partition)).collect());
    };
    if numbers.is_empty() || numbers.contains(':') {
        let message = format!("Invalid topic arg '{text}', expected topic name and partitions");
        return Err(JavaException::argument(message).into());
    }
    let parse = |number: &str| {
        let message = format!("Invalid partition '{number}' specified in topic arg '{text}''");
        number
            .parse()
            .map(|number| TopicPartition::new(topic, number))
            .map_err(|_| JavaException::argument(message).into())
    };
    numbers.split(',').map(parse).collect()
}

/// Fails if a partition does not exist or has no leader.
pub(crate) async fn check_exist(admin: &Admin, partitions: &[TopicPartition]) -> Result<(), ToolError> {
    let topics = partitions.iter().map(|partition| partition.topic.to_string()).collect::<BTreeSet<_>>();
    let topics: Vec<String> = topics.into_iter().collect();
    let mut known = BTreeMap::new();
    for (topic, described) in admin.describe_topics(&topics).await? {
        known.insert(topic, described?.partitions);
    }
    let find = |requested: &TopicPartition| {
        known[&*requested.topic].iter().find(|known| known.partition == requested.partition)
    };
    let names = |selected: Vec<&TopicPartition>| selected.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let missing: Vec<_> = partitions.iter().filter(|partition| find(partition).is_none()).collect();
    if !missing.is_empty() {
        let message = format!("The partitions \"{}\" do not exist", names(missing));
        return Err(JavaException::new(java::UNKNOWN_TOPIC, message).into());
    }
    let leaderless = |partition: &&TopicPartition| find(partition).is_some_and(|known| known.leader.is_none());
    let leaderless: Vec<_> = partitions.iter().filter(leaderless).collect();
    if !leaderless.is_empty() {
        let message = format!("The partitions \"{}\" have no leader", names(leaderless));
        return Err(JavaException::new(java::LEADER_NOT_AVAILABLE, message).into());
    }
    Ok(())
}

/// The target that the options select for a group. `given` holds the offsets of `--from-file`.
pub(crate) fn target(options: &Options, group: &str, given: &Plan) -> Result<ResetTarget, ToolError> {
    let scenario = SCENARIOS.into_iter().find(|scenario| options.has(scenario));
    let text = |name: &str| Ok::<_, ToolError>(options.value(name)?.unwrap_or_default());
    let bad = |ParseError(message)| ToolError::from(JavaException::new(java::PARSE_EXCEPTION, message));
    Ok(match scenario {
        Some("to-offset") => ResetTarget::Offset(options.number("to-offset")?.unwrap_or_default()),
        Some("shift-by") => ResetTarget::Shift(options.number("shift-by")?.unwrap_or_default()),
        Some("to-datetime") => ResetTarget::Timestamp(java::datetime(text("to-datetime")?).map_err(bad)?),
        Some("by-duration") => ResetTarget::Timestamp(time::ago(text("by-duration")?).map_err(bad)?),
        Some("to-earliest") => ResetTarget::Listed(OffsetSpec::Earliest),
        Some("to-latest") => ResetTarget::Listed(OffsetSpec::Latest),
        Some("to-current") => ResetTarget::Current,
        Some(_) => ResetTarget::Given(given.get(group).cloned().unwrap_or_else(|| {
            print(&format!("\nError: No reset plan for group {} found.\n", escape(group)));
            BTreeMap::new()
        })),
        None => {
            let all: Vec<String> = SCENARIOS.iter().map(|scenario| format!("[{scenario}]")).collect();
            let message =
                format!("Option '[reset-offsets]' requires one of the following scenarios: [{}]", all.join(", "));
            return Err(ToolError::Usage(message));
        }
    })
}

/// Reads the offsets for `groups` from a CSV file. `single` is true if the command line names exactly one group.
async fn from_file(admin: &Admin, path: &Path, groups: &[String], single: bool) -> Result<Plan, ToolError> {
    let name = text::name(path);
    let invalid = |cause: String| JavaException::new(java::IO_EXCEPTION, format!("{name}: {cause}"));
    let text = text::read(path).map_err(|error| invalid(error.to_string()))?;
    let mut rows = offsets_csv::read(&text, groups.first().filter(|_| single).map(String::as_str)).map_err(invalid)?;
    let groups = groups.iter().collect::<BTreeSet<_>>();
    rows.retain(|row| groups.contains(&row.group));
    let topics = rows.iter().map(|row| row.partition.topic.to_string()).collect::<BTreeSet<_>>();
    let topics = admin.describe_topics(&Vec::from_iter(topics)).await?.into_iter().collect::<BTreeMap<_, _>>();
    let mut plan = Plan::new();
    for Row { line, group, partition, offset } in rows {
        let location = || format!("{name}: line {line}");
        let count = match &topics[&*partition.topic] {
            Ok(topic) => topic.partitions.len(),
            Err(error) => {
                return Err(java::exception(error).at(format!("{}: topic {}", location(), partition.topic)).into());
            }
        };
        if !usize::try_from(partition.partition).is_ok_and(|index| index < count) {
            let message = format!("The partitions \"{partition}\" do not exist");
            return Err(JavaException::new(java::UNKNOWN_TOPIC, message).at(location()).into());
        }
        if offset < 0 {
            return Err(JavaException::argument("Invalid negative offset").at(location()).into());
        }
        let earlier = plan.entry(group).or_default().insert(partition.clone(), offset);
        // The last row wins, as in Kafka.
        if let Some(earlier) = earlier.filter(|earlier| *earlier != offset) {
            print_error(&format!("WARN: {}: offset {offset} replaces {earlier} for {partition}\n", location()));
        }
    }
    Ok(plan)
}

/// The plan as a table whose columns fit their cells.
pub(crate) fn table(plan: &Plan) -> String {
    let group_width = column_width(15, plan.keys().map(String::as_str));
    let topic_width = column_width(15, plan.values().flat_map(BTreeMap::keys).map(|partition| &*partition.topic));
    layout(plan, [group_width, topic_width, 0])
}

/// The plan as a table with these column widths.
pub(crate) fn layout(plan: &Plan, [group_width, topic_width, offset_width]: [usize; 3]) -> String {
    let mut text = String::new();
    let mut line = |cells: [&str; 4]| {
        let [group, topic, partition, offset] = cells.map(Cell);
        let _ = write!(text, "\n{group:<group_width$} {topic:<topic_width$} {partition:<10} {offset:<offset_width$}");
    };
    if !plan.is_empty() {
        line(["GROUP", "TOPIC", "PARTITION", "NEW-OFFSET"]);
    }
    for (group, offsets) in plan {
        for (partition, offset) in offsets {
            line([group, &partition.topic, &partition.partition.to_string(), &offset.to_string()]);
        }
    }
    text.push('\n');
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan() -> Plan {
        Plan::from([("g-simple".to_owned(), BTreeMap::from([(TopicPartition::new("t-none", 0), 10)]))])
    }

    #[test]
    fn a_plan_is_a_table_of_new_offsets() {
        let expected =
            "\nGROUP           TOPIC           PARTITION  NEW-OFFSET\ng-simple        t-none          0          10\n";
        assert_eq!(table(&plan()), expected);
        assert_eq!(table(&Plan::new()), "\n");
    }
}
