//! A request as handlers receive it. `net` does the framing, and the handler interprets the body.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use milena_net::{Claim, Outgoing, Replies, copy_frame};
use milena_protocol::messages::ResponseHeader;
use milena_protocol::{Message, Reader, Writer, response_header_version};

use crate::error::RequestError;
use crate::header::{Header, write_response};
use crate::session::Session;
use crate::throttle::raise_throttle_time;

/// A request of one connection, borrowed from the buffer it was received in.
pub struct Call<'a> {
    /// The request header.
    pub header: Header<'a>,
    /// The encoded request body.
    pub body: &'a [u8],
    /// The connection that sent the request.
    pub session: &'a Arc<Session>,
    /// The memory claim that the decoded request is charged to while it waits for its response.
    pub claim: Option<&'a Claim>,
}

impl<'a> Call<'a> {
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
    /// [`RequestError::Encode`] when the response can't be represented in this version.
    pub fn respond<'r, M: Message<'r>>(&self, out: &mut Outgoing, response: &M) -> Result<(), RequestError> {
        let gaps = write_response(&self.header, out, response)?;
        debug_assert!(gaps.is_empty(), "only Fetch leaves gaps");
        Ok(())
    }

    /// Responds with an encoded body. If that has a throttle time, as from the controller, the connection is muted.
    ///
    /// # Errors
    /// [`RequestError::Encode`] when the header can't be encoded.
    pub fn forward_response(&self, out: &mut Outgoing, body: &[u8]) -> Result<(), RequestError> {
        let Header { key, version, correlation_id, throttle_ms, .. } = self.header;
        let mut head = Writer::new();
        ResponseHeader { correlation_id }.encode(&mut head, response_header_version(key, version).unwrap_or(0))?;
        out.bytes.extend(head.into_bytes());
        let body_at = out.bytes.len();
        out.bytes.extend_from_slice(body);
        if let Some(throttle_ms) = throttle_ms {
            self.session.throttle.mute(raise_throttle_time(key, version, &mut out.bytes[body_at..], throttle_ms));
        }
        Ok(())
    }
}

/// A request that owns its bytes, so that it can wait.
pub struct OwnedRequest {
    header: Header<'static>,
    bytes: Vec<u8>,
    /// The body's position in `bytes`.
    body: Range<usize>,
    session: Arc<Session>,
    claim: Option<Claim>,
}

impl OwnedRequest {
    /// Copies a request out of its connection's buffer. The copy and its decoded form count against the receive memory
    /// limit until it is dropped.
    pub fn new(call: &Call<'_>, replies: &Replies<'_>) -> Self {
        let (header, session, len) = (owned(&call.header), Arc::clone(call.session), call.body.len());
        Self { header, bytes: copy_frame(call.body), body: 0..len, session, claim: Some(replies.claim(len)) }
    }

    /// Parses a frame that came from within this process.
    ///
    /// # Errors
    /// As [`Header::parse`].
    pub fn from_frame(frame: Vec<u8>, session: Arc<Session>) -> Result<Self, RequestError> {
        let (header, body_at) = Header::parse(&frame)?;
        Ok(Self { header: owned(&header), body: body_at..frame.len(), bytes: frame, session, claim: None })
    }

    /// Turns an Envelope into the request that it carries, without a copy. `frame` is that request's position in this
    /// one's body, and `session` stands for the client that sent it.
    ///
    /// # Errors
    /// As [`Header::parse`].
    pub fn unwrap_envelope(self, frame: Range<usize>, session: Arc<Session>) -> Result<Self, RequestError> {
        let (start, end) = (self.body.start + frame.start, self.body.start + frame.end);
        let (header, body_at) = Header::parse(&self.bytes[start..end])?;
        Ok(Self { header: owned(&header), body: start + body_at..end, session, ..self })
    }

    /// The request, borrowed.
    pub fn call(&self) -> Call<'_> {
        let client_id = self.header.client_id.as_deref().map(Cow::Borrowed);
        Call {
            header: Header { client_id, ..self.header.detached() },
            body: &self.bytes[self.body.clone()],
            session: &self.session,
            claim: self.claim.as_ref(),
        }
    }

    /// The request's connection, if its time counts against a quota.
    #[inline]
    pub(crate) fn metered_session(&self) -> Option<Arc<Session>> {
        self.header.throttle_ms.map(|_| Arc::clone(&self.session))
    }

    /// Takes the body, and leaves an empty one. The memory stays claimed.
    pub fn take_body(&mut self) -> Box<[u8]> {
        let (mut bytes, body) = (std::mem::take(&mut self.bytes), std::mem::take(&mut self.body));
        bytes.truncate(body.end);
        bytes.drain(..body.start);
        bytes.into()
    }
}

fn owned(header: &Header<'_>) -> Header<'static> {
    Header { client_id: header.client_id.as_deref().map(|id| Cow::Owned(id.to_owned())), ..header.detached() }
}
