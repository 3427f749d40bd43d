//! Sends Raft requests, over one connection per address, and logs when no leader can be fetched from.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use milena_config::BrokerConfig;
use milena_protocol::framing::decode_response_header;
use milena_protocol::messages::RequestHeader;
use milena_protocol::{ApiKey, ErrorCode, Message, Writer, request_header_version};
use milena_quorum::MetadataLog;
use milena_raft::{Address, Request, Response, Voter, wire};
use milena_rpc::{ExpectedNode, Peer, RpcError};
use milena_runtime::Env;
use tokio::task::JoinSet;

use super::traffic::Traffic;

/// Limit on the connections without a request in flight. It is reached only if controllers keep changing addresses.
const MAX_IDLE_CONNECTIONS: usize = 64;

const NOT_A_CONTROLLER: &str = ", so it seems to be a broker, not a controller (check \
                                controller.quorum.bootstrap.servers or controller.quorum.voters)";

/// The end of one request.
pub(super) struct Outcome {
    pub(super) address: Address,
    key: ApiKey,
    /// The response's version and frame.
    result: Result<(i16, Bytes), RpcError>,
}

impl Outcome {
    /// Whether there is a response, if only one that rejects the request's version.
    pub(super) fn has_response(&self) -> bool {
        matches!(self.result, Ok(_) | Err(RpcError::UnsupportedVersion { .. }))
    }

    /// Whether this is a fetch without a response.
    pub(super) fn is_lost_fetch(&self) -> bool {
        self.key == ApiKey::FETCH && self.result.is_err()
    }
}

pub(super) struct Network {
    env: Env,
    traffic: Arc<Traffic>,
    client_id: String,
    cluster_id: String,
    request_timeout: Duration,
    fetch_timeout: Duration,
    next_correlation_id: i32,
    idle: BTreeMap<Address, Peer>,
    in_flight: JoinSet<(Peer, Outcome)>,
    /// When this replica last started, led or fetched; `None` once the outage since then has been logged.
    last_contact: Option<Duration>,
}

impl Network {
    pub(super) fn new(env: &Env, config: &BrokerConfig, cluster_id: &str, traffic: Arc<Traffic>) -> Self {
        Self {
            env: env.clone(),
            traffic,
            client_id: format!("raft-client-{}", config.node_id()),
            cluster_id: cluster_id.to_owned(),
            request_timeout: config.controller_quorum_request_timeout(),
            fetch_timeout: config.controller_quorum_fetch_timeout(),
            next_correlation_id: 0,
            idle: BTreeMap::new(),
            in_flight: JoinSet::new(),
            last_contact: Some(env.monotonic()),
        }
    }

    pub(super) fn request_timeout(&self) -> Duration {
        self.request_timeout
    }

    fn new_peer(&self) -> Peer {
        Peer::new(self.env.controller_connector(), self.client_id.clone(), self.request_timeout)
    }

    fn header(&mut self, key: ApiKey) -> RequestHeader<'static> {
        self.next_correlation_id = self.next_correlation_id.checked_add(1).unwrap_or(1);
        RequestHeader {
            request_api_key: key.0,
            request_api_version: 0,
            correlation_id: self.next_correlation_id,
            client_id: Some(self.client_id.clone().into()),
        }
    }

    /// Sends a request that is not the Raft engine's, and returns the response's body. It has a connection of its own,
    /// because its response may wait for this replica's next fetch.
    pub(super) fn call(
        &mut self,
        address: Address,
        milena_controller::Request { key, version, body, .. }: milena_controller::Request,
        log: &MetadataLog,
    ) -> impl Future<Output = Result<Vec<u8>, RpcError>> + use<> {
        let (mut peer, header) = (self.new_peer(), self.header(key));
        peer.set_expected_node(expected_node(&address, log));
        let Address { host, port } = address;
        async move {
            peer.connect(&host, port).await?.highest(key, &(version..=version))?;
            let frame = [&begin_frame(header, version)?.into_bytes()[..], &body].concat();
            let response = peer.call_frame(&host, port, frame).await?;
            let (_, body) = decode_response_header(&response, key, version)
                .map_err(|source| RpcError::Decode { message: "a response header", source })?;
            Ok(response[response.len() - body.remaining()..].to_vec())
        }
    }

    pub(super) fn send(&mut self, address: Address, request: Request, log: &MetadataLog) {
        let mut peer = self.idle.remove(&address).unwrap_or_else(|| self.new_peer());
        peer.set_expected_node(expected_node(&address, log));
        let header = self.header(request.key());
        let cluster_id = self.cluster_id.clone();
        let traffic = Arc::clone(&self.traffic);
        self.in_flight.spawn_local(async move {
            let result = call(&mut peer, &address, header, &request, &cluster_id, &traffic).await;
            (peer, Outcome { address, key: request.key(), result })
        });
    }

    /// Waits for a request to end. Returns `None` if none is in flight.
    pub(super) async fn next(&mut self) -> Option<Outcome> {
        let (peer, outcome) = self.in_flight.join_next().await?.expect("a request's task does not panic");
        if self.idle.len() >= MAX_IDLE_CONNECTIONS {
            self.idle.clear();
        }
        self.idle.insert(outcome.address.clone(), peer);
        Some(outcome)
    }

    /// The response and its payload. A request without a valid response gets an error code.
    pub(super) fn decode<'a>(&mut self, outcome: &'a Outcome, log: &MetadataLog) -> (Response, &'a [u8]) {
        let Outcome { address, key, result } = outcome;
        let decoded = result.as_ref().map_err(RpcError::clone).and_then(|(version, frame)| {
            let decoded = decode_response_header(frame, *key, *version)
                .and_then(|(_, mut body)| wire::decode_response(*key, *version, &mut body));
            decoded.map_err(|source| RpcError::Decode { message: "a Raft response", source })
        });
        if let Some(peer) = self.idle.get_mut(address) {
            peer.note_outcome(decoded.as_ref().is_ok_and(|(response, _)| response.result.is_ok()));
        }
        let is_fetch = [ApiKey::FETCH, ApiKey::FETCH_SNAPSHOT].contains(key);
        match &decoded {
            _ if log.engine().is_leader() => self.on_contact(),
            Ok((Response { result: Ok(_), .. }, _)) if is_fetch => self.on_contact(),
            // A response with a later epoch leads somewhere.
            Ok((Response { leader, result: Err(code) }, _)) if is_fetch && leader.epoch <= log.epoch() => {
                // Every controller knows the metadata topic, and no broker listener serves it.
                let hint = if *code == ErrorCode::UNKNOWN_TOPIC_ID { NOT_A_CONTROLLER } else { "" };
                self.on_failure(log, format_args!("{address} returned {}{hint}", code.name()));
            }
            Err(error) if is_fetch => self.on_failure(log, format_args!("{error}")),
            _ => {}
        }
        decoded.unwrap_or_else(|error| {
            let code = match error {
                RpcError::UnsupportedVersion { .. } => ErrorCode::UNSUPPORTED_VERSION,
                RpcError::Connect { source, .. } if source.kind() == ErrorKind::ConnectionRefused => {
                    ErrorCode::BROKER_NOT_AVAILABLE
                }
                _ => ErrorCode::NETWORK_EXCEPTION,
            };
            (Response::failure(code), &[][..])
        })
    }

    fn on_contact(&mut self) {
        if self.last_contact.replace(self.env.monotonic()).is_none() {
            tracing::info!("the controller quorum is reachable again");
        }
    }

    fn on_failure(&mut self, log: &MetadataLog, reason: std::fmt::Arguments<'_>) {
        if self.last_contact.take_if(|last| self.env.monotonic() >= *last + self.fetch_timeout).is_some() {
            let known = log.engine().known_controllers(log.view());
            let known = known.iter().map(Address::to_string).collect::<Vec<_>>().join(", ");
            tracing::warn!("cannot fetch metadata from the controller quorum at {known}: {reason}; retrying");
        }
    }
}

/// The only voter with this address. A fresh address is not checked: this replica's voters may be outdated, and Raft's
/// own requests must reach a controller of another cluster, so that both sides can report it.
fn expected_node(address: &Address, log: &MetadataLog) -> Option<ExpectedNode> {
    let is_there = |voter: &&Voter| voter.endpoints.iter().any(|it| it.host == address.host && it.port == address.port);
    let mut voters = log.voters().iter().filter(is_there);
    let voter = voters.next().filter(|_| voters.next().is_none())?;
    Some(ExpectedNode::IfRemembered(voter.key.id.0))
}

async fn call(
    peer: &mut Peer,
    Address { host, port }: &Address,
    header: RequestHeader<'_>,
    request: &Request,
    cluster_id: &str,
    traffic: &Traffic,
) -> Result<(i16, Bytes), RpcError> {
    let version = peer.connect(host, *port).await?.highest(request.key(), &wire::versions(request))?;
    let mut frame = begin_frame(header, version)?;
    wire::encode_request(&mut frame, request, version, cluster_id)?;
    let frame = frame.into_bytes();
    traffic.requests.add(&frame);
    let response = peer.call_frame(host, *port, frame).await?;
    traffic.responses.add(&response);
    Ok((version, response))
}

fn begin_frame(header: RequestHeader<'_>, version: i16) -> Result<Writer, RpcError> {
    let header_version = request_header_version(ApiKey(header.request_api_key), version).expect("the version exists");
    let mut frame = Writer::new();
    RequestHeader { request_api_version: version, ..header }.encode(&mut frame, header_version)?;
    Ok(frame)
}
