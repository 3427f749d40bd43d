//! Records the ShareFetch and ShareAcknowledge requests of a run, with their responses.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use milena_protocol::ApiKey;
use milena_protocol::framing::decode_request_header;
use tokio::time::Instant;

/// A connection that has carried share requests.
#[derive(Default)]
pub struct CapturedConnection {
    /// The broker's host name.
    pub broker: String,
    /// When the broker closed its socket.
    pub closed: Option<Instant>,
    /// By correlation id: when the client sent a request, and its frame.
    pub requests: BTreeMap<i32, (Instant, Bytes)>,
    /// By correlation id: when the broker sent a response, and its frame.
    pub responses: BTreeMap<i32, (Instant, Bytes)>,
}

/// Splits the bytes that sockets send into frames.
#[derive(Default)]
pub(crate) struct FrameSplitter(BTreeMap<usize, BytesMut>);

impl FrameSplitter {
    /// Returns the frames that `bytes` complete, without their sizes.
    pub(crate) fn push(&mut self, socket: usize, bytes: &[u8]) -> Vec<Bytes> {
        let (mut buffer, mut frames) = (self.0.remove(&socket).unwrap_or_default(), Vec::new());
        buffer.extend_from_slice(bytes);
        while let Some(len) = buffer.first_chunk().map(|size| 4 + u32::from_be_bytes(*size) as usize)
            && len <= buffer.len()
        {
            frames.push(buffer.split_to(len).freeze().slice(4..));
        }
        if !buffer.is_empty() {
            self.0.insert(socket, buffer);
        }
        frames
    }
}

#[derive(Default)]
pub(crate) struct ShareCapture {
    frames: FrameSplitter,
    /// By the broker's socket, which is odd.
    pub(crate) connections: BTreeMap<usize, CapturedConnection>,
}

impl ShareCapture {
    /// Takes the bytes that either side of a client's connection writes. `to` is the receiving host.
    pub(crate) fn on_write(&mut self, socket: usize, to: &str, bytes: &[u8]) {
        for frame in self.frames.push(socket, bytes) {
            if socket.is_multiple_of(2) {
                let header = decode_request_header(&frame).expect("malformed request header").0;
                if [ApiKey::SHARE_FETCH, ApiKey::SHARE_ACKNOWLEDGE].contains(&ApiKey(header.request_api_key)) {
                    let connection = self.connections.entry(socket + 1).or_default();
                    connection.broker = to.to_owned();
                    connection.requests.insert(header.correlation_id, (Instant::now(), frame.clone()));
                }
            } else if let Some(connection) = self.connections.get_mut(&socket) {
                let correlation_id = i32::from_be_bytes(*frame.first_chunk().expect("malformed response header"));
                connection.responses.insert(correlation_id, (Instant::now(), frame));
            }
        }
    }

    pub(crate) fn on_close(&mut self, socket: usize) {
        if !socket.is_multiple_of(2) {
            self.connections.entry(socket).or_default().closed = Some(Instant::now());
        }
    }
}
