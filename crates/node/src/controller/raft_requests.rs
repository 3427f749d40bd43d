//! The Raft requests of other replicas that wait for their responses.

use std::collections::BTreeMap;

use milena_controller::Request;
use milena_protocol::ApiKey;
use milena_raft::{RequestId, wire};

use super::driver::{Responder, Response};

/// The Raft engine bounds their number.
#[derive(Default)]
pub(super) struct RaftRequests {
    next_id: u64,
    waiting: BTreeMap<RequestId, (ApiKey, i16, Responder)>,
}

impl RaftRequests {
    /// Decodes a request and keeps its responder. Responds at once if it is malformed or not for this quorum.
    pub(super) fn accept(
        &mut self,
        Request { key, version, body, .. }: &Request,
        responder: Responder,
        cluster_id: &str,
    ) -> Option<(RequestId, milena_raft::Request)> {
        let response = match wire::decode_request(*key, *version, body, cluster_id) {
            Ok(Ok(request)) => {
                self.next_id += 1;
                self.waiting.insert(RequestId(self.next_id), (*key, *version, responder));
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
        response: &milena_raft::Response,
        payload: &[u8],
    ) -> Option<(Responder, Response)> {
        let (key, version, responder) = self.waiting.remove(&id).filter(|(.., responder)| !responder.is_closed())?;
        Some((responder, wire::encode_response(key, version, response, payload).map_err(Into::into)))
    }

    /// Closes the connections of all waiting requests.
    pub(super) fn abandon(&mut self) {
        self.waiting.clear();
    }
}
