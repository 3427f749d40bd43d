//! The format and the filter that a visitor has chosen for a topic's records.

use std::sync::Arc;

use milena_http::StatusCode;
use milena_records::Record;
use milena_schema::SchemaError;
use serde_json::Value;

use super::payload::{Detail, Format, Payload, hex};
use crate::error::{PageError, Result};
use crate::options::Options;
use crate::params::Params;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecordPart {
    Key,
    Value,
}

impl RecordPart {
    pub(crate) fn name(self) -> &'static str {
        if self == Self::Key { "key" } else { "value" }
    }

    pub(crate) fn of<'r>(self, record: &Record<'r>) -> Option<&'r [u8]> {
        if self == Self::Key { record.key } else { record.value }
    }
}

/// The methods that take a record may block on the schema registry.
pub(crate) struct RecordQuery {
    options: Arc<Options>,
    topic: String,
    pub(crate) format: Format,
    /// The texts to find, in lower case. An empty one matches every record.
    key: String,
    value: String,
    header: String,
}

impl RecordQuery {
    pub(crate) fn new(options: &Arc<Options>, params: &Params) -> Result<Arc<Self>> {
        let format = match params.text("format") {
            "" => Format::Auto,
            "text" => Format::Text,
            "hex" => Format::Hex,
            other => return Err(PageError::invalid(format!("The format `{other}` is not text or hex."))),
        };
        let [key, value, header] = ["key", "value", "header"].map(|name| params.text(name).to_lowercase());
        let topic = params.required("topic")?.to_owned();
        Ok(Arc::new(Self { options: Arc::clone(options), topic, format, key, value, header }))
    }

    /// The decoded part and the name of its schema, or `None` if no schema applies.
    fn decode(&self, record: &Record<'_>, part: RecordPart) -> Result<Option<(Value, String)>, SchemaError> {
        let Some(bytes) = part.of(record).filter(|_| self.format == Format::Auto) else { return Ok(None) };
        if let Some(codec) = self.options.schemas.get(&self.topic).filter(|_| part == RecordPart::Value) {
            return Ok(Some((codec.decode(bytes)?, "schema file".to_owned())));
        }
        let Some(registry) = &self.options.registry else { return Ok(None) };
        Ok(registry.decode(bytes)?.map(|it| (it.value, format!("{} schema {}", it.format.name(), it.id))))
    }

    /// The decoded part, if it has a schema and fits it. Fails without the registry, as results would be incomplete.
    pub(crate) fn json(&self, record: &Record<'_>, part: RecordPart) -> Result<Option<Value>> {
        match self.decode(record, part) {
            Err(error @ (SchemaError::Unavailable(_) | SchemaError::Rejected(_))) => {
                let message = format!("Records cannot be decoded: {error}. The format Text needs no registry.");
                Err(PageError::new(StatusCode::FAILED_DEPENDENCY, message))
            }
            decoded => Ok(decoded.ok().flatten().map(|(value, _)| value)),
        }
    }

    pub(crate) fn payload(&self, record: &Record<'_>, part: RecordPart, detail: Detail) -> Payload {
        match self.decode(record, part) {
            Ok(Some((value, label))) => {
                let mut payload = Payload::new(Some(value.to_string().as_bytes()), Format::Auto, detail);
                (payload.label, payload.size) = (label, part.of(record).map(<[u8]>::len));
                payload
            }
            undecoded => {
                let mut payload = Payload::new(part.of(record), self.format, detail);
                payload.problem = undecoded.err().map(|error| error.to_string());
                payload
            }
        }
    }

    pub(crate) fn matches(&self, record: &Record<'_>) -> Result<bool> {
        let mut headers = record.headers.iter().map(|it| [it.key, b"=", it.value.unwrap_or_default()].concat());
        Ok((self.header.is_empty() || headers.any(|header| contains(&header, &self.header)))
            && self.part_matches(record, RecordPart::Key, &self.key)?
            && self.part_matches(record, RecordPart::Value, &self.value)?)
    }

    fn part_matches(&self, record: &Record<'_>, part: RecordPart, wanted: &str) -> Result<bool> {
        if wanted.is_empty() {
            return Ok(true);
        }
        let Some(bytes) = part.of(record) else { return Ok(false) };
        // The page shows JSON with blanks that the record may not have.
        let compact = wanted.contains("\": ").then(|| wanted.replace("\": ", "\":").replace(", \"", ",\""));
        let is_in = |bytes: &[u8]| contains(bytes, wanted) || compact.as_ref().is_some_and(|it| contains(bytes, it));
        Ok(match self.json(record, part)? {
            Some(value) => is_in(value.to_string().as_bytes()),
            None => is_in(bytes) || (self.format == Format::Hex && hex(bytes).contains(wanted)),
        })
    }
}

fn contains(bytes: &[u8], lowercase: &str) -> bool {
    String::from_utf8_lossy(bytes).to_lowercase().contains(lowercase)
}
