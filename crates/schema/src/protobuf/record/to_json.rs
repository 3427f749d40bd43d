//! Decodes a record to JSON text.

use std::fmt::{Display, Write};

use base64::prelude::{BASE64_STANDARD, Engine};
use indexmap::IndexMap;
use serde_json::Value;

use super::well_known::{Form, has_null, packed_type};
use super::{Occurrence, Occurrences, by_field, descend, elements, in_field};
use crate::protobuf::model::{Field, Kind, MessageId, MessageType, Model};
use crate::protobuf::scalar::Scalar;
use crate::protobuf::wire::Raw;
use crate::{Result, SchemaError};

pub(super) fn decode(model: &Model, id: MessageId, bytes: &[u8], max_bytes: usize) -> Result<(String, bool)> {
    let mut decoder = Decoder { model, json: String::new(), max_bytes, depth: 0, has_unknown_fields: false };
    decoder.message(id, &[bytes])?;
    Ok((decoder.json, decoder.has_unknown_fields))
}

struct Decoder<'m> {
    model: &'m Model,
    json: String,
    max_bytes: usize,
    depth: usize,
    has_unknown_fields: bool,
}

impl Decoder<'_> {
    fn write(&mut self, text: &dyn Display) {
        write!(self.json, "{text}").expect("a String grows as needed");
    }

    fn string(&mut self, text: &str) {
        self.write(&Value::from(text));
    }

    fn separate(&mut self) {
        if !self.json.ends_with(['{', '[']) {
            self.json.push(',');
        }
    }

    fn key(&mut self, name: &str) {
        self.separate();
        self.string(name);
        self.json.push(':');
    }

    fn read<'r>(&mut self, message: &'r MessageType, parts: &[&'r [u8]]) -> Result<Occurrences<'r>> {
        let fields = Occurrences::read(message, parts)?;
        self.has_unknown_fields |= fields.has_unknown;
        Ok(fields)
    }

    fn message(&mut self, id: MessageId, parts: &[&[u8]]) -> Result<()> {
        self.depth = descend(self.depth)?;
        let message = &self.model[id];
        let fields = self.read(message, parts)?;
        let form = Form::of(self.model, id);
        if form == Form::Wrapper {
            self.field(message.field(1), fields.of(1))?;
        } else if form == Form::Value {
            self.dynamic_value(&fields)?;
        } else if let Some(text) = form.format(&fields) {
            self.string(&text);
        } else {
            self.json.push('{');
            if form == Form::Any { self.any(&fields) } else { self.members(message, &fields) }?;
            self.json.push('}');
        }
        self.depth -= 1;
        Ok(())
    }

    fn members(&mut self, message: &MessageType, fields: &Occurrences<'_>) -> Result<()> {
        let mut numbers = message.implicit.clone();
        numbers.extend(by_field(&fields.known).filter(|(field, _)| field.has_presence).map(|(field, _)| field.number));
        numbers.sort_by_cached_key(|&number| (message.field(number).extension_name().is_some(), number));
        for number in numbers {
            let field = message.field(number);
            self.key(&field.name);
            self.field(field, fields.of(number)).map_err(|error| in_field(field, &error))?;
        }
        Ok(())
    }

    fn dynamic_value(&mut self, fields: &Occurrences<'_>) -> Result<()> {
        // As a string, it would be read back as a string.
        if !f64::from_bits(fields.scalar(2).bits).is_finite() {
            return Err(SchemaError::record("the number in a google.protobuf.Value is not finite"));
        }
        match by_field(&fields.known).next() {
            Some((field, run)) => self.field(field, run)?,
            None => self.json.push_str("null"),
        }
        Ok(())
    }

    fn any(&mut self, fields: &Occurrences<'_>) -> Result<()> {
        if fields.known.is_empty() {
            return Ok(());
        }
        let url = String::from_utf8_lossy(fields.scalar(1).bytes);
        let contents = fields.scalar(2);
        self.key("@type");
        self.string(&url);
        match packed_type(self.model, &url) {
            Some(id) if Form::of(self.model, id) == Form::Object && self.model.name(id) != "google.protobuf.Empty" => {
                let message = &self.model[id];
                let fields = self.read(message, &[contents.bytes])?;
                self.members(message, &fields)
            }
            Some(id) => {
                self.key("value");
                self.message(id, &[contents.bytes])
            }
            None => {
                self.key("@bytes");
                self.value(Kind::Scalar(Scalar::Bytes), contents, &[])
            }
        }
    }

    fn field(&mut self, field: &Field, run: &[Occurrence<'_>]) -> Result<()> {
        if let Some(entry) = self.model.map_entry(field.kind) {
            return self.map(entry, run);
        }
        self.json.extend(field.is_repeated().then_some('['));
        elements(field, run, &mut |raw, parts| {
            if field.is_repeated() {
                self.separate();
            }
            self.value(field.kind, raw, parts)
        })?;
        self.json.extend(field.is_repeated().then_some(']'));
        Ok(())
    }

    fn map(&mut self, entry: &MessageType, run: &[Occurrence<'_>]) -> Result<()> {
        // Of the entries with one key, the last counts.
        let mut entries = IndexMap::new();
        for (_, raw) in run {
            let key = self.read(entry, &[raw.bytes])?.scalar(1);
            let key = match entry.field(1).kind {
                Kind::Scalar(scalar) if scalar != Scalar::String => scalar.format(key.bits),
                _ => String::from_utf8_lossy(key.bytes).into_owned(),
            };
            entries.insert(key, raw.bytes);
        }
        self.json.push('{');
        for (key, bytes) in entries {
            self.key(&key);
            self.field(entry.field(2), Occurrences::read(entry, &[bytes])?.of(2))?;
        }
        self.json.push('}');
        Ok(())
    }

    fn value(&mut self, kind: Kind, raw: Raw<'_>, parts: &[&[u8]]) -> Result<()> {
        match kind {
            Kind::Message(id) => self.message(id, parts)?,
            Kind::Scalar(scalar) => self.scalar(scalar, raw),
            Kind::Enum(_) if raw.bits == 0 && has_null(self.model, kind) => self.json.push_str("null"),
            Kind::Enum(index) => match self.model.enums[index].name_of(raw.bits as i32) {
                Some(name) => self.string(name),
                None => self.scalar(Scalar::Int32, raw),
            },
        }
        if self.json.len() > self.max_bytes {
            return Err(SchemaError::Record(format!("larger than {} MiB when decoded", self.max_bytes >> 20)));
        }
        Ok(())
    }

    fn scalar(&mut self, scalar: Scalar, raw: Raw<'_>) {
        match scalar {
            Scalar::String => self.string(&String::from_utf8_lossy(raw.bytes)),
            Scalar::Bytes => self.string(&BASE64_STANDARD.encode(raw.bytes)),
            Scalar::Int64 | Scalar::Uint64 | Scalar::Sint64 | Scalar::Fixed64 | Scalar::Sfixed64 => {
                self.string(&scalar.format(raw.bits));
            }
            _ => match scalar.format(raw.bits).as_str() {
                "nan" => self.string("NaN"),
                "inf" => self.string("Infinity"),
                "-inf" => self.string("-Infinity"),
                text if scalar.is_float() => {
                    self.write(&Value::from(text.parse::<f64>().expect("it is a printed float")))
                }
                text => self.json.push_str(text),
            },
        }
    }
}
