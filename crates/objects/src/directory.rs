//! A directory as a store. This file has the threads and timeouts, and `root` the calls that block.

mod root;
mod transfer;

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use milena_io::objects::{Body, Download, ObjectInfo, ObjectStore, Pending};
use tokio::sync::{Semaphore, mpsc};

use crate::error::{Failure, OpenError};
use crate::long_keys::ListOwned;
use crate::workers::{Budgets, STALL_TIMEOUT, Task, Workers, part_ranges};
use root::{Existing, Listing, Piece, Root};

/// The place of a store on a file system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Directory {
    /// The directory that keys are relative to.
    pub root: PathBuf,
    /// A file on a node's own disk. The node's first request ever creates `root` and records that here, so that after a restart
    /// a missing mount is not taken for a new store. Without it, `root` is created by a first request that writes.
    pub witness: Option<PathBuf>,
}

struct Budget {
    /// Held by the caller, who may wait for it without a timeout.
    turns: Semaphore,
    /// Held by the thread, which may hang on after the caller's timeout.
    threads: Arc<Semaphore>,
}

pub(crate) struct DirectoryStore {
    root: Arc<Root>,
    budgets: Budgets<Budget>,
    workers: Workers,
}

impl DirectoryStore {
    pub(crate) fn open(directory: &Directory) -> Result<Self, OpenError> {
        let budget = |size| Budget { turns: Semaphore::new(size), threads: Arc::new(Semaphore::new(size)) };
        Ok(Self { root: Arc::new(Root::new(directory)), budgets: Budgets::new(budget), workers: Workers::start(1)? })
    }

    async fn unless_stalled<T>(&self, step: impl Future<Output = T>) -> io::Result<T> {
        // The caller's thread may have no timer.
        let timeout = {
            let _runtime = self.workers.runtime().enter();
            tokio::time::timeout(STALL_TIMEOUT, step)
        };
        let cause = || format!("{self} has not responded for {STALL_TIMEOUT:?}");
        timeout.await.map_err(|_| Failure::new(io::ErrorKind::TimedOut, cause(), "check its disk or mount").into())
    }

    async fn start<T: Send + 'static>(
        &self,
        budget: &Budget,
        work: impl FnOnce(&Root) -> io::Result<T> + Send + 'static,
    ) -> io::Result<Task<T>> {
        let thread = self.unless_stalled(budget.threads.clone().acquire_owned()).await?;
        let root = self.root.clone();
        Ok(self.workers.spawn_blocking(move || {
            let _thread = thread;
            work(&root).map_err(|error| root.explain(error))
        }))
    }

    async fn run<T: Send + 'static>(
        &self,
        budget: &Budget,
        work: impl FnOnce(&Root) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let _turn = budget.turns.acquire().await;
        self.unless_stalled(self.start(budget, work).await?).await?
    }

    fn download<'a>(&'a self, budget: &'a Budget, key: String, range: Range<u64>) -> Pending<'a, Download> {
        let buffer = self.root.buffers.for_download(&range);
        Box::pin(self.run(budget, move |root| root.read(&key, range, buffer)))
    }

    /// Hands the body to a thread in pieces, so that a stall is noticed and a dropped upload ends soon.
    async fn upload(&self, budget: &Budget, key: String, body: Body, existing: Existing) -> io::Result<()> {
        let _turn = budget.turns.acquire().await;
        let (sender, mut receiver) = mpsc::channel(1);
        let mut next = move || receiver.blocking_recv();
        let writer = self.start(budget, move |root| root.write(&key, &mut next, existing)).await?;
        let mut pieces = pieces(body).chain(stream::iter([Ok(Piece::End)]));
        while let Some(piece) = pieces.next().await {
            let piece = match piece {
                Ok(piece) => piece,
                Err(error) => {
                    drop(sender);
                    let _removed = self.unless_stalled(writer).await;
                    return Err(error);
                }
            };
            if self.unless_stalled(sender.send(piece)).await?.is_err() {
                break;
            }
        }
        self.unless_stalled(writer).await?
    }
}

fn pieces(body: Body) -> BoxStream<'static, io::Result<Piece>> {
    match body {
        Body::Bytes(bytes) => stream::iter([Ok(Piece::Bytes(bytes))]).boxed(),
        Body::Stream(pieces) => pieces.map_ok(Piece::Bytes).boxed(),
        Body::File(file, size) => {
            stream::iter(part_ranges(size).map(move |range| Ok(Piece::File(file.clone(), range)))).boxed()
        }
    }
}

impl fmt::Display for DirectoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "file://{}", self.root.path.display())
    }
}

impl ObjectStore for DirectoryStore {
    fn put<'a>(&'a self, key: &'a str, body: Body) -> Pending<'a, ()> {
        Box::pin(self.upload(self.budgets.of_upload(&body), key.to_owned(), body, Existing::Replace))
    }

    fn create<'a>(&'a self, key: &'a str, bytes: Bytes) -> Pending<'a, ()> {
        Box::pin(self.upload(&self.budgets.others, key.to_owned(), Body::Bytes(bytes), Existing::Keep))
    }

    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> Pending<'a, Download> {
        self.download(&self.budgets.downloads, key.to_owned(), range)
    }

    fn put_transient<'a>(&'a self, key: &'a str, pieces: Vec<Bytes>) -> Pending<'a, ()> {
        let body = Body::Stream(stream::iter(pieces).map(Ok).boxed());
        Box::pin(self.upload(&self.budgets.transient, key.to_owned(), body, Existing::Replace))
    }

    fn get_transient<'a>(&'a self, key: &'a str, range: Range<u64>) -> Pending<'a, Download> {
        self.download(&self.budgets.transient, key.to_owned(), range)
    }

    fn delete<'a>(&'a self, key: &'a str) -> Pending<'a, ()> {
        let key = key.to_owned();
        Box::pin(self.run(&self.budgets.others, move |root| root.delete(&key)))
    }

    fn list<'a>(&'a self, directory: &'a str) -> BoxStream<'a, io::Result<ObjectInfo>> {
        self.list_owned(directory.to_owned())
    }

    fn abort_uploads<'a>(&'a self, directory: &'a str, before_ms: i64) -> Pending<'a, usize> {
        let directory = directory.to_owned();
        Box::pin(self.run(&self.budgets.others, move |root| root.abort_uploads(&directory, before_ms)))
    }
}

impl ListOwned for DirectoryStore {
    fn list_owned(&self, directory: String) -> BoxStream<'_, io::Result<ObjectInfo>> {
        let pages = stream::try_unfold(Listing::new(directory), move |mut listing| {
            self.run(&self.budgets.others, move |root| Ok(root.list(&mut listing)?.map(|page| (page, listing))))
        });
        pages.map_ok(|page| stream::iter(page).map(Ok)).try_flatten().boxed()
    }
}
