//! The warning for a connection that has stalled its reactor, and the names that it needs.

use milena_net::{Replies, Stall};
use milena_protocol::ApiKey;

use crate::clients::cut;
use crate::header::{Header, key_and_version};
use crate::session::Session;

/// Notes the API and the client of a frame, which must not be a SASL token: that could be a password.
#[inline]
pub(crate) fn note_request(frame: &[u8], session: &Session, replies: &mut Replies<'_>) {
    if let Some((key, _)) = key_and_version(frame) {
        replies.set_request_type(key.0 as u8);
    }
    if session.client_id.get().is_none() {
        read_client_id(frame, session);
    }
}

#[cold]
fn read_client_id(frame: &[u8], session: &Session) {
    if let Ok((header, _)) = Header::parse(frame) {
        session.client_id.get_or_init(|| cut(&header.client_id.unwrap_or_default()).into());
    }
}

pub(crate) fn warn(stall: &Stall, session: &Session) {
    let apis = Vec::from_iter(stall.request_types.iter().map(|key| ApiKey((*key).into()).name()));
    tracing::warn!(
        time_ms = stall.duration.as_millis() as u64,
        apis = %apis.join(","),
        peer = %session.peer.remote,
        listener = %session.peer.listener,
        client_id = session.client_id.get().map(|id| &**id),
        principal = session.principal.as_ref().map(ToString::to_string),
        unreported = stall.unreported,
        "a network thread stalled while it served this client; the cause is a request, a slow disk, or a machine that \
         was paused or short of CPU"
    );
}
