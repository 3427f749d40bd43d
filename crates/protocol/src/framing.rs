//! Message framing: the size and header of requests and responses, and the type and version prefixes of records.

use crate::api::{ApiKey, request_header_version, response_header_version};
use crate::error::{DecodeError, EncodeError};
use crate::message::Message;
use crate::messages::{RequestHeader, ResponseHeader};
use crate::reader::Reader;
use crate::writer::Writer;

/// Decodes a request header. `frame` excludes the size prefix. The returned reader is positioned at the body.
///
/// The first four bytes (API key and version) determine the header version. An unknown key is read with header version
/// 1.
///
/// # Errors
/// When the header is truncated.
#[inline]
pub fn decode_request_header(frame: &[u8]) -> Result<(RequestHeader<'_>, Reader<'_>), DecodeError> {
    let mut peek = Reader::new(frame);
    let (key, version) = (ApiKey(peek.i16()?), peek.i16()?);
    let header_version = request_header_version(key, version).unwrap_or(1);
    let mut r = Reader::new(frame);
    let header = RequestHeader::decode(&mut r, header_version)?;
    Ok((header, r))
}

/// Appends a whole request: size, header, body.
///
/// # Errors
/// When the body cannot be encoded. The partial frame is removed from `w`.
pub fn encode_request<'a, M: Message<'a>>(
    w: &mut Writer,
    correlation_id: i32,
    client_id: Option<&str>,
    version: i16,
    body: &M,
) -> Result<(), EncodeError> {
    let key = ApiKey(M::API_KEY.unwrap_or(-1));
    let unsupported = EncodeError::UnsupportedVersion { message: M::NAME, version };
    let header_version = request_header_version(key, version).ok_or(unsupported)?;
    let header = RequestHeader {
        request_api_key: key.0,
        request_api_version: version,
        correlation_id,
        client_id: client_id.map(Into::into),
    };
    in_frame(w, |w| {
        header.encode(w, header_version)?;
        body.encode(w, version)
    })
}

/// Appends a whole response: size, header, body. The size includes the body's gaps.
///
/// # Errors
/// When the body cannot be encoded. The partial frame is removed from `w`.
pub fn encode_response<'a, M: Message<'a>>(
    w: &mut Writer,
    correlation_id: i32,
    version: i16,
    body: &M,
) -> Result<(), EncodeError> {
    let key = ApiKey(M::API_KEY.unwrap_or(-1));
    let unsupported = EncodeError::UnsupportedVersion { message: M::NAME, version };
    let header_version = response_header_version(key, version).ok_or(unsupported)?;
    in_frame(w, |w| {
        ResponseHeader { correlation_id }.encode(w, header_version)?;
        body.encode(w, version)
    })
}

/// Decodes the header of a response to a request of this key and version. `frame` excludes the size prefix.
///
/// # Errors
/// When the header is truncated.
pub fn decode_response_header(
    frame: &[u8],
    key: ApiKey,
    version: i16,
) -> Result<(ResponseHeader, Reader<'_>), DecodeError> {
    let mut r = Reader::new(frame);
    let header = ResponseHeader::decode(&mut r, response_header_version(key, version).unwrap_or(0))?;
    Ok((header, r))
}

fn in_frame(w: &mut Writer, content: impl FnOnce(&mut Writer) -> Result<(), EncodeError>) -> Result<(), EncodeError> {
    let mark = w.begin_frame();
    let result = content(w).and_then(|()| w.end_frame(mark));
    if result.is_err() {
        w.cancel_frame(mark);
    }
    result
}

/// Decodes the prefix of a metadata record. Returns the record type and version.
///
/// # Errors
/// When the frame version is not 1, or the type or version does not fit an int16.
pub fn decode_record_frame(r: &mut Reader<'_>) -> Result<(i16, i16), DecodeError> {
    let frame_version = r.uvarint()?;
    if frame_version != 1 {
        return Err(DecodeError::FrameVersion(frame_version));
    }
    let (record_type, version) = (r.uvarint()?, r.uvarint()?);
    let record_type = i16::try_from(record_type).map_err(|_| DecodeError::UnknownRecordType(record_type))?;
    let unsupported = DecodeError::UnsupportedVersion { message: "record", version: i16::MAX };
    Ok((record_type, i16::try_from(version).map_err(|_| unsupported)?))
}

/// Appends the prefix of a metadata record. The type and version must not be negative.
pub fn encode_record_frame(w: &mut Writer, record_type: i16, version: i16) {
    w.uvarint(1);
    w.uvarint(u32::from(record_type.cast_unsigned()));
    w.uvarint(u32::from(version.cast_unsigned()));
}

/// Appends the key of a coordinator record: int16 record type, then the key as version 0.
///
/// # Errors
/// When the key cannot be encoded.
pub fn encode_coordinator_key<'a, M: Message<'a>>(w: &mut Writer, key: &M) -> Result<(), EncodeError> {
    w.i16(M::API_KEY.ok_or(EncodeError::UnsupportedVersion { message: M::NAME, version: 0 })?);
    key.encode(w, 0)
}

/// Decodes the key of a coordinator record of type `M`.
///
/// # Errors
/// [`DecodeError::UnknownRecordType`] for any other record type, or any decoding error.
pub fn decode_coordinator_key<'a, M: Message<'a>>(r: &mut Reader<'a>) -> Result<M, DecodeError> {
    let record_type = r.i16()?;
    if M::API_KEY != Some(record_type) {
        return Err(DecodeError::UnknownRecordType(u32::from(record_type.cast_unsigned())));
    }
    M::decode(r, 0)
}

/// Appends an int16 version and the message. Used for coordinator record values, control record keys, and consumer
/// protocol payloads in group requests.
///
/// # Errors
/// When the message cannot be encoded.
pub fn encode_prefixed<'a, M: Message<'a>>(w: &mut Writer, version: i16, message: &M) -> Result<(), EncodeError> {
    w.i16(version);
    message.encode(w, version)
}

/// Decodes an int16 version and the message in that version.
///
/// # Errors
/// [`DecodeError::UnsupportedVersion`] for an unknown version, or any decoding error.
pub fn decode_prefixed<'a, M: Message<'a>>(r: &mut Reader<'a>) -> Result<(M, i16), DecodeError> {
    let version = r.i16()?;
    Ok((M::decode(r, version)?, version))
}
