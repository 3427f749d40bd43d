//! Writes a dump, one partition after the other. It continues after the last intact frame of `FILE.part`.

use std::fs::{self, File, TryLockError};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use milena_records::{BatchBuilder, Compression, Compressor};
use rustc_hash::FxHashSet;
use serde_json::Value;

use super::cursors::Entry;
use super::file::{self, BATCH, Contents, MAGIC, SCHEMA, TRAILER, file_error, frame, part_path};
use super::schema_ids::Lookup;
use super::source::{Origin, Source};
use super::{CopyError, Result, distance, failed, refuse};

/// A load holds one decompressed batch of each partition.
const MAX_BATCH_BYTES: usize = 128 << 10;
const ZSTD_LEVEL: i32 = 1;

/// The counts of a whole dump.
#[derive(Debug)]
pub struct Dumped {
    /// Its records.
    pub records: u64,
    /// Its schemas.
    pub schemas: usize,
    /// The offsets that the topic has after those of the dump.
    pub remaining: u64,
}

/// Writes `source` to `path`, with `schemas` and with those that `describe` returns for the ids in the records. `progress`
/// gets the number of further offsets that are done. The future may be dropped at any time.
///
/// # Errors
/// [`CopyError`].
pub async fn dump(
    source: &Source,
    path: &Path,
    schemas: Vec<Value>,
    describe: Lookup<'_, Vec<Value>>,
    progress: &mut dyn FnMut(u64),
) -> Result<Dumped> {
    let part = part_path(path);
    if part == path {
        refuse!("{}: only an unfinished dump has the extension .part", path.display());
    }
    if path.symlink_metadata().is_ok() {
        refuse!("{} exists; delete it, or name another file", path.display());
    }

    let mut writer = DumpWriter::open(&part)?;
    let origin = writer.start(source)?;
    if writer.contents.has_trailer {
        writer.truncate()?;
    } else {
        let (next_partition, next_offset) = writer.contents.next;
        let mut positions = origin.starts.clone();
        positions[..next_partition].copy_from_slice(&origin.ends[..next_partition]);
        positions[next_partition] = positions[next_partition].max(next_offset);
        progress(distance(&origin.starts, &positions));

        // Retention does not matter for a partition that is done.
        let needed = positions.iter().zip(&origin.ends).map(|(at, end)| if at < end { *at } else { i64::MAX });
        source.check_retained(&Vec::from_iter(needed), &format!("delete {} to start again", part.display()))?;

        // Not before that check, because the frames after a damaged one may be the last copy of their records.
        writer.truncate()?;
        writer.add_schemas(schemas)?;
        writer.add_records(source, &positions, &origin.ends, describe, progress).await?;
        writer.append(&frame(TRAILER, serde_json::json!(writer.contents.counts()).to_string().as_bytes()))?;
    }

    let remaining = source.remaining_after(&origin.ends).await?;
    writer.file.sync_all().map_err(file_error(&part))?;
    fs::rename(&part, path).map_err(file_error(path))?;
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(directory).and_then(|directory| directory.sync_all()).map_err(file_error(directory))?;
    Ok(Dumped { records: writer.contents.records, schemas: writer.contents.schemas.len(), remaining })
}

struct DumpWriter<'a> {
    file: File,
    path: &'a Path,
    contents: Contents,
    compressor: Compressor,
}

/// Records for one frame.
struct OpenBatch {
    builder: BatchBuilder,
    base_offset: i64,
    next_offset: i64,
    codec: Compression,
}

impl OpenBatch {
    fn at(entry: &Entry) -> Self {
        let builder = BatchBuilder::new().compression(Compression::Zstd, ZSTD_LEVEL).base_offset(entry.offset);
        Self { builder, base_offset: entry.offset, next_offset: entry.offset, codec: entry.codec }
    }

    /// Returns false if the record belongs in the next batch. A large one must keep its codec, to fit its topic.
    fn push(&mut self, entry: &Entry) -> bool {
        let fits = self.builder.uncompressed_size() + entry.size() <= MAX_BATCH_BYTES && entry.codec == self.codec;
        let delta = i32::try_from(entry.offset - self.base_offset).ok();
        let Some(delta) = delta.filter(|_| fits || self.builder.is_empty()) else { return false };
        self.builder.push_record(delta, entry.timestamp, &entry.record());
        self.next_offset = entry.offset + 1;
        true
    }
}

impl<'a> DumpWriter<'a> {
    fn open(path: &'a Path) -> Result<Self> {
        let file = File::options().read(true).append(true).create(true).mode(0o600).open(path);
        let file = file.map_err(file_error(path))?;
        // Some file systems have no locks.
        if let Err(TryLockError::WouldBlock) = file.try_lock() {
            refuse!("another run is writing {}", path.display());
        }
        let contents = Contents::scan(&file, path, &mut |_| {})?;
        Ok(Self { file, path, contents, compressor: Compressor::new() })
    }

    /// Writes the header, or checks that of an earlier run. Returns the header in the file.
    fn start(&mut self, source: &Source) -> Result<Origin> {
        let now = &source.origin;
        let Some(earlier) = self.contents.origin.clone() else {
            let start = [MAGIC, &file::header(now)].concat();
            self.file.set_len(0).map_err(file_error(self.path))?;
            self.append(&start)?;
            self.contents.length = start.len() as u64;
            return Ok(now.clone());
        };

        let remedy = format!("delete {} to start again", self.path.display());
        let has_same_options = earlier.selection == now.selection
            && earlier.schema_parts == now.schema_parts
            && earlier.groups.keys().eq(now.groups.keys());
        if earlier.topic_id != now.topic_id || earlier.partitions() != now.partitions() || !has_same_options {
            refuse!("an earlier run has dumped another topic, other partitions or with other options; {remedy}");
        }
        if !self.contents.has_trailer {
            now.check_tombstones(earlier.read_ms, &remedy)?;
        }
        Ok(earlier)
    }

    /// Removes what follows the intact frames.
    fn truncate(&self) -> Result<()> {
        self.file.set_len(self.contents.length).map_err(file_error(self.path))
    }

    fn append(&self, bytes: &[u8]) -> Result<()> {
        (&self.file).write_all(bytes).map_err(file_error(self.path))
    }

    fn add_schemas(&mut self, schemas: Vec<Value>) -> Result<()> {
        for schema in schemas {
            if !self.contents.schemas.contains(&schema) {
                self.append(&frame(SCHEMA, schema.to_string().as_bytes()))?;
                self.contents.schemas.push(schema);
            }
        }
        Ok(())
    }

    async fn add_records(
        &mut self,
        source: &Source,
        positions: &[i64],
        ends: &[i64],
        describe: Lookup<'_, Vec<Value>>,
        progress: &mut dyn FnMut(u64),
    ) -> Result<()> {
        let mut cursors = source.cursors(positions, ends);
        let mut described: [FxHashSet<Vec<u8>>; 2] = Default::default();
        for (partition, (mut position, end)) in positions.iter().copied().zip(ends).enumerate() {
            let mut open: Option<OpenBatch> = None;
            while let Some(entry) = cursors.take(partition).await? {
                for &part in &source.origin.schema_parts {
                    if let Some(id) = part.id(&entry).filter(|id| !described[part as usize].contains(*id)) {
                        self.add_schemas(describe(part, id).map_err(CopyError::Schema)?)?;
                        described[part as usize].insert(id.to_vec());
                    }
                }

                while !open.get_or_insert_with(|| OpenBatch::at(&entry)).push(&entry) {
                    self.add_batch(partition, open.take())?;
                    progress(entry.offset.abs_diff(position));
                    position = entry.offset;
                }
            }
            self.add_batch(partition, open)?;
            progress(end.abs_diff(position));
        }
        Ok(())
    }

    fn add_batch(&mut self, partition: usize, batch: Option<OpenBatch>) -> Result<()> {
        let Some(mut batch) = batch else { return Ok(()) };
        self.contents.records += u64::from(batch.builder.count().cast_unsigned());

        let mut payload = file::batch_prefix(partition, batch.next_offset, batch.codec);
        let finished = batch.builder.finish(&mut self.compressor, &mut payload);
        finished.map_err(|error| failed("building", "a batch")(error.into()))?;
        self.append(&frame(BATCH, &payload))
    }
}
