//! Checks that an application is stopped.

use milena_cli::output::{escape, print};
use milena_client::admin::{GroupDescription, GroupMember, MemberName};
use milena_client::{Admin, CoordinatorKind, Error, Target, TopicPartition, check};
use milena_kafka_tools::jopt_simple::Options;
use milena_kafka_tools::{JavaException, ToolError};
use milena_protocol::ErrorCode;
use milena_protocol::messages::StreamsGroupHeartbeatRequest;

/// The member epoch of a heartbeat that leaves the group.
const LEAVE_EPOCH: i32 = -1;

/// Fails if the group has members, or removes them with `--force`.
pub(super) async fn ensure_none(admin: &Admin, options: &Options, id: &str) -> Result<(), ToolError> {
    let group = match admin.describe_any_group(id).await {
        Ok(group) if !group.members.is_empty() => group,
        Err(error) if error.code() != Some(ErrorCode::GROUP_ID_NOT_FOUND) => return Err(error.into()),
        _ => return Ok(()),
    };
    if !options.has("force") {
        let members = group.members.iter().map(describe).collect::<Vec<_>>().join(", ");
        let message = format!(
            "Consumer group '{id}' is still active and has following members: [{members}]. Make sure to stop all running \
             application instances before running the reset tool. You can use option '--force' to remove active members \
             from the group."
        );
        return Err(JavaException::new("java.lang.IllegalStateException", message).into());
    }
    print(&format!("Force deleting all active members in the group: {}\n", escape(id)));
    if !options.has("dry-run") {
        for member in &group.members {
            remove(admin, &group, member).await?;
        }
    }
    Ok(())
}

async fn remove(admin: &Admin, group: &GroupDescription, member: &GroupMember) -> Result<(), Error> {
    if group.kind != "streams" {
        let name = member.instance_id.clone().map_or_else(|| MemberName::Id(member.id.clone()), MemberName::Instance);
        return admin.remove_member(&group.id, &name).await;
    }
    // LeaveGroup does not apply to Streams groups.
    let request = StreamsGroupHeartbeatRequest {
        group_id: group.id.as_str().into(),
        member_id: member.id.as_str().into(),
        member_epoch: LEAVE_EPOCH,
        ..Default::default()
    };
    let call = admin.client().call(Target::Coordinator(CoordinatorKind::Group, &group.id), &request);
    call.read(|response| check(response.error_code, response.error_message.as_deref())).await
}

/// A member as the Java admin client prints it.
fn describe(member: &GroupMember) -> String {
    let assignment = |partitions: &[TopicPartition]| {
        format!("(topicPartitions={})", partitions.iter().map(ToString::to_string).collect::<Vec<_>>().join(","))
    };
    format!(
        "(memberId={}, groupInstanceId={}, rackId=null, clientId={}, host={}, assignment={}, targetAssignment=Optional{}, \
         memberEpoch={}, upgraded={})",
        member.id,
        member.instance_id.as_deref().unwrap_or("null"),
        member.client_id,
        member.host,
        assignment(&member.assignment),
        member.target.as_deref().map_or(".empty".to_owned(), |target| format!("[{}]", assignment(target))),
        member.epoch.map_or("null".to_owned(), |epoch| epoch.to_string()),
        member.upgraded.map_or("null".to_owned(), |upgraded| upgraded.to_string()),
    )
}
