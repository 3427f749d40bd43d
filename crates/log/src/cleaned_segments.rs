//! Lists the segments that the last compaction has left, because a removed or shortened one looks like a gap of that
//! compaction. The file is a text checkpoint with the lines `BASE_OFFSET BYTES`. The last has the cleaner's checkpoint and 0.
//! In a list that no cleaning has written, it has the record's `rewritten-to` and 1.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use milena_io::Disk;
use milena_types::Offset;

use crate::error::{IoContext, Result};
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
    sizes: BTreeMap<Offset, u64>,
    cleaned_to: Offset,
) -> Result<()> {
    write_list(&PartitionFiles { disk, dir: dir.to_owned() }, sizes, ListEnd::Cleaned(cleaned_to))
}

/// The offset at which a list ends. The list is outdated once that offset has changed.
#[derive(Clone, Copy)]
pub(crate) enum ListEnd {
    /// The cleaner's checkpoint.
    Cleaned(Offset),
    /// The `rewritten-to` of the record of compaction.
    Rewritten(Offset),
}

impl ListEnd {
    fn line(self) -> (Offset, u64) {
        match self {
            Self::Cleaned(offset) => (offset, 0),
            Self::Rewritten(offset) => (offset, 1),
        }
    }
}

/// Records the segments below `end`.
pub(crate) fn write_list(files: &PartitionFiles, mut sizes: BTreeMap<Offset, u64>, end: ListEnd) -> Result<()> {
    let (offset, kind) = end.line();
    sizes.retain(|base, _| *base < offset);
    if sizes.is_empty() {
        return remove_cleaned_segments(files);
    }

    sizes.insert(offset, kind);
    let lines = sizes.iter().map(|(base, size)| format!("{base} {size}"));
    replace_file(&*files.disk, &files.dir.join(FILE), format_checkpoint(sizes.len(), lines).as_bytes())
}

/// Durably removes the list, before its segments may shrink.
pub(crate) fn remove_cleaned_segments(files: &PartitionFiles) -> Result<()> {
    remove_if_exists(files, &files.dir.join(FILE))?;
    files.disk.sync_dir(&files.dir).context("syncing", &files.dir)
}

/// `None` without a valid file with this end, as after a compaction by Kafka.
pub(crate) fn read_cleaned_segments(files: &PartitionFiles, end: ListEnd) -> Option<BTreeMap<Offset, u64>> {
    let path = files.dir.join(FILE);
    let text = read_text(&*files.disk, &path).ok()??;
    let lines = parse_checkpoint(&path, &text, |fields| fields.first()?.parse().ok().zip(fields.get(1)?.parse().ok()));
    let mut sizes = lines.ok()?.into_iter().collect::<BTreeMap<_, _>>();

    (sizes.pop_last() == Some(end.line())).then_some(sizes)
}
