//! Keys with a part that is too long for a file name, as a topic's name and id can be together.
//!
//! A directory and MinIO cannot hold such a key, so the part is split into two directories there. Other stores get the key
//! verbatim, as Kafka's plugins expect it.

use std::borrow::Cow;
use std::io::ErrorKind;
use std::ops::Range;
use std::sync::OnceLock;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryFutureExt, TryStreamExt};
use milena_io::objects::{Body, Download, ObjectInfo, ObjectStore, Pending};

const MAX_NAME_BYTES: usize = 255;
const SPLIT_BYTES: usize = 200;
/// No topic's name has a `+`.
const CONTINUED: &str = "+/";

/// A store whose listing can outlive the caller's name of the directory.
pub(crate) trait ListOwned: ObjectStore {
    fn list_owned(&self, directory: String) -> BoxStream<'_, io::Result<ObjectInfo>>;
}

pub(crate) struct LongKeys<S> {
    store: S,
    must_split: OnceLock<bool>,
}

impl<S: ObjectStore> LongKeys<S> {
    pub(crate) fn always_split(store: S) -> Self {
        Self { store, must_split: true.into() }
    }

    pub(crate) fn split_if_rejected(store: S) -> Self {
        Self { store, must_split: OnceLock::new() }
    }

    /// A key or a directory as the store has it.
    async fn stored<'a>(&self, key: &'a str) -> io::Result<Cow<'a, str>> {
        let is_long = key.split('/').any(|part| part.len() > MAX_NAME_BYTES);
        Ok(if is_long && self.must_split(key).await? { split(key).into() } else { key.into() })
    }

    async fn must_split(&self, key: &str) -> io::Result<bool> {
        if let Some(known) = self.must_split.get() {
            return Ok(*known);
        }
        let is_rejected = match self.store.get(&format!("{key}.test"), 0..0).await {
            Err(error) if error.kind() == ErrorKind::InvalidFilename => true,
            // Without permission to list, S3 denies the read of any missing key.
            Err(error) if error.kind() == ErrorKind::PermissionDenied && !key.ends_with('/') => return Ok(false),
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => false,
        };
        Ok(*self.must_split.get_or_init(|| is_rejected))
    }
}

fn split(key: &str) -> String {
    let mut stored = String::new();
    for mut part in key.split_inclusive('/') {
        while part.trim_end_matches('/').len() > MAX_NAME_BYTES {
            let (head, rest) = part.split_at(part.floor_char_boundary(SPLIT_BYTES));
            stored.extend([head, CONTINUED]);
            part = rest;
        }
        stored.push_str(part);
    }
    stored
}

/// The inverse of [`split`].
fn join(stored: String) -> String {
    if !stored.contains(CONTINUED) {
        return stored;
    }
    // A character has up to four bytes.
    let is_head = |part: &&str| part.len() + 4 > SPLIT_BYTES;
    let parts = stored.split_inclusive('/').map(|part| part.strip_suffix(CONTINUED).filter(is_head).unwrap_or(part));
    let key = String::from_iter(parts);
    if split(&key) == stored { key } else { stored }
}

impl<S: ObjectStore> fmt::Display for LongKeys<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.store.fmt(f)
    }
}

impl<S: ListOwned> ObjectStore for LongKeys<S> {
    fn put<'a>(&'a self, key: &'a str, body: Body) -> Pending<'a, ()> {
        Box::pin(async move { self.store.put(&self.stored(key).await?, body).await })
    }

    fn create<'a>(&'a self, key: &'a str, bytes: Bytes) -> Pending<'a, ()> {
        Box::pin(async move { self.store.create(&self.stored(key).await?, bytes).await })
    }

    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> Pending<'a, Download> {
        Box::pin(async move { self.store.get(&self.stored(key).await?, range).await })
    }

    fn put_transient<'a>(&'a self, key: &'a str, pieces: Vec<Bytes>) -> Pending<'a, ()> {
        Box::pin(async move { self.store.put_transient(&self.stored(key).await?, pieces).await })
    }

    fn get_transient<'a>(&'a self, key: &'a str, range: Range<u64>) -> Pending<'a, Download> {
        Box::pin(async move { self.store.get_transient(&self.stored(key).await?, range).await })
    }

    fn delete<'a>(&'a self, key: &'a str) -> Pending<'a, ()> {
        Box::pin(async move { self.store.delete(&self.stored(key).await?).await })
    }

    fn list<'a>(&'a self, directory: &'a str) -> BoxStream<'a, io::Result<ObjectInfo>> {
        let listing = self.stored(directory).map_ok(|stored| self.store.list_owned(stored.into_owned()));
        listing.try_flatten_stream().map_ok(|object| ObjectInfo { key: join(object.key), ..object }).boxed()
    }

    fn abort_uploads<'a>(&'a self, directory: &'a str, before_ms: i64) -> Pending<'a, usize> {
        Box::pin(async move { self.store.abort_uploads(&self.stored(directory).await?, before_ms).await })
    }

    fn put_multipart<'a>(&'a self, key: &'a str, bytes: Bytes) -> Pending<'a, ()> {
        Box::pin(async move { self.store.put_multipart(&self.stored(key).await?, bytes).await })
    }

    fn begin_and_abort_upload<'a>(&'a self, key: &'a str) -> Pending<'a, ()> {
        Box::pin(async move { self.store.begin_and_abort_upload(&self.stored(key).await?).await })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_part_above_255_bytes_is_split() {
        let name = |len| "a".repeat(len);
        assert_eq!(split(&format!("p/{}/0", name(256))), format!("p/{}+/{}/0", name(200), name(56)));
        for key in [format!("{0}/{0}", name(255)), format!("{}+/b", name(200))] {
            assert_eq!(split(&key), key);
            assert_eq!(join(key.clone()), key);
        }
        for key in [name(700), format!("c++/{}/", name(272)), format!("a{}/b", "😀".repeat(70))] {
            assert!(split(&key).split('/').all(|part| part.len() <= 255));
            assert_eq!(join(split(&key)), key);
        }
    }
}
