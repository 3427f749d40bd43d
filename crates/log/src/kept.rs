//! Saves possibly valid data that recovery truncates. It goes into `.cut` files in the partition's directory, which
//! both Kafka and Milena ignore.

use std::path::PathBuf;

use milena_io::{FileExt, OpenMode};

use crate::error::{IoContext, Result};
use crate::names::{LOG, PartitionFiles, segment_name};
use crate::recover::sound_behind;
use crate::segment::Segment;

/// Bytes copied at once.
const CHUNK: u64 = 1 << 20;

/// An unused file name for data truncated from `offset` on.
fn free_name(home: &PartitionFiles, offset: i64) -> Result<PathBuf> {
    let mut number = 1;
    loop {
        let path = home.dir.join(segment_name(offset, &format!("{LOG}.{number}.cut")));
        if home.disk.metadata(&path).context("looking for", &path)?.is_none() {
            return Ok(path);
        }
        number += 1;
    }
}

/// Removes a segment and saves its `.log` as a `.cut` file; `None` if it is empty. The caller fsyncs the directory.
pub(crate) fn keep_segment(home: &PartitionFiles, segment: &Segment) -> Result<Option<PathBuf>> {
    let kept = if segment.size > 0 {
        let to = free_name(home, segment.base_offset)?;
        home.disk.rename(&segment.path(home), &to).context("renaming to", &to)?;
        Some(to)
    } else {
        None
    };
    segment.remove(home)?;
    Ok(kept)
}

/// Durably copies the bytes from the segment's end to `len`, if they contain a valid batch or `anyway` is set. `end` is
/// the log end offset at the segment's end.
pub(crate) fn keep_tail(
    home: &PartitionFiles,
    segment: &Segment,
    len: u64,
    end: i64,
    anyway: bool,
) -> Result<Option<PathBuf>> {
    let (from, path) = (segment.size, segment.path(home));
    let file = segment.file(home)?;
    if from >= len || !(anyway || sound_behind(&**file, from, len, end).context("reading", &path)?) {
        return Ok(None);
    }
    let to = free_name(home, end)?;
    let copy = home.disk.open(&to, OpenMode::CreateNew).context("creating", &to)?;
    let mut at = from;
    let mut chunk = vec![0; CHUNK.min(len - from) as usize];
    while at < len {
        let wanted = CHUNK.min(len - at) as usize;
        let read = file.read_at(&mut chunk[..wanted], at).context("reading", &path)?;
        if read == 0 {
            break;
        }
        copy.write_at(&chunk[..read], at - from).context("writing", &to)?;
        at += read as u64;
    }
    copy.sync_data().context("syncing", &to)?;
    home.disk.sync_dir(&home.dir).context("syncing", &home.dir)?;
    Ok(Some(to))
}
