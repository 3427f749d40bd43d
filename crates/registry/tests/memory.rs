//! The memory of a loaded state. It has its own binary, because the allocator counts all threads.

use std::alloc::System;

use milena_registry::State;
use serde_json::json;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const VERSIONS: usize = 5000;
const TEXT_BYTES: usize = 200;
/// The header and the average padding of a block from glibc's `malloc`.
const BLOCK_OVERHEAD: usize = 16;

#[test]
fn versions_take_less_than_three_times_their_text() {
    for versions_per_subject in [1, 10, VERSIONS] {
        let region = Region::new(ALLOCATOR);
        let mut state = State::default();
        for index in 0..VERSIONS {
            let subject = format!("topic-{}-value", index / versions_per_subject);
            let version = index % versions_per_subject + 1;
            let key = json!({"keytype": "SCHEMA", "subject": subject, "version": version, "magic": 1});
            let value = json!({"id": index + 1, "schema": format!("{index:TEXT_BYTES$}")});
            state.apply(index as i64, key.to_string().as_bytes(), Some(value.to_string().as_bytes()), 0).unwrap();
        }
        let used = region.change();
        let blocks = used.allocations - used.deallocations;
        let bytes = (used.bytes_allocated - used.bytes_deallocated + blocks * BLOCK_OVERHEAD) / VERSIONS;
        println!("{versions_per_subject} versions per subject: {bytes} bytes per version");
        assert_eq!(state.schema_count(), VERSIONS);
        assert!(bytes < 3 * TEXT_BYTES);
    }
}
