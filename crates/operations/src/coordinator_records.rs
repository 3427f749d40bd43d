//! Decodes records of the coordinator topics to JSON for printing.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use milena_protocol::coordinator_record::{self, Coordinator};
use milena_protocol::json::ToJson;
use milena_protocol::messages::{ConsumerProtocolAssignment, ConsumerProtocolSubscription};
use milena_protocol::{Reader, framing};
use serde_json::Value;

/// Record type of a classic group's metadata.
const GROUP_METADATA: i16 = 2;
/// Names of the states of a transaction, by id.
const TRANSACTION_STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];

/// A record as JSON.
#[derive(Debug, PartialEq)]
pub struct Decoded {
    /// The record type, from the first two bytes of the key.
    pub record_type: i16,
    /// The decoded key.
    pub key: Value,
    /// The version and the decoded value, or `None` for a tombstone.
    pub value: Option<(i16, Value)>,
}

/// Why a record cannot be decoded, with Kafka's error messages.
#[derive(Debug, PartialEq, Eq)]
pub enum Undecodable {
    /// The record type is unknown.
    Type(i16),
    /// The key can't be read.
    Key(String),
    /// The value can't be read.
    Value(String),
}

/// Decodes a record of a coordinator topic.
///
/// # Errors
/// [`Undecodable`] if the key or the value is malformed.
pub fn decode(coordinator: Coordinator, key: &[u8], value: Option<&[u8]>) -> Result<Decoded, Undecodable> {
    let truncated = |field| format!("Could not read version from {field}'s buffer.");
    let unreadable = |version, field, reason| {
        format!("Could not read record with version {version} from {field}'s buffer due to: {reason}.")
    };
    let (record_type, key) = prefixed(key).ok_or_else(|| Undecodable::Key(truncated("key")))?;
    let record = coordinator_record::find(coordinator, record_type).ok_or(Undecodable::Type(record_type))?;
    let key = (record.key)(key).map_err(|reason| Undecodable::Key(unreadable(record_type, "key", reason)))?;
    let read = |value| {
        let (version, value) = prefixed(value).ok_or_else(|| Undecodable::Value(truncated("value")))?;
        let data = (record.value)(value, version);
        let mut data = data.map_err(|reason| Undecodable::Value(unreadable(version, "value", reason)))?;
        if coordinator == Coordinator::Transaction {
            name_state(&mut data);
        }
        Ok((version, data))
    };
    Ok(Decoded { record_type, key, value: value.map(read).transpose()? })
}

/// As [`decode`], and also decodes the subscriptions and assignments in a classic group.
pub fn decode_with_members(coordinator: Coordinator, key: &[u8], value: Option<&[u8]>) -> Result<Decoded, Undecodable> {
    let mut decoded = decode(coordinator, key, value)?;
    if let (Coordinator::Group, GROUP_METADATA, Some((_, data))) =
        (coordinator, decoded.record_type, &mut decoded.value)
    {
        decode_members(data);
    }
    Ok(decoded)
}

/// Replaces each member's subscription and assignment bytes in a classic consumer group with the decoded message, if
/// they can be decoded.
fn decode_members(data: &mut Value) {
    if data["protocolType"] != "consumer" {
        return;
    }
    for member in data["members"].as_array_mut().into_iter().flatten() {
        decode_field(&mut member["subscription"], subscription);
        decode_field(&mut member["assignment"], assignment);
    }
}

fn decode_field(field: &mut Value, read: fn(&[u8]) -> Option<Value>) {
    let bytes = field.as_str().and_then(|text| BASE64_STANDARD.decode(text).ok());
    if let Some(decoded) = bytes.and_then(|bytes| read(&bytes)) {
        *field = decoded;
    }
}

fn subscription(bytes: &[u8]) -> Option<Value> {
    let (message, version): (ConsumerProtocolSubscription<'_>, _) =
        framing::decode_prefixed(&mut Reader::new(bytes)).ok()?;
    Some(message.to_json(version))
}

fn assignment(bytes: &[u8]) -> Option<Value> {
    let (message, version): (ConsumerProtocolAssignment<'_>, _) =
        framing::decode_prefixed(&mut Reader::new(bytes)).ok()?;
    Some(message.to_json(version))
}

/// Splits off the leading int16.
fn prefixed(bytes: &[u8]) -> Option<(i16, &[u8])> {
    let (version, rest) = bytes.split_first_chunk()?;
    Some((i16::from_be_bytes(*version), rest))
}

/// Replaces a transaction state id with its name. An unknown id becomes a string too.
fn name_state(data: &mut Value) {
    let state = &mut data["transactionStatus"];
    let name = state.as_u64().and_then(|id| TRANSACTION_STATES.get(usize::try_from(id).ok()?));
    *state = name.map_or_else(|| state.to_string(), |name| (*name).to_owned()).into();
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_record_is_decoded_by_type_and_malformed_parts_are_reported() {
        let read = |key: &[u8], value| decode(Coordinator::Group, key, value);
        let group = [0, 2, 0, 1, b'g'];
        let deleted = Decoded { record_type: 2, key: json!({ "group": "g" }), value: None };
        assert_eq!(read(&group, None), Ok(deleted));
        assert_eq!(read(&[0, 99], None), Err(Undecodable::Type(99)));
        let truncated = |field: &str| format!("Could not read version from {field}'s buffer.");
        assert_eq!(read(&[0], None), Err(Undecodable::Key(truncated("key"))));
        assert_eq!(read(&group, Some(&[3])), Err(Undecodable::Value(truncated("value"))));
        let Err(Undecodable::Value(reason)) = read(&group, Some(&[0, 3, 0])) else { panic!("the value is truncated") };
        assert!(reason.starts_with("Could not read record with version 3 from value's buffer due to: "), "{reason}");
    }
}
