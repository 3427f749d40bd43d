//! Lists the segments that the last compaction has left, because a removed one looks like a gap of that compaction. The file
//! is a text checkpoint of their base offsets, followed by the cleaner's checkpoint.

use std::path::Path;
use std::sync::Arc;

use milena_io::Disk;
use milena_types::Offset;

use crate::error::Result;
use crate::names::PartitionFiles;
use crate::segment::remove_if_exists;
use crate::text::{format_checkpoint, parse_checkpoint, read_text, replace_file};

const FILE: &str = "cleaned-segments-checkpoint";

/// Records the segments below `cleaned_to` of the log in `dir`. Call it without segments before a compaction.
///
/// # Errors
/// [`LogError::Io`](crate::LogError::Io).
pub fn write_cleaned_segments(
    disk: Arc<dyn Disk>,
    dir: &Path,
    mut base_offsets: Vec<Offset>,
    cleaned_to: Offset,
) -> Result<()> {
    let path = dir.join(FILE);
    base_offsets.retain(|base| *base < cleaned_to);
    // The leader epochs show the loss of the first segment.
    if base_offsets.len() < 2 {
        return remove_if_exists(&PartitionFiles { disk, dir: dir.to_owned() }, &path);
    }
    base_offsets.push(cleaned_to);
    replace_file(&*disk, &path, format_checkpoint(base_offsets.iter().map(Offset::to_string)).as_bytes())
}

/// `None` without a valid file for this cleaner checkpoint, as after a compaction by Kafka.
pub(crate) fn read_cleaned_segments(files: &PartitionFiles, cleaned_to: Offset) -> Option<Vec<Offset>> {
    let path = files.dir.join(FILE);
    let text = read_text(&*files.disk, &path).ok()??;
    let mut offsets = parse_checkpoint(&path, &text, |fields| fields.first()?.parse().ok()).ok()?;
    (offsets.pop() == Some(cleaned_to)).then_some(offsets)
}
