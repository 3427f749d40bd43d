//! The APIs that a broker forwards to the controller. Their version histories are with the controller's handlers.

use std::sync::Arc;

use milena_api::{Access, Api, Call, Handler, HandlerFuture, ListenerKind, OwnedRequest, RequestError, frame};
use milena_net::Outgoing;
use milena_protocol::messages;
use milena_protocol::{ApiKey, Message};

use crate::controller_channel::Response;
use crate::forwarder::{Forwarder, RequestKind};

macro_rules! forwarded {
    ($($key:ident, $versions:expr, $kind:ident, $response:ident;)*) => {$(
        pub(in crate::handlers) const $key: Api<Arc<Forwarder>> = Api::new(
            ApiKey::$key,
            $versions,
            ListenerKind::Broker,
            Access::Forwarded,
            Handler::Later(|request, forwarder| {
                forward(request, forwarder, RequestKind::$kind, |call, response| log_errors::<messages::$response>(call, response))
            }),
        );
    )*};
}

forwarded! {
    CREATE_TOPICS, 2..=7, Write, CreateTopicsResponse;
    DELETE_TOPICS, 1..=6, Write, DeleteTopicsResponse;
    CREATE_ACLS, 1..=3, Write, CreateAclsResponse;
    DELETE_ACLS, 1..=3, Write, DeleteAclsResponse;
    CREATE_PARTITIONS, 0..=3, Write, CreatePartitionsResponse;
    ELECT_LEADERS, 0..=2, Write, ElectLeadersResponse;
    ALTER_PARTITION_REASSIGNMENTS, 0..=1, Write, AlterPartitionReassignmentsResponse;
    LIST_PARTITION_REASSIGNMENTS, 0..=0, Read, ListPartitionReassignmentsResponse;
    ALTER_CLIENT_QUOTAS, 0..=1, Write, AlterClientQuotasResponse;
    ALTER_USER_SCRAM_CREDENTIALS, 0..=0, Write, AlterUserScramCredentialsResponse;
    DESCRIBE_QUORUM, 0..=2, Read, DescribeQuorumResponse;
    UPDATE_FEATURES, 0..=2, Write, UpdateFeaturesResponse;
    UNREGISTER_BROKER, 0..=0, Write, UnregisterBrokerResponse;
    ADD_RAFT_VOTER, 0..=1, Write, AddRaftVoterResponse;
    REMOVE_RAFT_VOTER, 0..=0, Write, RemoveRaftVoterResponse;
    UNREGISTER_CONTROLLER, 0..=0, Write, UnregisterControllerResponse;
}

/// Relays the controller's response, after `inspect` has seen it.
fn forward(
    request: OwnedRequest,
    forwarder: Arc<Forwarder>,
    kind: RequestKind,
    inspect: fn(&Call<'_>, &Response) -> Result<(), RequestError>,
) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let response = forwarder.forward(&call, kind).await.map_err(RequestError::Forwarding)?;
        inspect(&call, &response)?;
        frame(|out: &mut Outgoing| {
            out.bytes.extend_from_slice(response.frame());
            Ok(())
        })
    })
}

/// Passes the response's error codes to the request log, if that is enabled.
fn log_errors<'r, M: Message<'r>>(call: &Call<'_>, response: &'r Response) -> Result<(), RequestError> {
    if let Some(logged) = &call.header.logged {
        let response: M = response.decode().map_err(RequestError::Forwarding)?;
        logged.responded(|visit| response.for_each_error_code(visit));
    }
    Ok(())
}
