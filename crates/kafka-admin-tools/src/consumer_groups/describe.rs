//! `--describe`: offsets and lag, members, or states of groups.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use milena_cli::output::{Cell, column_width, escape, print, print_error};
use milena_client::admin::{CommittedOffset, GroupDescription, GroupMember, OffsetSpec, TopicPartition};
use milena_client::{Admin, CoordinatorKind};
use milena_kafka_tools::jopt_simple::Options;
use milena_kafka_tools::{JavaException, ToolError, java};
use milena_operations::cluster_state::offline_partitions;

/// Runs the action.
pub(crate) async fn run(admin: &Admin, options: &Options) -> Result<(), ToolError> {
    let ids = super::selected(admin, options).await?;
    let mut groups = Vec::new();
    for (_, group) in admin.describe_groups(&ids).await? {
        groups.push(group?);
    }
    groups.sort_by(|one, other| one.id.cmp(&other.id));
    let verbose = options.has("verbose");
    if options.has("members") {
        for group in &groups {
            // The header is printed even for a group without members.
            let _ = has_rows(group, group.members.len())?;
            print(&members(group, verbose));
        }
    } else if options.has("state") {
        for group in &groups {
            if has_rows(group, 1)? {
                let broker = admin.client().coordinator(CoordinatorKind::Group, &group.id).await?;
                print(&state(group, &format!("{}:{}  ({})", broker.host, broker.port, broker.id), verbose));
            }
        }
    } else {
        for (group, rows) in offsets_of(admin, &groups).await? {
            if has_rows(group, rows.len())? {
                print(&offsets(&group.id, &rows, verbose));
            }
        }
    }
    Ok(())
}

/// Prints a notice if the group is dead, empty or rebalancing. Returns whether there are rows to print.
fn has_rows(group: &GroupDescription, rows: usize) -> Result<bool, JavaException> {
    let id = escape(&group.id);
    match group.state.as_str() {
        "Dead" => {
            print(&format!("\nError: Consumer group '{id}' does not exist.\n"));
            return Ok(false);
        }
        "Empty" => print_error(&format!("\nConsumer group '{id}' has no active members.\n")),
        "PreparingRebalance" | "CompletingRebalance" | "Assigning" | "Reconciling" => {
            print_error(&format!("\nWarning: Consumer group '{id}' is rebalancing.\n"));
        }
        "Stable" => {}
        other => {
            let message = format!("Expected a valid consumer group state, but found '{other}'.");
            return Err(JavaException::new(java::KAFKA_EXCEPTION, message));
        }
    }
    Ok(rows > 0)
}

/// The offsets and the consumer of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Row {
    partition: Option<TopicPartition>,
    committed: Option<CommittedOffset>,
    end: Option<i64>,
    consumer: String,
    host: String,
    client: String,
}

impl Row {
    fn lag(&self) -> Option<i64> {
        Some(self.end? - self.committed.as_ref()?.offset)
    }
}

/// The rows of each group: assigned partitions, from the member with the most to the one with the fewest, then
/// unassigned ones.
async fn offsets_of<'g>(
    admin: &Admin,
    groups: &'g [GroupDescription],
) -> Result<Vec<(&'g GroupDescription, Vec<Row>)>, ToolError> {
    let mut described = Vec::new();
    for group in groups {
        let committed = admin.committed_offsets(&group.id).await?.into_iter().collect::<BTreeMap<_, _>>();
        let mut rows = Vec::new();
        let mut assigned = BTreeSet::new();
        let mut members: Vec<&GroupMember> =
            group.members.iter().filter(|member| !member.assignment.is_empty()).collect();
        members.sort_by_key(|member| std::cmp::Reverse(member.assignment.len()));
        let row = |partition: &TopicPartition, consumer: &str, host: &str, client: &str| Row {
            partition: Some(partition.clone()),
            committed: committed.get(partition).cloned(),
            end: None,
            consumer: consumer.to_owned(),
            host: host.to_owned(),
            client: client.to_owned(),
        };
        for member in members {
            let partitions = member.assignment.iter().collect::<BTreeSet<_>>();
            rows.extend(partitions.iter().map(|partition| row(partition, &member.id, &member.host, &member.client_id)));
            assigned.extend(partitions);
        }
        let unassigned = committed.keys().filter(|partition| !assigned.contains(partition));
        rows.extend(unassigned.map(|partition| row(partition, "-", "-", "-")));
        described.push((group, rows));
    }
    let partitions = described
        .iter()
        .flat_map(|(_, rows)| rows.iter().filter_map(|row| row.partition.clone()))
        .collect::<BTreeSet<_>>();
    let offline = offline_partitions(admin).await?;
    let requested = partitions.difference(&offline).map(|partition| (partition.clone(), OffsetSpec::Latest)).collect();
    let mut ends = BTreeMap::new();
    for (partition, found) in admin.list_offsets(requested).await {
        match found {
            Ok(listed) => drop(ends.insert(partition, listed.offset)),
            // The row is shown without a log end offset.
            Err(error) if error.code() == Some(milena_protocol::ErrorCode::LEADER_NOT_AVAILABLE) => {}
            Err(error) => return Err(error.into()),
        }
    }
    for row in described.iter_mut().flat_map(|(_, rows)| rows) {
        row.end = row.partition.as_ref().and_then(|partition| *ends.get(partition)?);
    }
    Ok(described)
}

/// The number, or a dash.
pub(crate) fn number<T: ToString>(number: Option<T>) -> String {
    number.map_or_else(|| "-".to_owned(), |number| number.to_string())
}

fn offsets(group: &str, rows: &[Row], verbose: bool) -> String {
    let topic = |row: &Row| row.partition.as_ref().map_or("-".to_owned(), |partition| partition.topic.to_string());
    let topics: Vec<String> = rows.iter().map(topic).collect();
    let group_width = column_width(15, [group]);
    let topic_width = column_width(15, topics.iter().map(String::as_str));
    let consumer_width = column_width(15, rows.iter().map(|row| row.consumer.as_str()));
    let host_width = column_width(15, rows.iter().map(|row| row.host.as_str()));
    let mut text = String::new();
    let mut line = |cells: [&str; 10]| {
        let [group, topic, partition, epoch, offset, end, lag, consumer, host, client] = cells.map(Cell);
        let epoch = if verbose { format!("{epoch:<15} ") } else { String::new() };
        let _ = write!(
            text,
            "\n{group:<group_width$} {topic:<topic_width$} {partition:<10} {epoch}{offset:<15} {end:<15} {lag:<15} \
             {consumer:<consumer_width$} {host:<host_width$} {client}"
        );
    };
    line([
        "GROUP",
        "TOPIC",
        "PARTITION",
        "LEADER-EPOCH",
        "CURRENT-OFFSET",
        "LOG-END-OFFSET",
        "LAG",
        "CONSUMER-ID",
        "HOST",
        "CLIENT-ID",
    ]);
    for (row, topic) in rows.iter().zip(&topics) {
        let committed = row.committed.as_ref();
        line([
            group,
            topic,
            &number(row.partition.as_ref().map(|partition| partition.partition)),
            &number(committed.and_then(|committed| committed.leader_epoch)),
            &number(committed.map(|committed| committed.offset)),
            &number(row.end),
            &number(row.lag()),
            &row.consumer,
            &row.host,
            &row.client,
        ]);
    }
    text.push('\n');
    text
}

fn members(group: &GroupDescription, verbose: bool) -> String {
    let all = &group.members;
    let instance = |member: &GroupMember| member.instance_id.clone().unwrap_or_default();
    let instances: Vec<String> = all.iter().map(instance).collect();
    let current: Vec<String> = all.iter().map(|member| assignment(&member.assignment)).collect();
    let target: Vec<String> =
        all.iter().map(|member| assignment(member.target.as_deref().unwrap_or_default())).collect();
    let with_instances = instances.iter().any(|instance| !instance.is_empty());
    let has = |upgraded: bool| all.iter().any(|member| member.upgraded == Some(upgraded));
    let migrating = has(true) && has(false);
    let group_width = column_width(15, [group.id.as_str()].into_iter().filter(|_| !all.is_empty()));
    let id_width = column_width(15, all.iter().map(|member| member.id.as_str()));
    let instance_width = column_width(17, instances.iter().map(String::as_str));
    let host_width = column_width(15, all.iter().map(|member| member.host.as_str()));
    let client_width = column_width(15, all.iter().map(|member| member.client_id.as_str()));
    let current_width = column_width(20, current.iter().map(String::as_str));
    let target_width = column_width(20, target.iter().map(String::as_str));
    let mut text = "\n".to_owned();
    let mut line = |cells: [&str; 11]| {
        let [id, member, instance, host, client, count, epoch, now, target_epoch, then, upgraded] = cells.map(Cell);
        let _ = write!(text, "{id:<group_width$} {member:<id_width$} ");
        if with_instances {
            let _ = write!(text, "{instance:<instance_width$} ");
        }
        let _ = write!(text, "{host:<host_width$} {client:<client_width$} {count:<15} ");
        if verbose {
            let _ = write!(text, "{epoch:<15} {now:<current_width$} {target_epoch:<15} {then:<target_width$}");
        }
        if verbose && migrating {
            let _ = write!(text, " {upgraded}");
        }
        text.push('\n');
    };
    line([
        "GROUP",
        "CONSUMER-ID",
        "GROUP-INSTANCE-ID",
        "HOST",
        "CLIENT-ID",
        "#PARTITIONS",
        "CURRENT-EPOCH",
        "CURRENT-ASSIGNMENT",
        "TARGET-EPOCH",
        "TARGET-ASSIGNMENT",
        "UPGRADED",
    ]);
    for (index, member) in all.iter().enumerate() {
        line([
            &group.id,
            &member.id,
            &instances[index],
            &member.host,
            &member.client_id,
            &member.assignment.len().to_string(),
            &number(member.epoch),
            &current[index],
            &number(group.assignment_epoch),
            &target[index],
            &number(member.upgraded),
        ]);
    }
    text
}

/// Formats partitions as `topic:0,1;other:2`.
pub(crate) fn assignment(partitions: &[TopicPartition]) -> String {
    let mut topics = BTreeMap::<&str, Vec<i32>>::new();
    for partition in partitions {
        topics.entry(&partition.topic).or_default().push(partition.partition);
    }
    if topics.is_empty() {
        return "-".to_owned();
    }
    let texts = topics.into_iter().map(|(topic, mut partitions)| {
        partitions.sort_unstable();
        let numbers: Vec<String> = partitions.iter().map(ToString::to_string).collect();
        format!("{topic}:{}", numbers.join(","))
    });
    let mut texts: Vec<String> = texts.collect();
    texts.sort();
    texts.join(";")
}

fn state(group: &GroupDescription, coordinator: &str, verbose: bool) -> String {
    let group_width = column_width(15, [group.id.as_str()]);
    let coordinator_width = column_width(25, [coordinator]);
    let mut text = String::new();
    let mut line = |cells: [&str; 7]| {
        let [id, coordinator, assignor, state, epoch, target, members] = cells.map(Cell);
        let _ = write!(text, "\n{id:<group_width$} {coordinator:<coordinator_width$} {assignor:<20} {state:<20} ");
        if verbose {
            let _ = write!(text, "{epoch:<15} {target:<25} ");
        }
        let _ = write!(text, "{members}");
    };
    line([
        "GROUP",
        "COORDINATOR (ID)",
        "ASSIGNMENT-STRATEGY",
        "STATE",
        "GROUP-EPOCH",
        "TARGET-ASSIGNMENT-EPOCH",
        "#MEMBERS",
    ]);
    line([
        &group.id,
        coordinator,
        if group.assignor.is_empty() { "-" } else { &group.assignor },
        &group.state,
        &number(group.epoch),
        &number(group.assignment_epoch),
        &group.members.len().to_string(),
    ]);
    text.push('\n');
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: &str) -> GroupMember {
        GroupMember {
            id: id.into(),
            instance_id: None,
            client_id: "c-classic".into(),
            host: "/127.0.0.1".into(),
            epoch: None,
            assignment: [2, 0, 1].map(|partition| TopicPartition::new("t-multi", partition)).into(),
            target: None,
            upgraded: None,
        }
    }

    fn group() -> GroupDescription {
        GroupDescription {
            id: "g-classic".into(),
            kind: "classic",
            protocol_type: "consumer".into(),
            state: "Stable".into(),
            assignor: "range".into(),
            epoch: None,
            assignment_epoch: None,
            members: vec![member("c-classic-7bd75990-74ce-4c60-a850-561c02041518")],
        }
    }

    const OFFSETS: &str = "
GROUP           TOPIC           PARTITION  LEADER-EPOCH    CURRENT-OFFSET  LOG-END-OFFSET  LAG             \
         CONSUMER-ID                                    HOST            CLIENT-ID
g-classic       t-multi         0          0               42              100             58              \
         c-classic-7bd75990-74ce-4c60-a850-561c02041518 /127.0.0.1      c-classic
g-classic       t-multi         1          -               -               100             -               \
         -                                              -               -
";

    #[test]
    fn offsets_are_aligned_in_columns() {
        let row = |partition, committed, consumer: &str, host: &str, client: &str| Row {
            partition: Some(TopicPartition::new("t-multi", partition)),
            committed,
            end: Some(100),
            consumer: consumer.into(),
            host: host.into(),
            client: client.into(),
        };
        let committed = CommittedOffset { leader_epoch: Some(0), ..CommittedOffset::at(42) };
        let member = member("c-classic-7bd75990-74ce-4c60-a850-561c02041518");
        let rows = [row(0, Some(committed), &member.id, &member.host, &member.client_id), row(1, None, "-", "-", "-")];
        assert_eq!(offsets("g-classic", &rows, true), OFFSETS);
        assert!(offsets("g-classic", &rows, false).contains("PARTITION  CURRENT-OFFSET  LOG-END-OFFSET"));
    }

    #[test]
    fn verbose_members_show_their_assignment() {
        let text = members(&group(), true);
        let line = text.lines().nth(2).unwrap();
        assert!(line.ends_with("c-classic       3               -               t-multi:0,1,2        -               -                   "), "{line}|");
        assert!(text.starts_with("\nGROUP           CONSUMER-ID  "), "{text}");
        let empty = GroupDescription { members: Vec::new(), ..group() };
        assert_eq!(
            members(&empty, false),
            format!(
                "\n{:<15} {:<15} {:<15} {:<15} {:<15} \n",
                "GROUP", "CONSUMER-ID", "HOST", "CLIENT-ID", "#PARTITIONS"
            )
        );
    }

    const STATE: &str = "
GROUP           COORDINATOR (ID)          ASSIGNMENT-STRATEGY  STATE                #MEMBERS
g-classic       127.0.0.1:29092  (1)      range                Stable               1
";

    #[test]
    fn the_state_table_shows_the_coordinator() {
        assert_eq!(state(&group(), "127.0.0.1:29092  (1)", false), STATE);
        assert!(state(&group(), "x", true).contains("GROUP-EPOCH     TARGET-ASSIGNMENT-EPOCH   #MEMBERS"));
    }

    #[test]
    fn names_that_clients_choose_are_escaped() {
        let name = "a\n\t\x1b";
        let member = GroupMember { client_id: name.into(), instance_id: Some(name.into()), ..member(name) };
        let group = GroupDescription { id: name.into(), assignor: name.into(), members: vec![member], ..group() };
        let (consumer, client) = (name.to_owned(), name.to_owned());
        let row = Row { partition: None, committed: None, end: None, consumer, host: "h".into(), client };
        let tables = [members(&group, true), state(&group, "c", true), offsets(name, &[row], true)];
        assert_eq!(tables.map(|table| table.matches(r"a\n\t\u001b").count()), [4, 2, 3]);
    }
}
