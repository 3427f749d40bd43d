//! Encodes JSON as Java's generated code would: fields by number, and map entries in their order.

use std::collections::BTreeMap;

use base64::Engine;
use bigdecimal::BigDecimal;

use super::well_known::{Form, has_null, packed_type};
use super::{check_required_enum, descend, in_field, missing};
use crate::json_value::{Json, Object};
use crate::protobuf::descriptor::BASE64;
use crate::protobuf::model::{Field, Kind, MessageId, MessageType, Model};
use crate::protobuf::scalar::Scalar;
use crate::protobuf::wire::{Raw, write_bytes};
use crate::{Result, SchemaError, abbreviate};

pub(super) fn encode(model: &Model, id: MessageId, value: &Json, out: &mut Vec<u8>) -> Result<()> {
    Encoder { model, depth: 0 }.message(id, value, out)
}

fn mismatch(expected: &str, found: &Json) -> SchemaError {
    SchemaError::Record(abbreviate(format!("expected {expected}, but found {found}")))
}

#[derive(Clone, Copy)]
struct Encoder<'m> {
    model: &'m Model,
    depth: usize,
}

impl<'m> Encoder<'m> {
    fn message(mut self, id: MessageId, value: &Json, out: &mut Vec<u8>) -> Result<()> {
        self.depth = descend(self.depth)?;
        let message = &self.model[id];
        match (Form::of(self.model, id), value) {
            (Form::Wrapper, _) => self.field(message.field(1), value, out),
            (Form::Value, _) => {
                let number = match value {
                    Json::Null => 1,
                    Json::Number(_) => 2,
                    Json::String(_) => 3,
                    Json::Bool(_) => 4,
                    Json::Object(_) => 5,
                    Json::Array(_) => 6,
                };
                self.field(message.field(number), value, out)
            }
            (Form::Any, Json::Object(object)) => self.any(message, object, out),
            (_, Json::Object(object)) => self.members(id, object, &[], out),
            (form, _) => {
                let bytes = value.as_str().and_then(|text| form.parse(text));
                out.extend(bytes.ok_or_else(|| mismatch(self.model.name(id), value))?);
                Ok(())
            }
        }
    }

    fn members(self, id: MessageId, object: &Object, ignored: &[&str], out: &mut Vec<u8>) -> Result<()> {
        for (field, value) in self.match_fields(id, object, ignored)?.into_values() {
            self.field(field, value, out).map_err(|error| in_field(field, &error))?;
        }
        Ok(())
    }

    fn match_fields<'j>(
        self,
        id: MessageId,
        object: &'j Object,
        ignored: &[&str],
    ) -> Result<BTreeMap<u32, (&'m Field, &'j Json)>> {
        let message = &self.model[id];
        let mut fields = BTreeMap::new();
        let mut oneofs = BTreeMap::new();
        for (name, value) in object.iter().filter(|(name, _)| !ignored.contains(&name.as_str())) {
            let Some(field) = message.field_named(name) else {
                return Err(SchemaError::Record(format!(
                    "unrecognized field name '{name:.200}' in {}",
                    self.model.name(id)
                )));
            };
            if *value == Json::Null && (field.is_repeated() || !has_null(self.model, field.kind)) {
                continue;
            }
            if fields.insert(field.number, (field, value)).is_some() {
                return Err(SchemaError::Record(format!("the field {} is given twice", field.name)));
            }
            if let Some(other) = field.oneof.and_then(|oneof| oneofs.insert(oneof, name)) {
                return Err(SchemaError::Record(format!("the fields {other} and {name} are in the same oneof")));
            }
        }
        match message.required.iter().find(|number| !fields.contains_key(*number)) {
            Some(&number) => Err(missing(message.field(number))),
            None => Ok(fields),
        }
    }

    fn any(self, any: &MessageType, object: &Object, out: &mut Vec<u8>) -> Result<()> {
        if object.is_empty() {
            return Ok(());
        }
        let url = object.get("@type").ok_or_else(|| SchemaError::record("an Any needs the key @type"))?;
        self.field(any.field(1), url, out)?;
        let only = |key: &str| object.get(key).filter(|_| object.len() == 2);
        if let Some(bytes) = only("@bytes") {
            return self.field(any.field(2), bytes, out);
        }
        let id = url.as_str().and_then(|url| packed_type(self.model, url));
        let id = id.ok_or_else(|| mismatch("a type of the schema or its imports", url))?;
        let mut contents = Vec::new();
        match only("value") {
            // Some libraries wrap `Empty` too.
            Some(value) if self.model.name(id) == "google.protobuf.Empty" => self.message(id, value, &mut contents),
            _ if Form::of(self.model, id) == Form::Object => self.members(id, object, &["@type"], &mut contents),
            Some(value) => self.message(id, value, &mut contents),
            None => Err(SchemaError::record("an Any of this type needs exactly the keys @type and value")),
        }?;
        if !contents.is_empty() {
            write_bytes(2, &contents, out);
        }
        Ok(())
    }

    fn field(self, field: &Field, value: &Json, out: &mut Vec<u8>) -> Result<()> {
        let mut contents = Vec::new();
        if let Some(entry) = self.model.map_entry(field.kind) {
            for (key, value) in value.as_object().ok_or_else(|| mismatch("an object", value))? {
                contents.clear();
                self.value(entry.field(1), &Json::String(key.clone()), &mut contents)?;
                self.value(entry.field(2), value, &mut contents)?;
                write_bytes(field.number, &contents, out);
            }
        } else if field.is_repeated() {
            for item in value.as_array().ok_or_else(|| mismatch("an array", value))? {
                self.value(field, item, if field.is_packed { &mut contents } else { out })?;
            }
            if !contents.is_empty() {
                write_bytes(field.number, &contents, out);
            }
        } else {
            self.value(field, value, out)?;
        }
        Ok(())
    }

    fn value(self, field: &Field, value: &Json, out: &mut Vec<u8>) -> Result<()> {
        let mut contents = Vec::new();
        let mut bits = 0;
        match (field.kind, value) {
            (Kind::Message(id), _) => self.message(id, value, &mut contents)?,
            (Kind::Scalar(Scalar::String), Json::String(text)) => contents.extend_from_slice(text.as_bytes()),
            (Kind::Scalar(Scalar::Bytes), Json::String(text)) => {
                let standard = text.replace('-', "+").replace('_', "/");
                contents = BASE64.decode(standard).map_err(|_| mismatch("base64", value))?;
            }
            (kind, _) => bits = self.bits(kind, value).ok_or_else(|| mismatch(self.model.type_name(kind), value))?,
        }
        check_required_enum(self.model, field, bits)?;
        let raw = Raw { wire_type: field.wire_type, bits, bytes: &contents };
        if field.is_packed {
            raw.write_untagged(out);
        } else if field.has_presence || field.is_repeated() || !raw.is_default() {
            raw.write(field.number, out);
        }
        Ok(())
    }

    fn bits(self, kind: Kind, value: &Json) -> Option<u64> {
        match (kind, value) {
            (Kind::Scalar(Scalar::Bool), Json::Bool(value)) => Some((*value).into()),
            (Kind::Scalar(scalar), Json::Number(text) | Json::String(text)) => {
                scalar.parse(text).or_else(|| scalar.parse(&plain_integer(text)?))
            }
            (Kind::Enum(index), Json::String(name)) => self.model.enums[index].numbers.get(name).map(|&it| it as u64),
            (Kind::Enum(_), Json::Number(text)) => Scalar::Int32.parse(text),
            (Kind::Enum(_), Json::Null) if has_null(self.model, kind) => Some(0),
            _ => None,
        }
    }
}

/// The digits of an integer that is written with a fraction or an exponent.
fn plain_integer(text: &str) -> Option<String> {
    const MAX_DIGITS: u64 = 100;
    let number: BigDecimal = (text.len() as u64 <= MAX_DIGITS).then_some(text)?.parse().ok()?;
    let is_integer = number.fractional_digit_count().unsigned_abs() <= MAX_DIGITS && number.is_integer();
    is_integer.then(|| number.with_scale(0).into_bigint_and_exponent().0.to_string())
}
