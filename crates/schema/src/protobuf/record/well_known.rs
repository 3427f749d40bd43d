//! The types in `google/protobuf` that have a JSON form of their own.

use std::ops::RangeInclusive;

use prost_reflect::prost::Message;
use prost_reflect::prost_types::{Duration, FieldMask, Timestamp};

use super::Occurrences;
use crate::protobuf::ast::{camel_case, is_identifier};
use crate::protobuf::model::{GLOBAL, Kind, MessageId, Model};

/// The years 1 to 9999.
const TIMESTAMP_SECONDS: RangeInclusive<i64> = -62_135_596_800..=253_402_300_799;
/// 10,000 years.
const DURATION_SECONDS: RangeInclusive<i64> = -315_576_000_000..=315_576_000_000;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Form {
    Object,
    Any,
    /// The value of field 1.
    Wrapper,
    /// The value of the field that is set.
    Value,
    Timestamp,
    Duration,
    FieldMask,
}

impl Form {
    pub(super) fn of(model: &Model, id: MessageId) -> Self {
        if !model[id].is_well_known {
            return Self::Object;
        }
        match model[model[id].symbol].name() {
            "Any" => Self::Any,
            "Value" => Self::Value,
            "Timestamp" => Self::Timestamp,
            "Duration" => Self::Duration,
            "FieldMask" => Self::FieldMask,
            "Struct" | "ListValue" | "BoolValue" | "StringValue" | "BytesValue" | "FloatValue" | "DoubleValue" => {
                Self::Wrapper
            }
            "Int32Value" | "Int64Value" | "UInt32Value" | "UInt64Value" => Self::Wrapper,
            _ => Self::Object,
        }
    }

    /// The string for a time or a field mask, if one can hold it exactly.
    pub(super) fn format(self, fields: &Occurrences<'_>) -> Option<String> {
        let seconds = fields.scalar(1).bits as i64;
        let nanos = fields.scalar(2).bits as i32;
        let is_fraction = nanos.unsigned_abs() < 1_000_000_000;
        let has_one_sign = seconds.signum() * i64::from(nanos) >= 0;
        match self {
            Self::Timestamp if TIMESTAMP_SECONDS.contains(&seconds) && is_fraction && nanos >= 0 => {
                Some(Timestamp { seconds, nanos }.to_string())
            }
            Self::Duration if DURATION_SECONDS.contains(&seconds) && is_fraction && has_one_sign => {
                Some(Duration { seconds, nanos }.to_string())
            }
            Self::FieldMask => {
                let paths = fields.of(1).iter().map(|(_, raw)| {
                    let path = str::from_utf8(raw.bytes).ok().filter(|path| path.split('.').all(is_identifier))?;
                    Some(camel_case(path)).filter(|camel| snake_case(camel) == path)
                });
                Some(paths.collect::<Option<Vec<_>>>()?.join(","))
            }
            _ => None,
        }
    }

    /// Encodes the string for a time or a field mask.
    pub(super) fn parse(self, text: &str) -> Option<Vec<u8>> {
        // The library would drop the digits after the nanoseconds.
        let fraction = text.split_once('.').unwrap_or_default().1;
        let is_exact = text.is_ascii() && fraction.bytes().take_while(u8::is_ascii_digit).count() <= 9;
        match self {
            // It would also take a time without an offset as UTC.
            Self::Timestamp if is_exact && text.get(19..)?.contains(['Z', 'z', '+', '-']) => {
                let time: Timestamp = text.parse().ok()?;
                TIMESTAMP_SECONDS.contains(&time.seconds).then(|| time.encode_to_vec())
            }
            Self::Duration if is_exact => {
                let duration: Duration = text.parse().ok()?;
                DURATION_SECONDS.contains(&duration.seconds).then(|| duration.encode_to_vec())
            }
            Self::FieldMask => {
                Some(FieldMask { paths: text.split_terminator(',').map(snake_case).collect() }.encode_to_vec())
            }
            _ => None,
        }
    }
}

fn snake_case(path: &str) -> String {
    let mut result = String::new();
    for character in path.chars() {
        result.extend(character.is_ascii_uppercase().then_some('_'));
        result.push(character.to_ascii_lowercase());
    }
    result
}

/// Whether JSON's null is a value of this type. Otherwise it means that the field is absent.
pub(super) fn has_null(model: &Model, kind: Kind) -> bool {
    match kind {
        Kind::Message(id) => Form::of(model, id) == Form::Value,
        _ => model.type_name(kind) == "google.protobuf.NullValue",
    }
}

/// The type that the URL of an `Any` names.
pub(super) fn packed_type(model: &Model, url: &str) -> Option<MessageId> {
    model.resolve_message(GLOBAL, url.rsplit('/').next()?)
}
