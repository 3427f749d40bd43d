//! Reads and writes the JSON objects of requests, responses and records.

use std::fmt::{Display, Write};

use serde_json::Value;

use crate::error::{ApiError, Code, Result};

pub(crate) type Object = serde_json::Map<String, Value>;

pub(crate) fn wrong_type(name: &str, expected: &str) -> ApiError {
    Code::BadRequest.error(format!("'{name}' must be {expected}"))
}

/// The fields of an object that have not been taken yet. A null field counts as absent.
#[derive(Debug)]
pub(crate) struct Fields(pub(crate) Object);

impl Fields {
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self> {
        match serde_json::from_slice(bytes) {
            Ok(Value::Object(object)) => Ok(Self(object)),
            Ok(_) => Err(Code::BadRequest.error("Expected a JSON object")),
            Err(error) => Err(Code::BadRequest.error(format!("Invalid JSON: {error}"))),
        }
    }

    pub(crate) fn take(&mut self, name: &str) -> Option<Value> {
        // With so few fields, a scan is faster than hashing the name.
        let (_, value) = self.0.iter_mut().find(|(key, _)| *key == name)?;
        Some(value.take()).filter(|value| !value.is_null())
    }

    pub(crate) fn string(&mut self, name: &str) -> Result<Option<String>> {
        match self.take(name) {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(text)),
            Some(_) => Err(wrong_type(name, "a string")),
        }
    }

    /// Also takes a number in quotes.
    pub(crate) fn integer(&mut self, name: &str) -> Result<Option<i32>> {
        let number = match self.take(name) {
            None => return Ok(None),
            Some(Value::String(text)) => text.parse().ok(),
            Some(value) => value.as_i64().and_then(|number| number.try_into().ok()),
        };
        number.map(Some).ok_or_else(|| wrong_type(name, "a 32-bit integer"))
    }

    /// Also takes a boolean in quotes.
    pub(crate) fn boolean(&mut self, name: &str) -> Result<Option<bool>> {
        let flag = match self.take(name) {
            None => return Ok(None),
            Some(Value::String(text)) => text.to_ascii_lowercase().parse().ok(),
            Some(value) => value.as_bool(),
        };
        flag.map(Some).ok_or_else(|| wrong_type(name, "true or false"))
    }

    pub(crate) fn object(&mut self, name: &str) -> Result<Option<Self>> {
        match self.take(name) {
            None => Ok(None),
            Some(Value::Object(object)) => Ok(Some(Self(object))),
            Some(_) => Err(wrong_type(name, "an object")),
        }
    }

    pub(crate) fn remaining(self) -> Object {
        self.0.into_iter().filter(|(_, value)| !value.is_null()).collect()
    }
}

/// Writes a compact object field by field, without building a tree.
pub(crate) struct Writer(String);

impl Writer {
    pub(crate) fn new() -> Self {
        let mut text = String::with_capacity(128);
        text.push('{');
        Self(text)
    }

    /// Adds a field whose name needs no escapes, and whose value displays as JSON.
    pub(crate) fn json(mut self, name: &str, value: &dyn Display) -> Self {
        write!(self.0, "\"{name}\":{value},").expect("writing to a string cannot fail");
        self
    }

    pub(crate) fn string(self, name: &str, value: &str) -> Self {
        self.json(name, &quote(value))
    }

    /// Adds `subject`, which the global settings do not have.
    pub(crate) fn subject(self, subject: &str) -> Self {
        if subject.is_empty() { self } else { self.string("subject", subject) }
    }

    pub(crate) fn fields(mut self, fields: &Object) -> Self {
        self.0.extend(fields.iter().map(|(name, value)| format!("{}:{value},", quote(name))));
        self
    }

    pub(crate) fn finish(mut self) -> String {
        if self.0.ends_with(',') {
            self.0.pop();
        }
        self.0 + "}"
    }
}

/// The array of `items`, each of which is JSON.
pub(crate) fn array(items: &mut dyn Iterator<Item = String>) -> String {
    let mut text = String::from("[");
    for item in items {
        if text.len() > 1 {
            text.push(',');
        }
        text.push_str(&item);
    }
    text + "]"
}

/// `text` as a JSON string. About every fourth byte of a schema is a quote, and `serde_json` appends twice for each.
pub(crate) fn quote(text: &str) -> String {
    let mut buffer = vec![b'\\'; 2 * text.len() + 2];
    let quoted = buffer.as_mut_slice();
    let mut last = 0;
    for &byte in text.as_bytes() {
        last += match byte {
            b'"' | b'\\' | b'\n' => 2,
            b' '.. => 1,
            _ => return Value::from(text).to_string(),
        };
        quoted[last] = if byte == b'\n' { b'n' } else { byte };
    }
    quoted[0] = b'"';
    quoted[last + 1] = b'"';
    buffer.truncate(last + 2);
    String::from_utf8(buffer).expect("only ASCII was inserted, and only between characters")
}
