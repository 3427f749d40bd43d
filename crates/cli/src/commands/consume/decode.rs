//! Decodes keys and values to JSON: by a schema, as binary numbers, or as records of an internal topic.

use anyhow::Result;
use milena_client::ConsumerRecord;
use milena_operations::internal_records::InternalTopic;
use milena_operations::numbers::NumberType;
use milena_operations::record_json::{INTERNAL, JsonPart};
use milena_schema::Part;

use crate::schemas;

const HEADING: &str = "Binary records";

#[derive(clap::Args, Clone, Copy)]
#[group(skip)]
pub(super) struct Arguments {
    /// Prints values as numbers: int8 to int64, uint8 to uint64, float32 or float64. They are big-endian, as Kafka's
    /// serializers write them, or little-endian with the suffix le
    #[arg(long, value_name = "TYPE", help_heading = HEADING, conflicts_with = "value_schema")]
    value_type: Option<NumberType>,
    /// As --value-type, for keys
    #[arg(long, value_name = "TYPE", help_heading = HEADING, conflicts_with = "key_schema")]
    key_type: Option<NumberType>,
    /// Prints the records of __consumer_offsets and the other internal topics as JSON
    #[arg(long, help_heading = HEADING)]
    decode_internal: bool,
}

pub(super) struct Decoders {
    pub(super) binary: Arguments,
    /// Those of keys and of values.
    pub(super) schemas: [Option<schemas::Decoder>; 2],
}

impl Decoders {
    /// The parts for which no flag has chosen a decoding.
    pub(super) fn undecoded_parts(&self) -> Vec<Part> {
        let key = self.binary.key_type.is_none() && self.schemas[0].is_none();
        let value = self.binary.value_type.is_none() && self.schemas[1].is_none();
        [key.then_some(Part::Key), value.then_some(Part::Value)].into_iter().flatten().collect()
    }

    pub(super) fn decode(&self, topic: &str, record: &ConsumerRecord<'_>, part: Part) -> Result<JsonPart> {
        let (bytes, number, schema) = match part {
            Part::Key => (record.key, self.binary.key_type, &self.schemas[0]),
            Part::Value => (record.value, self.binary.value_type, &self.schemas[1]),
        };
        let Some(bytes) = bytes else { return Ok(JsonPart::Plain) };
        if self.binary.decode_internal
            && let Some(topic) = InternalTopic::named(topic)
        {
            let json = if part == Part::Key { topic.key(bytes)? } else { Some(topic.value(record.key, bytes)?) };
            return Ok(json.map_or(JsonPart::Plain, |json| JsonPart::Decoded(json, INTERNAL.into())));
        }
        if let Some(number) = number {
            return Ok(JsonPart::Decoded(number.decode(bytes)?, number.to_string().into()));
        }
        let Some(schema) = schema else { return Ok(JsonPart::Plain) };
        let decoded = schema.decode(topic, bytes, record.headers)?;
        Ok(decoded.map_or(JsonPart::Undecoded, |it| JsonPart::Decoded(it.json, it.origin.to_json())))
    }
}
