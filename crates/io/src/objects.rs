//! Object storage as a trait. `milena-objects` has the real stores and the simulated one.

use std::ops::Range;
use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;

use crate::disk::File;

/// A request in progress. It can be awaited on any thread and never blocks it. A request that fails or is dropped may
/// still take effect.
pub type Pending<'a, T> = BoxFuture<'a, io::Result<T>>;

/// A bucket or a directory, displayed as its URL without credentials. Keys are relative to it, with `/` as separator.
///
/// Downloads, uploads and other requests have separate budgets, so a bulk copy does not delay a read.
pub trait ObjectStore: fmt::Display + Send + Sync {
    /// Creates or replaces an object atomically and durably.
    fn put<'a>(&'a self, key: &'a str, body: Body) -> Pending<'a, ()>;

    /// Creates an object, or fails with [`io::ErrorKind::AlreadyExists`]. Of concurrent calls with different bytes, at
    /// most one succeeds.
    fn create<'a>(&'a self, key: &'a str, bytes: Bytes) -> Pending<'a, ()>;

    /// Reads the part of `range` that the object has, which may be empty. [`io::ErrorKind::NotFound`] means that the
    /// store exists and the object does not.
    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> Pending<'a, Download>;

    /// Deletes an object. A missing one is no error.
    fn delete<'a>(&'a self, key: &'a str) -> Pending<'a, ()>;

    /// Lists the objects below `directory` at any depth, in no particular order. It is empty or ends with `/`.
    fn list<'a>(&'a self, directory: &'a str) -> BoxStream<'a, io::Result<ObjectInfo>>;

    /// Discards the unfinished uploads below `directory` that began before `before_ms`, and returns their number.
    fn abort_uploads<'a>(&'a self, directory: &'a str, before_ms: i64) -> Pending<'a, usize>;

    /// Uploads a short-lived object for which writes wait: in one request, in the default storage class, and with a
    /// budget that only such objects have.
    fn put_transient<'a>(&'a self, key: &'a str, pieces: Vec<Bytes>) -> Pending<'a, ()> {
        self.put(key, Body::Bytes(pieces.concat().into()))
    }

    /// As [`get`](Self::get), with the budget of [`put_transient`](Self::put_transient).
    fn get_transient<'a>(&'a self, key: &'a str, range: Range<u64>) -> Pending<'a, Download> {
        self.get(key, range)
    }

    /// For a probe: uploads a small object with the requests of a large one, without waiting behind other uploads.
    fn put_multipart<'a>(&'a self, key: &'a str, bytes: Bytes) -> Pending<'a, ()> {
        self.put(key, Body::Bytes(bytes))
    }

    /// For a probe: begins a multipart upload and aborts it, if the store has such requests.
    fn begin_and_abort_upload<'a>(&'a self, _key: &'a str) -> Pending<'a, ()> {
        Box::pin(async { Ok(()) })
    }
}

/// The content of an upload.
pub enum Body {
    /// Bytes in memory.
    Bytes(Bytes),
    /// The given number of bytes from the start of a file.
    File(Arc<dyn File>, u64),
    /// Pieces of any size. An error ends the upload without an object.
    Stream(BoxStream<'static, io::Result<Bytes>>),
}

/// A range of an object.
#[derive(Debug, Clone)]
pub struct Download {
    /// The bytes of the range.
    pub bytes: Bytes,
    /// The size of the whole object.
    pub object_size: u64,
}

/// An entry of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectInfo {
    /// The key, relative to the store.
    pub key: String,
    /// The size in bytes.
    pub size: u64,
    /// The time of the upload, in milliseconds since the Unix epoch.
    pub modified_ms: i64,
}
