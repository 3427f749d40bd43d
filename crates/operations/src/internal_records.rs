//! The records of Kafka's internal topics as JSON, for `milena consume` and the console.

use milena_protocol::RemoteLogRecord;
use milena_protocol::coordinator_record::Coordinator;
use serde_json::Value;

use crate::ParseError;
use crate::coordinator_records::{Decoded, Undecodable, decode_with_members};

/// The JSON of a record takes many times as much memory as its bytes.
const MAX_VALUE_BYTES: usize = 4 << 20;

/// An internal topic with binary records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InternalTopic {
    /// The topic of a coordinator.
    Coordinator(Coordinator),
    /// The metadata of tiered storage.
    RemoteLogMetadata,
}

impl InternalTopic {
    /// `None` for any other topic.
    pub fn named(topic: &str) -> Option<Self> {
        Some(match topic {
            "__consumer_offsets" => Self::Coordinator(Coordinator::Group),
            "__transaction_state" => Self::Coordinator(Coordinator::Transaction),
            "__share_group_state" => Self::Coordinator(Coordinator::Share),
            "__remote_log_metadata" => Self::RemoteLogMetadata,
            _ => return None,
        })
    }

    /// The fields of a key, and `recordType`. `None` if the topic's keys are not binary.
    pub fn key(self, key: &[u8]) -> Result<Option<String>, ParseError> {
        let Self::Coordinator(coordinator) = self else { return Ok(None) };
        let decoded = decode(coordinator, key, None)?;
        Ok(Some(with(decoded.key, "recordType", decoded.record_type).to_string()))
    }

    /// The fields of a value, and `recordVersion`.
    pub fn value(self, key: Option<&[u8]>, value: &[u8]) -> Result<String, ParseError> {
        if value.len() > MAX_VALUE_BYTES {
            return Err(ParseError(format!("records over {} MiB are not decoded", MAX_VALUE_BYTES >> 20)));
        }
        let (version, fields) = match self {
            Self::Coordinator(coordinator) => {
                decode(coordinator, key.unwrap_or_default(), Some(value))?.value.expect("the record has a value")
            }
            Self::RemoteLogMetadata => {
                let (record, version) =
                    RemoteLogRecord::decode_framed(value).map_err(|it| ParseError(it.to_string()))?;
                (version, with(record.to_json(version), "recordType", record.record_type()))
            }
        };
        Ok(with(fields, "recordVersion", version).to_string())
    }
}

fn decode(coordinator: Coordinator, key: &[u8], value: Option<&[u8]>) -> Result<Decoded, ParseError> {
    decode_with_members(coordinator, key, value).map_err(|error| match error {
        Undecodable::Type(record_type) => ParseError(format!("the record type {record_type} is unknown")),
        Undecodable::Key(reason) | Undecodable::Value(reason) => ParseError(reason),
    })
}

fn with(mut fields: Value, name: &str, number: i16) -> Value {
    fields[name] = number.into();
    fields
}
