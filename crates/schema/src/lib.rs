//! Avro, Protobuf and JSON Schema records, from a schema registry or local files.
