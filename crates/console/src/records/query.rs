//! The format and the filter that a visitor has chosen for a topic's records.

use std::sync::Arc;

use milena_http::StatusCode;
use milena_operations::record_json::JsonPart;
use milena_records::Record;
use milena_schema::{Decoded, LogicalTypes, Part, RegistryClient, SchemaError, SchemaId, escape_subject};

use super::payload::{Detail, Format, Payload, hex};
use crate::context::Context;
use crate::error::{PageError, Result};
use crate::options::Options;

/// The bytes of a record's key or value.
pub(crate) fn bytes_of<'r>(record: &Record<'r>, part: Part) -> Option<&'r [u8]> {
    if part == Part::Key { record.key } else { record.value }
}

/// The methods that take a record may block on the schema registry.
pub(crate) struct RecordQuery {
    options: Arc<Options>,
    registry: Option<Arc<RegistryClient>>,
    topic: String,
    pub(crate) format: Format,
    /// The texts to find, in lower case. An empty one matches every record.
    key: String,
    value: String,
    header: String,
}

impl RecordQuery {
    pub(crate) fn new(cx: &Context) -> Result<Arc<Self>> {
        let params = &cx.params;
        let format = match params.text("format") {
            "" => Format::Auto,
            "text" => Format::Text,
            "hex" => Format::Hex,
            other => return Err(PageError::invalid(format!("The format `{other}` is not text or hex."))),
        };
        let [key, value, header] = ["key", "value", "header"].map(|name| params.text(name).to_lowercase());
        let topic = params.required("topic")?.to_owned();
        Ok(Arc::new(Self {
            options: Arc::clone(&cx.options),
            registry: cx.session.registry.clone(),
            topic,
            format,
            key,
            value,
            header,
        }))
    }

    /// `None` if no schema applies.
    fn decode(
        &self,
        record: &Record<'_>,
        part: Part,
        logical_types: LogicalTypes,
    ) -> Result<Option<Decoded>, SchemaError> {
        let Some(bytes) = bytes_of(record, part).filter(|_| self.format == Format::Auto) else { return Ok(None) };
        let header = part.find_header(record.headers.iter().map(|header| (header.key, header.value)));
        if let Some(codec) = self.options.schemas.get(&self.topic).filter(|_| part == Part::Value) {
            return codec.decode_text(bytes, header, logical_types).map(Some);
        }
        let Some(registry) = &self.registry else { return Ok(None) };
        registry.decode(bytes, header, &part.subject(&self.topic), logical_types)
    }

    /// The decoded part, if it has a schema and fits it. Fails without the registry, as results would be incomplete.
    pub(crate) fn json(&self, record: &Record<'_>, part: Part, logical_types: LogicalTypes) -> Result<JsonPart> {
        match self.decode(record, part, logical_types) {
            Err(error @ (SchemaError::Unavailable(_) | SchemaError::Rejected(_))) => {
                let message = format!("Records cannot be decoded: {error}. The format Text needs no registry.");
                Err(PageError::new(StatusCode::FAILED_DEPENDENCY, message))
            }
            Err(_) => Ok(JsonPart::Undecoded),
            Ok(decoded) => Ok(decoded.map_or(JsonPart::Plain, |it| JsonPart::Decoded(it.json, it.origin.to_json()))),
        }
    }

    pub(crate) fn payload(&self, record: &Record<'_>, part: Part, detail: Detail) -> Payload {
        match self.decode(record, part, LogicalTypes::Readable) {
            Ok(Some(Decoded { json, origin })) => {
                let mut payload = Payload::new(Some(json.as_bytes()), Format::Auto, detail);
                payload.size = bytes_of(record, part).map(<[u8]>::len);
                payload.label =
                    origin.id.map_or("schema file".to_owned(), |id| format!("{} schema {id}", origin.format.name()));
                payload.schema_link = origin.id.map(|id| match id {
                    SchemaId::Id(_) => {
                        format!("/schema?id={id}&subject={}", escape_subject(&part.subject(&self.topic)))
                    }
                    SchemaId::Guid(_) => format!("/schema?guid={id}"),
                });
                payload
            }
            undecoded => {
                let mut payload = Payload::new(bytes_of(record, part), self.format, detail);
                payload.problem = undecoded.err().map(|error| error.to_string());
                payload
            }
        }
    }

    pub(crate) fn matches(&self, record: &Record<'_>) -> Result<bool> {
        let mut headers = record.headers.iter().map(|it| [it.key, b"=", it.value.unwrap_or_default()].concat());
        Ok((self.header.is_empty() || headers.any(|header| contains(&header, &self.header)))
            && self.part_matches(record, Part::Key, &self.key)?
            && self.part_matches(record, Part::Value, &self.value)?)
    }

    fn part_matches(&self, record: &Record<'_>, part: Part, wanted: &str) -> Result<bool> {
        if wanted.is_empty() {
            return Ok(true);
        }
        let Some(bytes) = bytes_of(record, part) else { return Ok(false) };
        // The page shows JSON with blanks that the record may not have.
        let compact = wanted.contains("\": ").then(|| wanted.replace("\": ", "\":").replace(", \"", ",\""));
        let is_in = |bytes: &[u8]| contains(bytes, wanted) || compact.as_ref().is_some_and(|it| contains(bytes, it));
        let JsonPart::Decoded(json, _) = self.json(record, part, LogicalTypes::Readable)? else {
            return Ok(is_in(bytes) || (self.format == Format::Hex && hex(bytes).contains(wanted)));
        };
        // A date is also found by its number.
        let underlying = || self.decode(record, part, LogicalTypes::Underlying).ok().flatten();
        let has_digits = wanted.contains(|c: char| c.is_ascii_digit());
        Ok(is_in(json.as_bytes()) || (has_digits && underlying().is_some_and(|it| is_in(it.json.as_bytes()))))
    }
}

fn contains(bytes: &[u8], lowercase: &str) -> bool {
    String::from_utf8_lossy(bytes).to_lowercase().contains(lowercase)
}
