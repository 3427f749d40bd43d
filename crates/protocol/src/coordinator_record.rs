//! Decodes records of the coordinators' topics to JSON, selected by the record type that prefixes the key. This is for
//! dump tools. Coordinators use the message types directly.

use serde_json::Value;

use crate::error::DecodeError;
use crate::json::ToJson;
use crate::message::Message;
use crate::messages;
use crate::reader::Reader;

/// The coordinator whose topic holds a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coordinator {
    /// `__consumer_offsets`.
    Group,
    /// `__transaction_state`.
    Transaction,
    /// `__share_group_state`.
    Share,
}

/// One record type, with the decoders of its key and value.
#[derive(Debug, Clone, Copy)]
pub struct CoordinatorRecord {
    /// The coordinator that writes this record type.
    pub coordinator: Coordinator,
    /// The int16 prefix of the key.
    pub record_type: i16,
    /// The newest version of the value.
    pub max_value_version: i16,
    /// Decodes a key to JSON from the bytes after its type prefix.
    pub key: fn(&[u8]) -> Result<Value, DecodeError>,
    /// Decodes a value to JSON from the bytes after its version prefix.
    pub value: fn(&[u8], i16) -> Result<Value, DecodeError>,
}

macro_rules! coordinator_records {
    ($($coordinator:ident $type:literal $key:ident $value:ident;)*) => {
        static RECORDS: &[CoordinatorRecord] = &[$(CoordinatorRecord {
            coordinator: Coordinator::$coordinator,
            record_type: $type,
            max_value_version: messages::$value::MAX_VERSION,
            key: |bytes| Ok(messages::$key::decode(&mut Reader::new(bytes), 0)?.to_json(0)),
            value: |bytes, version| Ok(messages::$value::decode(&mut Reader::new(bytes), version)?.to_json(version)),
        }),*];
    };
}

include!(concat!(env!("OUT_DIR"), "/coordinator_record.rs"));

/// Looks up a record type of a coordinator's topic.
pub fn find(coordinator: Coordinator, record_type: i16) -> Option<&'static CoordinatorRecord> {
    RECORDS.iter().find(|record| record.coordinator == coordinator && record.record_type == record_type)
}
