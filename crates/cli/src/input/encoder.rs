//! Encodes JSON keys and values with a schema.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::HashMap;

use anyhow::{Context, Result, anyhow};
use milena_schema::{Codec, Format, Origin, Part, RegistryClient, SchemaError, SchemaId};
use serde::de::IgnoredAny;

use super::{InputHeaders, InputRecord, json, text};

/// Maximum number of schemas of copied records that an encoder remembers.
const MAX_COPIED_SCHEMAS: usize = 100;

/// The encoders of keys and values.
#[derive(Default)]
pub(crate) struct Encoders {
    pub(crate) key: Option<Encoder>,
    pub(crate) value: Option<Encoder>,
}

impl Encoders {
    /// Encodes the key and the value, where they have a schema. Nulls stay null.
    pub(crate) fn apply<'l>(&self, mut record: InputRecord<'l>) -> Result<InputRecord<'l>> {
        for (encoder, field) in [(&self.key, &mut record.key), (&self.value, &mut record.value)] {
            if let (Some(encoder), Some(text)) = (encoder, field) {
                *text = encoder.encode(text, None, &mut record.headers)?.into();
            }
        }
        Ok(record)
    }
}

pub(crate) struct Encoder {
    pub(crate) part: Part,
    /// The flag that chose the schema, for errors.
    pub(crate) flag: String,
    /// The chosen schema. A missing subject is an error only for a record that needs it.
    pub(crate) codec: Result<Codec, SchemaError>,
    /// The chosen Protobuf message type.
    pub(crate) message: Option<String>,
    /// The registry and the topic's subject, if a copied record may keep its own schema.
    pub(crate) subject: Option<(RegistryClient, String)>,
    /// Whether every schema id goes into a header.
    pub(crate) uses_header: bool,
    pub(crate) copied: RefCell<HashMap<Origin, Codec>>,
}

impl Encoder {
    /// Encodes JSON text, which `origin` says was decoded from a record. Replaces a header that names a schema.
    pub(crate) fn encode(
        &self,
        json: &[u8],
        origin: Option<&Origin>,
        headers: &mut InputHeaders<'_>,
    ) -> Result<Vec<u8>> {
        let name = self.part.name();
        let json = json.strip_prefix(text::BOM).unwrap_or(json);
        let text = str::from_utf8(json.trim_ascii()).with_context(|| format!("the {name} is not JSON"))?;
        let codec = origin.map_or_else(|| self.codec.clone(), |origin| self.codec_of_copy(origin));
        let codec = codec.with_context(|| self.flag.clone())?;
        let encoded = origin.map_or_else(|| codec.encode_text(text), |origin| codec.encode_copy(text, origin));
        let encoded = encoded.map_err(|error| match (serde_json::from_slice::<IgnoredAny>(json), &error) {
            (Err(syntax), _) if syntax.line() <= 1 => anyhow!("the {name} is not JSON: {}", json::describe(&syntax)),
            (Err(syntax), _) => anyhow!("the {name} is not JSON: {syntax}"),
            (_, SchemaError::Lossy(_)) => anyhow!(
                "the {name} cannot be copied exactly: {error}; consume without a schema to copy its bytes, or convert it \
                 with `jq -c 'del(.{name}_schema)'`"
            ),
            _ => anyhow!("the {name} does not match its schema: {error}"),
        })?;
        let has_header = headers.iter().any(|(key, _)| key == self.part.header());
        if !(self.uses_header || has_header || matches!(codec.id(), Some(SchemaId::Guid(_)))) {
            return Ok(encoded.with_prefix());
        }
        let (header, payload) = encoded.with_header();
        // A file has no id, so the record's header stays unless it is known to name another schema.
        if header.is_some() || origin.is_some_and(|origin| !codec.is_schema_of(origin)) {
            headers.retain(|(key, _)| key != self.part.header());
        }
        headers.extend(header.map(|header| (self.part.header().into(), Some(Cow::Owned(header)))));
        Ok(payload)
    }

    fn codec_of_copy(&self, origin: &Origin) -> Result<Codec, SchemaError> {
        let mut copied = self.copied.borrow_mut();
        if let Some(codec) = copied.get(origin) {
            return Ok(codec.clone());
        }
        let codec = self.own_schema(origin)?.map_or_else(|| self.codec.clone(), Ok)?;
        // A record without a schema id cannot name its message type.
        let names_type = codec.id().is_some() && [codec.format(), origin.format] == [Format::Protobuf; 2];
        let own_type = origin.type_name.as_deref().filter(|_| names_type);
        let codec = match codec.clone().select(self.message.as_deref().or(own_type)) {
            // Encoding reports that the type would change.
            Err(SchemaError::NotFound(_)) if self.message.is_none() => codec,
            selected => selected?,
        };
        if copied.len() >= MAX_COPIED_SCHEMAS {
            copied.clear();
        }
        copied.insert(origin.clone(), codec.clone());
        Ok(codec)
    }

    /// The schema of the original, if this registry has it under the same id and the topic may use it.
    fn own_schema(&self, origin: &Origin) -> Result<Option<Codec>, SchemaError> {
        let (Some((registry, subject)), Some(id)) = (&self.subject, origin.id) else { return Ok(None) };
        if self.codec.as_ref().is_ok_and(|latest| latest.is_schema_of(origin) && latest.id() == Some(id)) {
            return Ok(None);
        }
        let own = match registry.by_id(id, subject) {
            Ok(own) if own.is_schema_of(origin) => own,
            Err(error @ SchemaError::Unavailable(_)) => return Err(error),
            _ => return Ok(None),
        };
        Ok((self.codec.is_err() || registry.may_be_version_of(id, subject)?).then_some(own))
    }
}
