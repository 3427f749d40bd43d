//! Converts between a record and the fields of the produce form. Both directions may block on the schema registry.
//!
//! A browser changes line breaks and zero bytes, so each part of a copy gets a format that restores its exact bytes.

use milena_operations::dead_letters::{Outgoing, OwnedHeader};
use milena_operations::numbers::NumberType;
use milena_schema::{Decoded, Format as SchemaFormat, Frame, LogicalTypes, Part, SchemaError};
use serde_json::Value;

use super::decoder::Decoder;
use super::header_lines;
use super::payload::{Format, choices, hex, is_printable, parse_hex};
use crate::error::{PageError, Result};
use crate::params::Params;

/// A longer key, value or list of headers stays out of the form, which must fit a proxy's usual limit of 1 MiB.
const MAX_TEXT_BYTES: usize = 100 << 10;
/// The format that takes the bytes of the original.
const UNCHANGED: &str = "unchanged";
/// The format that encodes JSON by the schema of the original.
const OWN_SCHEMA: &str = "own-schema";

pub(crate) struct Draft {
    pub(crate) key: Field,
    pub(crate) value: Field,
    pub(crate) headers: String,
    /// Whether the headers of the original precede those of the form.
    pub(crate) keeps_headers: bool,
}

/// A key or a value.
pub(crate) struct Field {
    part: Part,
    pub(crate) format: String,
    pub(crate) text: String,
}

/// The record that a form copies, with the decoder of its topic.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    pub(crate) record: &'a Outgoing,
    pub(crate) decoder: &'a Decoder,
}

impl Draft {
    pub(crate) fn submitted(params: &Params) -> Self {
        // A form sends each line break as CRLF.
        let text = |name| params.text(name).replace("\r\n", "\n");
        let [key, value] = [Part::Key, Part::Value].map(|part| {
            let format = params.text(&format!("{}_format", part.name())).to_owned();
            Field { part, format, text: text(part.name()) }
        });
        Self { key, value, headers: text("headers"), keeps_headers: params.has("keep_headers") }
    }

    pub(crate) fn copy_of(source: Source<'_>) -> Self {
        let [key, value] = [Part::Key, Part::Value].map(|part| {
            let editable = source.editable(part).filter(|(_, text)| text.len() <= MAX_TEXT_BYTES);
            let (format, text) = editable.unwrap_or((UNCHANGED.to_owned(), String::new()));
            Field { part, format, text }
        });
        let headers = Some(header_lines::format(&source.record.headers)).filter(|text| text.len() <= MAX_TEXT_BYTES);
        Self { key, value, keeps_headers: headers.is_none(), headers: headers.unwrap_or_default() }
    }

    /// Chooses the topic's schema for each part that has one, with a sample of it.
    pub(crate) fn with_samples(mut self, destination: &Decoder) -> Self {
        for field in [&mut self.key, &mut self.value] {
            if let Some(Ok(codec)) = destination.latest_schema(field.part) {
                "schema".clone_into(&mut field.format);
                field.text = codec.sample().unwrap_or_default();
            }
        }

        // The key's field has one line.
        self.key.text = self.key.text.lines().map(str::trim_start).collect();
        self
    }

    /// `destination` has the schemas of the topic that gets the record.
    pub(crate) fn encode(&self, destination: &Decoder, source: Option<Source<'_>>) -> Result<Outgoing> {
        let mut headers = source.filter(|_| self.keeps_headers).map(|it| it.record.headers.clone()).unwrap_or_default();
        headers.extend(header_lines::parse(&self.headers)?);
        Ok(Outgoing {
            key: self.key.encode(destination, source, &mut headers)?,
            value: self.value.encode(destination, source, &mut headers)?,
            headers,
            compression: source.map(|it| it.record.compression).unwrap_or_default(),
        })
    }
}

impl Field {
    /// The values and labels of its formats.
    pub(crate) fn choices(&self, has_schemas: bool) -> Vec<(String, String)> {
        let mut named = vec![("", "Text"), ("json", "JSON"), ("hex", "Hex")];
        named.extend(has_schemas.then_some(("schema", "JSON, encoded by schema")));
        let of_copies = [(OWN_SCHEMA, "JSON, by the original's schema"), (UNCHANGED, "Unchanged (too long to edit)")];
        named.extend(of_copies.into_iter().filter(|(format, _)| *format == self.format));
        if self.part == Part::Value {
            named.extend([("null", "Null (tombstone)"), ("crlf", "Text with CRLF line breaks")]);
        }
        named.push(("escaped", "Text in quotes, with JSON escapes"));
        choices(&named)
    }

    fn encode(
        &self,
        destination: &Decoder,
        source: Option<Source<'_>>,
        headers: &mut Vec<OwnedHeader>,
    ) -> Result<Option<Vec<u8>>> {
        let Self { part, ref text, .. } = *self;
        let invalid = |reason: &str| PageError::invalid(format!("The {} {reason}.", part.name()));
        let json = || {
            let parsed = serde_json::from_str::<serde::de::IgnoredAny>(text);
            parsed.map(|_| text.as_str()).map_err(|error| invalid(&format!("is not valid JSON: {error}")))
        };
        let ignored = || invalid("has a text that its format would ignore. Choose another format");
        Ok(Some(match (self.format.as_str(), source) {
            (UNCHANGED, _) if !text.is_empty() => return Err(ignored()),
            ("null", Some(source)) if !text.is_empty() && source.bytes(part).is_none() => return Err(ignored()),
            (UNCHANGED, Some(source)) => return Ok(source.bytes(part).map(<[u8]>::to_vec)),
            ("null", _) => return Ok(None),
            _ if text.is_empty() && part == Part::Key => return Ok(None),
            ("", _) => text.as_str().into(),
            ("crlf", _) => text.replace('\n', "\r\n").into(),
            ("json", _) => json()?.into(),
            ("escaped", _) => {
                serde_json::from_str::<String>(json()?).map_err(|_| invalid("is not a JSON string"))?.into()
            }
            ("hex", _) => parse_hex(text).ok_or_else(|| invalid("is not pairs of hex digits"))?,
            ("schema", _) => {
                let json = json()?;
                let Some(codec) = destination.latest_schema(part) else {
                    return Err(PageError::invalid(format!("No schema is configured for the {}.", part.name())));
                };
                // It would name the schema of the original.
                headers.retain(|(name, _)| source.is_none() || name != part.header());
                codec.and_then(|codec| Ok(codec.encode_text(json)?.with_prefix())).map_err(PageError::invalid)?
            }
            (OWN_SCHEMA, Some(source)) => {
                let has_header = headers.iter().any(|(name, _)| name == part.header());
                source
                    .encode(part, json()?, has_header)
                    .map_err(|error| invalid(&format!("cannot be encoded: {error}")))?
            }
            (other, _) => {
                let unknown = |_| PageError::invalid(format!("The format `{other}` is unknown."));
                other.parse::<NumberType>().map_err(unknown)?.encode(text).map_err(|error| invalid(&error.0))?
            }
        }))
    }
}

impl Source<'_> {
    fn bytes(&self, part: Part) -> Option<&[u8]> {
        if part == Part::Key { self.record.key.as_deref() } else { self.record.value.as_deref() }
    }

    fn decode(self, part: Part) -> Result<Option<Decoded>, SchemaError> {
        let header =
            part.find_header(self.record.headers.iter().map(|(name, value)| (name.as_bytes(), value.as_deref())));
        self.decoder.decode_bytes(self.bytes(part), header, part, LogicalTypes::Readable)
    }

    /// A format and a text that encode to the bytes of the part. `None` if it is too long.
    fn editable(self, part: Part) -> Option<(String, String)> {
        let Some(bytes) = self.bytes(part) else {
            return Some((if part == Part::Key { "" } else { "null" }.to_owned(), String::new()));
        };
        if bytes.len() > MAX_TEXT_BYTES {
            return None;
        }
        if let Ok(Some(decoded)) = self.decode(part) {
            return Some((OWN_SCHEMA.to_owned(), decoded.json));
        }
        let chosen = self.decoder.format(part);
        // NaN has many encodings.
        let number = chosen.number(bytes).filter(|(number, text)| number.encode(text).is_ok_and(|it| it == bytes));
        if let Some((number, text)) = number {
            return Some((number.to_string(), text));
        }
        let escaped = |text: &str| ("escaped", Value::from(text).to_string());
        let is_text = |text: &&str| is_printable(text) && (chosen != Format::Hex || text.is_empty());
        let (format, text) = match str::from_utf8(bytes).ok().filter(is_text) {
            None => ("hex", hex(bytes)),
            // The key's field has one line, and stands for null if it is empty.
            Some(text) if part == Part::Key && (text.is_empty() || text.contains(['\r', '\n'])) => escaped(text),
            Some(text) if !text.contains('\r') => ("", text.to_owned()),
            Some(text) if text.replace("\r\n", "").contains(['\r', '\n']) => escaped(text),
            Some(text) => ("crlf", text.replace("\r\n", "\n")),
        };
        Some((format.to_owned(), text))
    }

    /// Encodes JSON with the original's schema and message type. Unedited JSON keeps the bytes of its writer.
    fn encode(self, part: Part, json: &str, has_header: bool) -> Result<Vec<u8>, SchemaError> {
        let no_schema = || SchemaError::NotFound("the original has no schema".to_owned());
        let Decoded { json: unedited, origin } = self.decode(part)?.ok_or_else(no_schema)?;
        let bytes = self.bytes(part).unwrap_or_default();
        if json == unedited {
            return Ok(bytes.to_vec());
        }
        let codec = match (origin.id, &self.decoder.registry) {
            (Some(id), Some(registry)) => registry.by_id(id, &part.subject(&self.decoder.topic))?,
            _ => self.decoder.schema_file(part).ok_or_else(no_schema)?.clone(),
        };
        let codec = codec.select(origin.type_name.as_deref().filter(|_| origin.format == SchemaFormat::Protobuf))?;
        let encoded = codec.encode_copy(json, &origin)?;
        if has_header {
            return Ok(encoded.with_header().1);
        }
        if origin.id.is_some() || Frame::parse(bytes, None)?.is_none() {
            return Ok(encoded.with_prefix());
        }
        // A schema file has no id, but the original may start with one.
        let prefix = bytes.strip_suffix(codec.encode_text(&unedited)?.with_prefix().as_slice());
        let prefix = prefix.ok_or_else(|| SchemaError::Lossy("a schema file would lose its schema id".to_owned()))?;
        Ok([prefix, &encoded.with_prefix()].concat())
    }
}
