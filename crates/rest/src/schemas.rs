//! Encodes a request's keys and values with their schemas. It blocks while the registry responds.

use std::time::Duration;

use milena_schema::{Codec, Format, RegistryClient, RequestError, SchemaError, SchemaId, escape_subject};
use serde_json::json;

use crate::body::{Parsed, SchemaName};
use crate::error::{Code, RestError, Result};
use crate::records::{Records, Reserve};

/// A schema's defaults can make a record much larger than its JSON.
pub(crate) const MAX_ENCODED_BYTES: usize = 16 << 20;
/// Nobody could decode the records of a schema that has been deleted for good.
const MAX_SCHEMA_AGE: Duration = Duration::from_secs(2);
const PARTS: [(&str, Code); 2] = [("key", Code::NO_KEY_SCHEMA), ("value", Code::NO_VALUE_SCHEMA)];

/// Returns the encoded records, and the ids of the key's and the value's schema.
pub(crate) fn encode(
    Parsed { mut records, schemas }: Parsed,
    format: Format,
    topic: &str,
    registry: &RegistryClient,
    reserve: Reserve<'_>,
) -> Result<(Records, [Option<u32>; 2])> {
    let is_used =
        [records.entries.iter().any(|it| it.key.is_some()), records.entries.iter().any(|it| it.value.is_some())];
    for (((part, code), name), is_used) in PARTS.iter().zip(&schemas).zip(is_used) {
        if is_used && name.is_none() {
            return Err(
                code.because(format!("The request has {part}s, but neither {part}_schema nor {part}_schema_id."))
            );
        }
    }

    let mut codecs = [None, None];
    for (((part, _), name), codec) in PARTS.iter().zip(&schemas).zip(&mut codecs) {
        *codec = name.as_ref().map(|name| load(registry, format, &format!("{topic}-{part}"), name)).transpose()?;
    }

    let parsed_bytes = records.size();
    let mut encoded = Records::default();
    for (index, mut entry) in std::mem::take(&mut records.entries).into_iter().enumerate() {
        for (((part, _), codec), field) in PARTS.iter().zip(&codecs).zip([&mut entry.key, &mut entry.value]) {
            let (Some((_, codec)), Some(json)) = (codec, records.get(field)) else { continue };
            let bytes = codec.encode_standard_text(str::from_utf8(json).expect("it is a part of the body's text"));
            let bytes = bytes.map_err(|error| Code::INVALID.because(format!("records[{index}].{part}: {error}")))?;
            *field = Some(encoded.add(&bytes.with_prefix()));
        }
        for (_, value) in &mut entry.headers {
            *value = records.get(value).map(|bytes| encoded.add(bytes));
        }

        encoded.entries.push(entry);
        if encoded.bytes.len() > MAX_ENCODED_BYTES {
            return Err(
                Code::TOO_LARGE.because(format!("The encoded records are larger than {MAX_ENCODED_BYTES} bytes."))
            );
        }
        // The copy for which the parser has reserved memory is never made.
        reserve(parsed_bytes - records.bytes.len() + encoded.bytes.capacity() + encoded.bytes.len())?;
    }
    Ok((encoded, codecs.map(|codec| codec.map(|(id, _)| id))))
}

fn load(registry: &RegistryClient, format: Format, subject: &str, name: &SchemaName) -> Result<(u32, Codec)> {
    let id = match name {
        SchemaName::Id(id) => *id,
        SchemaName::Text(text) => {
            let body = json!({ "schemaType": format.schema_type(), "schema": text });
            let path = format!("/subjects/{}/versions", escape_subject(subject));
            let registered = registry.request("POST", &path, Some(&body)).map_err(rejection)?;
            let id = registered["id"].as_u64().and_then(|id| id.try_into().ok());
            id.ok_or_else(|| Code::UNAVAILABLE.because("The schema registry has returned no id."))?
        }
    };

    let codec = registry.recent_by_id(SchemaId::Id(id), subject, MAX_SCHEMA_AGE).map_err(|error| match error {
        SchemaError::Unavailable(_) => Code::UNAVAILABLE.because(error),
        SchemaError::Rejected(_) => Code::DENIED.because(error),
        _ => Code::INVALID_SCHEMA.because(error),
    })?;
    if codec.format() != format {
        let (found, wanted) = (codec.format().name(), format.name());
        return Err(
            Code::INVALID_SCHEMA.because(format!("Schema {id} is {found}, but the Content-Type says {wanted}."))
        );
    }
    Ok((id, codec))
}

fn rejection(error: RequestError) -> RestError {
    match error.code {
        _ if matches!(error.cause, SchemaError::Unavailable(_)) => Code::UNAVAILABLE.because(error.cause),
        401 | 403 | 40100..=40399 => Code::DENIED.because(error.message),
        _ => Code::INVALID_SCHEMA.because(error.message),
    }
}
