//! The APIs that a broker forwards to the controller. Their version histories are with the controller's handlers.

use std::sync::Arc;

use milena_api::{Access, Api, Call, Handler, HandlerFuture, ListenerKind, OwnedRequest, RequestError, frame};
use milena_config::alter::Operation;
use milena_metadata::ConfigResourceType;
use milena_net::Outgoing;
use milena_protocol::messages::{self, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse};
use milena_protocol::{ApiKey, Message};

use crate::controller_channel::Response;
use crate::forwarder::Forwarder;
use crate::log_levels;

macro_rules! forwarded {
    ($($key:ident, $versions:expr, $response:ident;)*) => {$(
        pub(in crate::handlers) const $key: Api<Arc<Forwarder>> = Api::new(
            ApiKey::$key,
            $versions,
            ListenerKind::Broker,
            Access::Forwarded,
            Handler::Later(|request, forwarder| {
                forward(request, forwarder, |call, response| log_errors::<messages::$response>(call, response))
            }),
        );
    )*};
}

forwarded! {
    CREATE_TOPICS, 2..=7, CreateTopicsResponse;
    DELETE_TOPICS, 1..=6, DeleteTopicsResponse;
    ALTER_CONFIGS, 0..=2, AlterConfigsResponse;
    CREATE_PARTITIONS, 0..=3, CreatePartitionsResponse;
    ELECT_LEADERS, 0..=2, ElectLeadersResponse;
    ALTER_PARTITION_REASSIGNMENTS, 0..=1, AlterPartitionReassignmentsResponse;
    LIST_PARTITION_REASSIGNMENTS, 0..=0, ListPartitionReassignmentsResponse;
    DESCRIBE_QUORUM, 0..=2, DescribeQuorumResponse;
    UPDATE_FEATURES, 0..=2, UpdateFeaturesResponse;
    UNREGISTER_BROKER, 0..=0, UnregisterBrokerResponse;
    ADD_RAFT_VOTER, 0..=1, AddRaftVoterResponse;
    REMOVE_RAFT_VOTER, 0..=0, RemoveRaftVoterResponse;
    UNREGISTER_CONTROLLER, 0..=0, UnregisterControllerResponse;
}

/// Also changes this broker's log levels.
pub(in crate::handlers) const INCREMENTAL_ALTER_CONFIGS: Api<Arc<Forwarder>> = Api::new(
    ApiKey::INCREMENTAL_ALTER_CONFIGS,
    0..=1,
    ListenerKind::Broker,
    Access::Forwarded,
    Handler::Later(|request, forwarder| forward(request, forwarder, alter_log_levels)),
);

/// Relays the controller's response, after `inspect` has seen it.
fn forward(
    request: OwnedRequest,
    forwarder: Arc<Forwarder>,
    inspect: fn(&Call<'_>, &Response) -> Result<(), RequestError>,
) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let response = forwarder.forward(&call).await.map_err(RequestError::Forwarding)?;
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

/// Applies the accepted changes of loggers. They have no metadata records and last until the process ends.
fn alter_log_levels(call: &Call<'_>, response: &Response) -> Result<(), RequestError> {
    log_errors::<IncrementalAlterConfigsResponse<'_>>(call, response)?;
    let request: IncrementalAlterConfigsRequest<'_> = call.request()?;
    let response: IncrementalAlterConfigsResponse<'_> = response.decode().map_err(RequestError::Forwarding)?;
    for (resource, outcome) in request.resources.iter().zip(&response.responses).filter(|_| !request.validate_only) {
        if resource.resource_type == ConfigResourceType::BROKER_LOGGER.0 && outcome.error_code == 0 {
            log_levels::alter(resource.configs.iter().map(|config| {
                let is_set = Operation::from_code(config.config_operation) == Some(Operation::Set);
                (&*config.name, config.value.as_deref().filter(|_| is_set))
            }));
        }
    }
    Ok(())
}
