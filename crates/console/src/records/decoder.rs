//! Decodes a topic's keys and values in the formats that a visitor has chosen.

use std::borrow::Cow;
use std::sync::Arc;

use milena_http::StatusCode;
use milena_operations::ParseError;
use milena_operations::internal_records::InternalTopic;
use milena_operations::record_json::JsonPart;
use milena_records::Record;
use milena_schema::{
    Codec, Decoded, LogicalTypes, Part, RegistryClient, SchemaError, SchemaId, Selector, escape_subject,
};

use super::payload::{Detail, Format, Payload, hex};
use crate::context::Context;
use crate::error::{PageError, Result};

/// The bytes of a record's key or value.
pub(crate) fn bytes_of<'r>(record: &Record<'r>, part: Part) -> Option<&'r [u8]> {
    if part == Part::Key { record.key } else { record.value }
}

/// The methods that take a record may block on the schema registry.
pub(crate) struct Decoder {
    pub(super) registry: Option<Arc<RegistryClient>>,
    pub(super) topic: String,
    value_schema: Option<Codec>,
    key_format: Format,
    value_format: Format,
}

impl Decoder {
    pub(crate) fn automatic(cx: &Context, topic: &str) -> Self {
        Self {
            registry: cx.session.registry.clone(),
            topic: topic.to_owned(),
            value_schema: cx.options.schemas.get(topic).cloned(),
            key_format: Format::Auto,
            value_format: Format::Auto,
        }
    }

    /// With the formats of the URL.
    pub(crate) fn chosen(cx: &Context, topic: &str) -> Result<Self> {
        let value_format = Format::parse(cx.params.text("format"))?;
        let key_format = cx.params.get("key_format").map_or(Ok(value_format.for_other_parts()), Format::parse)?;
        Ok(Self { key_format, value_format, ..Self::automatic(cx, topic) })
    }

    pub(crate) fn format(&self, part: Part) -> Format {
        if part == Part::Key { self.key_format } else { self.value_format }
    }

    pub(super) fn schema_file(&self, part: Part) -> Option<&Codec> {
        self.value_schema.as_ref().filter(|_| part == Part::Value)
    }

    /// The schema for a new record. `None` without a schema file and a registry.
    pub(super) fn latest_schema(&self, part: Part) -> Option<Result<Codec, SchemaError>> {
        if let Some(codec) = self.schema_file(part) {
            return Some(Ok(codec.clone()));
        }
        Some(self.registry.as_ref()?.codec(Selector::Subject(&part.subject(&self.topic), None), None))
    }

    fn decode(
        &self,
        record: &Record<'_>,
        part: Part,
        logical_types: LogicalTypes,
    ) -> Result<Option<Decoded>, SchemaError> {
        let header = part.find_header(record.headers.iter().map(|header| (header.key, header.value)));
        self.decode_bytes(bytes_of(record, part), header, part, logical_types)
    }

    /// `None` if no schema applies. `header` is the value of the header that can name one.
    pub(super) fn decode_bytes(
        &self,
        bytes: Option<&[u8]>,
        header: Option<&[u8]>,
        part: Part,
        logical_types: LogicalTypes,
    ) -> Result<Option<Decoded>, SchemaError> {
        let uses_schemas = self.format(part) == Format::Auto && InternalTopic::named(&self.topic).is_none();
        let Some(bytes) = bytes.filter(|_| uses_schemas) else { return Ok(None) };
        if let Some(codec) = self.schema_file(part) {
            return codec.decode_text(bytes, header, logical_types).map(Some);
        }
        let Some(registry) = &self.registry else { return Ok(None) };
        match registry.decode(bytes, header, &part.subject(&self.topic), logical_types) {
            // A small `int64` starts like the schema id 0.
            Err(SchemaError::NotFound(_)) if header.is_none() && matches!(bytes, [0, 0, 0, 0, 0, _, _, _]) => Ok(None),
            decoded => decoded,
        }
    }

    fn internal(&self, record: &Record<'_>, part: Part) -> Option<Result<String, ParseError>> {
        let topic = InternalTopic::named(&self.topic).filter(|_| self.format(part) == Format::Auto)?;
        let bytes = bytes_of(record, part)?;
        if part == Part::Key { topic.key(bytes).transpose() } else { Some(topic.value(record.key, bytes)) }
    }

    /// The decoded part, if it fits its schema or the chosen number type. Fails without the registry, as results would be
    /// incomplete.
    pub(crate) fn json(&self, record: &Record<'_>, part: Part, logical_types: LogicalTypes) -> Result<JsonPart> {
        if let (Format::Number(number), Some(bytes)) = (self.format(part), bytes_of(record, part)) {
            let decoded = number.decode(bytes);
            return Ok(decoded.map_or(JsonPart::Undecoded, |json| JsonPart::Decoded(json, number.to_string().into())));
        }
        match self.decode(record, part, logical_types) {
            Err(error @ (SchemaError::Unavailable(_) | SchemaError::Rejected(_))) => {
                let message = format!("Records cannot be decoded: {error}. The format Text needs no registry.");
                Err(PageError::new(StatusCode::FAILED_DEPENDENCY, message))
            }
            Err(_) => Ok(JsonPart::Undecoded),
            Ok(decoded) => Ok(decoded.map_or(JsonPart::Plain, |it| JsonPart::Decoded(it.json, it.origin.to_json()))),
        }
    }

    /// The forms in which a search finds a part. If it has digits, a date is also found by its number.
    pub(super) fn forms<'r>(&self, record: &Record<'r>, part: Part, has_digits: bool) -> Result<Vec<Cow<'r, [u8]>>> {
        let Some(bytes) = bytes_of(record, part) else { return Ok(Vec::new()) };
        let form = |text: String| Cow::Owned(text.into_bytes());
        if let Some(Ok(json)) = self.internal(record, part) {
            return Ok(vec![form(json)]);
        }
        let (first, second) = match (self.json(record, part, LogicalTypes::Readable)?, self.format(part)) {
            (JsonPart::Decoded(json, _), _) => {
                let underlying = has_digits.then(|| self.decode(record, part, LogicalTypes::Underlying).ok().flatten());
                (form(json), underlying.flatten().map(|it| it.json))
            }
            (_, Format::Hex) => (bytes.into(), Some(hex(bytes))),
            (_, format) => (bytes.into(), format.number(bytes).map(|(_, number)| number)),
        };
        Ok([first].into_iter().chain(second.map(form)).collect())
    }

    pub(crate) fn payload(&self, record: &Record<'_>, part: Part, detail: Detail) -> Payload {
        let stored = bytes_of(record, part);
        let decoded = |json: &str, label: String| {
            let mut payload = Payload::new(Some(json.as_bytes()), Format::Auto, detail);
            payload.size = stored.map(<[u8]>::len);
            payload.label = label;
            payload
        };
        let problem = match (self.internal(record, part), self.decode(record, part, LogicalTypes::Readable)) {
            (Some(Ok(json)), _) => return decoded(&json, "internal record".to_owned()),
            (Some(Err(error)), _) => Some(error.to_string()),
            (None, Ok(Some(Decoded { json, origin }))) => {
                let label = origin.id.map(|id| format!("{} schema {id}", origin.format.name()));
                let mut payload = decoded(&json, label.unwrap_or_else(|| "schema file".to_owned()));
                payload.schema_link = origin.id.map(|id| match id {
                    SchemaId::Id(_) => {
                        format!("/schema?id={id}&subject={}", escape_subject(&part.subject(&self.topic)))
                    }
                    SchemaId::Guid(_) => format!("/schema?guid={id}"),
                });
                return payload;
            }
            (None, undecoded) => undecoded.err().map(|error| error.to_string()),
        };
        let mut payload = Payload::new(stored, self.format(part), detail);
        payload.problem = match (self.format(part), stored) {
            (Format::Number(number), Some(bytes)) => number.decode(bytes).err().map(|error| error.to_string()),
            _ => problem,
        };
        payload
    }
}
