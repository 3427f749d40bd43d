//! A delayed Fetch. It waits for a disk read of records that are not in memory, or until it has `min_bytes` or times
//! out.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::TryFutureExt;
use milena_net::{Outgoing, Pipelining, Replies, Reply};
use milena_replica::partition::{DelayedOperation, Interest};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::context::{Fetch, SessionUse};
use super::read::{ReadSource, must_wait, read};
use super::sessions::{FetchPartitions, Size};
use super::{FetchState, remote, reply};
use crate::purgatory::Waiting;
use milena_api::{RequestError, later};

/// A fetch of this many partitions takes no more memory than its connection, so its wait is not counted.
const UNCOUNTED_PARTITIONS: usize = 32;
/// A consumer that has no memory to wait in asks again after at most this time.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The usual size of a partition without records in a response.
const EMPTY_PARTITION_BYTES: usize = 48;

/// Lets a fetch wait for records or for the disk.
///
/// # Errors
/// If a response at once is too large to encode.
#[inline]
pub(super) fn defer(fetch: Fetch, state: &Arc<FetchState>, replies: &mut Replies<'_>) -> Result<(), RequestError> {
    let is_cached = matches!(fetch.session, SessionUse::Incremental { .. });
    if !is_cached && fetch.is_consumer() && fetch.partitions.lock().len() > UNCOUNTED_PARTITIONS {
        return defer_counted(fetch, Arc::clone(state), replies);
    }

    // The async block of `later` would double the size of this future, which is moved several times.
    let reply = respond_later(fetch, Arc::clone(state)).unwrap_or_else(|error| Reply::close(error.to_string()));
    replies.later(reply, Pipelining::Hold);
    Ok(())
}

/// Defers a consumer's fetch whose partitions no session accounts for. Without the memory, it waits only for the disk.
#[inline(never)]
fn defer_counted(mut fetch: Fetch, state: Arc<FetchState>, replies: &mut Replies<'_>) -> Result<(), RequestError> {
    let size @ Size { partitions, bytes } = fetch.partitions.lock().size();
    if let Some(lease) = state.sessions.memory_for_wait(size, Instant::now()) {
        defer_holding(lease, fetch, state, replies);
        return Ok(());
    }

    let pause = std::mem::take(&mut fetch.max_wait).min(POLL_INTERVAL);
    let mut read = read(&fetch, ReadSource::Memory);
    if read.wants_disk {
        defer_holding(replies.claim(bytes), fetch, state, replies);
        return Ok(());
    }
    replies.try_ready(|out| reply::respond(&fetch, &mut read, &state, out))?;

    // The consumer would ask again at once. In a pool, the pause holds back the response too.
    let claim = replies.claim(partitions * EMPTY_PARTITION_BYTES);
    replies.hold_until(async move {
        let _claim = claim;
        tokio::time::sleep(pause).await;
    });
    Ok(())
}

fn defer_holding(memory: impl Sized + 'static, fetch: Fetch, state: Arc<FetchState>, replies: &mut Replies<'_>) {
    let response = async move {
        let _memory = memory;
        respond_later(fetch, state).await
    };
    later(response, replies);
}

/// The wait of a request for its session's parked partitions, if it has any. It also ends if the connection closes.
pub(super) struct ParkedWait(Option<(Arc<Mutex<FetchPartitions>>, u64)>);

impl ParkedWait {
    fn of(fetch: &Fetch) -> Self {
        let SessionUse::Incremental { request, .. } = fetch.session else { return Self(None) };
        let has_parked = fetch.partitions.lock().has_parked();
        Self(has_parked.then(|| (Arc::clone(&fetch.partitions), request)))
    }

    /// See [`FetchPartitions::poll_unparked`]. Only the session's newest request may unpark a partition.
    pub(super) fn poll(&self, cx: &Context<'_>) -> Poll<bool> {
        let Some((partitions, request)) = &self.0 else { return Poll::Pending };
        let mut partitions = partitions.lock();
        if *request == partitions.newest_request() { partitions.poll_unparked(cx) } else { Poll::Pending }
    }
}

impl Drop for ParkedWait {
    fn drop(&mut self) {
        if let Some((partitions, request)) = &self.0
            && let Some(partitions) = partitions.try_lock().filter(|it| it.newest_request() == *request)
        {
            partitions.end_wait();
        }
    }
}

/// Responds when enough data has arrived, or after `max_wait` at the latest.
pub(super) async fn respond_later(mut fetch: Fetch, state: Arc<FetchState>) -> Result<Reply, RequestError> {
    let deadline = Instant::now() + fetch.max_wait;
    let mut waiting = join(&fetch);
    let parked = ParkedWait::of(&fetch);
    let mut is_late = false;

    // The first read may come without a wait. That is checked after the join, so that no change is missed.
    let mut waits = must_wait(&fetch);
    loop {
        if waits {
            tokio::select! {
                biased;
                // A partition that returns to the slots must be joined too.
                are_all_back = poll_fn(|cx| parked.poll(cx)) => {
                    waiting = join(&fetch);
                    is_late = !are_all_back || Instant::now() >= deadline;
                }
                is_in_time = waiting.changed_before(deadline) => is_late = !is_in_time,
            }
        }
        waits = true;

        let mut read = read(&fetch, ReadSource::Memory);
        let wants_disk = read.wants_disk;
        if !wants_disk && (is_late || read.is_complete(&fetch)) {
            return Ok(Reply::write(move |out| {
                let results = reply::respond(&fetch, &mut read, &state, out);
                fetch.recycle();
                results.map_err(|rejection| rejection.to_string())
            }));
        }
        // Free the read's memory for other fetches during the wait.
        drop(read);

        if wants_disk {
            fetch.copies = Some(state.responses.clone());
            if remote::prepare(&mut fetch, &state) {
                break;
            }

            let shared = Arc::clone(&state);
            let readers = state.readers_for(&fetch);
            // Boxed, because every fetch that waits would otherwise move its state.
            let requested = Box::pin(readers.call(move || (respond_from_disk(&fetch, &shared, is_late), fetch)));
            let results;
            (results, fetch) = requested.await.ok_or(RequestError::Abandoned)?;
            if let Some(response) = results? {
                fetch.recycle();
                return Ok(Reply::frame(response));
            }

            // Local segments may have been deleted during the read.
            if remote::prepare(&mut fetch, &state) {
                break;
            }
        }
    }

    // The fetch has offsets that are only in tiered storage.
    Box::pin(remote::respond_later(fetch, state, waiting, parked, deadline)).await
}

/// Registers with the partitions that are not parked.
pub(super) fn join(fetch: &Fetch) -> Waiting {
    let interest = if fetch.follower.is_some() { Interest::Append } else { Interest::Commit };
    let mut partitions = fetch.partitions.lock();
    Waiting::join_for(
        DelayedOperation::Fetch,
        interest,
        partitions.slots().iter().filter_map(|slot| slot.partition.as_ref().ok()).cloned(),
    )
}

/// Reads and responds. It blocks, so it must not run on a reactor. Returns `None` if records are in tiered storage, or
/// if there is not enough data and the fetch is not late.
pub(super) fn respond_from_disk(
    fetch: &Fetch,
    state: &FetchState,
    is_late: bool,
) -> Result<Option<Outgoing>, RequestError> {
    let mut read = read(fetch, ReadSource::Disk);
    if read.wants_disk || (!is_late && !read.is_complete(fetch)) {
        return Ok(None);
    }

    let mut out = Outgoing::new();
    reply::respond(fetch, &mut read, state, &mut out)?;
    Ok(Some(out))
}
