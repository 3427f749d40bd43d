//! Saves the remote records that a rejoin has given up, and then cuts them. [`crate::stranded`] has the states.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use milena_records::{AnyBatch, any_batches};
use milena_replica::partition::StrandedFile;
use milena_types::Offset;
use tokio::time::timeout;

use super::{Context, JobError, Result, SUPERSEDED};
use crate::catalog::Segments;
use crate::layout::{IndexKind, Manifest, Scan, SegmentStore, is_withheld};
use crate::ownership::{incarnation, may_be_restored};
use crate::segment::RemoteSegment;
use crate::stranded::{Cuts, first_stranded};

/// Without a stranded segment, a log leads after this time, even if the store has not responded.
const RECORDING_TIMEOUT: Duration = Duration::from_secs(3);

impl Context<'_> {
    /// Brings each stranded segment to the state *cut*.
    pub(super) async fn cut_stranded(&self) -> Result {
        let known = self.catch_up().await?;
        let recorded = Cuts::read(&self.parts.store, &self.id).await?;
        let cuts = self.with_own_cuts(&recorded, &known)?;
        if cuts == recorded {
            return Ok(());
        }

        for segment in known.iter().filter(|it| cuts.end_of(it) < recorded.end_of(it)) {
            self.save(segment, cuts.end_of(segment)).await?;
        }

        self.check_ownership().await?;
        self.unchanged_replica()?;
        Ok(cuts.write(&self.parts.store, &self.id).await?)
    }

    /// A copy leads only once no restore would bring its stranded records back. A topic that takes writes does not wait.
    pub(super) async fn cut_before_leading(&self, known: &Segments) -> Result {
        if self.log.cuts.is_empty() || !self.unchanged_replica()?.mirror().is_mirrored() {
            return Ok(());
        }

        // Then only the relay's objects may have such records, and a later job repeats a failed attempt.
        if known.iter().all(|segment| first_stranded(&self.log.cuts, segment).is_none()) {
            _ = timeout(RECORDING_TIMEOUT, self.cut_stranded()).await;
            return Ok(());
        }

        match self.cut_stranded().await {
            // The records are saved, and the bucket has another cluster's history.
            Err(JobError::Ownership(_)) => Ok(()),
            cut => cut,
        }
    }

    /// The cuts of this cluster's rejoins, and those of the clusters that the topic was restored from.
    pub(super) async fn all_cuts(&self, known: &Segments) -> Result<Cuts> {
        let mut recorded = Cuts::default();
        if may_be_restored(self.log.leader_epoch) {
            recorded = Cuts::read(&self.parts.store, &self.id).await?;
        }
        self.with_own_cuts(&recorded, known)
    }

    /// The cuts of this cluster's rejoins. It needs no request.
    pub(super) fn own_cuts(&self, known: &Segments) -> Result<Cuts> {
        self.with_own_cuts(&Cuts::default(), known)
    }

    fn with_own_cuts(&self, recorded: &Cuts, known: &Segments) -> Result<Cuts> {
        if self.log.cuts.is_empty() {
            return Ok(recorded.clone());
        }
        let cluster = incarnation(&self.parts.images.borrow()).ok_or(SUPERSEDED)?;
        Ok(recorded.with(cluster, &self.log.cuts, known.iter().map(Arc::as_ref)))
    }

    /// Writes the segment's batches from `first` on to a `*.cut` file.
    async fn save(&self, segment: &RemoteSegment, first: Offset) -> Result {
        let store = &self.parts.store;
        let pool = &self.resources.exporters;
        let _slot = self.resources.searches.acquire().await;
        let manifest = match store.manifest(segment).await {
            Ok(manifest) => manifest,
            Err(error) => return self.go_without(error),
        };

        let position = match position_before(store, segment, &manifest, first).await {
            Err(error) if is_withheld(&error) => return Err(error.into()),
            found => found.unwrap_or(0),
        };

        let size = segment.size.into();
        let mut file = self.on_pool(pool, move |it, log| it.tiering().begin_saving(log, first, size)).await?;
        let mut scan = Scan::new(store, &manifest, position);
        loop {
            match scan.next(move |bytes| Ok(batches_from(bytes, first).to_vec())).await {
                Ok(Some(batches)) => file = self.append(file, batches).await?,
                Ok(None) => break,
                Err(error) => break self.go_without(error)?,
            }
        }
        self.on_pool(pool, move |it, log| it.tiering().finish_saving(log, &file)).await?;

        tracing::warn!(partition = %self.id, from = first.0, to = segment.last_offset.0, "a remote segment is cut to resync a mirror: the records are quarantined in *.cut files");
        Ok(())
    }

    async fn append(&self, mut file: StrandedFile, batches: Vec<u8>) -> Result<StrandedFile> {
        self.on_pool(&self.resources.exporters, move |_, _| file.append(&batches).map(|()| file)).await
    }

    /// Fails for an object that the operator may still get. One that is lost or damaged stays so.
    fn go_without(&self, fault: io::Error) -> Result {
        if is_withheld(&fault) {
            return Err(fault.into());
        }
        tracing::warn!(partition = %self.id, error = %fault, "the stranded records of a remote segment cannot all be saved");
        Ok(())
    }
}

/// The start of a batch shortly before `first`, so that damage among the common records does not end the scan. It is 0
/// unless the index and that batch agree, because an index has no checksum.
async fn position_before(
    store: &SegmentStore,
    segment: &RemoteSegment,
    manifest: &Manifest,
    first: Offset,
) -> io::Result<u64> {
    let index = store.read_index(manifest, IndexKind::Offset).await?;
    let relative = first.saturating_since(segment.start_offset);
    let entries = index.as_chunks::<8>().0.iter().map(|entry| u64::from_be_bytes(*entry));
    let Some(entry) = entries.take_while(|entry| ((entry >> 32) as i64) < relative).last() else { return Ok(0) };

    let position = entry & u64::from(u32::MAX);
    let is_earlier = move |bytes: &[u8]| Ok(AnyBatch::first(bytes).is_ok_and(|batch| batch.next_offset() <= first.0));
    Ok(if Scan::new(store, manifest, position).next(is_earlier).await? == Some(true) { position } else { 0 })
}

/// Leaves out the batches that end before `first`.
fn batches_from(bytes: &[u8], first: Offset) -> &[u8] {
    let earlier = any_batches(bytes).map_while(std::result::Result::ok).take_while(|it| it.next_offset() <= first.0);
    &bytes[earlier.map(|batch| batch.size()).sum()..]
}
