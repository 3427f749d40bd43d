//! A delayed Fetch. It waits for a disk read of records that are not in memory, or until it has `min_bytes` or times
//! out.

use std::sync::Arc;

use milena_net::{Outgoing, Reply};
use milena_replica::partition::Interest;
use tokio::time::Instant;

use super::context::{Fetch, SessionUse};
use super::read::{ReadSource, read};
use super::{FetchState, remote, reply};
use crate::purgatory::Waiting;
use milena_api::RequestError;

/// Responds when enough data has arrived, or after `max_wait` at the latest.
pub(super) async fn respond_later(mut fetch: Fetch, state: Arc<FetchState>) -> Result<Reply, RequestError> {
    let deadline = Instant::now() + fetch.max_wait;
    let (mut waiting, woken) = (join(&fetch), fetch.partitions.lock().woken());
    let mut is_late = false;
    loop {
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
            let requested = state.readers.call(move || (respond_from_disk(&fetch, &shared, is_late), fetch));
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
        let Some(woken) = &woken else {
            is_late = !waiting.changed_before(deadline).await;
            continue;
        };
        tokio::select! {
            biased;
            () = woken.notify.notified() => {}
            is_in_time = waiting.changed_before(deadline) => is_late = !is_in_time,
        }
        if unpark_woken(&fetch) {
            waiting = join(&fetch);
        }
    }
    Box::pin(remote::respond_later(fetch, state, waiting, deadline)).await
}

/// Returns whether there are more slots now. They belong to the session's newest request alone.
fn unpark_woken(fetch: &Fetch) -> bool {
    let mut partitions = fetch.partitions.lock();
    matches!(fetch.session, SessionUse::Incremental { request, .. } if request == partitions.newest_request())
        && partitions.unpark_woken()
}

/// Registers with the partitions that are not parked.
fn join(fetch: &Fetch) -> Waiting {
    let interest = if fetch.follower.is_some() { Interest::Append } else { Interest::Commit };
    let mut partitions = fetch.partitions.lock();
    Waiting::join_for(interest, partitions.slots().iter().filter_map(|slot| slot.partition.as_ref().ok()).cloned())
}

/// Blocks, so it must not run on a reactor. Returns `None` if there is not enough data, unless `is_late` is set, and if
/// records are in tiered storage.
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
