//! A Fetch with offsets that are only in tiered storage. It waits for them for `remote.fetch.max.wait.ms` instead of its own
//! time (KIP-1018), but not at the expense of its local records.

use std::future::poll_fn;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;

use milena_api::{RequestError, frame};
use milena_net::{Outgoing, Reply};
use milena_remote::read::{RemoteReads, ResponseContent};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::context::{Fetch, RemoteUse};
use super::read::{Read, ReadSource, read};
use super::sessions::Slot;
use super::wait::{ParkedWait, join};
use super::{FetchState, reply};
use crate::purgatory::Waiting;

/// Prepares a fetch that has remote partitions, once. Returns whether it has done so.
pub(super) fn prepare(fetch: &mut Fetch, state: &FetchState) -> bool {
    if fetch.follower.is_some() || !matches!(fetch.remote, RemoteUse::Unprepared) {
        return false;
    }

    let is_remote = |slot: &&Slot| slot.partition.as_ref().is_ok_and(|partition| partition.is_remote(slot.offset));
    let count = fetch.partitions.lock().slots().iter().filter(is_remote).count();
    if count == 0 {
        return false;
    }

    let max_bytes = usize::try_from(fetch.max_bytes).unwrap_or(0);
    fetch.remote = match &state.remote.0 {
        Some(reader) => {
            let reads = RemoteReads::new(reader, max_bytes, count).hide_empty_batches(fetch.hides_empty_batches());
            RemoteUse::Reading(Box::new(Mutex::new(reads)))
        }
        None => RemoteUse::Disabled,
    };
    true
}

/// Serves a prepared fetch. `deadline` is the end of its own wait.
pub(super) async fn respond_later(
    mut fetch: Fetch,
    state: Arc<FetchState>,
    mut waiting: Waiting,
    parked: ParkedWait,
    mut deadline: Instant,
) -> Result<Reply, RequestError> {
    loop {
        let read = read_anew(&fetch, ReadSource::Memory);
        let step;
        if read.wants_disk {
            let shared = Arc::clone(&state);
            let readers = state.readers_for(&fetch);
            let job = move || (try_respond(&fetch, read_anew(&fetch, ReadSource::Disk), &shared, deadline), fetch);
            (step, fetch) = readers.call(job).await.ok_or(RequestError::Abandoned)?;
        } else {
            step = try_respond(&fetch, read, &state, deadline);
        }
        let until = match step {
            Break(response) => return response.map(Reply::frame),
            Continue(until) => until,
        };

        let progress = fetch.remote.reads().map(|reads| reads.progress());
        tokio::select! {
            biased;
            Some(()) = futures_util::future::OptionFuture::from(progress) => {}
            are_all_back = poll_fn(|cx| parked.poll(cx)) => {
                waiting = join(&fetch);
                if !are_all_back {
                    deadline = Instant::now();
                }
            }
            _ = waiting.changed_before(until) => {}
        }
    }
}

fn read_anew(fetch: &Fetch, source: ReadSource) -> Read {
    if let Some(mut reads) = fetch.remote.reads() {
        reads.begin_pass();
    }
    read(fetch, source)
}

/// The response, or the time until which to wait for more.
fn try_respond(
    fetch: &Fetch,
    mut read: Read,
    state: &FetchState,
    deadline: Instant,
) -> ControlFlow<Result<Outgoing, RequestError>, Instant> {
    let now = Instant::now();
    let mut until = if read.is_complete(fetch) { now } else { deadline };

    if let Some(mut reads) = fetch.remote.reads() {
        let found = read.partitions.iter().filter_map(|read| Some((read.partition.as_ref()?, read.len())));
        let local_bytes: usize =
            found.clone().filter(|(partition, _)| !reads.has_read(partition)).map(|(_, len)| len).sum();
        let has_remote = found.clone().any(|(partition, _)| reads.has_read(partition));
        let content = if read.ends_wait || (local_bytes > 0 && now >= until) {
            ResponseContent::Local
        } else if has_remote {
            ResponseContent::Remote
        } else {
            ResponseContent::Nothing
        };

        until = match reads.wait_until(content) {
            // Local records are not held back beyond the fetch's own deadline.
            Some(remote) if local_bytes > 0 && now < until => remote.min(until),
            Some(remote) => remote,
            // As in Kafka, remote records satisfy any `min_bytes`.
            None if has_remote => now,
            None => until,
        };

        if now >= until {
            for (partition, len) in found {
                reads.collect(partition, len);
            }
        }
    }

    if now < until { Continue(until) } else { Break(frame(|out| reply::respond(fetch, &mut read, state, out))) }
}
