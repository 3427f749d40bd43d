//! `--describe`: start offsets and lag, members, or states of share groups.

use milena_cli::outage;
use milena_cli::output::{escape, print, print_error};
use milena_client::admin::{GroupDescription, GroupMember};
use milena_client::{Admin, CoordinatorKind, Error};
use milena_kafka_tools::ToolError;
use milena_kafka_tools::jopt_simple::Options;

use crate::consumer_groups::describe::{assignment, number};
use crate::group_tools::{self, Column};

const OFFSETS: &[Column] = &[
    Column::new("GROUP", 15),
    Column::new("TOPIC", 15),
    Column::new("PARTITION", 10),
    Column::verbose("LEADER-EPOCH", 13),
    Column::new("START-OFFSET", 13),
    Column::new("LAG", 0),
];

const MEMBERS: &[Column] = &[
    Column::new("GROUP", 15),
    Column::new("CONSUMER-ID", 15),
    Column::new("HOST", 15),
    Column::new("CLIENT-ID", 15),
    Column::new("#PARTITIONS", 12),
    Column::verbose("MEMBER-EPOCH", 13),
    Column::new("ASSIGNMENT", 0),
];

const STATE: &[Column] = &[
    Column::new("GROUP", 15),
    Column::new("COORDINATOR (ID)", 25),
    Column::new("STATE", 15),
    Column::verbose("GROUP-EPOCH", 12),
    Column::verbose("ASSIGNMENT-EPOCH", 17),
    Column::new("#MEMBERS", 0),
];

/// Runs the action.
pub(crate) async fn run(admin: &Admin, options: &Options) -> Result<(), ToolError> {
    let mut ids = group_tools::selected(admin, options, super::KIND).await?;
    ids.sort();
    let mut groups = Vec::new();
    for id in &ids {
        groups.push(admin.describe_share_group(id).await?);
    }
    for group in &groups {
        if group.state == "Empty" && (options.has("members") || options.has("state")) {
            print_error(&format!("\nShare group '{}' has no active members.\n", escape(&group.id)));
        }
        let (columns, rows) = if options.has("members") {
            (MEMBERS, members(group))
        } else if options.has("state") {
            (STATE, vec![state(admin, group).await?])
        } else {
            (OFFSETS, offsets(admin, &group.id).await?)
        };
        if !rows.is_empty() {
            print(&format!("\n{}", group_tools::table(columns, &rows, options.has("verbose"))));
        } else if !options.has("members") {
            print(&format!("\nShare group '{}' has no offset information.\n", escape(&group.id)));
        }
    }
    Ok(())
}

async fn offsets(admin: &Admin, group: &str) -> Result<Vec<Vec<String>>, Error> {
    let offsets = admin.available_share_offsets(group).await?;
    outage::warn_of_partial_lag(group, offsets.iter().filter(|(_, it)| it.is_none()).map(|(name, _)| name).collect());
    let rows = offsets.into_iter().filter_map(|(partition, offset)| {
        let offset = offset?;
        Some(vec![
            group.to_owned(),
            partition.topic.to_string(),
            partition.partition.to_string(),
            number(offset.start_offset.and(offset.leader_epoch)),
            number(offset.start_offset),
            number(offset.start_offset.and(offset.lag)),
        ])
    });
    Ok(rows.collect())
}

fn members(group: &GroupDescription) -> Vec<Vec<String>> {
    let row = |member: &GroupMember| {
        vec![
            group.id.clone(),
            member.id.clone(),
            member.host.clone(),
            member.client_id.clone(),
            member.assignment.len().to_string(),
            number(member.epoch),
            if member.assignment.is_empty() { String::new() } else { assignment(&member.assignment) },
        ]
    };
    let mut rows: Vec<_> = group.members.iter().map(row).collect();
    rows.sort_unstable();
    rows
}

async fn state(admin: &Admin, group: &GroupDescription) -> Result<Vec<String>, Error> {
    let broker = admin.client().coordinator(CoordinatorKind::Group, &group.id).await?;
    Ok(vec![
        group.id.clone(),
        format!("{}:{}  ({})", broker.host, broker.port, broker.id),
        group.state.clone(),
        number(group.epoch),
        number(group.assignment_epoch),
        group.members.len().to_string(),
    ])
}
