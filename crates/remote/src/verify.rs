//! Checks for `milena doctor` and `milena log verify`: access to the store, and remote segments against their metadata.

mod batches;
#[cfg(test)]
mod tests;

use std::io;
use std::ops::Range;
use std::time::Duration;

use milena_io::Rng;
use milena_log::RemoteState;
use milena_objects::ProbeError;
use milena_protocol::Uuid;
use milena_runtime::Env;
use milena_types::Offset;
use tokio::sync::Semaphore;

use self::batches::Checker;
use crate::layout::{IndexKind, Manifest, Scan, SegmentStore, corrupt};
use crate::segment::RemoteSegment;

pub use self::batches::Cursor;

/// Each holds a segment's indexes and a few MiB of its log.
const MAX_VERIFICATIONS: usize = 2;

/// Reads the store itself, because a cache could hide damage.
pub struct Verifier {
    env: Env,
    store: SegmentStore,
    permits: Semaphore,
}

impl Verifier {
    /// Sends no request.
    pub fn new(env: &Env, store: SegmentStore) -> Self {
        Self { env: env.clone(), store, permits: Semaphore::new(MAX_VERIFICATIONS) }
    }

    /// Writes, reads and deletes a new object.
    pub async fn probe(&self) -> Result<(), ProbeError> {
        let id = Uuid::random(|bytes| self.env.rng().fill(bytes));
        let key = format!("{}+milena/probes/{id}", self.store.prefix());
        milena_objects::probe(&**self.store.objects(), &key).await
    }

    /// Verifies a segment from `cursor` to its end, or until it has made progress and `time` has passed. See
    /// [`is_defect`] for the errors.
    pub async fn verify(&self, segment: &RemoteSegment, cursor: Cursor, time: Duration) -> io::Result<Cursor> {
        let _permit = self.permits.acquire().await;
        let manifest = self.store.manifest(segment).await?;
        if cursor.position == 0 {
            self.check_state(segment, &manifest).await?;
        }
        let index = |kind| self.store.read_index(&manifest, kind);
        let (offsets, times, aborts) = futures_util::future::try_join3(
            index(IndexKind::Offset),
            index(IndexKind::Time),
            index(IndexKind::Transaction),
        )
        .await?;
        let mut checker = Checker::new(segment, &manifest, cursor, offsets, times, aborts);
        let mut scan = Scan::new(&self.store, &manifest, cursor.position);
        let deadline = self.env.monotonic() + time;
        let mut reached = cursor;
        while reached == cursor || self.env.monotonic() < deadline {
            let Some(advanced) = scan.next(move |batches| checker.check(batches)).await? else { break };
            checker = advanced;
            reached = checker.cursor();
        }
        Ok(reached)
    }

    /// Checks the files that a new replica starts from.
    async fn check_state(&self, segment: &RemoteSegment, manifest: &Manifest) -> io::Result<()> {
        let epochs = self.store.read_index(manifest, IndexKind::LeaderEpoch).await?;
        let snapshot = self.store.read_index(manifest, IndexKind::ProducerSnapshot).await?;
        let state = RemoteState::parse(segment.last_offset + 1, &epochs, &snapshot);
        state
            .map(drop)
            .map_err(|error| corrupt(&manifest.log_key(), format_args!("no replica can start after it: {error}")))
    }
}

/// Whether an error of [`Verifier::verify`] is the segment's, and not a failure of the store.
pub fn is_defect(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData | io::ErrorKind::Unsupported)
}

/// The parts of `needed` that none of `ranges` has. Those are sorted by their start, and can overlap.
pub fn gaps(ranges: impl Iterator<Item = Range<Offset>>, needed: Range<Offset>) -> Vec<Range<Offset>> {
    let mut gaps = Vec::new();
    let mut covered = needed.start;
    for range in ranges.chain(std::iter::once(needed.end..needed.end)) {
        gaps.extend(Some(covered..range.start.min(needed.end)).filter(|gap| !gap.is_empty()));
        covered = covered.max(range.end);
    }
    gaps
}
