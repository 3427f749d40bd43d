//! The schema of a decoded record, which accompanies its JSON so that a copy keeps its type and its digits.

use std::collections::HashSet;

use serde_json::{Value, json};

use crate::json::number::Decimal;
use crate::json_value::Json;
use crate::wire::parse_uuid;
use crate::{Format, SchemaId};

/// How a key or value was encoded.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Origin {
    /// The schema's language.
    pub format: Format,
    /// `None` if a file was used to decode it.
    pub id: Option<SchemaId>,
    /// The full name of the Avro or Protobuf type, or a JSON Schema's title.
    pub type_name: Option<String>,
    /// The hash of the schema's text. In another registry, the same id names another schema.
    pub(crate) fingerprint: u64,
    /// Whether the record holds an encoded null, which in JSON looks like a tombstone.
    pub is_null: bool,
    /// Whether the record has Protobuf fields that the schema, and so the JSON, lacks.
    pub has_unknown_fields: bool,
}

impl Origin {
    /// The `key_schema` or `value_schema` of a record's JSON.
    pub fn to_json(&self) -> Value {
        let mut object = json!({ "format": self.format.schema_type() });
        match self.id {
            Some(SchemaId::Id(id)) => object["id"] = id.into(),
            Some(guid) => object["guid"] = guid.to_string().into(),
            None => {}
        }
        if let Some(name) = &self.type_name {
            object["type"] = name.as_str().into();
        }
        object["fingerprint"] = format!("{:016x}", self.fingerprint).into();
        for (flag, is_set) in [("null", self.is_null), ("unknown_fields", self.has_unknown_fields)] {
            if is_set {
                object[flag] = true.into();
            }
        }
        object
    }

    /// The inverse of [`to_json`](Self::to_json).
    pub fn from_json(object: &Value) -> Option<Self> {
        let id = match (object.get("id"), object.get("guid")) {
            (Some(id), _) => Some(SchemaId::Id(id.as_u64()?.try_into().ok()?)),
            (None, Some(guid)) => Some(SchemaId::Guid(parse_uuid(guid.as_str()?)?)),
            (None, None) => None,
        };
        Some(Self {
            format: Format::from_schema_type(object["format"].as_str()?)?,
            id,
            type_name: object["type"].as_str().map(str::to_owned),
            fingerprint: u64::from_str_radix(object["fingerprint"].as_str()?, 16).ok()?,
            is_null: object["null"] == true,
            has_unknown_fields: object["unknown_fields"] == true,
        })
    }
}

/// A number of `original` that `copy` lacks. Positions are not compared, since another schema may wrap a value in a union.
pub(crate) fn lost_number(original: Json, copy: Json) -> Option<String> {
    let kept: HashSet<_> = numbers(copy).iter().map(|number| Decimal::new(number)).collect();
    numbers(original).into_iter().find(|number| !kept.contains(&Decimal::new(number)))
}

/// Includes the strings that hold a number, as for decimals and Protobuf's 64-bit integers.
fn numbers(mut value: Json) -> Vec<String> {
    let mut numbers = Vec::new();
    value.visit_mut(&mut |part| match part {
        Json::Number(digits) => numbers.push(std::mem::take(digits)),
        Json::String(text) if text.starts_with(|c: char| c == '-' || c.is_ascii_digit()) => {
            numbers.extend(Json::parse(text).ok().map(|number| number.to_string()));
        }
        _ => {}
    });
    numbers
}
