//! `FileDescriptorProto`, the compiled form of a file. It is read and written field by field, because prost's generated
//! types drop custom options.

mod enum_names;
mod reader;
mod writer;

use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, Engine, GeneralPurpose, GeneralPurposeConfig};

pub(super) use self::reader::read;
pub(super) use self::writer::write;

/// Base64 with or without padding.
pub(super) const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Clients send a descriptor unmarked. No `.proto` text is base64, because it contains a semicolon or a brace.
pub(super) fn from_base64(text: &str) -> Option<Vec<u8>> {
    BASE64.decode(text.trim()).ok().filter(|bytes| !bytes.is_empty())
}

// The numbers in `descriptor.proto`.
const NAME: u32 = 1;
const TYPE_GROUP: i32 = 10;
const TYPE_MESSAGE: i32 = 11;
const TYPE_ENUM: i32 = 14;

/// The fields of a file or a message that contain declarations.
struct TypeFields {
    messages: u32,
    enums: u32,
    extensions: u32,
}

/// The fields of a message or an enum that contain reservations.
struct ReservedFields {
    ranges: u32,
    names: u32,
    /// The end of a range minus its last number.
    end_offset: i32,
}

mod file {
    pub(super) const PACKAGE: u32 = 2;
    pub(super) const DEPENDENCY: u32 = 3;
    pub(super) const TYPES: super::TypeFields = super::TypeFields { messages: 4, enums: 5, extensions: 7 };
    pub(super) const SERVICE: u32 = 6;
    pub(super) const OPTIONS: u32 = 8;
    pub(super) const PUBLIC_DEPENDENCY: u32 = 10;
    pub(super) const WEAK_DEPENDENCY: u32 = 11;
    pub(super) const SYNTAX: u32 = 12;
}

mod message {
    pub(super) const FIELD: u32 = 2;
    pub(super) const TYPES: super::TypeFields = super::TypeFields { messages: 3, enums: 4, extensions: 6 };
    pub(super) const EXTENSION_RANGE: u32 = 5;
    pub(super) const OPTIONS: u32 = 7;
    pub(super) const ONEOF: u32 = 8;
    pub(super) const RESERVED: super::ReservedFields = super::ReservedFields { ranges: 9, names: 10, end_offset: 1 };
}

mod field {
    pub(super) const EXTENDEE: u32 = 2;
    pub(super) const NUMBER: u32 = 3;
    pub(super) const LABEL: u32 = 4;
    pub(super) const TYPE: u32 = 5;
    pub(super) const TYPE_NAME: u32 = 6;
    pub(super) const DEFAULT: u32 = 7;
    pub(super) const OPTIONS: u32 = 8;
    pub(super) const ONEOF_INDEX: u32 = 9;
    pub(super) const JSON_NAME: u32 = 10;
    pub(super) const PROTO3_OPTIONAL: u32 = 17;
}

mod oneof {
    pub(super) const OPTIONS: u32 = 2;
}

mod range {
    pub(super) const START: u32 = 1;
    pub(super) const END: u32 = 2;
    pub(super) const OPTIONS: u32 = 3;
}

mod enumeration {
    pub(super) const VALUE: u32 = 2;
    pub(super) const OPTIONS: u32 = 3;
    pub(super) const RESERVED: super::ReservedFields = super::ReservedFields { ranges: 4, names: 5, end_offset: 0 };
}

mod enum_value {
    pub(super) const NUMBER: u32 = 2;
    pub(super) const OPTIONS: u32 = 3;
}

mod service {
    pub(super) const METHOD: u32 = 2;
    pub(super) const OPTIONS: u32 = 3;
}

mod method {
    pub(super) const INPUT: u32 = 2;
    pub(super) const OUTPUT: u32 = 3;
    pub(super) const OPTIONS: u32 = 4;
    pub(super) const CLIENT_STREAMING: u32 = 5;
    pub(super) const SERVER_STREAMING: u32 = 6;
}

mod option {
    pub(super) const PACKED: u32 = 2;
    pub(super) const MAP_ENTRY: u32 = 7;
}
