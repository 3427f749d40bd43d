//! Protobuf records in their standard JSON mapping, with the field names of the schema.

use std::io::{self, Write};

use prost_reflect::prost::{Message, decode_length_delimiter, encode_length_delimiter};
use prost_reflect::{DynamicMessage, FileDescriptor, MessageDescriptor, SerializeOptions};
use protox::file::{File, FileResolver, GoogleFileResolver};
use serde_json::Value;
use serde_json::ser::{Formatter, Serializer};

use crate::source::{self, Source};
use crate::{MAX_DECODED_BYTES, MAX_DEPTH, Result, SchemaError};

/// Imports that a registry knows without a reference, beside those in `google/protobuf`.
const BUILT_IN: [(&str, &str); 7] = [
    (
        "confluent/meta",
        r#"import "google/protobuf/descriptor.proto";
        message Meta { string doc = 1; map<string, string> params = 2; repeated string tags = 3; }
        extend google.protobuf.FileOptions { Meta file_meta = 1088; }
        extend google.protobuf.MessageOptions { Meta message_meta = 1088; }
        extend google.protobuf.FieldOptions { Meta field_meta = 1088; }
        extend google.protobuf.EnumOptions { Meta enum_meta = 1088; }
        extend google.protobuf.EnumValueOptions { Meta enum_value_meta = 1088; }"#,
    ),
    ("confluent/type/decimal", "message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }"),
    ("google/type/date", "message Date { int32 year = 1; int32 month = 2; int32 day = 3; }"),
    ("google/type/decimal", "message Decimal { string value = 1; }"),
    ("google/type/latlng", "message LatLng { double latitude = 1; double longitude = 2; }"),
    ("google/type/money", "message Money { string currency_code = 1; int64 units = 2; int32 nanos = 3; }"),
    (
        "google/type/timeofday",
        "message TimeOfDay { int32 hours = 1; int32 minutes = 2; int32 seconds = 3; int32 nanos = 4; }",
    ),
];
/// The file name of the schema itself, which no import has.
const ROOT: &str = "schema";

impl FileResolver for Source {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        if name == ROOT {
            return parse(name, &self.text);
        }
        if let Ok(file) = GoogleFileResolver::new().open_file(name) {
            return Ok(file);
        }
        if let Some((_, text)) = self.references.iter().find(|(reference, _)| reference == name) {
            return parse(name, text);
        }
        // An import is relative to the root of the source tree, which is one of the directories above the file.
        let directories = self.path.iter().flat_map(|path| path.ancestors().skip(1));
        if let Some(path) = directories.map(|directory| directory.join(name)).find(|path| path.is_file()) {
            return parse(name, &source::read(&path).map_err(|it| protox::Error::new(it.to_string()))?);
        }
        let built_in = BUILT_IN.iter().find(|(stem, _)| name.strip_suffix(".proto") == Some(stem));
        let (stem, body) = built_in.ok_or_else(|| protox::Error::file_not_found(name))?;
        let package = stem.rsplit_once('/').unwrap_or_default().0.replace('/', ".");
        parse(name, &format!("syntax = 'proto3'; package {package}; {body}"))
    }
}

/// The library limits the nesting of messages, but not of the values of options.
fn parse(name: &str, text: &str) -> Result<File, protox::Error> {
    let file = File::from_source(name, text)?;
    if nesting(text.as_bytes()) > MAX_DEPTH {
        return Err(protox::Error::new(format!("{name} is nested deeper than {MAX_DEPTH} levels")));
    }
    Ok(file)
}

/// The deepest nesting of brackets outside comments and strings.
fn nesting(mut text: &[u8]) -> usize {
    let (mut depth, mut deepest) = (0usize, 0);
    while let Some((&first, rest)) = text.split_first() {
        let mut is_escaped = false;
        let closes_string = |&byte: &u8| {
            let closes = !is_escaped && byte == first;
            is_escaped = !is_escaped && byte == b'\\';
            closes
        };
        let length = match text {
            [b'/', b'/', ..] | [b'#', ..] => text.iter().position(|&byte| byte == b'\n'),
            [b'/', b'*', comment @ ..] => comment.windows(2).position(|pair| pair == b"*/").map(|at| at + 4),
            [b'"' | b'\'', ..] => rest.iter().position(closes_string).map(|at| at + 2),
            _ => Some(1),
        };
        text = &text[length.unwrap_or(text.len())..];
        depth = (depth + usize::from(b"{<".contains(&first))).saturating_sub(b"}>".contains(&first).into());
        deepest = deepest.max(depth);
    }
    deepest
}

/// Returns the schema's first message type.
pub(crate) fn compile(source: Source) -> Result<MessageDescriptor> {
    let mut compiler = protox::Compiler::with_file_resolver(source);
    // Only `Debug` includes the line.
    let invalid = |error| SchemaError::Schema(format!("{error:?}").replacen(&format!("{ROOT}:"), "line ", 1));
    let file = compiler.open_file(ROOT).map_err(invalid)?.descriptor_pool().get_file_by_name(ROOT);
    file.and_then(|file| file.messages().next()).ok_or_else(|| SchemaError::schema("it has no message type"))
}

/// Finds a message type of the file by its name, with or without the package.
pub(crate) fn find(file: &FileDescriptor, name: &str) -> Result<MessageDescriptor> {
    let get = |name: &str| file.parent_pool().get_message_by_name(name).filter(|it| it.parent_file() == *file);
    get(name).or_else(|| get(&format!("{}.{name}", file.package_name()))).ok_or_else(|| {
        let names: Vec<_> = file.messages().map(|message| message.full_name().to_owned()).collect();
        SchemaError::NotFound(format!("the schema has no message {name}, only {}", names.join(", ")))
    })
}

/// Writes the number of indexes that lead to a message type and then each index, as zigzag varints. The path of the first
/// type is written as empty.
pub(crate) fn write_path(message: &MessageDescriptor, record: &mut Vec<u8>) {
    // A descriptor's path alternates between field numbers and indexes.
    let mut indexes: Vec<usize> = message.path().iter().skip(1).step_by(2).map(|&index| index as usize).collect();
    if indexes == [0] {
        indexes.clear();
    }
    for number in std::iter::once(indexes.len()).chain(indexes) {
        encode_length_delimiter(number << 1, record).expect("a Vec grows as needed");
    }
}

pub(crate) fn read_path(file: &FileDescriptor, bytes: &mut &[u8]) -> Result<MessageDescriptor> {
    let mut next = || decode_length_delimiter(&mut *bytes).ok().filter(|it| it & 1 == 0).map(|it| it >> 1);
    let message = next().and_then(|count| {
        let outermost = file.messages().nth(if count == 0 { 0 } else { next()? })?;
        (1..count).try_fold(outermost, |outer, _| outer.child_messages().nth(next()?))
    });
    message.ok_or_else(|| SchemaError::record("the header names a message type that the schema does not have"))
}

pub(crate) fn encode(message: &MessageDescriptor, value: &Value, record: &mut Vec<u8>) -> Result<()> {
    let message = DynamicMessage::deserialize(message.clone(), value).map_err(SchemaError::record)?;
    message.encode(record).map_err(SchemaError::record)
}

pub(crate) fn decode(message: MessageDescriptor, bytes: &[u8]) -> Result<Value> {
    let message = DynamicMessage::decode(message, bytes).map_err(SchemaError::record)?;
    let options = SerializeOptions::new().use_proto_field_name(true).skip_default_fields(false);
    let mut json = Serializer::with_formatter(Vec::new(), Limits::default());
    message.serialize_with_options(&mut json, &options).map_err(SchemaError::record)?;
    serde_json::from_slice(&json.into_inner()).map_err(SchemaError::record)
}

/// Limits the JSON while it is written. The decoder's own depth limit starts again inside each `Any`.
#[derive(Default)]
struct Limits {
    depth: usize,
    bytes: usize,
}

impl Formatter for Limits {
    fn begin_object<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(io::Error::other(format!("nested deeper than {MAX_DEPTH} levels")));
        }
        out.write_all(b"{")
    }

    fn end_object<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.depth -= 1;
        out.write_all(b"}")
    }

    fn write_string_fragment<W: ?Sized + Write>(&mut self, out: &mut W, text: &str) -> io::Result<()> {
        self.bytes += text.len() + size_of::<Value>();
        if self.bytes > MAX_DECODED_BYTES {
            return Err(io::Error::other(format!("larger than {} MiB when decoded", MAX_DECODED_BYTES >> 20)));
        }
        out.write_all(text.as_bytes())
    }
}
