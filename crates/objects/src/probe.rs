//! Tries a store's permissions with a small object.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use milena_io::objects::{Body, ObjectStore};
use thiserror::Error;

use crate::error::Failure;

const TIMEOUT: Duration = Duration::from_secs(10);
const CONTENT: Bytes = Bytes::from_static(b"A test of this store. It can be deleted.\n");

/// The first step of a [`probe`] that has failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("cannot {step}: {cause}; {advice}")]
pub struct ProbeError {
    /// `write`, `read`, `list` or `delete`.
    pub step: &'static str,
    /// The store's error.
    pub cause: String,
    /// The remedy.
    pub advice: String,
}

/// Writes, reads, lists and deletes the object `key`, within ten seconds.
///
/// # Errors
/// The first step that fails.
pub async fn probe(store: &dyn ObjectStore, key: &str) -> Result<(), ProbeError> {
    let mut step = "write";
    let steps = async {
        store.put(key, Body::Bytes(CONTENT)).await?;
        let read = read_back(store, key, &mut step).await;
        if read.is_ok() {
            step = "delete";
        }
        read.and(store.delete(key).await)
    };
    let timed_out = |_| Err(io::Error::other(format!("no response within {TIMEOUT:?}")));
    tokio::time::timeout(TIMEOUT, steps).await.unwrap_or_else(timed_out).map_err(|error| {
        let unknown = || Failure::new(error.kind(), &error, "check that the store is up, and its endpoint or mount");
        let Failure { cause, advice, .. } = Failure::of(&error).cloned().unwrap_or_else(unknown);
        // The server has taken the listing for the download of an object.
        let has_path = step == "list" && cause.contains("NoSuchKey");
        let advice = if has_path { "remove the bucket from the endpoint".to_owned() } else { advice };
        ProbeError { step, cause, advice }
    })
}

async fn read_back(store: &dyn ObjectStore, key: &str, step: &mut &'static str) -> io::Result<()> {
    *step = "read";
    // Segments are read in ranges, which not every gateway supports.
    if store.get(key, 2..20).await?.bytes != CONTENT[2..20] {
        return Err(io::Error::other("the store returned other bytes than were written"));
    }
    *step = "list";
    store.list(key.trim_end_matches(|c| c != '/')).try_next().await.map(drop)
}
