//! Closes a leader's objects, uploads them, and releases their records. Its thread takes no log's lock.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use milena_io::Rng;
use milena_objects::Buffers;
use milena_replica::partition::{AppendedRange, PendingObject, RelayQueue, StoredRange};
use milena_runtime::{Shutdown, ThreadPool};
use milena_types::{BrokerId, Route};
use tokio::time::{sleep, timeout};

use super::assemble::assemble;
use super::backlog::Backlog;
use super::backoff::Backoff;
use super::{LATE, Relay, object, relayed_partitions, too_late, within};
use crate::ownership::incarnation;

/// Limit on an upload for which only a restore waits. Giving it up would take a roll of its partitions.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of the empty object that shows whether the store is back.
const PROBE: i64 = 0;

struct Uploader<'r> {
    relay: &'r Relay,
    queue: &'r RelayQueue,
    node_id: BrokerId,
    readers: ThreadPool,
    buffers: Buffers,
}

pub(super) async fn run(relay: &Relay, shutdown: &Shutdown) {
    let uploader = Uploader {
        relay,
        queue: &relay.storage.flusher().relay,
        node_id: relay.metadata.node.id,
        readers: relay.env.pool("relay-read", relay.env.cores()),
        buffers: Buffers::default(),
    };
    shutdown.unless_requested(relay.metadata.wait_until(|image| incarnation(image).is_some())).await;
    while !shutdown.is_requested() {
        // Random, so that no number of an earlier run comes again.
        uploader.queue.open((relay.env.rng().next_u64() >> 2).cast_signed());
        uploader.serve(shutdown).await;
        shutdown.unless_requested(uploader.pause()).await;
    }
}

impl Uploader<'_> {
    fn now(&self) -> Duration {
        self.relay.env.monotonic()
    }

    fn is_paused(&self) -> bool {
        self.relay.uploads.backoff(self.node_id, |backoff| backoff.is_paused(self.now()))
    }

    /// Runs until a pause or the shutdown, and closes the queue.
    async fn serve(&self, shutdown: &Shutdown) {
        let mut uploads = FuturesUnordered::new();
        let mut backlog = Backlog::default();
        while !self.is_paused() && !shutdown.is_requested() {
            let linger = self.relay.metadata.config().milena_relay_linger();
            let wait = self.queue.due(linger).or(backlog.due(linger)).map(|due| due.saturating_sub(self.now()));
            if wait == Some(Duration::ZERO) {
                let pending = self.queue.take().expect("the queue is open");
                uploads.extend(self.choose(&pending, &mut backlog, linger).map(|ranges| self.upload(pending, ranges)));
                continue;
            }
            tokio::select! {
                biased;
                Some(()) = uploads.next() => {}
                () = self.queue.changed.notified() => {}
                () = sleep(wait.unwrap_or_default()), if wait.is_some() => {}
                () = shutdown.requested() => {}
            }
        }
        for pending in self.queue.close() {
            pending.release(Err(Route::UploadFailed));
            backlog.add(pending.ranges(), pending.opened_at);
            // A cluster that is stopped for its restore thus loses nothing.
            uploads.extend(Some(backlog.take()).filter(|it| !it.is_empty()).map(|ranges| self.upload(pending, ranges)));
        }
        uploads.count().await;
    }

    /// The ranges to upload for an object that is due. If it would cost more than it saves, its records are released.
    fn choose(&self, pending: &PendingObject, backlog: &mut Backlog, linger: Duration) -> Option<Vec<AppendedRange>> {
        let held: usize = pending.ranges().iter().filter(|it| !it.followers.is_empty()).map(|it| it.bytes).sum();
        if held >= self.relay.metadata.config().milena_relay_min_bytes().max(1) as usize {
            return Some([pending.ranges(), &backlog.take()].concat());
        }
        pending.release(Err(Route::Small));
        backlog.add(pending.ranges(), pending.opened_at);
        backlog.due(linger).filter(|due| *due <= self.now()).map(|_| backlog.take())
    }

    async fn upload(&self, pending: PendingObject, ranges: Vec<AppendedRange>) {
        let ranges = Arc::<[_]>::from(ranges);
        let is_held = ranges.iter().any(|range| !range.followers.is_empty());
        let mut put = pin!(within(RESTORE_TIMEOUT, self.put(pending.number(), Arc::clone(&ranges))));
        let outcome = if is_held { timeout(LATE, &mut put).await.ok() } else { Some((&mut put).await) };
        let is_restorable = ranges.iter().any(|range| range.is_restorable);
        let goes_on = outcome.is_none() && is_restorable;
        let outcome = outcome.unwrap_or_else(|| Err(too_late(LATE)));
        self.relay.uploads.record(self.node_id, outcome.as_ref().err(), self.now());
        let has_failed = outcome.is_err();
        pending.release(outcome.map_err(|_| Route::UploadFailed));
        if has_failed {
            // A pause may have begun.
            self.queue.changed.notify_one();
            if !goes_on || put.await.is_err() {
                ranges.iter().for_each(|range| range.partition.note_relay_gap(range.offsets.end));
                if is_restorable && !self.queue.is_open() {
                    tracing::warn!("one of the relay's last uploads has failed, so a restore may lack its records");
                }
            }
        }
    }

    async fn put(&self, number: i64, ranges: Arc<[AppendedRange]>) -> io::Result<Vec<StoredRange>> {
        let memory = self.relay.uploads.reserve(ranges.iter().map(|range| range.bytes).sum()).await?;
        let buffers = self.buffers.clone();
        // The job keeps the memory for as long as a disk hangs.
        let assembled = self.readers.call(move || (assemble(&ranges, &buffers), memory)).await;
        let ((pieces, stored), _memory) = assembled.ok_or(io::ErrorKind::Interrupted)?;
        self.send(number, pieces).await.map(|()| stored)
    }

    async fn send(&self, number: i64, pieces: Vec<Bytes>) -> io::Result<()> {
        self.relay.uploads.requests.add(1);
        self.relay.store.objects().put_transient(&self.relay.key(self.node_id, number)?, pieces).await
    }

    /// Returns when the pause is over and the store takes an object in time, or no topic needs it.
    async fn pause(&self) {
        let Relay { uploads, replicas, .. } = self.relay;
        while uploads.problem(self.now()).is_some() {
            sleep(uploads.backoff(self.node_id, |backoff| backoff.retry_at.saturating_sub(self.now()))).await;
            if relayed_partitions(&replicas.topics()).next().is_none() {
                return;
            }
            let Err(error) = within(LATE, self.send(PROBE, object::encode(&Bytes::new(), &[]).0)).await else {
                return uploads.backoff(self.node_id, Backoff::pass_probe);
            };
            uploads.backoff(self.node_id, |backoff| backoff.fail_probe(error.to_string(), self.now()));
        }
    }
}
