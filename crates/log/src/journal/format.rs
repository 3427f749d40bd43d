//! The bytes of a journal file. Numbers are big-endian.
//!
//! ```text
//! group   CRC-32C of the rest (4), length of the entries (4), salt (8), the entries, zeros up to a multiple of 4 KiB
//! entry   tag (8), base offset of the segment (8), position (4), length (4), length of the name (1),
//!         name of the partition's directory, the bytes
//! ```
//!
//! A file begins with a group without entries, the *header*. Only groups with its salt belong to the file's present
//! use. The salt is random, so what an earlier use has left never passes for a group, not even a record that was made
//! to look like one.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use milena_io::{BLOCK_BYTES, BlockBuffer, Blocks, File, FileExt};
use milena_records::crc32c;
use milena_types::Offset;

use crate::resume::Boundary;

const GROUP_HEADER_BYTES: usize = 16;
const ENTRY_HEADER_BYTES: usize = 25;

/// Identifies the entries of a log up to an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JournalMark {
    pub(crate) tag: u64,
    pub(crate) end_offset: Offset,
}

/// The batches of a log that are not durable yet. [Add](Group::add) them to a group without holding the log, write
/// that, and then call [`Log::journaled`](crate::Log::journaled).
#[derive(Debug)]
pub struct JournalEntry {
    pub(crate) tag: u64,
    pub(crate) generation: u64,
    /// The name of the partition's directory.
    pub(crate) name: Arc<Path>,
    pub(crate) file: Arc<dyn File>,
    /// Where the batches begin in the segment, bytes.
    pub(crate) start: u64,
    pub(crate) end: Boundary,
}

impl JournalEntry {
    /// The size of the batches, bytes.
    pub fn batch_bytes(&self) -> usize {
        (self.end.position - self.start) as usize
    }

    /// For [`Log::needs_journal`](crate::Log::needs_journal).
    pub fn mark(&self) -> JournalMark {
        JournalMark { tag: self.tag, end_offset: self.end.next_offset }
    }
}

/// The entries of one write.
#[derive(Debug)]
pub struct Group {
    buffer: BlockBuffer,
    len: usize,
}

impl Group {
    /// The most that an entry and the group's own header add to the size of the batches.
    pub const MAX_OVERHEAD: usize = GROUP_HEADER_BYTES + ENTRY_HEADER_BYTES + u8::MAX as usize;

    /// An empty group that can grow to `capacity` bytes.
    pub fn new(capacity: usize) -> Self {
        Self { buffer: BlockBuffer::zeroed(capacity.max(GROUP_HEADER_BYTES)), len: GROUP_HEADER_BYTES }
    }

    /// The size without the padding, bytes.
    pub fn size(&self) -> usize {
        self.len
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        self.len = GROUP_HEADER_BYTES;
    }

    /// Reads the batches of `entry` from their segment.
    ///
    /// # Errors
    /// The error of the read. The group is unchanged.
    ///
    /// # Panics
    /// If the entry does not fit.
    pub fn add(&mut self, entry: &JournalEntry) -> std::io::Result<()> {
        let name = entry.name.as_os_str().as_encoded_bytes();
        let name_len = u8::try_from(name.len()).map_err(|_| std::io::ErrorKind::InvalidFilename)?;
        let position = u32::try_from(entry.start).expect("a segment is smaller than 2 GiB");
        let len = entry.batch_bytes();

        let bytes = self.buffer.bytes_mut();
        let mut end = self.len;
        for field in [
            &entry.tag.to_be_bytes()[..],
            &entry.end.segment.0.to_be_bytes(),
            &position.to_be_bytes(),
            &(len as u32).to_be_bytes(),
            &[name_len],
            name,
        ] {
            bytes[end..end + field.len()].copy_from_slice(field);
            end += field.len();
        }

        entry.file.read_exact_at(&mut bytes[end..end + len], entry.start)?;
        self.len = end + len;
        Ok(())
    }

    /// Completes the header and the padding, which would otherwise repeat the records of earlier groups.
    pub(super) fn seal(&mut self, salt: u64) -> Blocks<'_> {
        let bytes = self.buffer.bytes_mut();
        bytes[4..8].copy_from_slice(&((self.len - GROUP_HEADER_BYTES) as u32).to_be_bytes());
        bytes[8..16].copy_from_slice(&salt.to_be_bytes());
        let crc = crc32c(&bytes[4..self.len]);
        bytes[..4].copy_from_slice(&crc.to_be_bytes());
        bytes[self.len..self.len.next_multiple_of(BLOCK_BYTES)].fill(0);
        self.buffer.blocks(self.len)
    }
}

/// An entry that was read from a file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct StoredEntry<'f> {
    pub(crate) tag: u64,
    pub(crate) segment: Offset,
    pub(crate) position: u64,
    pub(crate) name: &'f str,
    pub(crate) bytes: &'f [u8],
}

/// What a file holds.
#[derive(Debug, Default)]
pub(crate) struct Contents<'f> {
    pub(crate) entries: Vec<StoredEntry<'f>>,
    /// The invalid bytes before valid groups. One group is written at a time, so only the last can be torn.
    pub(crate) damage: Vec<Range<usize>>,
}

impl<'f> Contents<'f> {
    pub(crate) fn parse(file: &'f [u8]) -> Self {
        let mut contents = Self::default();
        // The salt is taken also from a header that is damaged elsewhere.
        let Some(salt) = file.get(8..GROUP_HEADER_BYTES) else { return contents };

        let mut valid_to = 0;
        let mut position = 0;
        while position < file.len() {
            let Some(mut entries) = group_at(&file[position..], salt) else {
                position += BLOCK_BYTES;
                continue;
            };
            if position > valid_to {
                contents.damage.push(valid_to..position);
            }

            position += (GROUP_HEADER_BYTES + entries.len()).next_multiple_of(BLOCK_BYTES);
            valid_to = position;
            contents.entries.extend(std::iter::from_fn(|| next_entry(&mut entries)));
        }
        contents
    }
}

/// The entries of the group at the start of `bytes`, if it is valid.
fn group_at<'f>(mut bytes: &'f [u8], salt: &[u8]) -> Option<&'f [u8]> {
    let crc = u32::from_be_bytes(take(&mut bytes)?);
    let checked = bytes;
    let len = u32::from_be_bytes(take(&mut bytes)?) as usize;
    if take::<8>(&mut bytes)? != salt {
        return None;
    }

    let entries = bytes.get(..len)?;
    (crc32c(&checked[..checked.len() - bytes.len() + len]) == crc).then_some(entries)
}

fn next_entry<'f>(bytes: &mut &'f [u8]) -> Option<StoredEntry<'f>> {
    let tag = u64::from_be_bytes(take(bytes)?);
    let segment = Offset(i64::from_be_bytes(take(bytes)?));
    let position = u32::from_be_bytes(take(bytes)?).into();
    let len = u32::from_be_bytes(take(bytes)?) as usize;
    let [name_len] = take(bytes)?;
    let name = std::str::from_utf8(bytes.split_off(..usize::from(name_len))?).ok()?;
    Some(StoredEntry { tag, segment, position, name, bytes: bytes.split_off(..len)? })
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}
