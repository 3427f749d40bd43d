//! S3, GCS and Azure, through `object_store`.
//!
//! Each provider's module chooses the credentials itself, because the library would fall back to the instance metadata service.

mod azure;
mod backend;
mod create;
mod credentials;
mod download;
mod gcs;
pub(crate) mod msk;
mod profile;
mod renewal;
mod s3;
mod upload;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use std::{fmt, io, thread};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use milena_io::objects::{Body, Download, ObjectInfo, ObjectStore, Pending};
use object_store::list::PaginatedListOptions;
use object_store::path::Path;
use object_store::{PutMode, PutOptions};
use tokio::sync::Semaphore;

use crate::bucket::{Bucket, Provider};
use crate::buffers::Buffers;
use crate::error::OpenError;
use crate::key;
use crate::long_keys::ListOwned;
use crate::variables::Variables;
use crate::workers::{Budgets, Task, Workers};
use backend::{Backend, io_error};

const MAX_THREADS: usize = 4;
/// For a request that never stalls, but advances byte by byte.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) struct CloudStore {
    bucket: Bucket,
    backend: Arc<Backend>,
    budgets: Budgets<Semaphore>,
    buffers: Buffers,
    workers: Workers,
    /// Whether a test has shown that an S3 store enforces `If-None-Match`.
    has_conditional_writes: AtomicBool,
}

impl CloudStore {
    pub(crate) fn open(bucket: &Bucket, variables: &Variables) -> Result<Self, OpenError> {
        let backend = match bucket.provider {
            Provider::S3 => s3::backend(bucket, variables)?,
            Provider::Gcs => gcs::backend(bucket, variables)?,
            Provider::Azure => azure::backend(bucket, variables)?,
        };
        tracing::info!("{bucket} is at {}; credentials: {}", backend.url, backend.credentials);
        Ok(Self {
            bucket: bucket.clone(),
            backend: Arc::new(backend),
            budgets: Budgets::new(Semaphore::new),
            buffers: Buffers::default(),
            workers: Workers::start(thread::available_parallelism().map_or(1, usize::from).min(MAX_THREADS))?,
            has_conditional_writes: AtomicBool::new(false),
        })
    }

    /// `Path::from` would escape some characters.
    fn path(&self, key: &str) -> io::Result<Path> {
        key::check(key)?;
        Path::parse(format!("{}{key}", self.bucket.prefix)).map_err(io::Error::other)
    }

    fn spawn<T: Send + 'static, F>(&self, request: impl FnOnce(Arc<Backend>) -> F) -> Task<T>
    where
        F: Future<Output = io::Result<T>> + Send + 'static,
    {
        let request = request(self.backend.clone());
        self.workers.spawn(Box::pin(async { tokio::time::timeout(REQUEST_TIMEOUT, request).await? }))
    }

    async fn put_if_absent(&self, key: &str, bytes: Bytes) -> io::Result<()> {
        let path = self.path(key)?;
        let _turn = self.budgets.others.acquire().await;
        self.spawn(|backend| backend.put(path, bytes.into(), PutMode::Create)).await
    }

    async fn download(&self, budget: &Semaphore, key: &str, range: Range<u64>) -> io::Result<Download> {
        let path = self.path(key)?;
        let _turn = budget.acquire().await;
        let buffer = self.buffers.for_download(&range);
        self.spawn(|backend| backend.get(path, range, buffer)).await
    }

    /// A page of a listing, and the token of the next one.
    async fn page(&self, directory: &str, page_token: Option<String>) -> io::Result<(Vec<ObjectInfo>, Option<String>)> {
        let prefix = Some(format!("{}{directory}", self.bucket.prefix)).filter(|prefix| !prefix.is_empty());
        let max_keys = (page_token.is_none() && directory.ends_with(key::PAGED_DIRECTORY)).then_some(1);
        let options = PaginatedListOptions { page_token, max_keys, ..PaginatedListOptions::default() };
        let _turn = self.budgets.others.acquire().await;
        let page = self
            .spawn(
                |backend| async move { backend.api.list_paginated(prefix.as_deref(), options).await.map_err(io_error) },
            )
            .await?;
        let objects = page.result.objects.into_iter().filter_map(|object| {
            let key = object.location.as_ref().strip_prefix(&self.bucket.prefix)?.to_owned();
            Some(ObjectInfo { key, size: object.size, modified_ms: object.last_modified.timestamp_millis() })
        });
        Ok((objects.collect(), page.page_token.filter(|token| !token.is_empty())))
    }
}

impl fmt::Display for CloudStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.bucket.fmt(f)
    }
}

impl ObjectStore for CloudStore {
    fn put<'a>(&'a self, key: &'a str, body: Body) -> Pending<'a, ()> {
        Box::pin(async move {
            let budget = self.budgets.of_upload(&body);
            let _turn = budget.acquire().await;
            upload::put(self, self.path(key)?, body).await
        })
    }

    fn create<'a>(&'a self, key: &'a str, bytes: Bytes) -> Pending<'a, ()> {
        match self.bucket.provider {
            Provider::S3 => Box::pin(create::create(self, key, bytes)),
            Provider::Gcs | Provider::Azure => Box::pin(self.put_if_absent(key, bytes)),
        }
    }

    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> Pending<'a, Download> {
        Box::pin(self.download(&self.budgets.downloads, key, range))
    }

    fn put_transient<'a>(&'a self, key: &'a str, pieces: Vec<Bytes>) -> Pending<'a, ()> {
        Box::pin(async move {
            let path = self.path(key)?;
            let _turn = self.budgets.transient.acquire().await;
            let put = |backend: Arc<Backend>| async move {
                backend.api.put_opts(&path, pieces.into_iter().collect(), PutOptions::default()).await.map_err(io_error)
            };
            self.spawn(put).await.map(drop)
        })
    }

    fn get_transient<'a>(&'a self, key: &'a str, range: Range<u64>) -> Pending<'a, Download> {
        Box::pin(self.download(&self.budgets.transient, key, range))
    }

    fn delete<'a>(&'a self, key: &'a str) -> Pending<'a, ()> {
        Box::pin(async move {
            let path = self.path(key)?;
            let _turn = self.budgets.others.acquire().await;
            self.spawn(|backend| backend.delete_object(path)).await
        })
    }

    fn list<'a>(&'a self, directory: &'a str) -> BoxStream<'a, io::Result<ObjectInfo>> {
        self.list_owned(directory.to_owned())
    }

    fn abort_uploads<'a>(&'a self, directory: &'a str, before_ms: i64) -> Pending<'a, usize> {
        Box::pin(async move {
            // Azure discards uncommitted blocks after a week, and has no request for it.
            if self.bucket.provider == Provider::Azure {
                return Ok(0);
            }
            let prefix = format!("{}{directory}", self.bucket.prefix);
            let _turn = self.budgets.others.acquire().await;
            self.spawn(|backend| upload::abort_old(backend, prefix, before_ms)).await
        })
    }

    fn put_multipart<'a>(&'a self, key: &'a str, bytes: Bytes) -> Pending<'a, ()> {
        Box::pin(async move {
            let _turn = self.budgets.others.acquire().await;
            upload::put_multipart(self, self.path(key)?, bytes).await
        })
    }

    fn begin_and_abort_upload<'a>(&'a self, key: &'a str) -> Pending<'a, ()> {
        Box::pin(async move {
            let _turn = self.budgets.others.acquire().await;
            upload::begin_and_abort(self, self.path(key)?).await
        })
    }
}

impl ListOwned for CloudStore {
    fn list_owned(&self, directory: String) -> BoxStream<'_, io::Result<ObjectInfo>> {
        let pages = stream::try_unfold(Some((directory, None)), move |next| async move {
            let Some((directory, token)) = next else { return io::Result::Ok(None) };
            let (objects, token) = self.page(&directory, token).await?;
            Ok(Some((stream::iter(objects).map(Ok), token.map(|token| (directory, Some(token))))))
        });
        pages.try_flatten().boxed()
    }
}

#[cfg(test)]
mod tests;
