//! Moves the bytes of segments with direct I/O where the file system has it. That copies nothing in memory, and leaves the page
//! cache to the local logs. Whatever direct I/O leaves undone is done with ordinary calls, which report any lasting error.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use milena_io::background::{self, STEP_BYTES};

use crate::buffers::{Buffer, Buffers};

/// Copies a range to the same position. Returns the number of bytes that went through the page cache.
pub(super) fn copy(
    source: &dyn milena_io::File,
    target: &File,
    range: Range<u64>,
    buffers: &Buffers,
) -> io::Result<usize> {
    #[cfg(target_os = "linux")]
    let range = direct::copy(source, target, &range)?..range.end;
    let mut buffer = buffers.take((range.end - range.start) as usize);
    background::read_exact_at(source, buffer.as_mut(), range.start)?;
    for (step, position) in buffer.as_ref().chunks(STEP_BYTES).zip(range.step_by(STEP_BYTES)) {
        target.write_all_at(step, position)?;
        background::yield_if_due();
    }
    Ok(buffer.as_ref().len())
}

pub(super) fn read(file: &File, range: Range<u64>, mut buffer: Buffer) -> io::Result<Bytes> {
    #[cfg(target_os = "linux")]
    if let Some(filled) = direct::read(file, &range, &mut buffer)? {
        return Ok(buffer.freeze().slice(filled));
    }
    buffer.fit((range.end - range.start) as usize);
    file.read_exact_at(buffer.as_mut(), range.start)?;
    Ok(buffer.freeze())
}

#[cfg(target_os = "linux")]
mod direct {
    use rustix::fs::{OFlags, fcntl_setfl};
    use rustix::pipe::{SpliceFlags, fcntl_setpipe_size, splice};

    use super::{Buffer, File, FileExt, Range, background, io};

    /// The alignment of positions, lengths and addresses.
    const BLOCK: usize = 4096;
    const MIN_BYTES: u64 = crate::buffers::MIN_DIRECT_BYTES as u64;
    /// The size of each write. `sendfile` would write only 64 KiB at a time.
    const PIPE_BYTES: usize = 1 << 20;

    /// The result of `transfer` with `O_DIRECT`, unless that is not worthwhile or fails.
    fn attempt<T>(file: &File, range: &Range<u64>, transfer: impl FnOnce() -> Option<T>) -> io::Result<Option<T>> {
        let is_wanted = range.end - range.start >= MIN_BYTES && !milena_io::platform::is_portable();
        if !is_wanted || fcntl_setfl(file, OFlags::DIRECT).is_err() {
            return Ok(None);
        }
        let outcome = transfer();
        fcntl_setfl(file, OFlags::empty())?;
        Ok(outcome)
    }

    /// Copies the whole blocks of a range that begins at one. Returns the position at which to go on.
    pub(super) fn copy(source: &dyn milena_io::File, target: &File, range: &Range<u64>) -> io::Result<u64> {
        let copied = attempt(target, range, || {
            let source = source.os_file().ok()?;
            let (reader, writer) = io::pipe().ok()?;
            let _ = fcntl_setpipe_size(&writer, PIPE_BYTES);
            let end = range.end - range.end % BLOCK as u64;
            let mut written = range.start;
            while written < end {
                background::yield_if_due();
                let mut read = written;
                let flags = SpliceFlags::empty();
                let len = splice(&source, Some(&mut read), &writer, None, (end - written) as usize, flags).ok()?;
                if len == 0 || splice(&reader, None, target, Some(&mut written), len, flags) != Ok(len) {
                    return None;
                }
            }
            Some(end)
        });
        Ok(copied?.unwrap_or(range.start))
    }

    /// Returns the place of the range in the buffer.
    pub(super) fn read(file: &File, range: &Range<u64>, buffer: &mut Buffer) -> io::Result<Option<Range<usize>>> {
        attempt(file, range, || {
            let skipped = range.start as usize % BLOCK;
            let needed = skipped + (range.end - range.start) as usize;
            let len = needed.next_multiple_of(BLOCK);
            buffer.fit(len + BLOCK);
            let start = buffer.as_ref().as_ptr().align_offset(BLOCK);
            let read = file.read_at(&mut buffer.as_mut()[start..start + len], range.start - skipped as u64).ok()?;
            (read >= needed).then_some(start + skipped..start + needed)
        })
    }
}
