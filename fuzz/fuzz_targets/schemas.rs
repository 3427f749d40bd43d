//! Edits to generated Avro, Protobuf and JSON schemas, which are then parsed, printed and compared.
#![no_main]

#[path = "../../crates/schema/tests/suite/schemas/fuzz.rs"]
mod fuzz;
#[path = "../../crates/schema/tests/suite/schemas/generate.rs"]
mod generate;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    fuzz::check(data);
});
