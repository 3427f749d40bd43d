//! Parses the body of a produce request. Keys and values stay text, so numbers keep their digits and fields their order.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::Deserialize;
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use crate::error::{Code, RestError, Result};
use crate::format::{self, Format};
use crate::json::{compact, compact_key, unquote};
use crate::lines;
use crate::records::{Entry, Field, MAX_RECORDS, Records, Reserve};

const MAX_HEADERS: usize = 1000;
/// Begins the message of a list that is too long, because serde's errors have no kinds of ours.
const TOO_MANY: &str = "a list has more than";

/// How a request names the schema of its keys or values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SchemaName {
    Id(u32),
    /// It is registered under the topic's subject.
    Text(String),
}

/// A request's records. In a format with a schema, their keys and values are still JSON.
#[derive(Debug, Default)]
pub(crate) struct Parsed {
    pub(crate) records: Records,
    /// For the keys and the values.
    pub(crate) schemas: [Option<SchemaName>; 2],
}

#[derive(Deserialize, Clone, Copy)]
#[serde(field_identifier, rename_all = "snake_case")]
enum BodyField {
    Records,
    KeySchema,
    KeySchemaId,
    ValueSchema,
    ValueSchemaId,
}

/// Visits a body. It converts and accounts for each record at once, because a record is much larger than its shortest text.
struct Parser<'a> {
    format: Format,
    records: Records,
    reserve: Reserve<'a>,
    /// The sum of [`Entry::size`].
    entry_bytes: usize,
    /// Why a record has stopped the parser.
    failure: Option<RestError>,
}

/// Visits the list of records.
struct RecordList<'p, 'a>(&'p mut Parser<'a>);

impl Parser<'_> {
    fn add(&mut self, record: RecordJson<'_>) -> Result<()> {
        let index = self.records.entries.len();
        if index == MAX_RECORDS {
            return Err(Code::TOO_LARGE.because(format!("{TOO_MANY} {MAX_RECORDS} items")));
        }

        let entry = entry(record, self.format, &mut self.records);
        let entry = entry.map_err(|error| error.code.because(format!("records[{index}]: {}", error.message)))?;
        self.entry_bytes += entry.size();
        (self.reserve)(2 * self.records.bytes.capacity() + self.entry_bytes)?;
        self.records.entries.push(entry);
        Ok(())
    }
}

impl<'de> Visitor<'de> for &mut Parser<'_> {
    type Value = [Option<SchemaName>; 2];

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(r#"an object such as {"records":[{"value":...}]}"#)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> std::result::Result<Self::Value, A::Error> {
        let [mut key_id, mut value_id]: [Option<u32>; 2] = [None; 2];
        let [mut key_text, mut value_text]: [Option<String>; 2] = [None, None];
        let mut is_seen = [false; 5];
        while let Some(field) = map.next_key::<BodyField>()? {
            if std::mem::replace(&mut is_seen[field as usize], true) {
                return Err(de::Error::custom("duplicate field"));
            }
            match field {
                BodyField::Records => map.next_value_seed(RecordList(self))?,
                BodyField::KeySchema => key_text = map.next_value()?,
                BodyField::KeySchemaId => key_id = map.next_value::<Integer<_>>()?.0,
                BodyField::ValueSchema => value_text = map.next_value()?,
                BodyField::ValueSchemaId => value_id = map.next_value::<Integer<_>>()?.0,
            }
        }

        if !is_seen[BodyField::Records as usize] {
            return Err(de::Error::missing_field("records"));
        }
        let schemas = [(key_id, key_text), (value_id, value_text)];
        Ok(schemas.map(|(id, text)| id.map(SchemaName::Id).or(text.map(SchemaName::Text))))
    }
}

impl<'de> DeserializeSeed<'de> for RecordList<'_, '_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> std::result::Result<(), D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for RecordList<'_, '_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> std::result::Result<(), A::Error> {
        while let Some(record) = list.next_element()? {
            if let Err(error) = self.0.add(record) {
                self.0.failure = Some(error);
                return Err(de::Error::custom("a record has failed"));
            }
        }
        Ok(())
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = r#"a record such as {"key":...,"value":...}"#)]
struct RecordJson<'a> {
    #[serde(borrow)]
    key: Option<&'a RawValue>,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    #[serde(default)]
    partition: Integer<i32>,
    #[serde(default)]
    timestamp: Integer<i64>,
    #[serde(borrow)]
    headers: Option<Limited<HeaderJson<'a>, MAX_HEADERS>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = r#"a header such as {"key":"name","value":"BASE64"}"#)]
struct HeaderJson<'a> {
    key: String,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
}

/// A whole number or null, also as `"12"`, `12.0` or `""`. Templates write those, and Confluent's proxy takes them.
#[derive(Default)]
struct Integer<T>(Option<T>);

impl<'de, T: FromStr> Deserialize<'de> for Integer<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        let json = <&RawValue>::deserialize(deserializer)?.get();
        let digits = json.trim_matches('"').trim();
        if matches!(digits, "" | "null") {
            return Ok(Self(None));
        }

        // A double holds whole numbers below 2^53 exactly, and prints them without a point.
        let as_double = || digits.parse::<f64>().ok().filter(|it| it.abs() < 2_f64.powi(53))?.to_string().parse().ok();
        let number =
            digits.parse().ok().or_else(as_double).ok_or_else(|| {
                de::Error::custom(format_args!("{json:.50} is not a whole number in the field's range"))
            })?;
        Ok(Self(Some(number)))
    }
}

/// A list that is refused as soon as it is too long. Its items are much larger than their shortest text.
struct Limited<T, const MAX: usize>(Vec<T>);

impl<'de, T: Deserialize<'de>, const MAX: usize> Deserialize<'de> for Limited<T, MAX> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        deserializer.deserialize_seq(ListVisitor(PhantomData))
    }
}

struct ListVisitor<T, const MAX: usize>(PhantomData<T>);

impl<'de, T: Deserialize<'de>, const MAX: usize> Visitor<'de> for ListVisitor<T, MAX> {
    type Value = Limited<T, MAX>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> std::result::Result<Self::Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = list.next_element()? {
            if items.len() == MAX {
                return Err(de::Error::custom(format_args!("{TOO_MANY} {MAX} items")));
            }
            items.push(item);
        }
        Ok(Limited(items))
    }
}

pub(crate) fn parse(body: &[u8], media_type: &str, format: Format, reserve: Reserve<'_>) -> Result<Parsed> {
    // The records' bytes, and their copy in the producer. Until then, a text in another charset takes the copy's place.
    reserve(2 * body.len())?;
    let text = format::text(body, media_type)?;
    reserve(2 * text.len())?;

    let records = Records { bytes: Vec::with_capacity(text.len()), entries: Vec::new() };
    let mut parser = Parser { format, records, reserve, entry_bytes: 0, failure: None };
    let mut json = serde_json::Deserializer::from_str(&text);
    let schemas = json.deserialize_map(&mut parser).and_then(|schemas| json.end().map(|()| schemas));
    let Parser { records, failure, .. } = parser;
    let schemas = schemas.map_err(|error| failure.unwrap_or_else(|| rejection(&error)))?;

    if records.entries.is_empty() {
        return Err(Code::INVALID.because("The request has no records."));
    }
    if schemas.iter().any(Option::is_some) && !matches!(format, Format::Schema(_)) {
        let advice = "A schema needs a Content-Type with avro, jsonschema or protobuf, such as application/vnd.kafka.avro.v2+json.";
        return Err(Code::INVALID.because(advice));
    }
    Ok(Parsed { records, schemas })
}

/// Parses a body as lines with a key, and in each format. Returns how many of the formats take it.
pub fn parse_for_fuzzing(body: &[u8]) -> usize {
    drop(lines::parse(body, "", Some("records.key"), &mut |_| Ok(())));

    [Format::Json, Format::Binary, Format::Text]
        .into_iter()
        .filter(|format| parse(body, "", *format, &mut |_| Ok(())).is_ok())
        .count()
}

fn rejection(error: &serde_json::Error) -> RestError {
    let message = error.to_string();
    if !error.is_data() {
        Code::MALFORMED.because(format!("The body is not JSON: {message}"))
    } else if message.starts_with(TOO_MANY) {
        Code::TOO_LARGE.because(message)
    } else {
        Code::INVALID.because(message)
    }
}

fn entry(json: RecordJson<'_>, format: Format, records: &mut Records) -> Result<Entry> {
    if json.timestamp.0.is_some_and(|ms| ms < 0) {
        return Err(Code::INVALID.because("the timestamp is negative"));
    }

    let key = match (json.key, format) {
        (Some(key), Format::Json | Format::Schema(_)) => Some(records.add_with(|out| compact_key(key.get(), out))),
        (key, _) => field(key, "key", format, &mut records.bytes)?,
    };
    let value = field(json.value, "value", format, &mut records.bytes)?;
    let mut headers = Vec::new();
    for header in json.headers.into_iter().flat_map(|list| list.0) {
        headers.push((header.key, field(header.value, "header's value", Format::Binary, &mut records.bytes)?));
    }
    Ok(Entry { key, value, partition: json.partition.0, timestamp: json.timestamp.0, headers })
}

/// Appends the bytes of a key or a value to `out`.
fn field(json: Option<&RawValue>, name: &str, format: Format, out: &mut Vec<u8>) -> Result<Field> {
    let Some(json) = json.map(RawValue::get) else { return Ok(None) };
    let start = out.len();
    match format {
        Format::Json | Format::Schema(_) => compact(json.as_bytes(), out),
        Format::Text => out.extend_from_slice(string(json, name)?.as_bytes()),
        Format::Binary => BASE64
            .decode_vec(&*string(json, name)?, out)
            .map_err(|error| Code::MALFORMED.because(format!("the {name} is not base64 with padding: {error}")))?,
    }
    Ok(Some(start..out.len()))
}

fn string<'j>(json: &'j str, name: &str) -> Result<Cow<'j, str>> {
    let unquoted =
        unquote(json).ok_or_else(|| Code::INVALID.because(format!("the {name} must be a string in this format")))?;
    unquoted.map_err(|error| Code::MALFORMED.because(format!("the {name} is not Unicode: {error}")))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn value(json: &str, format: Format) -> std::result::Result<Option<String>, u32> {
        let body = format!(r#"{{"records":[{{"value": {json} }}]}}"#);
        let records = parse(body.as_bytes(), "", format, &mut |_| Ok(())).map_err(|error| error.code.0)?.records;
        Ok(records.get(&records.entries[0].value).map(|bytes| String::from_utf8(bytes.to_vec()).unwrap()))
    }

    #[test]
    fn each_format_stores_what_was_meant() {
        for (format, json, expected) in [
            (
                Format::Json,
                "{ \"b\" :\t1.10,\r\n\"a\": [1e400, 12345678901234567890123] }",
                Ok(Some(r#"{"b":1.10,"a":[1e400,12345678901234567890123]}"#)),
            ),
            (Format::Json, r#"[ "a \" b\\" , "\u00e9" ]"#, Ok(Some(r#"["a \" b\\","\u00e9"]"#))),
            (Format::Json, r#""key""#, Ok(Some(r#""key""#))),
            (Format::Json, "null", Ok(None)),
            (Format::Json, "{a}", Err(400)),
            (Format::Text, r#""a\n\u00e9""#, Ok(Some("a\né"))),
            (Format::Text, r#""""#, Ok(Some(""))),
            (Format::Text, r#""\ud800""#, Err(400)),
            (Format::Text, "1", Err(422)),
            (Format::Binary, r#""Pz8\/""#, Ok(Some("???"))),
            (Format::Binary, r#""aGk=""#, Ok(Some("hi"))),
            (Format::Binary, r#""hello""#, Err(400)),
            (Format::Binary, "{}", Err(422)),
        ] {
            assert_eq!(value(json, format), expected.map(|text| text.map(str::to_owned)), "{format:?} {json}");
        }
    }

    #[test]
    fn a_wrong_body_gets_the_code_of_its_fault() {
        let records = |count| format!(r#"{{"records":[{}]}}"#, vec!["{}"; count].join(","));
        for (body, code) in [
            ("", Some(400)),
            (r#"{"records":[{}]} x"#, Some(400)),
            ("{}", Some(422)),
            (r#"{"records":[{"vaule":1}]}"#, Some(422)),
            (r#"{"records":[{"timestamp":-2}]}"#, Some(422)),
            (r#"{"records":[{"headers":[{"key":"h","value":"x"}]}]}"#, Some(400)),
            (r#"{"records":[{}],"value_schema_id":1}"#, Some(422)),
            (r#"{"records":[{"key":null,"partition":null,"headers":null}],"key_schema":null}"#, None),
            (r#"{"records":[{"partition":"1","timestamp":1.7E12},{"partition":0.0}],"key_schema_id":""}"#, None),
            (r#"{"records":[{"partition":1.5}]}"#, Some(422)),
            (&records(0), Some(422)),
            (&records(MAX_RECORDS), None),
            (&records(MAX_RECORDS + 1), Some(413)),
            (&format!(r#"{{"records":[{{"value":{}{}}}]}}"#, "[".repeat(100_000), "]".repeat(100_000)), None),
        ] {
            let found = parse(body.as_bytes(), "", Format::Json, &mut |_| Ok(())).err().map(|error| error.code.0);
            assert_eq!(found, code, "{body:.60}");
        }
    }

    #[test]
    fn an_edited_body_is_refused_or_keeps_its_values() {
        let original =
            br#"{"records":[{"key":"YQ==","value":{"a \" \\": [1, "b c"]},"headers":[{"key":"h"}]},{"value":"\\"}]}"#;
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..20_000 {
            let mut body = original.to_vec();
            for _ in 0..rng.usize(1..4) {
                let at = rng.usize(..body.len());
                let byte = *rng.choice(b" \n\"\\{}[],:0a\xff").unwrap();
                body.splice(at..at + rng.usize(..2), rng.bool().then_some(byte));
            }

            parse_for_fuzzing(&body);
            let Ok(Parsed { records, .. }) = parse(&body, "", Format::Json, &mut |_| Ok(())) else { continue };
            let expected: Value = serde_json::from_slice(&body).unwrap();
            for (index, entry) in records.entries.iter().enumerate() {
                let stored: Value = serde_json::from_slice(records.get(&entry.value).unwrap_or(b"null")).unwrap();
                assert_eq!(stored, expected["records"][index]["value"], "{}", String::from_utf8_lossy(&body));
            }
        }
    }
}
