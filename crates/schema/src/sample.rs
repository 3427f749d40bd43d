//! The limits of a sample record. Types may be recursive, and may use each other many times.

/// Deeper values are left out or empty.
const MAX_DEPTH: usize = 6;
/// So is everything after this many bytes of names and texts.
const MAX_BYTES: usize = 64 << 10;
/// What a value counts besides its text.
const VALUE_BYTES: usize = 128;

/// Counts the size of a sample.
#[derive(Default)]
pub(crate) struct Budget(usize);

impl Budget {
    /// Whether there may be another value at this depth.
    pub(crate) fn take(&mut self, depth: usize) -> bool {
        self.0 += VALUE_BYTES;
        depth <= MAX_DEPTH && self.0 <= MAX_BYTES
    }

    /// A copy of one of the schema's texts, if it fits.
    pub(crate) fn copy(&mut self, text: &str) -> Option<String> {
        self.0 = self.0.saturating_add(text.len());
        (self.0 <= MAX_BYTES).then(|| text.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use crate::{Codec, Format, References};

    #[test]
    fn a_sample_has_the_fields_of_its_schema_and_can_be_encoded() {
        let avro = r#"{"type":"record","name":"R","fields":[{"name":"id","type":"long"},{"name":"next","type":["null","R"]},
            {"name":"e","type":{"type":"enum","name":"E","symbols":["A"]}},{"name":"f","type":{"type":"fixed","name":"F","size":2}},
            {"name":"at","type":{"type":"long","logicalType":"timestamp-millis"}},{"name":"u","type":["int","string"]},
            {"name":"d","type":{"type":"bytes","logicalType":"decimal","precision":4,"scale":2}},{"name":"b","type":"bytes"},
            {"name":"uuid","type":{"type":"fixed","name":"U","size":16,"logicalType":"uuid"}},{"name":"o","type":["null","string"]},
            {"name":"all","type":{"type":"array","items":"R"}},{"name":"last","type":{"type":"map","values":"double"}}]}"#;
        let protobuf = r#"syntax = "proto3"; import "google/protobuf/timestamp.proto"; import "google/protobuf/wrappers.proto";
            message M { int64 id = 1; M next = 2; E e = 3; repeated string tags = 4; oneof one { bool x = 5; bytes y = 6; }
            google.protobuf.Timestamp at = 7; google.protobuf.Int32Value n = 9; map<string, M> last = 8; } enum E { A = 0; }"#;
        let json = r##"{"type":"object","required":["id","last"],"properties":{"id":{"type":"integer","minimum":3},"next":{"$ref":"#"},
            "e":{"enum":["a"]},"tags":{"type":"array","items":{"type":["null","string"]}},"last":{"oneOf":[{"type":"boolean"}]}}}"##;

        for (format, text) in [(Format::Avro, avro), (Format::Protobuf, protobuf), (Format::Json, json)] {
            let codec = Codec::new(format, text, References::default()).unwrap();
            let sample = codec.sample().unwrap();
            assert!(sample.contains("\"id\"") && sample.contains("\"last\"") && sample.len() < 2000, "{sample}");
            codec.encode_text(&sample).unwrap_or_else(|error| panic!("{error}: {sample}"));
        }
    }

    #[test]
    fn a_sample_is_short_however_often_a_schema_uses_a_long_value() {
        for long in [serde_json::json!(vec![1; 5000]), "x".repeat(5000).into()] {
            let uses = (0..240).map(|index| (index.to_string(), serde_json::json!({ "$ref": "#/$defs/long" })));
            let properties = serde_json::Map::from_iter(uses);
            let schema = serde_json::json!({ "properties": properties, "$defs": { "long": { "enum": [long] } } });
            let codec = Codec::new(Format::Json, &schema.to_string(), References::default()).unwrap();
            assert!(codec.sample().unwrap().len() < 100_000);
        }
    }
}
