//! The format of a dump, as docs/reference/copy.md describes it, and its reader. Later releases must load every version.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes};
use milena_records::{Batch, Compression, crc32c};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::cursors::StoredBatch;
use super::source::Origin;
use super::{CopyError, Result, refuse};

pub(super) const MAGIC: &[u8] = b"MILENA-DUMP\n";
const VERSION: u64 = 1;
/// The length and the checksum of the rest of a frame, which begins with its kind.
const FRAME_PREFIX: usize = 8;
/// The partition, the next offset and the source's codec, which precede a batch.
const BATCH_PREFIX: usize = 13;

pub(super) const HEADER: u8 = b'H';
pub(super) const SCHEMA: u8 = b'S';
pub(super) const BATCH: u8 = b'B';
pub(super) const TRAILER: u8 = b'T';

/// The trailer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Counts {
    pub(super) records: u64,
    pub(super) schemas: usize,
}

pub(super) fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
    let mut frame = [&[0; FRAME_PREFIX][..], &[kind], payload].concat();
    let (prefix, rest) = frame.split_at_mut(FRAME_PREFIX);
    prefix[..4].copy_from_slice(&(rest.len() as u32).to_be_bytes());
    prefix[4..].copy_from_slice(&crc32c(rest).to_be_bytes());
    frame
}

pub(super) fn header(origin: &Origin) -> Vec<u8> {
    frame(HEADER, serde_json::json!({ "version": VERSION, "source": origin }).to_string().as_bytes())
}

pub(super) fn batch_prefix(partition: usize, next_offset: i64, codec: Compression) -> Vec<u8> {
    [&(partition as u32).to_be_bytes()[..], &next_offset.to_be_bytes(), &[codec.id() as u8]].concat()
}

pub(super) fn file_error(path: &Path) -> impl Fn(io::Error) -> CopyError {
    move |source| CopyError::File { path: path.to_owned(), source }
}

/// The frame at `position`, from its kind on. `None` if it is cut or damaged.
fn read_frame(file: &File, position: u64, file_length: u64) -> io::Result<Option<Bytes>> {
    let Some(available) = file_length.checked_sub(position + FRAME_PREFIX as u64) else { return Ok(None) };
    let mut prefix = [0; FRAME_PREFIX];
    file.read_exact_at(&mut prefix, position)?;
    let mut prefix = &prefix[..];
    let length = prefix.get_u32();
    if !(1..=available).contains(&u64::from(length)) {
        return Ok(None);
    }

    let mut rest = vec![0; length as usize];
    file.read_exact_at(&mut rest, position + FRAME_PREFIX as u64)?;
    Ok((crc32c(&rest) == prefix.get_u32()).then(|| rest.into()))
}

/// The intact frames at the start of a file.
#[derive(Default)]
pub(super) struct Contents {
    pub(super) origin: Option<Origin>,
    pub(super) schemas: Vec<Value>,
    pub(super) records: u64,
    pub(super) newest_ms: Option<i64>,
    /// The partition and the offset after the last batch.
    pub(super) next: (usize, i64),
    /// The position of the first batch of each partition, up to the last that has one.
    first_frames: Vec<u64>,
    /// The position after these frames.
    pub(super) length: u64,
    pub(super) has_trailer: bool,
}

impl Contents {
    pub(super) fn scan(file: &File, path: &Path, progress: &mut dyn FnMut(u64)) -> Result<Self> {
        let file_length = file.metadata().map_err(file_error(path))?.len();
        let mut start = vec![0; file_length.min(MAGIC.len() as u64) as usize];
        file.read_exact_at(&mut start, 0).map_err(file_error(path))?;
        if !MAGIC.starts_with(&start) {
            refuse!("{} is not a file of `milena topic dump`", path.display());
        }

        let mut contents = Self { length: start.len() as u64, ..Self::default() };
        while !contents.has_trailer
            && let Some(frame) = read_frame(file, contents.length, file_length).map_err(file_error(path))?
        {
            if frame[0] == HEADER
                && let Ok(header) = serde_json::from_slice::<Value>(&frame[1..])
                && let Some(version) = header["version"].as_u64().filter(|version| *version > VERSION)
            {
                refuse!("{} is a dump of version {version}, which needs a later release of Milena", path.display());
            }
            if contents.add(frame[0], &frame[1..]).is_none() {
                break;
            }

            let size = (FRAME_PREFIX + frame.len()) as u64;
            contents.length += size;
            progress(size);
        }
        Ok(contents)
    }

    /// `None` if the frame is malformed or out of place.
    fn add(&mut self, kind: u8, payload: &[u8]) -> Option<()> {
        match (kind, &self.origin) {
            (HEADER, None) => {
                let mut header: Value = serde_json::from_slice(payload).ok()?;
                let origin: Origin = serde_json::from_value(header.get_mut("source")?.take()).ok()?;
                let fits = |list: &Vec<i64>| list.len() == origin.partitions() && list.iter().all(|at| *at >= 0);
                let is_valid = origin.groups.values().chain([&origin.starts, &origin.ends]).all(fits);
                self.origin = Some((is_valid && origin.partitions() > 0).then_some(origin)?);
            }
            (SCHEMA, Some(_)) => self.schemas.push(serde_json::from_slice(payload).ok()?),
            (BATCH, Some(origin)) => {
                let (mut prefix, batch) = payload.split_at_checked(BATCH_PREFIX)?;
                let batch = Batch::parse(batch).ok()?;
                let partition = prefix.get_u32() as usize;
                let is_next = partition < origin.partitions() && (partition, batch.base_offset()) >= self.next;
                if !is_next || prefix.get_i64() != batch.next_offset() {
                    return None;
                }

                self.records += u64::try_from(batch.count()).ok()?;
                self.next = (partition, batch.next_offset());
                self.newest_ms = self.newest_ms.max(Some(batch.max_timestamp()));
                self.first_frames.resize(partition + 1, self.length);
            }
            (TRAILER, Some(_)) => {
                serde_json::from_slice(payload).ok().filter(|counts: &Counts| *counts == self.counts())?;
                self.has_trailer = true;
            }
            _ => return None,
        }
        Some(())
    }

    pub(super) fn counts(&self) -> Counts {
        Counts { records: self.records, schemas: self.schemas.len() }
    }
}

/// A whole dump.
pub(super) struct DumpFile {
    file: File,
    path: PathBuf,
    pub(super) contents: Contents,
}

impl DumpFile {
    pub(super) fn open(path: &Path, progress: &mut dyn FnMut(u64)) -> Result<(Origin, Self)> {
        let file = File::open(path).map_err(file_error(path))?;
        let mut contents = Contents::scan(&file, path, progress)?;
        let is_whole = contents.has_trailer && contents.length == file.metadata().map_err(file_error(path))?.len();
        let Some(origin) = contents.origin.take().filter(|_| is_whole) else {
            refuse!(
                "{0} is cut or damaged at byte {1}, so nothing was loaded; to complete it, copy it to {2}, move it away, and repeat its \
                 `milena topic dump`",
                path.display(),
                contents.length,
                part_path(path).display()
            );
        };
        Ok((origin, Self { file, path: path.to_owned(), contents }))
    }

    /// The partition's next batch that ends after `offset`. It searches from `position`, or from the partition's start if
    /// that is 0, and advances it.
    pub(super) fn next_batch(&self, partition: usize, offset: i64, position: &mut u64) -> Result<Option<StoredBatch>> {
        let first_frame =
            |partition| self.contents.first_frames.get(partition).copied().unwrap_or(self.contents.length);
        *position = first_frame(partition).max(*position);
        while *position < first_frame(partition + 1) {
            // Every frame is at least this long.
            let mut start = [0; FRAME_PREFIX + 1 + BATCH_PREFIX];
            self.file.read_exact_at(&mut start, *position).map_err(file_error(&self.path))?;
            let frame_position = *position;
            *position += FRAME_PREFIX as u64 + u64::from((&start[..]).get_u32());

            let mut rest = &start[FRAME_PREFIX..];
            if rest.get_u8() != BATCH || rest.get_u32() as usize != partition || rest.get_i64() <= offset {
                continue;
            }
            let codec = Compression::from_id(rest.get_u8().into()).unwrap_or_default();
            let frame = read_frame(&self.file, frame_position, self.contents.length).map_err(file_error(&self.path))?;
            let Some(frame) = frame.filter(|frame| frame.len() > BATCH_PREFIX) else {
                refuse!("{} has changed while it was loaded", self.path.display());
            };
            return Ok(Some(StoredBatch { bytes: frame.slice(1 + BATCH_PREFIX..), codec }));
        }
        Ok(None)
    }
}

/// The name of a dump while it is written.
pub(super) fn part_path(path: &Path) -> PathBuf {
    if path.extension().is_some_and(|it| it == "part") { path.to_owned() } else { path.with_added_extension("part") }
}
