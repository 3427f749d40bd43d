//! The request header, and the response header that echoes it.

use std::borrow::Cow;
use std::sync::Arc;

use milena_net::Outgoing;
use milena_protocol::messages::ResponseHeader;
use milena_protocol::reuse::Reused;
use milena_protocol::{ApiKey, EncodeError, Gap, Message, Writer, framing, response_header_version, reused};

use crate::error::RequestError;
use crate::request_log::LoggedRequest;
use crate::session::Session;
use crate::throttle::raise_throttle_time;

type EncodeBody<'a> = dyn Fn(&mut Writer) -> Result<(), EncodeError> + 'a;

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
    /// The throttle time for the response, in ms; `None` if quotas do not apply.
    pub throttle_ms: Option<i32>,
}

impl<'a> Header<'a> {
    /// Parses a frame's header. Also returns the position of the body.
    ///
    /// # Errors
    /// [`RequestError::Malformed`] when the frame ends within the header or its tagged section is broken.
    #[inline(always)]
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
    #[inline]
    pub fn new(key: ApiKey, version: i16, correlation_id: i32, client_id: Option<Cow<'a, str>>) -> Self {
        Self { key, version, correlation_id, client_id, logged: None, throttle_ms: None }
    }

    /// Starts the request's entry in the request log. `bytes` is the size of its frame.
    #[cold]
    pub fn begin_logging(&self, bytes: usize, session: &Arc<Session>) -> Arc<LoggedRequest> {
        let client_id = self.client_id.as_deref();
        LoggedRequest::begin((self.key, self.version), self.correlation_id, client_id, bytes, session)
    }

    /// The header for a deferred response: without the client id, so it borrows nothing.
    pub fn detached(&self) -> Header<'static> {
        Header {
            logged: self.logged.clone(),
            throttle_ms: self.throttle_ms,
            ..Header::new(self.key, self.version, self.correlation_id, None)
        }
    }
}

#[inline]
pub(crate) fn key_and_version(frame: &[u8]) -> Option<(ApiKey, i16)> {
    let &[k0, k1, v0, v1] = frame.first_chunk()?;
    Some((ApiKey(i16::from_be_bytes([k0, k1])), i16::from_be_bytes([v0, v1])))
}

/// Encodes the response to a request with `header` into `out`. Returns the positions of the gaps, whose bytes the
/// caller must send.
///
/// # Errors
/// [`RequestError::Encode`] when the response can't be represented in this version.
pub fn write_response<'r, M: Message<'r>>(
    header: &Header<'_>,
    out: &mut Outgoing,
    response: &M,
) -> Result<Reused<Gap>, RequestError> {
    let gaps = write_frame(header, out, &|writer| response.encode(writer, header.version))?;
    note_errors(header, out, response);
    Ok(gaps)
}

/// Not generic, so that it is not compiled for each type of response.
fn write_frame(header: &Header<'_>, out: &mut Outgoing, body: &EncodeBody<'_>) -> Result<Reused<Gap>, RequestError> {
    let mut gaps = reused!(Gap);
    let mut writer = Writer { buf: std::mem::take(&mut out.bytes), gaps: std::mem::take(&mut *gaps) };
    let written = write(header, &mut writer, body);
    (out.bytes, *gaps) = (writer.buf, writer.gaps);
    written.map(|()| gaps)
}

/// Passes the error codes of the response in `out` to the metrics and the request log.
#[inline]
pub fn note_errors<'r, M: Message<'r>>(header: &Header<'_>, out: &mut Outgoing, response: &M) {
    response.for_each_error_code(&mut |code| {
        if code != 0 {
            out.note_error(header.key.0, code);
        }
    });
    if let Some(logged) = &header.logged {
        logged.responded(&|visit| response.for_each_error_code(visit));
    }
}

fn write(header: &Header<'_>, writer: &mut Writer, body: &EncodeBody<'_>) -> Result<(), RequestError> {
    let head = ResponseHeader { correlation_id: header.correlation_id };
    let version = response_header_version(header.key, header.version).unwrap_or(0);
    head.encode(writer, version)?;
    let body_at = writer.buf.len();
    body(writer)?;
    if let Some(throttle_ms) = header.throttle_ms {
        raise_throttle_time(header.key, header.version, &mut writer.buf[body_at..], throttle_ms);
    }
    Ok(())
}
