//! Reads the objects of a segment, and checks their sizes against its metadata.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use milena_io::objects::Download;
use milena_records::{AnyBatch, EndTransaction, any_batches};

use super::chunks::decompress;
use super::manifest::{Document, MAX_MANIFEST_BYTES};
use super::{IndexKind, Layout, Manifest, ObjectKind, Scan, SegmentKey, SegmentStore, corrupt, run_on};
use crate::segment::RemoteSegment;

/// An index is read whole. `segment.index.bytes` is 10 MiB by default.
pub(super) const MAX_INDEX_BYTES: u64 = 128 << 20;

impl SegmentStore {
    /// Finds out how a segment is stored. This takes one request in Aiven's layout.
    pub async fn manifest(&self, segment: &RemoteSegment) -> io::Result<Manifest> {
        let stem = self.stem(segment)?;
        match self.layout() {
            Layout::LocalTieredStorage => Ok(Manifest::plain(stem, segment)),
            Layout::Aiven(_) => self.document(&stem).await?.manifest(stem, segment),
        }
    }

    /// The metadata of a finished copy, from its manifest.
    pub async fn describe(&self, key: &SegmentKey) -> io::Result<RemoteSegment> {
        if *self.layout == Layout::LocalTieredStorage {
            return Err(io::Error::new(io::ErrorKind::Unsupported, "LocalTieredStorage writes no manifests"));
        }
        self.document(&self.new_stem(&key.partition, key.start_offset, key.id)).await?.segment(key)
    }

    /// Reads the part of `range` that the original log has, with one request.
    pub async fn read_log(&self, manifest: &Manifest, range: Range<u64>) -> io::Result<Bytes> {
        let range = range.start..range.end.min(manifest.log_size);
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let key = manifest.log_key();
        let Some(chunks) = &manifest.chunks else { return self.get_exact(&key, range, manifest.log_size).await };
        let (original, stored) = chunks.covering(&range, manifest.log_size);
        let frames = self.get_exact(&key, stored.clone(), chunks.object_size()).await?;
        let size = (original.end - original.start) as usize;
        // The allocator keeps freed memory for each thread, so all of a cache's is allocated on one.
        let buffer = Vec::with_capacity(size);
        let decode = move || {
            let mut bytes = decompress(&frames, size, buffer).ok_or_else(|| {
                corrupt(&key, format_args!("the compressed bytes {} to {} are corrupt", stored.start, stored.end))
            })?;
            // A cache counts only the length.
            bytes.truncate((range.end - original.start) as usize);
            bytes.drain(..(range.start - original.start) as usize);
            Ok(bytes.into_boxed_slice().into())
        };
        run_on(&self.decoders, decode).await
    }

    /// Checks that the store serves a segment's log, with the right size. Only a compressed one needs its manifest.
    pub(crate) async fn check_stored_log(&self, segment: &RemoteSegment) -> io::Result<()> {
        let key = ObjectKind::Log.key(&self.stem(segment)?);
        if self.get(&key, 0..1).await?.object_size == u64::from(segment.size) {
            return Ok(());
        }
        let Manifest { chunks, log_size, .. } = self.manifest(segment).await?;
        self.get_exact(&key, 0..1, chunks.map_or(log_size, |chunks| chunks.object_size())).await.map(drop)
    }

    /// Reads an index. A segment without a transaction index has an empty one.
    pub async fn read_index(&self, manifest: &Manifest, kind: IndexKind) -> io::Result<Bytes> {
        let key = manifest.index_key(kind);
        let index = match &manifest.indexes {
            Some(ranges) => self.get_part(&key, ranges, ranges[kind as usize].clone(), kind).await?,
            None if kind == IndexKind::Transaction => self.get_txn_index(&key, manifest).await?,
            None => self.get_whole(&key, MAX_INDEX_BYTES).await?,
        };
        let entry_bytes = match kind {
            IndexKind::Offset => 8,
            IndexKind::Time => 12,
            IndexKind::Transaction => 34,
            IndexKind::ProducerSnapshot | IndexKind::LeaderEpoch => 1,
        };
        if !index.len().is_multiple_of(entry_bytes) {
            return Err(corrupt(&key, format_args!("the {kind} ends inside an entry")));
        }
        Ok(index)
    }

    /// Reads the producer snapshot and the leader epochs, with one request where they are adjacent.
    pub(crate) async fn read_producers_and_epochs(&self, manifest: &Manifest) -> io::Result<[Bytes; 2]> {
        let [first, second] = [IndexKind::ProducerSnapshot, IndexKind::LeaderEpoch];
        if let Some(ranges) = &manifest.indexes {
            let producers = &ranges[first as usize];
            let epochs = &ranges[second as usize];
            if producers.end == epochs.start && epochs.end - producers.start <= MAX_INDEX_BYTES {
                let mut both =
                    self.get_part(&manifest.index_key(first), ranges, producers.start..epochs.end, first).await?;
                return Ok([both.split_to((producers.end - producers.start) as usize), both]);
            }
        }
        Ok([self.read_index(manifest, first).await?, self.read_index(manifest, second).await?])
    }

    async fn get_part(
        &self,
        key: &str,
        ranges: &[Range<u64>],
        range: Range<u64>,
        kind: IndexKind,
    ) -> io::Result<Bytes> {
        let object_size = ranges.iter().map(|range| range.end).max().unwrap_or(0);
        match range.end - range.start {
            0 => Ok(Bytes::new()),
            1..=MAX_INDEX_BYTES => self.get_exact(key, range, object_size).await,
            _ => Err(corrupt(key, format_args!("the {kind} has more than {MAX_INDEX_BYTES} bytes"))),
        }
    }

    /// Kafka before 4.0 does not record whether there is a transaction index. Without a manifest, only the log shows
    /// whether one is lost, which would expose aborted records.
    async fn get_txn_index(&self, key: &str, manifest: &Manifest) -> io::Result<Bytes> {
        if manifest.txn_index_empty {
            return Ok(Bytes::new());
        }
        let error = match self.get_whole(key, MAX_INDEX_BYTES).await {
            Ok(index) if index.is_empty() => corrupt(key, "is empty, but the segment has abort markers"),
            Err(error) if error.kind() == io::ErrorKind::NotFound => error,
            other => return other,
        };
        let mut scan = Scan::new(self, manifest, 0);
        while let Some(has_abort) = scan.next(|batches| Ok(any_batches(batches).flatten().any(is_abort))).await? {
            if has_abort {
                return Err(error);
            }
        }
        Ok(Bytes::new())
    }

    async fn document(&self, stem: &str) -> io::Result<Document> {
        let key = ObjectKind::Manifest.key(stem);
        let text = self.get_whole(&key, MAX_MANIFEST_BYTES).await?;
        Document::parse(key, &text)
    }

    async fn get_whole(&self, key: &str, limit: u64) -> io::Result<Bytes> {
        let Download { bytes, object_size } = self.get(key, 0..limit).await?;
        if object_size > limit {
            return Err(corrupt(key, format_args!("has {object_size} bytes, and the limit is {limit}")));
        }
        Ok(bytes)
    }

    async fn get_exact(&self, key: &str, range: Range<u64>, expected_size: u64) -> io::Result<Bytes> {
        let Download { bytes, object_size } = self.get(key, range).await?;
        if object_size != expected_size {
            return Err(corrupt(key, format_args!("has {object_size} bytes instead of {expected_size}")));
        }
        Ok(bytes)
    }

    async fn get(&self, key: &str, range: Range<u64>) -> io::Result<Download> {
        let download = self.objects.get(key, range.clone()).await.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => io::Error::new(error.kind(), format!("{key}: the object is missing")),
            _ => milena_objects::with_key(error, key),
        })?;
        let expected = range.end.min(download.object_size).saturating_sub(range.start);
        if download.bytes.len() as u64 != expected {
            let message = format!("{key}: the store sent {} bytes instead of {expected}", download.bytes.len());
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, message));
        }
        Ok(download)
    }
}

fn is_abort(batch: AnyBatch<'_>) -> bool {
    batch.as_batch().and_then(EndTransaction::of).is_some_and(|marker| !marker.committed)
}
