//! A cursor over index entries that advances with a scan of the log.

use std::path::{Path, PathBuf};

use milena_io::{Disk, FileExt, OpenMode};
use milena_types::Offset;

use crate::error::{IoContext, Result};
use crate::index::IndexEntry;
use crate::text::counted;

/// Maximum index size, bytes; `segment.index.bytes` is an int32.
const LIMIT: u64 = i32::MAX as u64;
/// Bytes that are compared with zeros at once.
const CHUNK: usize = 4096;

/// The entries of an index file up to the first invalid one, and the scan's position in them.
#[derive(Debug)]
pub(super) struct Cursor<E> {
    pub(super) path: PathBuf,
    entries: Vec<E>,
    at: usize,
    /// Preallocated zeros after the entries, bytes.
    pub(super) reserved: u64,
}

/// Strips trailing zeros. Index padding makes up most of a killed broker's log directory.
fn without_zeros(bytes: &[u8]) -> &[u8] {
    let mut rest = bytes;
    while let Some((before, last)) = rest.split_last_chunk::<CHUNK>()
        && *last == [0; CHUNK]
    {
        rest = before;
    }
    &rest[..rest.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)]
}

/// The byte position and description of a partial or out-of-order entry.
pub(super) type Fault = (u64, String);

impl<E: IndexEntry> Cursor<E> {
    /// Reads an index file; `None` if it is missing. `follows` says whether the second entry may follow the first.
    pub(super) fn read(
        disk: &dyn Disk,
        path: &Path,
        base_offset: Offset,
        follows: impl Fn(&E, &E) -> bool,
    ) -> Result<Option<(Self, Option<Fault>)>> {
        let bytes = match disk.open(path, OpenMode::Read).and_then(|file| file.read_all(LIMIT)) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            read => read.context("reading", path)?,
        };

        let rest = bytes.len() % E::SIZE;
        let mut fault = None;
        if rest > 0 {
            let left = counted(rest as u64, "byte is", "bytes are");
            fault = Some(((bytes.len() - rest) as u64, format!("{left} left after the entries of {} bytes", E::SIZE)));
        }

        // Preallocated zeros follow the entries.
        let used = without_zeros(&bytes).len().div_ceil(E::SIZE);
        let mut entries: Vec<E> = Vec::new();
        for (number, bytes) in bytes.chunks_exact(E::SIZE).take(used).enumerate() {
            let entry = E::decode(base_offset, bytes);
            if let Some(last) = entries.last()
                && !follows(last, &entry)
            {
                fault = Some(((number * E::SIZE) as u64, format!("{entry} can't follow {last}")));
                break;
            }
            entries.push(entry);
        }

        let reserved = bytes.len().saturating_sub(used * E::SIZE + rest) as u64;
        Ok(Some((Self { path: path.to_owned(), entries, at: 0, reserved }, fault)))
    }

    /// The next entry.
    pub(super) fn peek(&self) -> Option<E> {
        self.entries.get(self.at).copied()
    }

    /// Where the next entry is in its file, bytes.
    pub(super) fn position(&self) -> u64 {
        (self.at * E::SIZE) as u64
    }

    /// Where the entries end, bytes.
    pub(super) fn end(&self) -> u64 {
        (self.entries.len() * E::SIZE) as u64
    }

    pub(super) fn advance(&mut self) {
        self.at += 1;
    }

    pub(super) fn skip_while(&mut self, passed: impl Fn(&E) -> bool) {
        while self.peek().is_some_and(|entry| passed(&entry)) {
            self.advance();
        }
    }

    pub(super) fn last(&self) -> Option<E> {
        self.entries.last().copied()
    }
}
