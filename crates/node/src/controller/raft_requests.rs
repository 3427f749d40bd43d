//! The Raft requests of other replicas that wait for their responses.

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_controller::Request;
use milena_protocol::ApiKey;
use milena_quorum::MetadataLog;
use milena_raft::{Address, RequestId, wire};
use milena_types::BrokerId;

use super::driver::{Responder, Response};

/// The Raft engine bounds their number.
#[derive(Default)]
pub(super) struct RaftRequests {
    next_id: u64,
    waiting: BTreeMap<RequestId, Waiting>,
}

struct Waiting {
    key: ApiKey,
    version: i16,
    listener: Option<Arc<str>>,
    responder: Responder,
}

impl RaftRequests {
    /// Decodes a request and keeps its responder. Responds at once if it is malformed or not for this quorum.
    pub(super) fn accept(
        &mut self,
        Request { key, version, body, sender }: &Request,
        responder: Responder,
        cluster_id: &str,
    ) -> Option<(RequestId, milena_raft::Request)> {
        let response = match wire::decode_request(*key, *version, body, cluster_id) {
            Ok(Ok(request)) => {
                self.next_id += 1;
                let waiting = Waiting { key: *key, version: *version, listener: sender.listener.clone(), responder };
                self.waiting.insert(RequestId(self.next_id), waiting);
                return Some((RequestId(self.next_id), request));
            }
            Ok(Err(code)) => wire::encode_rejection(*key, *version, code).map_err(Into::into),
            Err(error) => Err(error.into()),
        };
        // The caller's connection may have closed.
        let _ = responder.send(response);
        None
    }

    /// Encodes the response to a request, unless its connection has closed.
    pub(super) fn complete(
        &mut self,
        id: RequestId,
        mut response: milena_raft::Response,
        payload: &[u8],
        log: &MetadataLog,
    ) -> Option<(Responder, Response)> {
        let Waiting { key, version, listener, responder } =
            self.waiting.remove(&id).filter(|it| !it.responder.is_closed())?;
        if let Some(listener) = listener.filter(|name| !name.eq_ignore_ascii_case(&log.options().raft.listener_name)) {
            let leader = &mut response.leader;
            leader.address = leader.id.and_then(|id| address_of(id, &listener, log));
            leader.id = leader.id.filter(|_| leader.address.is_some());
        }
        Some((responder, wire::encode_response(key, version, &response, payload).map_err(Into::into)))
    }

    /// Closes the connections of all waiting requests.
    pub(super) fn abandon(&mut self) {
        self.waiting.clear();
    }
}

/// A voter's address for a node that uses another controller listener than this one does.
fn address_of(id: BrokerId, listener: &str, log: &MetadataLog) -> Option<Address> {
    let options = log.options();
    let endpoints = if id == options.node_id { &options.raft.endpoints } else { &log.voters().get(id)?.endpoints };
    let endpoint = endpoints.iter().find(|endpoint| endpoint.name.eq_ignore_ascii_case(listener))?;
    Some(Address { host: endpoint.host.clone(), port: endpoint.port })
}
