//! The warning for a connection that has stalled its reactor, and the names that it needs.

use milena_net::{Replies, Stall};
use milena_protocol::ApiKey;

use crate::header::{Header, key_and_version};
use crate::session::Session;

/// Limit on the part of a client id that is kept.
const MAX_CLIENT_ID_CHARS: usize = 200;

/// The client id of a connection's first request. Clients do not change theirs, and the frame of a deferred request is
/// gone when it stalls.
#[derive(Default)]
pub(crate) struct ClientId(Option<Box<str>>);

impl ClientId {
    /// Notes the API and the client of a frame, which must not be a SASL token: that could be a password.
    #[inline]
    pub(crate) fn note_request(&mut self, frame: &[u8], replies: &mut Replies<'_>) {
        if let Some((key, _)) = key_and_version(frame) {
            replies.set_request_type(key.0 as u8);
        }
        if self.0.is_none() {
            self.read(frame);
        }
    }

    #[cold]
    fn read(&mut self, frame: &[u8]) {
        if let Ok((header, _)) = Header::parse(frame) {
            self.0 = Some(header.client_id.unwrap_or_default().chars().take(MAX_CLIENT_ID_CHARS).collect());
        }
    }
}

pub(crate) fn warn(stall: &Stall, session: &Session, client_id: &ClientId) {
    let apis = Vec::from_iter(stall.request_types.iter().map(|key| ApiKey((*key).into()).name()));
    tracing::warn!(
        time_ms = stall.duration.as_millis() as u64,
        apis = %apis.join(","),
        peer = %session.peer.remote,
        listener = %session.peer.listener,
        client_id = client_id.0.as_deref(),
        principal = session.principal.as_ref().map(ToString::to_string),
        unreported = stall.unreported,
        "a network thread stalled while it served this client; the cause is a request, a slow disk, or a machine that \
         was paused or short of CPU"
    );
}
