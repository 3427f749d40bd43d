//! Records as JSON objects, one a line:
//! `{"key": "k", "value": {"any": "JSON"}, "headers": {"trace": "abc"}, "partition": 0, "timestamp": 1796119200000}`.
//!
//! A string becomes its bytes, `null` becomes null, and any other JSON value is kept verbatim. Binary data is base64 in
//! `key_base64` and `value_base64`. Headers are an object, or a list of `{"key": …, "value": …}` if a key repeats; a
//! non-string header value is written as compact JSON. The output of `milena consume -J` is valid input: topic and
//! offset are ignored, and `key_schema` and `value_schema` say how the original was encoded.

use std::borrow::Cow;
use std::fmt;
use std::sync::Once;

use anyhow::{Context, Error, Result, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use indexmap::IndexMap;
use milena_operations::numbers::NumberType;
use milena_operations::record_json::{INTERNAL, UNDECODED};
use milena_schema::{Origin, Part, compact_json};
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_json::value::RawValue;
use smallvec::SmallVec;

use super::encoder::{Encoder, Encoders};
use super::{InputHeader, InputHeaders, InputRecord};
use crate::output::warn;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line<'l> {
    #[serde(borrow)]
    key: Option<&'l RawValue>,
    #[serde(borrow)]
    key_base64: Option<Cow<'l, str>>,
    #[serde(borrow)]
    value: Option<&'l RawValue>,
    #[serde(borrow)]
    value_base64: Option<Cow<'l, str>>,
    key_schema: Option<Value>,
    value_schema: Option<Value>,
    #[serde(borrow)]
    headers: Option<&'l RawValue>,
    partition: Option<i32>,
    timestamp: Option<i64>,
    #[serde(rename = "topic")]
    _topic: Option<IgnoredAny>,
    #[serde(rename = "offset")]
    _offset: Option<IgnoredAny>,
}

/// The fields of an object in their order, repeated names included.
pub struct Fields<'t>(pub Vec<(String, &'t RawValue)>);

impl<'t> Deserialize<'t> for Fields<'t> {
    fn deserialize<D: Deserializer<'t>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'t> Visitor<'t> for Fields<'t> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'t>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(field) = map.next_entry()? {
            self.0.push(field);
        }
        Ok(self)
    }
}

/// The column and the cause of an error, for a caller that adds the line.
pub fn describe(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let cause = text.rsplit_once(" at line ").map_or(&*text, |(cause, _)| cause);
    format!("column {}: {cause}", error.column())
}

/// Parses a line. A `key` or `value` with a schema is encoded, and base64 is taken as already encoded.
///
/// # Errors
/// A message that describes the invalid input.
pub(crate) fn read<'l>(line: &'l [u8], encoders: &Encoders) -> Result<InputRecord<'l>> {
    // Serde would accept an array as positional fields.
    if !line.trim_ascii_start().starts_with(b"{") {
        bail!(r#"not a JSON object such as {{"value": "text"}}; `jq -c '.[]'` splits an array into lines"#);
    }
    let line: Line<'_> = match serde_json::from_slice(line) {
        Ok(line) => line,
        Err(error) if error.is_eof() => {
            bail!("{}; each object must be on one line, as `jq -c` writes it", describe(&error))
        }
        Err(error) => bail!(describe(&error)),
    };
    // -1 is what `milena consume -J` prints for a record without a timestamp.
    if let Some(timestamp) = line.timestamp.filter(|timestamp| *timestamp < -1) {
        bail!("timestamp: {timestamp} is negative; it counts milliseconds since 1970");
    }
    let mut headers = line.headers.map_or(Ok(SmallVec::new()), headers).map_err(Error::msg)?;
    let key = PartFields { part: Part::Key, json: line.key, base64: line.key_base64, schema: line.key_schema };
    let value =
        PartFields { part: Part::Value, json: line.value, base64: line.value_base64, schema: line.value_schema };
    Ok(InputRecord {
        key: key.read(encoders.key.as_ref(), &mut headers)?,
        value: value.read(encoders.value.as_ref(), &mut headers)?,
        headers,
        partition: line.partition,
        timestamp: line.timestamp,
    })
}

/// The fields of a line that describe its key or its value.
struct PartFields<'l> {
    part: Part,
    json: Option<&'l RawValue>,
    base64: Option<Cow<'l, str>>,
    schema: Option<Value>,
}

impl<'l> PartFields<'l> {
    fn read(self, encoder: Option<&Encoder>, headers: &mut InputHeaders<'_>) -> Result<Option<Cow<'l, [u8]>>> {
        let name = self.part.name();
        let unencoded = |json| bytes(name, json, self.base64.as_deref()).map_err(Error::msg);
        if self.base64.is_some() || self.schema.as_ref().is_some_and(|schema| schema == UNDECODED) {
            return unencoded(self.json);
        }
        let invalid = || format!("{name}_schema: not as `milena consume -J` prints it");
        if let Some(encoding) = self.schema.as_ref().and_then(Value::as_str) {
            if encoding == INTERNAL {
                bail!("the {name} cannot be encoded again; consume without --decode-internal to copy its bytes");
            }
            let number: NumberType = encoding.parse().ok().with_context(invalid)?;
            return self.json.map(|json| number.encode(json.get()).map(Cow::Owned).context(name)).transpose();
        }
        let origin = self.schema.as_ref().map(|schema| Origin::from_json(schema).with_context(invalid)).transpose()?;
        let null = origin.as_ref().filter(|origin| origin.is_null).map(|_| RawValue::NULL);
        let Some(json) = self.json.or(null) else { return Ok(None) };
        if let Some(encoder) = encoder {
            return Ok(Some(encoder.encode(json.get().as_bytes(), origin.as_ref(), headers)?.into()));
        }
        if origin.is_some() {
            static WARNING: Once = Once::new();
            WARNING.call_once(|| {
                warn(&format!("decoded {name}s are written as plain text; --{name}-schema encodes them again"));
            });
            headers.retain(|(key, _)| key != self.part.header());
        }
        unencoded(Some(json))
    }
}

/// Decodes a field from its JSON or base64 form.
fn bytes<'l>(name: &str, json: Option<&'l RawValue>, base64: Option<&str>) -> Result<Option<Cow<'l, [u8]>>, String> {
    match (json.map(RawValue::get), base64) {
        (Some(_), Some(_)) => Err(format!("{name} and {name}_base64 cannot both be set")),
        (None, Some(text)) => decoded(text).map(Some).map_err(|reason| format!("{name}_base64: {reason}")),
        (Some(text), None) if text.starts_with('"') => Ok(Some(match serde_json::from_str::<&str>(text) {
            Ok(plain) => Cow::Borrowed(plain.as_bytes()),
            // The string contains escapes, so it cannot be borrowed.
            Err(_) => {
                let whole: String = serde_json::from_str(text).map_err(|reason| format!("{name}: {reason}"))?;
                Cow::Owned(whole.into_bytes())
            }
        })),
        (Some(text), None) => Ok(Some(Cow::Borrowed(text.as_bytes()))),
        (None, None) => Ok(None),
    }
}

fn decoded(text: &str) -> Result<Cow<'static, [u8]>, String> {
    STANDARD.decode(text).map(Cow::Owned).map_err(|reason| reason.to_string())
}

fn headers(json: &RawValue) -> Result<InputHeaders<'_>, String> {
    let text = json.get();
    if text.starts_with('[') {
        let bad = |_| "headers: an item is not {\"key\": …, \"value\": …}".to_owned();
        let items: Vec<HeaderItem<'_>> = serde_json::from_str(text).map_err(bad)?;
        return items.into_iter().map(|item| header(item.key, item.value, item.value_base64.as_deref())).collect();
    }

    // Of a repeated name, the first position and the last value count.
    let Fields(fields) = serde_json::from_str(text).map_err(|_| "headers: neither an object nor a list")?;
    let fields = IndexMap::<_, _>::from_iter(fields).into_iter();
    fields.map(|(key, json)| header(key, Some(json).filter(|json| json.get() != "null"), None)).collect()
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct HeaderItem<'l> {
    key: String,
    #[serde(borrow)]
    value: Option<&'l RawValue>,
    value_base64: Option<String>,
}

fn header<'l>(key: String, json: Option<&'l RawValue>, base64: Option<&str>) -> Result<InputHeader<'l>, String> {
    let value = match json.map(RawValue::get).filter(|text| text.starts_with(['{', '['])) {
        Some(text) if base64.is_none() => {
            compact_json(text).map(|text| Some(text.into_bytes().into())).map_err(|error| error.to_string())
        }
        _ => bytes("value", json, base64),
    };
    let value = value.map_err(|reason| format!("headers: {key}: {reason}"))?;
    Ok((key.into(), value))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &[u8]) -> Result<InputRecord<'_>, String> {
        super::read(line, &Encoders::default()).map_err(|error| error.to_string())
    }

    fn owned(text: &str) -> Option<Cow<'_, [u8]>> {
        Some(Cow::Borrowed(text.as_bytes()))
    }

    #[test]
    fn a_string_becomes_its_bytes_and_other_json_is_kept_verbatim() {
        let line = r#"{"key":"k","value":{"a": [1]},"partition":2,"timestamp":5,"topic":"t","offset":9}"#;
        let expected = InputRecord {
            key: owned("k"),
            value: owned(r#"{"a": [1]}"#),
            partition: Some(2),
            timestamp: Some(5),
            ..InputRecord::default()
        };
        assert_eq!(read(line.as_bytes()), Ok(expected));
        assert_eq!(read(br#"{"value":"a\n\u00e9"}"#).unwrap().value, owned("a\né"));
        assert_eq!(read(br#"{"value":1.50}"#).unwrap().value, owned("1.50"));
        assert_eq!(read(br#"{"key":null,"value":null}"#), Ok(InputRecord::default()));
    }

    #[test]
    fn non_utf8_bytes_use_base64() {
        let parsed = read(br#"{"key_base64":"/w==","value_base64":""}"#).unwrap();
        assert_eq!((parsed.key.as_deref(), parsed.value.as_deref()), (Some(&b"\xff"[..]), Some(&b""[..])));
        assert!(read(br#"{"key_base64":"?"}"#).unwrap_err().starts_with("key_base64: "));
        assert_eq!(read(br#"{"key":"a","key_base64":""}"#).unwrap_err(), "key and key_base64 cannot both be set");
    }

    #[test]
    fn headers_are_an_object_or_a_list() {
        let expected: SmallVec<[InputHeader<'_>; 4]> =
            [("a".into(), owned("1")), ("b".into(), None), ("a".into(), owned("\u{ff}"))].into_iter().collect();
        let list = r#"{"headers":[{"key":"a","value":1},{"key":"b"},{"key":"a","value_base64":"w78="}]}"#;
        assert_eq!(read(list.as_bytes()).unwrap().headers, expected);
        let object = read(br#"{"headers":{"a":"1","b":null}}"#).unwrap();
        assert_eq!(object.headers[..], expected[..2]);
        let compact = read(br#"{"headers":{"a":"x","b":{"c": 1},"a":1.50}}"#).unwrap();
        assert_eq!(compact.headers[..], [("a".into(), owned("1.50")), ("b".into(), owned(r#"{"c":1}"#))]);
        let listed = read(br#"{"headers":[{"key":"a","value":[1.50, 2]}]}"#).unwrap();
        assert_eq!(listed.headers[..], [("a".into(), owned("[1.50,2]"))]);
        for bad in [r#"{"headers":1}"#, r#"{"headers":[1]}"#, r#"{"headers":[{"key":"a","x":1}]}"#] {
            assert!(read(bad.as_bytes()).unwrap_err().starts_with("headers: "), "{bad}");
        }
    }

    #[test]
    fn minus_one_is_the_only_valid_negative_timestamp() {
        assert_eq!(read(br#"{"timestamp":-1}"#).unwrap().timestamp, Some(-1));
        assert!(read(br#" {"timestamp":-2}"#).unwrap_err().starts_with("timestamp: -2 is negative"));
    }

    #[test]
    fn an_invalid_line_is_reported_with_its_column() {
        assert_eq!(read(b"{\"value\":}").unwrap_err(), "column 10: expected value");
        assert!(read(br#"{"valu":1}"#).unwrap_err().contains("unknown field `valu`"));
    }
}
