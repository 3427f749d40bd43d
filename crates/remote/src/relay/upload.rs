//! Closes a leader's objects, uploads them, and releases their records. Its thread takes no log's lock.

use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use std::{io, iter};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::OptionFuture;
use futures_util::stream::{self, FuturesUnordered};
use milena_io::Rng;
use milena_objects::Buffers;
use milena_replica::partition::{AppendedRange, FULL_OBJECT_BYTES, PendingObject, RelayQueue, StoredRange};
use milena_runtime::{Shutdown, ThreadPool};
use milena_types::{BrokerId, Route};
use tokio::time::{sleep, timeout};

use super::assemble::assemble;
use super::backlog::Backlog;
use super::backoff::Backoff;
use super::holding::{Holding, Outcome};
use super::{LATE, Relay, object, relayed_partitions, too_late, within};
use crate::ownership::incarnation;

/// Limit on an upload for which only a restore waits, and on all uploads at a shutdown.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of the empty object that shows whether the store is back.
const PROBE: i64 = 0;

/// The ranges of a failed upload.
type Failed = Arc<[AppendedRange]>;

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
    if shutdown.unless_requested(relay.metadata.wait_until(|image| incarnation(image).is_some())).await.is_some() {
        uploader.serve(shutdown).await;
    }
}

impl Uploader<'_> {
    fn now(&self) -> Duration {
        self.relay.env.monotonic()
    }

    fn is_paused(&self) -> bool {
        self.relay.uploads.backoff(self.node_id, |backoff| backoff.is_paused(self.now()))
    }

    /// Runs until the shutdown, and then uploads what a restore still lacks.
    async fn serve(&self, shutdown: &Shutdown) {
        // Random, so that no number of an earlier process comes again. The backlog's objects count down from it.
        let first_number = (self.relay.env.rng().next_u64() >> 2).cast_signed();
        let mut backlog_numbers = (0..first_number).rev();
        self.queue.open(first_number);

        let mut holding = Holding::default();
        let buffer_bytes = self.relay.uploads.buffer_bytes as usize;
        let mut backlog = Backlog::new(buffer_bytes);
        // The other half of the memory stays free for the objects that followers wait for.
        let max_catch_ups = buffer_bytes / 2 / FULL_OBJECT_BYTES;
        let mut catch_up = |ranges| self.catch_up(backlog_numbers.next().unwrap_or_default(), ranges);

        let mut uploads = FuturesUnordered::new();
        let mut catch_ups = FuturesUnordered::new();
        let mut pause = None;

        while !shutdown.is_requested() {
            if pause.is_none() && self.is_paused() {
                pause = Some(Box::pin(self.pause()));
                self.queue.pause().iter().for_each(|pending| bypass(pending, Route::UploadFailed, &mut backlog));
            }

            // Without a minimum, any record is worth an object.
            self.queue.set_holding(holding.is_on() || self.relay.metadata.config().milena_relay_min_bytes() == 0);

            let now = self.now();
            let object_due = self.queue.due(self.relay.metadata.config().milena_relay_linger());
            if object_due.is_some_and(|due| due <= now) {
                let pending = self.queue.take().expect("the queue is open");
                let ranges = self.choose(&pending, &mut holding, &mut backlog);
                uploads.extend(ranges.map(|ranges| self.upload(pending, ranges)));
                continue;
            }

            let backlog_due = backlog.due().filter(|_| pause.is_none() && catch_ups.len() < max_catch_ups);
            if backlog_due.is_some_and(|due| due <= now) {
                catch_ups.extend(backlog.take().map(&mut catch_up));
                continue;
            }

            let wait = object_due.into_iter().chain(backlog_due).min().map(|due| due - now);
            tokio::select! {
                biased;
                Some(outcome) = uploads.next() => outcome.unwrap_or_else(|failed| backlog.add(&failed, self.now())),
                Some(outcome) = catch_ups.next() => outcome.unwrap_or_else(|failed| backlog.add(&failed, self.now())),
                Some(()) = OptionFuture::from(pause.as_mut()) => {
                    pause = None;
                    self.queue.resume();
                }
                () = self.queue.changed.notified() => {}
                () = sleep(wait.unwrap_or_default()), if wait.is_some() => {}
                () = shutdown.requested() => {}
            }
        }

        // A cluster that is stopped for its restore thus loses nothing.
        self.queue.close().iter().for_each(|pending| bypass(pending, Route::UploadFailed, &mut backlog));
        let rest = stream::iter(iter::from_fn(|| backlog.take())).map(catch_up).buffer_unordered(max_catch_ups);
        let outcomes = stream::select(stream::select(uploads, catch_ups), rest);
        let is_lost = |failed: Failed| failed.iter().any(|range| range.is_restorable);
        let losses = outcomes.filter(|outcome| ready(outcome.clone().is_err_and(is_lost))).count();
        if timeout(RESTORE_TIMEOUT, losses).await != Ok(0) {
            tracing::warn!("one of the relay's last uploads has failed, so a restore may lack its records");
        }
    }

    /// The ranges to upload for an object that is due. If it would cost more than it saves, its records are released.
    fn choose(
        &self,
        pending: &PendingObject,
        holding: &mut Holding,
        backlog: &mut Backlog,
    ) -> Option<Vec<AppendedRange>> {
        let config = self.relay.metadata.config();
        let was_held = pending.ranges().iter().any(|range| !range.followers.is_empty());
        let is_filled = pending.offered_bytes >= config.milena_relay_min_bytes().max(1) as usize;
        holding.record(Outcome { was_held, is_filled }, config.milena_relay_linger(), self.now());

        if was_held && is_filled {
            return Some([pending.ranges(), &backlog.take_remainder()].concat());
        }
        bypass(pending, Route::Small, backlog);
        None
    }

    /// Uploads an object that followers wait for. A late one goes on without them if a restore needs it.
    async fn upload(&self, pending: PendingObject, ranges: Vec<AppendedRange>) -> Result<(), Failed> {
        let ranges = Arc::<[_]>::from(ranges);
        let mut put = pin!(within(RESTORE_TIMEOUT, self.put(pending.number(), Arc::clone(&ranges))));
        let in_time = timeout(LATE, &mut put).await.ok();
        let goes_on = in_time.is_none() && ranges.iter().any(|range| range.is_restorable);

        let outcome = in_time.unwrap_or_else(|| Err(too_late(LATE)));
        self.relay.uploads.record(self.node_id, outcome.as_ref().err(), self.now());
        let is_stored = outcome.is_ok();
        pending.release(outcome.map_err(|_| Route::UploadFailed));
        if is_stored {
            return Ok(());
        }

        // A pause may have begun.
        self.queue.changed.notify_one();
        if goes_on && put.await.is_ok() { Ok(()) } else { Err(ranges) }
    }

    /// Uploads an object that only a restore reads.
    async fn catch_up(&self, number: i64, ranges: Vec<AppendedRange>) -> Result<(), Failed> {
        let ranges = Arc::<[_]>::from(ranges);
        let outcome = within(RESTORE_TIMEOUT, self.put(number, Arc::clone(&ranges))).await;
        self.relay.uploads.record(self.node_id, outcome.as_ref().err(), self.now());
        outcome.map(drop).map_err(|_| ranges)
    }

    async fn put(&self, number: i64, ranges: Arc<[AppendedRange]>) -> io::Result<Vec<StoredRange>> {
        let memory = self.relay.uploads.reserve(ranges.iter().map(|range| range.bytes).sum()).await?;
        let buffers = self.buffers.clone();
        let read = Arc::clone(&ranges);
        // The job keeps the memory for as long as a disk hangs.
        let assembled = self.readers.call(move || (assemble(&read, &buffers), memory)).await;
        let ((pieces, stored), _memory) = assembled.ok_or(io::ErrorKind::Interrupted)?;
        self.send(number, pieces).await?;

        // A restore finds the objects only through a backup.
        if self.relay.metadata.config().milena_remote_backup_interval().is_zero() {
            return Ok(stored);
        }
        for (range, _) in ranges.iter().zip(&stored).filter(|(range, place)| range.is_restorable && place.length > 0) {
            self.relay.recovery_points.on_upload(range.partition.id(), range.epoch, range.offsets.clone());
        }
        Ok(stored)
    }

    async fn send(&self, number: i64, pieces: Vec<Bytes>) -> io::Result<()> {
        self.relay.uploads.requests.add(1);
        self.relay.store.objects().put_transient(&self.relay.key(self.node_id, number)?, pieces).await
    }

    /// Returns when the pause is over and the store takes an object in time, or no topic needs it.
    async fn pause(&self) {
        let Relay { uploads, replicas, .. } = self.relay;
        // An upload that fails during a probe begins the next pause, whatever the probe shows.
        while self.is_paused() || uploads.problem(self.now()).is_some() {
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

/// Sends an object's records directly, and leaves those that a restore needs to the backlog.
fn bypass(pending: &PendingObject, route: Route, backlog: &mut Backlog) {
    pending.release(Err(route));
    backlog.add(pending.ranges(), pending.opened_at);
}
