//! Writes and deletes the objects of a segment.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use milena_io::objects::Body;
use milena_io::{File, background};
use milena_log::{ExportCheck, SegmentExport};
use milena_records::layout::{ATTRIBUTES_AT, CODEC_MASK, MAGIC, MAGIC_AT};
use parking_lot::Mutex;

use super::chunks::{MAX_CHUNK_BYTES, compress};
use super::download::MAX_INDEX_BYTES;
use super::manifest::{self, Document};
use super::{AivenLayout, Compression, IndexKind, Layout, ObjectKind, SegmentStore, corrupt, custom, run_on};
use crate::rehearsal::is_rehearsed;
use crate::segment::RemoteSegment;

/// Chunks are enlarged to stay within this number, which keeps the manifest small.
const MAX_WRITTEN_CHUNKS: u32 = 1 << 16;

/// The files of a rolled segment. See [`IndexKind`].
#[derive(Clone)]
pub struct SegmentData {
    /// The log. Only the size that the segment's metadata states is uploaded.
    pub log: Arc<dyn File>,
    /// Trimmed to its entries.
    pub offset_index: Bytes,
    /// Trimmed to its entries.
    pub time_index: Bytes,
    /// The producers at the segment's end.
    pub producer_snapshot: Bytes,
    /// The checkpoint's text.
    pub leader_epochs: Bytes,
    /// The aborted transactions, if the segment has the file.
    pub txn_index: Option<Bytes>,
    /// Verifies the log after its upload. The copy then outlives all replicas, so it must not have later damage.
    pub check: Option<Arc<ExportCheck>>,
}

impl From<SegmentExport> for SegmentData {
    fn from(export: SegmentExport) -> Self {
        Self {
            log: export.file,
            offset_index: export.offset_index.into(),
            time_index: export.time_index.into(),
            producer_snapshot: export.producer_snapshot.into(),
            leader_epochs: export.epoch_checkpoint.into(),
            txn_index: export.txn_index.map(Into::into),
            check: export.check.map(Arc::new),
        }
    }
}

impl SegmentData {
    pub(super) fn index(&self, kind: IndexKind) -> Option<&Bytes> {
        match kind {
            IndexKind::Offset => Some(&self.offset_index),
            IndexKind::Time => Some(&self.time_index),
            IndexKind::ProducerSnapshot => Some(&self.producer_snapshot),
            IndexKind::LeaderEpoch => Some(&self.leader_epochs),
            IndexKind::Transaction => self.txn_index.as_ref(),
        }
    }

    fn indexes(&self) -> Vec<(IndexKind, &Bytes)> {
        IndexKind::ALL.into_iter().filter_map(|kind| Some((kind, self.index(kind)?))).collect()
    }
}

impl SegmentStore {
    /// Uploads a segment and returns its custom metadata. After an error, some of its objects may exist.
    pub async fn upload(&self, segment: &RemoteSegment, data: SegmentData) -> io::Result<Option<Box<[u8]>>> {
        assert!(!is_rehearsed(segment.partition.topic_id), "a rehearsal copies a segment of {}", segment.partition);
        let stem = self.new_stem(&segment.partition, segment.start_offset, segment.id);
        if let Some((kind, _)) = data.indexes().iter().find(|(_, index)| index.len() as u64 > MAX_INDEX_BYTES) {
            return Err(corrupt(&stem, format_args!("the {kind} is too large to be read back")));
        }
        if let Layout::Aiven(layout) = self.layout() {
            return self.upload_with_manifest(layout, &stem, segment, &data).await;
        }
        for (kind, index) in data.indexes() {
            self.objects.put(&ObjectKind::Index(kind).key(&stem), Body::Bytes(index.clone())).await?;
        }
        self.objects.put(&ObjectKind::Log.key(&stem), Body::File(Arc::clone(&data.log), segment.size.into())).await?;
        self.check_log(&data).await?;
        Ok(None)
    }

    async fn check_log(&self, data: &SegmentData) -> io::Result<()> {
        let Some(check) = data.check.clone() else { return Ok(()) };
        run_on(&self.encoders, move || check.run().map_err(io::Error::other)).await
    }

    /// Deletes those objects of a segment that exist, but none for a rehearsal.
    pub async fn delete(&self, segment: &RemoteSegment) -> io::Result<()> {
        if is_rehearsed(segment.partition.topic_id) {
            return Ok(());
        }
        for key in self.keys(segment)? {
            self.objects.delete(&key).await?;
        }
        Ok(())
    }

    async fn upload_with_manifest(
        &self,
        layout: &AivenLayout,
        stem: &str,
        segment: &RemoteSegment,
        data: &SegmentData,
    ) -> io::Result<Option<Box<[u8]>>> {
        let chunk_size = layout.chunk_size.clamp(segment.size / MAX_WRITTEN_CHUNKS + 1, MAX_CHUNK_BYTES);
        let log_key = ObjectKind::Log.key(stem);
        let frames = if segment.size > 0 && self.compresses(layout.compression, &data.log).await? {
            Some(self.put_compressed(&log_key, &data.log, segment.size, chunk_size).await?)
        } else {
            self.objects.put(&log_key, Body::File(Arc::clone(&data.log), segment.size.into())).await?;
            None
        };
        self.check_log(data).await?;
        let indexes = Vec::from_iter(data.indexes().into_iter().map(|(_, index)| &index[..])).concat();
        let text = manifest::encode(segment, data, chunk_size, frames.as_deref())?;
        let manifest_key = ObjectKind::Manifest.key(stem);
        // The local segment is deleted after the copy, so a manifest beyond the limits of reading must fail it.
        let written = Document::parse(manifest_key.clone(), text.as_bytes())?.manifest(stem.into(), segment)?;
        let log_bytes = written.chunks.map_or(written.log_size, |chunks| chunks.object_size());
        let total = log_bytes + (indexes.len() + text.len()) as u64;
        self.objects.put(&ObjectKind::Indexes.key(stem), Body::Bytes(indexes.into())).await?;
        self.objects.put(&manifest_key, Body::Bytes(text.into())).await?;
        if layout.custom_fields.is_empty() {
            return Ok(None);
        }
        let (prefix, key) = stem.split_at(layout.prefix.len());
        custom::encode(&layout.custom_fields, total, prefix, key).map(Some).map_err(io::Error::other)
    }

    async fn compresses(&self, compression: Compression, log: &Arc<dyn File>) -> io::Result<bool> {
        if compression != Compression::Heuristic {
            return Ok(compression == Compression::Always);
        }
        let log = Arc::clone(log);
        let starts_uncompressed = move || {
            let mut header = [0; ATTRIBUTES_AT + 2];
            log.read_at(&mut header, 0)?;
            // Formats 0 and 1 have one byte of attributes after the magic.
            let codec_at = if header[MAGIC_AT].cast_signed() == MAGIC { ATTRIBUTES_AT + 1 } else { MAGIC_AT + 1 };
            Ok(i16::from(header[codec_at]) & CODEC_MASK == 0)
        };
        run_on(&self.encoders, starts_uncompressed).await
    }

    /// Compresses each chunk when the store is ready for it. Returns the sizes of the frames.
    async fn put_compressed(&self, key: &str, log: &Arc<dyn File>, size: u32, chunk_size: u32) -> io::Result<Vec<u32>> {
        let sizes = Arc::new(Mutex::new(Vec::new()));
        let shared = (self.encoders.clone(), Arc::clone(log), Arc::clone(&sizes));
        let frames = stream::iter((0..size).step_by(chunk_size as usize)).then(move |position| {
            let (pool, log, sizes) = shared.clone();
            let frame = move || {
                let mut chunk = vec![0; chunk_size.min(size - position) as usize];
                background::read_exact_at(&*log, &mut chunk, position.into())?;
                let frame = compress(&chunk)?;
                sizes.lock().push(frame.len() as u32);
                Ok(Bytes::from(frame))
            };
            async move { run_on(&pool, frame).await }
        });
        self.objects.put(key, Body::Stream(frames.boxed())).await?;
        Ok(std::mem::take(&mut *sizes.lock()))
    }
}
