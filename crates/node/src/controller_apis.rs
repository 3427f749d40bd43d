//! The controller listener's registry, and the transport with which this node's broker reaches it.

mod api_versions;
mod configs;
mod describe_cluster;
mod guarded;
mod listener;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use milena_api::{
    Access, Api, ApiSpec, Cost, Dispatch, FromServices, Handler, HandlerFuture, ListenerKind, Operation, OwnedRequest,
    Policies, Pools, Principal, RequestError, Route, Session, frame,
};
use milena_broker::shared::{
    controller_security_routes, describe_acls, describe_tokens, describe_user_scram_credentials, reject_token_change,
};
use milena_broker::{ControllerTransport, TransportFuture};
use milena_config::BrokerConfig;
use milena_controller::authorizes_resources;
use milena_net::{Outgoing, Peer};
use milena_protocol::messages::{self, DefaultPrincipalData, EnvelopeRequest, EnvelopeResponse};
use milena_protocol::{ApiKey, DecodeError, ErrorCode, Message, Reader, api_info, framing};
use milena_raft::{Address, RaftConfig, wire};
use milena_runtime::Env;
use milena_types::BrokerId;

use crate::controller::{ControllerError, ControllerHandle, HeartbeatConnections, top_level_error};
use crate::quorum::{Leader, LeaderHandle, Quorum, note_top_level_error};
use guarded::GuardedController;
pub(crate) use listener::ControllerListener;

const ALTER: Access = Access::Cluster(Operation::Alter);
const DESCRIBE: Access = Access::Cluster(Operation::Describe);
const CLUSTER_ACTION: Access = Access::Cluster(Operation::ClusterAction);

/// The APIs that the controller's thread serves, with their oldest and newest versions.
const APIS: &[(ApiKey, i16, i16, Access)] = &[
    (ApiKey::FETCH, 13, 18, CLUSTER_ACTION),
    (ApiKey::CREATE_TOPICS, 2, 7, Access::PerResource),
    (ApiKey::DELETE_TOPICS, 1, 6, Access::PerResource),
    (ApiKey::CREATE_ACLS, 1, 3, ALTER),
    (ApiKey::DELETE_ACLS, 1, 3, ALTER),
    (ApiKey::ALTER_CONFIGS, 0, 2, Access::PerResource),
    (ApiKey::CREATE_PARTITIONS, 0, 3, Access::PerResource),
    (ApiKey::CREATE_DELEGATION_TOKEN, 1, 3, Access::PerResource),
    (ApiKey::RENEW_DELEGATION_TOKEN, 1, 2, Access::PerResource),
    (ApiKey::EXPIRE_DELEGATION_TOKEN, 1, 2, Access::PerResource),
    (ApiKey::ELECT_LEADERS, 0, 2, ALTER),
    (ApiKey::INCREMENTAL_ALTER_CONFIGS, 0, 1, Access::PerResource),
    (ApiKey::ALTER_PARTITION_REASSIGNMENTS, 0, 1, ALTER),
    (ApiKey::LIST_PARTITION_REASSIGNMENTS, 0, 0, DESCRIBE),
    (ApiKey::ALTER_CLIENT_QUOTAS, 0, 1, Access::Cluster(Operation::AlterConfigs)),
    (ApiKey::ALTER_USER_SCRAM_CREDENTIALS, 0, 0, ALTER),
    (ApiKey::VOTE, 0, 2, CLUSTER_ACTION),
    (ApiKey::BEGIN_QUORUM_EPOCH, 0, 1, CLUSTER_ACTION),
    (ApiKey::END_QUORUM_EPOCH, 0, 1, CLUSTER_ACTION),
    (ApiKey::DESCRIBE_QUORUM, 0, 2, DESCRIBE),
    (ApiKey::ALTER_PARTITION, 2, 3, CLUSTER_ACTION),
    (ApiKey::UPDATE_FEATURES, 0, 2, ALTER),
    (ApiKey::FETCH_SNAPSHOT, 0, 1, CLUSTER_ACTION),
    (ApiKey::BROKER_REGISTRATION, 0, 4, CLUSTER_ACTION),
    (ApiKey::BROKER_HEARTBEAT, 0, 2, CLUSTER_ACTION),
    (ApiKey::UNREGISTER_BROKER, 0, 0, ALTER),
    (ApiKey::ALLOCATE_PRODUCER_IDS, 0, 0, CLUSTER_ACTION),
    (ApiKey::CONTROLLER_REGISTRATION, 0, 0, CLUSTER_ACTION),
    (ApiKey::ASSIGN_REPLICAS_TO_DIRS, 0, 0, CLUSTER_ACTION),
    (ApiKey::ADD_RAFT_VOTER, 0, 1, ALTER),
    (ApiKey::REMOVE_RAFT_VOTER, 0, 0, ALTER),
    (ApiKey::UPDATE_RAFT_VOTER, 0, 0, CLUSTER_ACTION),
    (ApiKey::UNREGISTER_CONTROLLER, 0, 0, ALTER),
];

// Either dispatch or the engine authorizes each of these APIs.
const _: () = {
    let mut apis = APIS;
    while let [(key, _, _, access), rest @ ..] = apis {
        assert!(matches!(access, Access::Cluster(_)) != authorizes_resources(*key), "an API has the wrong access rule");
        apis = rest;
    }
};

/// A client's request, forwarded by a broker (KIP-590).
const ENVELOPE: Api<Forwardable> =
    Api::new(ApiKey::ENVELOPE, 0..=0, ListenerKind::Controller, CLUSTER_ACTION, Cost::Admin, Handler::Later(envelope));

const DESCRIBE_USER_SCRAM_CREDENTIALS: Api<ControllerHandle> = Api::new(
    ApiKey::DESCRIBE_USER_SCRAM_CREDENTIALS,
    0..=0,
    ListenerKind::Controller,
    DESCRIBE,
    Cost::Admin,
    Handler::Now(|call, controller, out| describe_user_scram_credentials(call, &controller.committed().image, out)),
);

const DESCRIBE_ACLS: Api<ControllerApis> = Api::new(
    ApiKey::DESCRIBE_ACLS,
    1..=3,
    ListenerKind::Controller,
    DESCRIBE,
    Cost::Admin,
    Handler::Now(|call, apis, out| describe_acls(call, &apis.controller.committed().image, &apis.config, out)),
);

const DESCRIBE_DELEGATION_TOKEN: Api<GuardedController> = Api::per_resource(
    ApiKey::DESCRIBE_DELEGATION_TOKEN,
    1..=3,
    ListenerKind::Controller,
    Cost::Admin,
    Handler::Now(|call, controller, out| {
        describe_tokens(call, &controller.image(call), controller.static_config(), out)
    }),
);

/// The state of the handlers.
#[derive(Clone)]
pub(crate) struct ControllerApis {
    controller: ControllerHandle,
    leader: LeaderHandle,
    raft_config: Arc<RaftConfig>,
    policies: Arc<Policies>,
    node_id: BrokerId,
    cluster_id: Arc<str>,
    /// Without the dynamic settings.
    config: Arc<BrokerConfig>,
    pools: Pools,
    env: Env,
}

impl ControllerApis {
    pub(crate) fn new(quorum: &Quorum, config: &BrokerConfig, cluster_id: &str, env: &Env) -> Self {
        let (controller, leader, policies) = (quorum.controller(), quorum.leader(), quorum.policies());
        let (node_id, config) = (config.node_id(), Arc::new(config.clone()));
        Self {
            controller,
            leader,
            raft_config: Arc::clone(&quorum.raft_config),
            policies,
            node_id,
            cluster_id: cluster_id.into(),
            config,
            pools: Pools::new(env),
            env: env.clone(),
        }
    }

    fn dispatch(&self, routes: Vec<Route<Self>>) -> Dispatch {
        let fatal = self.env.fatal().clone();
        Dispatch::new(
            ListenerKind::Controller,
            routes,
            self,
            Arc::clone(&self.policies),
            false,
            self.pools.clone(),
            fatal,
        )
    }
}

/// All APIs of the controller listener.
fn routes() -> Vec<Route<ControllerApis>> {
    let direct = submitted().map(|route| match route.spec {
        ApiSpec {
            key: key @ (ApiKey::ALTER_CONFIGS | ApiKey::INCREMENTAL_ALTER_CONFIGS), versions, listener, ..
        } => Api::per_resource(key, versions, listener, Cost::Admin, Handler::Later(configs::alter)).route(),
        ApiSpec { key: key @ ApiKey::BEGIN_QUORUM_EPOCH, versions, listener, .. } => {
            Api::new(key, versions, listener, CLUSTER_ACTION, Cost::Size, Handler::Later(begin_quorum_epoch)).route()
        }
        _ => route,
    });
    let local = [
        ENVELOPE.route(),
        api_versions::API.route(),
        describe_cluster::API.route(),
        configs::DESCRIBE.route(),
        DESCRIBE_ACLS.route(),
        DESCRIBE_DELEGATION_TOKEN.route(),
        DESCRIBE_USER_SCRAM_CREDENTIALS.route(),
    ];
    direct.chain(local).chain(controller_security_routes()).collect()
}

/// The routes that pass a request to the controller's thread as it is.
fn submitted() -> impl Iterator<Item = Route<ControllerApis>> {
    APIS.iter().map(|&(key, min, max, access)| match access {
        Access::PerResource => {
            Api::per_resource(key, min..=max, ListenerKind::Controller, Cost::Size, Handler::Later(submit)).route()
        }
        _ => Api::new(key, min..=max, ListenerKind::Controller, access, Cost::Size, Handler::Later(submit)).route(),
    })
}

impl From<ControllerError> for RequestError {
    fn from(error: ControllerError) -> Self {
        match error {
            ControllerError::Decode(error) => Self::Malformed(error),
            ControllerError::Encode(error) => Self::Encode(error),
            ControllerError::Stopped => Self::Abandoned,
        }
    }
}

impl FromServices<ControllerApis> for ControllerApis {
    fn from_services(apis: &ControllerApis) -> Self {
        apis.clone()
    }
}

impl FromServices<ControllerApis> for ControllerHandle {
    fn from_services(apis: &ControllerApis) -> Self {
        apis.controller.clone()
    }
}

/// The APIs that an Envelope may carry.
#[derive(Clone)]
struct Forwardable(Arc<Dispatch>, Arc<Policies>);

impl FromServices<ControllerApis> for Forwardable {
    fn from_services(apis: &ControllerApis) -> Self {
        let routes = submitted().filter(|route| api_info(route.spec.key).is_some_and(|api| api.forwardable));
        Self(Arc::new(apis.dispatch(routes.collect())), Arc::clone(&apis.policies))
    }
}

fn submit(mut request: OwnedRequest, controller: GuardedController) -> HandlerFuture {
    Box::pin(async move {
        if let Some(rejection) = reject_token_change(&request.call())? {
            return Ok(rejection);
        }
        let sender = HeartbeatConnections::identify(&request.call());
        let body = request.take_body();
        let body = controller.request(&request.call(), body).await?;
        if let Some(sender) = sender.filter(|_| top_level_error(&body) == ErrorCode::NONE) {
            controller.connections().on_accepted(sender);
        }
        frame(|out| {
            note_top_level_error(request.call().header.key, &body, out);
            request.call().forward_response(out, &body)
        })
    })
}

/// Shows a new leader to this node's broker at once, and then submits the request like any other.
fn begin_quorum_epoch(request: OwnedRequest, (apis, controller): (ControllerApis, GuardedController)) -> HandlerFuture {
    let call = request.call();
    let decoded = wire::decode_request(call.header.key, call.header.version, call.body, &apis.cluster_id);
    if let Ok(Ok(milena_raft::Request::BeginQuorumEpoch(begin))) = decoded
        && begin.leader_id != apis.node_id
        && let Some(Address { host, port }) = apis.raft_config.address(&begin.endpoints)
    {
        apis.leader.announce(Leader { id: begin.leader_id, epoch: begin.epoch, host, port });
    }
    submit(request, controller)
}

fn envelope(request: OwnedRequest, Forwardable(forwardable, policies): Forwardable) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let (header, envelope) = (call.header.detached(), call.request::<EnvelopeRequest<'_>>()?);
        let start = envelope.request_data.first().and_then(|first| call.body.element_offset(first)).unwrap_or(0);
        let (inner, client) =
            (start..start + envelope.request_data.len(), client_session(&envelope, &call.session.peer, &policies));
        let handle = async {
            let request = request.unwrap_envelope(inner, client?)?;
            let header = request.call().header.detached();
            let response = without_prefix(forwardable.call(request).await?);
            Ok((!is_from_standby(header.key, header.version, &response).unwrap_or(false)).then_some(response))
        };
        let response = handle.await;
        let error = match &response {
            Ok(Some(_)) => ErrorCode::NONE,
            // A broker looks only at this code to decide whether to try the next controller.
            Ok(None) | Err(RequestError::Abandoned | RequestError::AclsNotLoaded) => ErrorCode::NOT_CONTROLLER,
            Err(RequestError::Malformed(_) | RequestError::Unsupported { .. }) => ErrorCode::INVALID_REQUEST,
            Err(RequestError::Denied(_) | RequestError::Unauthenticated(_)) => ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
            Err(_) => ErrorCode::UNKNOWN_SERVER_ERROR,
        };
        let response = EnvelopeResponse { response_data: response.ok().flatten().map(Into::into), error_code: error.0 };
        frame(|out| milena_api::write_response(&header, out, &response).map(drop))
    })
}

/// Whether a response frame says that this controller is not the active one. The quorum's current leader cannot tell:
/// it may not be active yet, and it may have changed since the request succeeded.
fn is_from_standby(key: ApiKey, version: i16, frame: &[u8]) -> Result<bool, DecodeError> {
    const CODES: [i16; 2] = [ErrorCode::NOT_CONTROLLER.0, ErrorCode::NOT_LEADER_OR_FOLLOWER.0];
    let (_, mut body) = framing::decode_response_header(frame, key, version)?;
    let mut found = false;
    let mut visit = |code| found |= CODES.contains(&code);
    macro_rules! visit {
        ($($response:ident)*) => {$(
            if messages::$response::API_KEY == Some(key.0) {
                messages::$response::decode(&mut body, version)?.for_each_error_code(&mut visit);
            }
        )*};
    }
    visit! {
        CreateTopicsResponse DeleteTopicsResponse AlterConfigsResponse CreatePartitionsResponse ElectLeadersResponse
        AlterPartitionReassignmentsResponse ListPartitionReassignmentsResponse
        AlterClientQuotasResponse AlterUserScramCredentialsResponse DescribeQuorumResponse UpdateFeaturesResponse
        UnregisterBrokerResponse AllocateProducerIdsResponse AddRaftVoterResponse RemoveRaftVoterResponse
        UnregisterControllerResponse CreateAclsResponse DeleteAclsResponse CreateDelegationTokenResponse
        RenewDelegationTokenResponse ExpireDelegationTokenResponse IncrementalAlterConfigsResponse
    }
    Ok(found)
}

/// The session of the client that sent the enveloped request.
fn client_session(
    envelope: &EnvelopeRequest<'_>,
    broker: &Peer,
    policies: &Policies,
) -> Result<Arc<Session>, DecodeError> {
    let decode = |bytes| framing::decode_prefixed::<DefaultPrincipalData<'_>>(&mut Reader::new(bytes));
    let principal = envelope.request_principal.as_deref().map(decode).transpose()?;
    let principal = principal.map(|(data, _)| Principal {
        kind: data.r#type.into_owned().into(),
        name: data.name.into_owned().into(),
        is_token: data.token_authenticated,
    });
    let address = &*envelope.client_host_address;
    let ip =
        <[u8; 4]>::try_from(address).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(address).map(IpAddr::from));
    let remote = ip.map_or(broker.remote, |ip| SocketAddr::new(ip, 0));
    Ok(Arc::new(policies.session(Peer { remote, ..broker.clone() }, principal)))
}

/// A response frame without the space for its size.
fn without_prefix(mut out: Outgoing) -> Vec<u8> {
    out.bytes.drain(..size_of::<i32>());
    std::mem::take(&mut out.bytes)
}

/// Hands a broker's requests to the controller in the same process.
pub(crate) struct InProcess {
    dispatch: Dispatch,
    session: Arc<Session>,
}

impl InProcess {
    pub(crate) fn new(apis: &ControllerApis) -> Self {
        let dispatch = apis.dispatch(routes());
        // The node needs no ACLs to talk to itself. An Envelope is still decided for the client in it.
        Self { dispatch, session: Arc::new(Session::new(Session::default().peer, Some(Principal::ANONYMOUS), None)) }
    }
}

impl ControllerTransport for InProcess {
    fn send(&self, frame: Vec<u8>) -> TransportFuture<'_> {
        Box::pin(async move {
            let response =
                async { self.dispatch.call(OwnedRequest::from_frame(frame, Arc::clone(&self.session))?).await };
            // Over a socket, each of these errors closes the connection.
            response.await.map(without_prefix).map_err(|_| ErrorCode::NETWORK_EXCEPTION)
        })
    }
}

#[cfg(test)]
mod tests {
    use milena_protocol::Writer;

    use super::*;

    #[test]
    fn only_the_errors_of_a_standby_make_a_broker_try_the_next_controller() {
        for (code, expected) in [(0, false), (6, true), (41, true), (42, false)] {
            let (response, mut frame) =
                (messages::RemoveRaftVoterResponse { error_code: code, ..Default::default() }, Writer::new());
            framing::encode_response(&mut frame, 0, 0, &response).unwrap();
            assert_eq!(is_from_standby(ApiKey::REMOVE_RAFT_VOTER, 0, &frame.into_bytes()[4..]), Ok(expected));
        }
    }

    #[test]
    fn the_registry_agrees_with_the_schemas_and_covers_what_brokers_forward() {
        for &(key, min, max, access) in APIS {
            let info = api_info(key).unwrap();
            assert!(info.on_controller && info.min <= min && max <= info.max, "{key}");
            assert!(access != CLUSTER_ACTION || !info.on_broker || key == ApiKey::FETCH, "{key}");
        }
        let forwarded: Vec<_> =
            milena_broker::apis().into_iter().filter(|api| api.access == Access::Forwarded).collect();
        assert!(!forwarded.is_empty());
        for api in forwarded {
            assert!(
                APIS.iter().any(|&(key, min, max, _)| key == api.key && (min..=max) == api.versions),
                "{}",
                api.key
            );
        }
    }
}
