//! The contract of `ObjectStore`, and the faults of each store. Every server is on loopback, and every key is a dummy.

mod cloud;
mod conformance;
mod credentials;
mod dialects;
mod directory;
mod faults;
mod location;
mod memory;
mod mock;
mod msk;
mod servers;

use std::sync::Arc;

use bytes::Bytes;
use milena_io::objects::{Body, ObjectStore};
use milena_objects::Location;
use milena_testkit::objects::{S3_KEY, S3_SECRET};

const ALL: std::ops::Range<u64> = 0..u64::MAX;
/// The size of a part of an upload.
const PART: usize = 8 << 20;
const S3_KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", S3_KEY), ("AWS_SECRET_ACCESS_KEY", S3_SECRET)];

fn open(url: &str, variables: &[(&str, &str)]) -> Arc<dyn ObjectStore> {
    milena_testkit::wait::arm_watchdog();

    url.parse::<Location>().unwrap().open(&variables.iter().copied().collect()).unwrap()
}

fn body(text: &'static str) -> Body {
    Body::Bytes(text.into())
}

/// Bytes whose period is a prime, so that a misplaced block shows.
fn pattern(len: usize) -> Bytes {
    Bytes::from(Vec::from_iter(0..251).repeat(len / 251 + 1)).slice(..len)
}

async fn assert_probe_names(store: &dyn ObjectStore, expected: &str) {
    let error = milena_objects::probe(store, "+milena/probe").await.unwrap_err().to_string();
    assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
}
