//! Consecutive bytes of a log that are in memory, such as in several downloads. A response sends them from there.

use std::borrow::Cow;
use std::io::{self, ErrorKind, IoSlice};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use milena_io::File;
use milena_memory::Lease;

/// Pieces that are read as one sequence of bytes.
#[derive(Debug, Default)]
pub struct Buffer(pub Vec<Bytes>);

impl Buffer {
    /// The bytes of all pieces.
    pub fn len(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }

    /// Whether it has no bytes.
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(Bytes::is_empty)
    }

    /// Keeps the first `len` bytes.
    pub fn truncate(&mut self, mut len: usize) {
        self.0.retain_mut(|piece| {
            piece.truncate(len);
            len -= piece.len();
            !piece.is_empty()
        });
    }

    /// The bytes from `position` to the end of its piece.
    fn piece_from(&self, mut position: usize) -> &[u8] {
        for piece in &self.0 {
            if position < piece.len() {
                return &piece[position..];
            }
            position -= piece.len();
        }
        &[]
    }

    /// The part of `range` that exists. It is copied only if it crosses the end of a piece.
    pub fn get(&self, range: Range<usize>) -> Cow<'_, [u8]> {
        if let Some(bytes) = self.piece_from(range.start).get(..range.len()) {
            return Cow::Borrowed(bytes);
        }
        let mut bytes = vec![0; range.end.min(self.len()).saturating_sub(range.start)];
        self.copy_to(&mut bytes, range.start);
        Cow::Owned(bytes)
    }

    fn copy_to(&self, target: &mut [u8], position: usize) -> usize {
        let mut copied = 0;
        loop {
            let piece = self.piece_from(position + copied);
            let count @ 1.. = piece.len().min(target.len() - copied) else { return copied };
            target[copied..][..count].copy_from_slice(&piece[..count]);
            copied += count;
        }
    }

    /// A read-only file, whose size is included in `total` for as long as it lives.
    pub fn into_file(self, total: &Arc<AtomicUsize>) -> Arc<dyn File> {
        total.fetch_add(self.len(), Ordering::Relaxed);
        Arc::new(BufferFile { buffer: self, total: Arc::clone(total) })
    }
}

/// Has a file that is in memory in one piece hold `lease` for as long as it lives.
pub fn leased(file: Arc<dyn File>, lease: Lease) -> Arc<dyn File> {
    struct Leased {
        file: Arc<dyn File>,
        _lease: Lease,
    }

    impl AsRef<[u8]> for Leased {
        fn as_ref(&self) -> &[u8] {
            self.file.in_memory(0).unwrap_or_default()
        }
    }

    Buffer(vec![Bytes::from_owner(Leased { file, _lease: lease })]).into_file(&Arc::default())
}

#[derive(Debug)]
struct BufferFile {
    buffer: Buffer,
    total: Arc<AtomicUsize>,
}

impl Drop for BufferFile {
    fn drop(&mut self) {
        self.total.fetch_sub(self.buffer.len(), Ordering::Relaxed);
    }
}

impl File for BufferFile {
    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        Ok(self.buffer.copy_to(buf, position as usize))
    }

    fn in_memory(&self, position: u64) -> Option<&[u8]> {
        Some(self.buffer.piece_from(position as usize))
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.buffer.len() as u64)
    }

    fn skip_hole(&self, position: u64) -> io::Result<Option<u64>> {
        Ok(Some(position))
    }

    fn write_vectored_at(&self, _: &[IoSlice<'_>], _: u64) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn truncate(&self, _: u64) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn allocate(&self, _: u64, _: u64) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn set_modified_ms(&self, _: i64) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn sync_all(&self) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn os_file(&self) -> io::Result<Arc<std::fs::File>> {
        Err(ErrorKind::Unsupported.into())
    }
}
