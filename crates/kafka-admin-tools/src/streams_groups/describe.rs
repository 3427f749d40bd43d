//! `--describe`: lag, members or states of Streams groups.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use milena_cli::output::print;
use milena_client::admin::{OffsetSpec, StreamsGroupDescription, StreamsMember, TaskAssignment, TopicPartition};
use milena_client::{Admin, CoordinatorKind, Error};
use milena_kafka_tools::ToolError;
use milena_kafka_tools::jopt_simple::Options;

use crate::consumer_groups::describe::number;
use crate::group_tools::{self, Column, print_failure, table};

const MEMBERS: &[Column] = &[
    Column::new("GROUP", 15),
    Column::verbose("TARGET-ASSIGNMENT-EPOCH", 25),
    Column::verbose("TOPOLOGY-EPOCH", 14),
    Column::new("MEMBER", 15),
    Column::verbose("MEMBER-PROTOCOL", 15),
    Column::verbose("MEMBER-EPOCH", 15),
    Column::new("PROCESS", 15),
    Column::new("CLIENT-ID", 15),
    Column::new("ASSIGNMENTS", 0),
];

const STATE: &[Column] = &[
    Column::new("GROUP", 15),
    Column::new("COORDINATOR (ID)", 25),
    Column::new("ASSIGNOR", 15),
    Column::new("STATE", 25),
    Column::verbose("GROUP-EPOCH", 15),
    Column::verbose("TARGET-ASSIGNMENT-EPOCH", 25),
    Column::new("#MEMBERS", 0),
];

/// Runs the action. A group without members has only a state.
pub(crate) async fn run(admin: &Admin, options: &Options) -> Result<(), ToolError> {
    let verbose = options.has("verbose");
    for id in group_tools::selected(admin, options, super::KIND).await? {
        let group = admin.describe_streams_group(&id).await?;
        if options.has("state") {
            if group.state == "Empty" {
                print_failure(&format!("Streams group '{id}' has no active members."));
            }
            print(&table(STATE, &[state(admin, &group).await?], verbose));
        } else if !group.members.is_empty() {
            print(&if options.has("members") {
                members(&group, verbose)
            } else {
                offsets(admin, &group, verbose).await?
            });
        }
    }
    Ok(())
}

async fn state(admin: &Admin, group: &StreamsGroupDescription) -> Result<Vec<String>, Error> {
    let broker = admin.client().coordinator(CoordinatorKind::Group, &group.id).await?;
    Ok(vec![
        group.id.clone(),
        format!("{}:{} ({})", broker.host, broker.port, broker.id),
        group.assignor.clone().unwrap_or_default(),
        group.state.clone(),
        group.epoch.to_string(),
        group.assignment_epoch.to_string(),
        group.members.len().to_string(),
    ])
}

fn members(group: &StreamsGroupDescription, verbose: bool) -> String {
    let row = |member: &StreamsMember| {
        let target = if verbose { tasks(&member.target, "TARGET-") } else { String::new() };
        vec![
            group.id.clone(),
            group.assignment_epoch.to_string(),
            number(group.topology_epoch),
            member.id.clone(),
            if member.is_classic { "classic" } else { "streams" }.to_owned(),
            member.epoch.to_string(),
            member.process_id.clone(),
            member.client_id.clone(),
            tasks(&member.assignment, "") + &target,
        ]
    };
    table(MEMBERS, &group.members.iter().map(row).collect::<Vec<_>>(), verbose)
}

/// Such as `ACTIVE: 0:[0,1]; 1:[0]; STANDBY: 1:[1]; `, with `prefix` before each role.
fn tasks(assignment: &TaskAssignment, prefix: &str) -> String {
    let roles = [("ACTIVE", &assignment.active), ("STANDBY", &assignment.standby), ("WARMUP", &assignment.warmup)];
    let mut text = String::new();
    for (role, tasks) in roles.into_iter().filter(|(_, tasks)| !tasks.is_empty()) {
        let _ = write!(text, "{prefix}{role}: ");
        for tasks in tasks.chunk_by(|one, other| one.subtopology == other.subtopology) {
            let partitions: Vec<String> = tasks.iter().map(|task| task.partition.to_string()).collect();
            let _ = write!(text, "{}:[{}]; ", tasks[0].subtopology, partitions.join(","));
        }
    }
    text
}

async fn offsets(admin: &Admin, group: &StreamsGroupDescription, verbose: bool) -> Result<String, Error> {
    let partitions =
        group.members.iter().flat_map(|member| group.partitions_of(&member.assignment.active)).collect::<BTreeSet<_>>();
    let starts = list_offsets(admin, &partitions, OffsetSpec::Earliest).await?;
    let committed = admin.committed_offsets(&group.id).await?.into_iter().collect::<BTreeMap<_, _>>();
    let mut rows = Vec::new();
    for (partition, end) in list_offsets(admin, &partitions, OffsetSpec::Latest).await? {
        let committed = committed.get(&partition);
        let current = committed.map(|committed| committed.offset);
        rows.push(vec![
            group.id.clone(),
            partition.topic.to_string(),
            partition.partition.to_string(),
            number(current),
            number(committed.and_then(|committed| committed.leader_epoch)),
            end.to_string(),
            number(current.or(starts.get(&partition).copied()).map(|position| end - position)),
        ]);
    }
    let columns = [
        Column::new("GROUP", 15),
        Column::new("TOPIC", 15),
        Column::new("PARTITION", 10),
        Column::verbose("CURRENT-OFFSET", 15),
        Column::verbose("LEADER-EPOCH", 15),
        Column::verbose("LOG-END-OFFSET", 15),
        Column::new("OFFSET-LAG", if verbose { 15 } else { 0 }),
    ];
    Ok(table(&columns, &rows, verbose))
}

async fn list_offsets(
    admin: &Admin,
    partitions: &BTreeSet<TopicPartition>,
    spec: OffsetSpec,
) -> Result<BTreeMap<TopicPartition, i64>, Error> {
    let listed = admin.list_offsets(partitions.iter().map(|partition| (partition.clone(), spec)).collect()).await;
    listed.into_iter().map(|(partition, listed)| Ok((partition, listed?.offset.unwrap_or(0)))).collect()
}
