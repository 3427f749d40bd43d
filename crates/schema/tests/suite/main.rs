//! Converts records with schemas from a mock registry and from files.

mod avro_json;
mod avro_records;
mod files;
mod json_records;
mod mock;
mod registry;
mod schemas;
