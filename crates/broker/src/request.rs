//! A request as handlers receive it: header, body and response encoding. `net` does the framing, and the handler
//! interprets the body.

use std::borrow::Cow;
use std::sync::Arc;

use milena_net::{Claim, Outgoing, Replies};
use milena_protocol::messages::ResponseHeader;
use milena_protocol::reuse::Reused;
use milena_protocol::{
    ApiKey, DecodeError, EncodeError, Gap, Message, Reader, Writer, framing, response_header_version, reused,
};

use crate::controller::ControllerError;
use crate::request_log::LoggedRequest;
use crate::session::Peer;

/// A request header.
#[derive(Clone, Debug)]
pub struct Header<'a> {
    /// The API key.
    pub key: ApiKey,
    /// Version of the request, and so of the response.
    pub version: i16,
    /// Echoed in the response.
    pub correlation_id: i32,
    /// The client's `client.id`.
    pub client_id: Option<Cow<'a, str>>,
    /// Its entry in the request log, if that is enabled.
    pub logged: Option<Arc<LoggedRequest>>,
}

impl<'a> Header<'a> {
    /// Parses a frame's header. Also returns the position of the body.
    ///
    /// # Errors
    /// [`RequestError::Malformed`] when the frame ends within the header or its tagged section is broken.
    pub fn parse(frame: &'a [u8]) -> Result<(Self, usize), RequestError> {
        let (header, body) = framing::decode_request_header(frame)?;
        let body_at = frame.len() - body.remaining();
        Ok((
            Self::new(
                ApiKey(header.request_api_key),
                header.request_api_version,
                header.correlation_id,
                header.client_id,
            ),
            body_at,
        ))
    }

    /// A header with these fields.
    pub fn new(key: ApiKey, version: i16, correlation_id: i32, client_id: Option<Cow<'a, str>>) -> Self {
        Self { key, version, correlation_id, client_id, logged: None }
    }

    /// The header for a deferred response: without the client id, so it borrows nothing.
    pub fn detached(&self) -> Header<'static> {
        Header { logged: self.logged.clone(), ..Header::new(self.key, self.version, self.correlation_id, None) }
    }
}

/// A request of one connection, borrowed from the buffer it was received in.
pub struct Call<'a> {
    /// The request header.
    pub header: Header<'a>,
    /// The encoded request body.
    pub body: &'a [u8],
    /// The connection that sent the request.
    pub peer: &'a Peer,
    /// The memory claim that the decoded request is charged to while it waits for its response.
    pub claim: Option<&'a Claim>,
}

impl<'a> Call<'a> {
    /// Whether the request is large enough that handling it on the reactor could stall other connections.
    pub fn is_long(&self) -> bool {
        const LONG_BODY_BYTES: usize = 256 << 10;
        self.body.len() > LONG_BODY_BYTES
    }

    /// Decodes the body.
    ///
    /// # Errors
    /// [`RequestError::Malformed`] when the body is invalid for this version. Trailing bytes are ignored, as in Kafka.
    pub fn request<M: Message<'a>>(&self) -> Result<M, RequestError> {
        let mut reader = Reader::new(self.body);
        let request = M::decode(&mut reader, self.header.version)?;
        if let Some(claim) = self.claim {
            claim.add(reader.array_bytes() as u64);
        }
        Ok(request)
    }

    /// Encodes a response into `out`.
    ///
    /// # Errors
    /// [`RequestError::Unanswerable`] when the response can't be represented in this version.
    pub fn answer<'r, M: Message<'r>>(&self, out: &mut Outgoing, response: &M) -> Result<(), RequestError> {
        let gaps = answer(&self.header, out, response)?;
        debug_assert!(gaps.is_empty(), "only Fetch leaves gaps");
        Ok(())
    }
}

/// Encodes the response to a request with `header` into `out`. Returns the positions of the gaps, whose bytes the
/// caller must send.
///
/// # Errors
/// [`RequestError::Unanswerable`] when the response can't be represented in this version.
pub fn answer<'r, M: Message<'r>>(
    header: &Header<'_>,
    out: &mut Outgoing,
    response: &M,
) -> Result<Reused<Gap>, RequestError> {
    let mut gaps = reused!(Gap);
    let mut writer = Writer { buf: std::mem::take(&mut out.bytes), gaps: std::mem::take(&mut *gaps) };
    let written = write(header, &mut writer, response);
    (out.bytes, *gaps) = (writer.buf, writer.gaps);
    if let (Some(logged), Ok(())) = (&header.logged, &written) {
        logged.responded(|visit| response.for_each_error_code(visit));
    }
    written.map(|()| gaps)
}

fn write<'r, M: Message<'r>>(header: &Header<'_>, writer: &mut Writer, response: &M) -> Result<(), RequestError> {
    let head = ResponseHeader { correlation_id: header.correlation_id };
    let version = response_header_version(header.key, header.version).unwrap_or(0);
    head.encode(writer, version)?;
    Ok(response.encode(writer, header.version)?)
}

/// A request that owns its bytes, so that it can wait.
pub struct OwnedRequest {
    header: Header<'static>,
    body: Box<[u8]>,
    peer: Peer,
    claim: Claim,
}

impl OwnedRequest {
    /// Copies a request out of its connection's buffer. The copy and its decoded form count against the receive memory
    /// limit until it is dropped.
    pub fn new(call: &Call<'_>, replies: &Replies<'_>) -> Self {
        let client_id = call.header.client_id.as_deref().map(|id| Cow::Owned(id.to_owned()));
        let header = Header { client_id, ..call.header.detached() };
        Self { header, body: call.body.into(), peer: call.peer.clone(), claim: replies.claim(call.body.len()) }
    }

    /// The request, borrowed.
    pub fn call(&self) -> Call<'_> {
        let client_id = self.header.client_id.as_deref().map(Cow::Borrowed);
        Call {
            header: Header { client_id, ..self.header.detached() },
            body: &self.body,
            peer: &self.peer,
            claim: Some(&self.claim),
        }
    }
}

/// The approximate limit on a response's size in memory before encoding. A small request can ask for a large response,
/// for example by repeating the same item.
const MAX_ANSWER_BYTES: usize = 256 << 20;

/// The remaining size budget of a response that is built from many parts.
pub struct ResponseBudget {
    left: usize,
}

impl Default for ResponseBudget {
    fn default() -> Self {
        Self::of(MAX_ANSWER_BYTES)
    }
}

impl ResponseBudget {
    /// A budget of `bytes` bytes.
    pub(crate) fn of(bytes: usize) -> Self {
        Self { left: bytes }
    }

    /// Bytes that are left.
    pub fn left(&self) -> usize {
        self.left
    }

    /// Charges a part of `bytes` bytes to the budget.
    ///
    /// # Errors
    /// [`RequestError::TooLong`] when the budget is exceeded.
    pub fn take(&mut self, bytes: usize) -> Result<(), RequestError> {
        self.left = self.left.checked_sub(bytes).ok_or(RequestError::TooLong)?;
        Ok(())
    }

    /// Charges `count` parts that may each repeat a topic's name.
    ///
    /// # Errors
    /// As [`take`](Self::take).
    pub fn take_with_name(&mut self, count: usize, name: &str) -> Result<(), RequestError> {
        /// The approximate size of a part without the name.
        const REST_BYTES: usize = 128;
        self.take(count.saturating_mul(name.len() + REST_BYTES))
    }
}

/// How many parts of a response are built before yielding to the reactor's other connections.
const PARTS_A_TURN: u32 = 256;

/// Yields periodically while a response is built from many parts that never wait.
#[derive(Default)]
pub struct YieldBudget {
    parts: u32,
}

impl YieldBudget {
    /// Call before each part. Yields when the budget is used up.
    pub async fn tick(&mut self) {
        if self.parts == PARTS_A_TURN {
            self.parts = 0;
            tokio::task::yield_now().await;
        }
        self.parts += 1;
    }
}

/// Why a request gets no response and its connection is closed.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The bytes are not a request.
    #[error("malformed request: {0}")]
    Malformed(#[from] DecodeError),
    /// The API or its version is not supported.
    #[error("api key {key} version {version} is not served")]
    Unsupported {
        /// The requested API key.
        key: i16,
        /// The requested version.
        version: i16,
    },
    /// The response can't be represented in the request's version.
    #[error("response can't be encoded: {0}")]
    Unanswerable(#[from] EncodeError),
    /// The request has an ACL element of type UNKNOWN, which Apache Kafka can't parse.
    #[error("an element of an access rule is UNKNOWN")]
    UnknownElement,
    /// The response would exceed the size limit.
    #[error("the answer would take more than {MAX_ANSWER_BYTES} bytes")]
    TooLong,
    /// A Produce request with acks=0 failed. Closing the connection is the only way to report it.
    #[error("a produce request with acks=0 failed: {0}")]
    SilentFailure(&'static str),
    /// The handler's thread panicked, or the broker is stopping.
    #[error("its answer was given up")]
    GivenUp,
    /// The controller could not commit the change.
    #[error(transparent)]
    Controller(#[from] ControllerError),
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[test]
    fn an_answer_of_many_parts_lets_others_in() {
        let mut answer = Box::pin(async {
            let mut turns = YieldBudget::default();
            for _ in 0..3 * PARTS_A_TURN {
                turns.tick().await;
            }
        });
        let mut poll = || answer.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        assert_eq!([poll(), poll(), poll()], [Poll::Pending, Poll::Pending, Poll::Ready(())]);
    }
}
