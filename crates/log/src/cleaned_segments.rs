//! Lists the segments that the last compaction has left, because a removed or shortened one looks like a gap of that
//! compaction. The file is a text checkpoint with the lines `BASE_OFFSET BYTES`. The last has the cleaner's checkpoint and 0.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use milena_io::Disk;
use milena_ordered::CollectOrdered;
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
    mut sizes: BTreeMap<Offset, u64>,
    cleaned_to: Offset,
) -> Result<()> {
    let path = dir.join(FILE);
    sizes.retain(|base, _| *base < cleaned_to);
    if sizes.is_empty() {
        return remove_cleaned_segments(&PartitionFiles { disk, dir: dir.to_owned() });
    }
    sizes.insert(cleaned_to, 0);
    let lines = sizes.iter().map(|(base, size)| format!("{base} {size}"));
    replace_file(&*disk, &path, format_checkpoint(sizes.len(), lines).as_bytes())
}

/// Durably removes the list, before its segments may shrink.
pub(crate) fn remove_cleaned_segments(files: &PartitionFiles) -> Result<()> {
    remove_if_exists(files, &files.dir.join(FILE))?;
    files.disk.sync_dir(&files.dir).context("syncing", &files.dir)
}

/// `None` without a valid file for this cleaner checkpoint, as after a compaction by Kafka.
pub(crate) fn read_cleaned_segments(files: &PartitionFiles, cleaned_to: Offset) -> Option<BTreeMap<Offset, u64>> {
    let path = files.dir.join(FILE);
    let text = read_text(&*files.disk, &path).ok()??;
    let lines = parse_checkpoint(&path, &text, |fields| fields.first()?.parse().ok().zip(fields.get(1)?.parse().ok()));
    let mut sizes = lines.ok()?.into_iter().collect_map();
    (sizes.pop_last() == Some((cleaned_to, 0))).then_some(sizes)
}
