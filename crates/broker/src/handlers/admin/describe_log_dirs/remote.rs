//! Milena's reports on tiered storage. Like the sizes of logs, they need Describe on the cluster. A probe writes to the
//! store and also needs Alter on the cluster, and a verification reads records and also needs Read on the topic.

use std::sync::Arc;

use milena_acl::{Caller, Operation};
use milena_api::{OwnedRequest, RequestError, frame};
use milena_net::Outgoing;
use milena_protocol::ErrorCode;
use milena_protocol::messages::describe_log_dirs_request::RemoteQuery;
use milena_protocol::messages::describe_log_dirs_response::DescribeLogDirsResponse;
use milena_remote::manager::RemoteLogManager;
use milena_remote::report::{Failure, Report, list, probe, verify, with_problem};
use milena_remote::segment::TopicIdPartition;
use milena_replica::replicas::Replicas;

pub(super) async fn serve(
    request: OwnedRequest,
    query: RemoteQuery<'static>,
    replicas: Arc<Replicas>,
    remote: Arc<RemoteLogManager>,
) -> Result<Outgoing, RequestError> {
    let call = request.call();
    let (code, remote) = match report(&query, &call.session.caller, &replicas, &remote).await {
        Ok(report) => (ErrorCode::NONE, Some(report)),
        Err(Failure(code, cause)) => (code, cause.map(with_problem)),
    };
    frame(|out| call.respond(out, &DescribeLogDirsResponse { error_code: code.0, remote, ..Default::default() }))
}

async fn report(
    query: &RemoteQuery<'_>,
    caller: &Caller,
    replicas: &Replicas,
    remote: &RemoteLogManager,
) -> Result<Report, Failure> {
    if query.probe {
        caller.cluster(Operation::Alter)?;
        return Ok(probe(remote).await);
    }

    // Without a segment id, the query lists the partition's segments. With one, it verifies that segment.
    let lists = query.segment_id.is_zero();
    caller.topic(if lists { Operation::Describe } else { Operation::Read }, &query.topic)?;

    let partition = replicas.topics().by_name(&query.topic).and_then(|topic| topic.partition(query.partition)).cloned();
    let partition = partition.filter(|it| it.is_leader()).ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
    let at =
        TopicIdPartition { topic_id: partition.topic.id, partition: partition.index, topic: (*query.topic).into() };
    if lists { Ok(list(&partition, &at, remote)?) } else { verify(query, &at, remote).await }
}
