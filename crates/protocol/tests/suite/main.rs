//! The tests of the crate. They are not unit tests, because those would compile all generated messages a second time.

mod api;
mod coordinator_record;
mod definitions;
mod encoding;
mod error_code;
mod framing;
mod golden;
mod golden_frames;
mod metadata_record;
mod records;
mod request;
mod reuse;
#[path = "../support/mod.rs"]
mod support;
mod uuid;
