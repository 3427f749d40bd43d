//! A delayed Fetch. It waits for a disk read of records that are not in memory, or until it has `min_bytes` or times
//! out.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use milena_net::{Outgoing, Reply};
use milena_replica::partition::{DelayedOperation, Interest};
use tokio::time::Instant;

use super::context::{Fetch, SessionUse};
use super::read::{ReadSource, must_wait, read};
use super::{FetchState, remote, reply};
use crate::purgatory::Waiting;
use milena_api::RequestError;

/// Responds when enough data has arrived, or after `max_wait` at the latest.
pub(super) async fn respond_later(mut fetch: Fetch, state: Arc<FetchState>) -> Result<Reply, RequestError> {
    let deadline = Instant::now() + fetch.max_wait;
    let mut waiting = join(&fetch);
    let mut is_late = false;

    // The first read may come without a wait. That is checked after the join, so that no change is missed.
    let mut waits = must_wait(&fetch);
    loop {
        if waits {
            tokio::select! {
                biased;
                // A partition that returns to the slots must be joined too.
                () = poll_fn(|cx| poll_unparked(&fetch, cx)) => waiting = join(&fetch),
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
            if remote::prepare(&mut fetch, &state) {
                break;
            }

            let shared = Arc::clone(&state);
            // Boxed, because every fetch that waits would otherwise move its state.
            let requested = Box::pin(state.readers.call(move || (respond_from_disk(&fetch, &shared, is_late), fetch)));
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
    Box::pin(remote::respond_later(fetch, state, waiting, deadline)).await
}

/// Ready when a parked partition is back in the slots. Only the session's newest request may unpark it.
fn poll_unparked(fetch: &Fetch, cx: &Context<'_>) -> Poll<()> {
    let SessionUse::Incremental { request, .. } = fetch.session else { return Poll::Pending };
    let mut partitions = fetch.partitions.lock();
    if request == partitions.newest_request() { partitions.poll_unparked(cx) } else { Poll::Pending }
}

/// Registers with the partitions that are not parked.
fn join(fetch: &Fetch) -> Waiting {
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
