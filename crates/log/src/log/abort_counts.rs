//! How many entries each transaction index has. A segment without aborts has no such file, so a lost one would go unnoticed,
//! and its records would count as committed. The list is a text checkpoint with the lines `BASE_OFFSET ENTRIES`.
//!
//! It is only evidence, and is not fsynced: a count that is too high costs a scan of that segment at the next start.

use std::collections::BTreeMap;
use std::path::Path;

use milena_io::Disk;
use milena_types::Offset;

use super::Log;
use crate::names::PartitionFiles;
use crate::text::{Replacement, format_checkpoint, parse_checkpoint, read_text};

pub(super) const FILE: &str = "aborted-checkpoint";

/// The entries by base offset, of the segments that have any.
pub(super) type AbortCounts = BTreeMap<Offset, u64>;

/// `None` without a valid file.
pub(super) fn read(files: &PartitionFiles) -> Option<AbortCounts> {
    let path = files.dir.join(FILE);
    let text = read_text(&*files.disk, &path).ok()??;
    let lines = parse_checkpoint(&path, &text, |fields| fields.first()?.parse().ok().zip(fields.get(1)?.parse().ok()));
    lines.ok().map(AbortCounts::from_iter)
}

/// Replaces the list, and returns whether it has.
pub(super) fn write(disk: &dyn Disk, dir: &Path, counts: &AbortCounts) -> bool {
    let text = format_checkpoint(counts.len(), counts.iter().map(|(base, count)| format!("{base} {count}")));
    Replacement::write(disk, &dir.join(FILE), text.as_bytes()).and_then(|new| new.rename(disk)).is_ok()
}

impl Log {
    /// The list, unless its file is up to date.
    pub(super) fn changed_abort_counts(&self) -> Option<AbortCounts> {
        let counts = self.segments.iter().filter_map(|segment| Some((segment.base_offset, segment.aborted()?.len())));
        Some(counts.filter(|(_, count)| *count > 0).collect()).filter(|counts| *counts != self.saved_abort_counts)
    }

    /// For a log that is opened or closed. In between, the flush after a roll writes the list: recovery checks the rest.
    pub(super) fn save_abort_counts(&mut self) {
        if let Some(counts) = self.changed_abort_counts()
            && write(&*self.files.disk, &self.files.dir, &counts)
        {
            self.saved_abort_counts = counts;
        }
    }
}
