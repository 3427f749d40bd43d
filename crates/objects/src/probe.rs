//! Sends a store every kind of request that tiering, backups and a restore depend on, with small objects.

use std::io::{self, ErrorKind};
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use futures_util::future::{join_all, ready, try_join_all};
use milena_io::objects::{Body, ObjectStore, Pending};
use thiserror::Error;
use tokio::time::{Instant, timeout_at};

use crate::error::Failure;
use crate::key::PAGED_DIRECTORY;

const TIMEOUT: Duration = Duration::from_secs(10);
/// The part of the timeout that is kept for deletions.
const CLEANUP_TIME: Duration = Duration::from_secs(2);
/// If a write and a read take longer, a sound store may need more than the timeout for all steps.
const SLOW: Duration = Duration::from_millis(700);
const NO_RESPONSE: &str = "no response within the 10 s of the test";
const CONTENT: &[u8] = b"A test of this store. It can be deleted.\n";
const SIZE: u64 = CONTENT.len() as u64;

/// A kind of request, and the effect of its failure.
#[derive(Clone, Copy)]
struct Step(&'static str, &'static str);

const WRITE: Step = Step("write", "no segment is copied and no backup is written");
const READ: Step = Step("read", "remote records cannot be consumed or restored");
const READ_TO_END: Step = Step("read to the end of an object", READ.1);
const LIST: Step = Step("list", "backups and restores fail");
const READ_MISSING: Step = Step("recognize a missing object", "no segment is copied or deleted, and restores fail");
const CREATE: Step = Step("write conditionally", "a restore cannot write its ownership markers");
const MULTIPART: Step = Step("upload in parts", "segments of 8 MiB or more are not copied");
const DELETE: Step = Step("delete", "expired segments and old backups stay in the store");
const DELETE_MISSING: Step = Step("delete a missing object", "the deletion of a segment may never end");
const DISCARD: Step = Step("discard unfinished uploads", "their parts stay, unless a lifecycle rule aborts them");
const FINISH: Step = Step("finish the test", "some kinds of requests are untested");

/// The first step of a [`probe`] that has failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("cannot {step}: {cause}; {advice}")]
pub struct ProbeError {
    /// Such as `write`, `read`, `list` or `delete`.
    pub step: &'static str,
    /// The store's error.
    pub cause: String,
    /// The remedy, and the effect of the failure.
    pub advice: String,
}

impl ProbeError {
    /// Whether the store works, but is slow or keeps unfinished uploads.
    pub fn is_warning(&self) -> bool {
        [DISCARD.0, FINISH.0].contains(&self.step)
    }

    fn new(Step(step, effect): Step, error: &io::Error) -> Self {
        let unknown = || Failure::new(error.kind(), error, "check that the store is up, and its endpoint or mount");
        let Failure { cause, advice, .. } = Failure::of(error).cloned().unwrap_or_else(unknown);
        // The server has taken the listing for the download of an object.
        let has_path = step == LIST.0 && cause.contains("NoSuchKey");
        let advice = if has_path { "remove the bucket from the endpoint" } else { &advice };
        Self { step, cause, advice: format!("{advice}; until then, {effect}") }
    }
}

/// Tests a store with objects whose keys begin with `key`, and deletes them, within ten seconds.
///
/// # Errors
/// The first step that fails.
pub async fn probe(store: &dyn ObjectStore, key: &str) -> Result<(), ProbeError> {
    let began = Instant::now();
    let deadline = began + TIMEOUT;
    run(WRITE, deadline, store.put(key, Body::Bytes(CONTENT.into()))).await?;
    // Segments are read in ranges, which not every gateway supports.
    if let Err(error) = run(READ, deadline, Box::pin(read(store, key, 2, 20))).await {
        let _ = run(DELETE, deadline, store.delete(key)).await;
        return Err(error);
    }
    let elapsed = began.elapsed();
    match run_other_steps(store, key, deadline).await {
        Err(error) if error.cause == NO_RESPONSE && elapsed > SLOW => {
            let cause = format!("the store is slow, with {elapsed:.1?} for a write and a read");
            Err(ProbeError::new(FINISH, &Failure::new(ErrorKind::TimedOut, cause, "repeat it at a lower load").into()))
        }
        outcome => outcome,
    }
}

/// They run at once, so that a distant store meets the deadline.
async fn run_other_steps(store: &dyn ObjectStore, key: &str, deadline: Instant) -> Result<(), ProbeError> {
    let directory = key.trim_end_matches(|c| c != '/');
    let [missing, created, parts, aborted] = ["missing", "created", "parts", "aborted"].map(|it| format!("{key}-{it}"));
    let paged = format!("{directory}{PAGED_DIRECTORY}");
    let listed = [1, 2].map(|number| format!("{paged}{}-{number}", &key[directory.len()..]));
    let required = async {
        let cleanup = deadline - CLEANUP_TIME;
        let uses = join_all([
            run(LIST, cleanup, Box::pin(write_and_list(store, &paged, &listed))),
            run(READ_TO_END, cleanup, Box::pin(read(store, key, 0, 1 << 27))),
            run(READ_TO_END, cleanup, Box::pin(read(store, key, SIZE, SIZE + 1))),
            run(READ_MISSING, cleanup, Box::pin(read_missing(store, &missing))),
            run(CREATE, cleanup, Box::pin(create_twice(store, &created))),
            run(MULTIPART, cleanup, Box::pin(upload_in_parts(store, &parts))),
        ])
        .await;
        let keys = [key, &created, &parts, &listed[0], &listed[1]].map(|key| (DELETE, key));
        let keys = keys.into_iter().chain([(DELETE_MISSING, &*missing)]);
        let deletions = join_all(keys.map(|(step, key)| run(step, deadline, store.delete(key)))).await;
        // A rejection says more than a timeout.
        let errors = uses.into_iter().chain(deletions).filter_map(Result::err);
        if let Some(error) = errors.min_by_key(|error| error.cause == NO_RESPONSE) {
            return Err(error);
        }
        run(DELETE, deadline, Box::pin(read_missing(store, key))).await
    };
    let discard = async {
        store.begin_and_abort_upload(&aborted).await?;
        // This only lists, because the uploads of other probes may be in progress.
        store.abort_uploads(directory, 0).await.map(drop)
    };
    let (required, discarded) = tokio::join!(required, run(DISCARD, deadline, Box::pin(discard)));
    required.and(discarded)
}

async fn run(step: Step, deadline: Instant, requests: Pending<'_, ()>) -> Result<(), ProbeError> {
    let timed_out = |_| Err(io::Error::other(NO_RESPONSE));
    timeout_at(deadline, requests).await.unwrap_or_else(timed_out).map_err(|error| ProbeError::new(step, &error))
}

fn ensure(holds: bool, fault: &str) -> io::Result<()> {
    let advice = "use a strongly consistent store, without a cache in front of it";
    if holds { Ok(()) } else { Err(Failure::new(ErrorKind::Other, fault, advice).into()) }
}

async fn read(store: &dyn ObjectStore, key: &str, start: u64, end: u64) -> io::Result<()> {
    let download = store.get(key, start..end).await?;
    let is_intact = download.bytes == CONTENT[start as usize..end.min(SIZE) as usize] && download.object_size == SIZE;
    ensure(is_intact, "the store returned other bytes than were written")
}

async fn write_and_list(store: &dyn ObjectStore, directory: &str, keys: &[String]) -> io::Result<()> {
    try_join_all(keys.iter().map(|key| store.put(key, Body::Bytes(CONTENT.into())))).await?;
    let own = store.list(directory).try_filter(|object| ready(keys.contains(&object.key) && object.size == SIZE));
    ensure(
        own.try_collect::<Vec<_>>().await?.len() == keys.len(),
        "the listing lacks a new object, or has another size for it",
    )
}

async fn read_missing(store: &dyn ObjectStore, key: &str) -> io::Result<()> {
    match store.get(key, 0..SIZE).await {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        download => ensure(download.is_err(), "the store returned an object that should not exist"),
    }
}

async fn create_twice(store: &dyn ObjectStore, key: &str) -> io::Result<()> {
    for content in [CONTENT, b"This must not replace the first content.\n"] {
        match store.create(key, Bytes::from_static(content)).await {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            // After a lost response, the first write finds its own object.
            outcome => ensure(outcome.is_err() || content == CONTENT, "the store replaced an existing object")?,
        }
    }
    read(store, key, 0, u64::MAX).await
}

async fn upload_in_parts(store: &dyn ObjectStore, key: &str) -> io::Result<()> {
    store.put_multipart(key, CONTENT.into()).await?;
    read(store, key, 0, u64::MAX).await
}
