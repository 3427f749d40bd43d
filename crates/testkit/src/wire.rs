//! Kafka's encoding, driven at run time by the message schemas: a body is JSON in Kafka's own names, and the codec walks
//! the schema beside it. It is slow and simple on purpose, and independent of the generated codec that servers use.
//!
//! In the JSON, bytes and records are padded base64 and uuids are unpadded base64url. When a body is encoded, a missing
//! field takes its default and a field of other versions is left out. An unknown name is an error, which catches typos
//! in tests.

mod any;
mod decode;
mod encode;
mod schema;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use serde_json::{Value, json};

pub use any::{Words, any};
pub use decode::Decoder;
pub use schema::{Schema, apis, schema};

/// A decoded response.
#[derive(Debug, Clone, PartialEq)]
pub struct Reply {
    /// The correlation id that came back.
    pub correlation: i32,
    /// The body.
    pub body: Value,
    /// Number of bytes after the body, zero in a valid response.
    pub trailing: usize,
}

/// Encodes a message body.
///
/// # Errors
/// When the body does not match the schema at this version.
pub fn encode_body(name: &str, version: i16, body: &Value) -> Result<Vec<u8>> {
    let schema = schema(name)?;
    let mut out = Vec::new();
    encode::message(&schema, version, body, &mut out).with_context(|| format!("{name} v{version}"))?;
    Ok(out)
}

/// Decodes a message body to JSON. Also returns the number of trailing bytes.
///
/// # Errors
/// When the bytes do not match the schema at this version.
pub fn decode_body(name: &str, version: i16, bytes: &[u8]) -> Result<(Value, usize)> {
    let schema = schema(name)?;
    let mut decoder = Decoder::new(bytes);
    let body = decode::message(&schema, version, &mut decoder).with_context(|| format!("{name} v{version}"))?;
    Ok((body, decoder.remaining()))
}

/// Decodes a request's body as Kafka's broker sees it, without Milena's tagged fields.
///
/// # Errors
/// As [`decode_body`].
pub fn decode_request(name: &str, version: i16, bytes: &[u8]) -> Result<Value> {
    decode::message(&*schema(name)?, version, &mut Decoder::lenient(bytes))
        .with_context(|| format!("{name} v{version}"))
}

/// A request's header and body, without the frame's length.
///
/// # Errors
/// As [`encode_body`].
pub fn request(api: &str, version: i16, correlation: i32, client_id: Option<&str>, body: &Value) -> Result<Vec<u8>> {
    let mut out = header(api, version, correlation, client_id)?;
    out.extend_from_slice(&encode_body(&format!("{api}Request"), version, body)?);
    Ok(out)
}

/// A request's header alone.
///
/// # Errors
/// When the API is unknown.
pub fn header(api: &str, version: i16, correlation: i32, client_id: Option<&str>) -> Result<Vec<u8>> {
    let schema = schema(&format!("{api}Request"))?;
    let header_version = if schema.is_flexible(version) { 2 } else { 1 };
    let key = schema.api_key.context("not a request")?;
    let fields = json!({
        "requestApiKey": key, "requestApiVersion": version, "correlationId": correlation, "clientId": client_id,
    });
    encode_body("RequestHeader", header_version, &fields)
}

/// Decodes a response frame (without its length).
///
/// # Errors
/// When it does not match the schema.
pub fn response(api: &str, version: i16, frame: &[u8]) -> Result<Reply> {
    let schema = schema(&format!("{api}Response"))?;
    // ApiVersions responses keep header v0, so that a client that guessed the version wrong can read them.
    let header_version = i16::from(schema.is_flexible(version) && api != "ApiVersions");
    let mut decoder = Decoder::new(frame);
    let header_schema = self::schema("ResponseHeader")?;
    let header = decode::message(&header_schema, header_version, &mut decoder)?;
    let correlation =
        header["correlationId"].as_i64().and_then(|c| i32::try_from(c).ok()).context("no correlation id")?;
    let body = decode::message(&schema, version, &mut decoder).with_context(|| format!("{api} v{version} reply"))?;
    Ok(Reply { correlation, body, trailing: decoder.remaining() })
}

/// Checks that a response frame (without its length) contains no error code. `request` starts with its frame length.
///
/// # Errors
/// When it contains one, or does not match the schema.
pub fn succeeded(request: &[u8], reply: &[u8]) -> Result<()> {
    fn has_error(value: &Value) -> bool {
        match value {
            Value::Object(fields) => fields.iter().any(|(name, field)| {
                (matches!(&**name, "errorCode" | "acknowledgeErrorCode") && field != 0) || has_error(field)
            }),
            Value::Array(items) => items.iter().any(has_error),
            _ => false,
        }
    }
    let &[_, _, _, _, k0, k1, v0, v1] = request.first_chunk().context("no request")?;
    let (_, api) = apis()?.into_iter().find(|(key, _)| *key == i16::from_be_bytes([k0, k1])).context("no such API")?;
    let body = response(&api, i16::from_be_bytes([v0, v1]), reply)?.body;
    ensure!(!has_error(&body), "{api} failed: {body}");
    Ok(())
}

/// `body` without the fields that the message does not have in this version, so that one body serves all versions.
///
/// # Errors
/// When there is no such message.
pub fn fit(name: &str, version: i16, body: &Value) -> Result<Value> {
    Ok(schema(name)?.fit(version, body))
}

/// A frame: the length of `payload`, then `payload`.
#[must_use]
pub fn framed(payload: &[u8]) -> Vec<u8> {
    let length = i32::try_from(payload.len()).unwrap_or(i32::MAX);
    let mut out = length.to_be_bytes().to_vec();
    out.extend_from_slice(payload);
    out
}

/// Encodes bytes for a JSON body.
#[must_use]
pub fn base64(bytes: &[u8]) -> String {
    base64::engine::general_purpose::STANDARD.encode(bytes)
}

/// Decodes bytes from a JSON body.
///
/// # Errors
/// When the text is not base64.
pub fn from_base64(text: &str) -> Result<Vec<u8>> {
    Ok(base64::engine::general_purpose::STANDARD.decode(text)?)
}

#[cfg(test)]
mod tests;
