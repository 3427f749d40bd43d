//! Lists a partition's directory, after finishing any interrupted deletion or compaction.

use milena_io::Entry;
use milena_types::Offset;

use super::Loader;
use crate::error::{IoContext, Result};
use crate::journal::tag::Tag;
use crate::log::abort_counts::{self, AbortCounts};
use crate::names::{
    CLEANED, COMPACTION_TRACKED, DELETED, INDEX, LOG, SNAPSHOT, SWAP, TIME_INDEX, TXN_INDEX, offset_before,
    segment_offset,
};
use crate::segment::Segment;

/// The files found in the directory, with segments in offset order.
#[derive(Default)]
pub(super) struct DirContents {
    pub(super) segments: Vec<Segment>,
    /// Base offsets of segments with missing index files.
    pub(super) unindexed: Vec<Offset>,
    /// Base offsets of segments with a transaction index.
    pub(super) aborting: Vec<Offset>,
    /// The entries that the transaction indexes should have.
    pub(super) abort_counts: AbortCounts,
    pub(super) snapshots: Vec<Offset>,
    pub(super) tag: Option<Tag>,
}

impl Loader {
    fn remove(&self, name: &str) -> Result<()> {
        let path = self.files.dir.join(name);
        self.files.disk.remove_file(&path).context("removing", &path)
    }

    fn list(&self) -> Result<Vec<Entry>> {
        let dir = &self.files.dir;
        let entries = self.files.disk.list(dir).context("listing", dir)?;
        Ok(entries.into_iter().filter(|entry| !entry.is_dir).collect())
    }

    /// Removes leftovers of an interrupted deletion or compaction, and completes a pending swap. Returns the remaining
    /// entries.
    pub(super) fn remove_temporary_files(&self, mut entries: Vec<Entry>) -> Result<Vec<Entry>> {
        entries.retain(|entry| !entry.is_dir);
        if !entries.iter().any(is_temporary) {
            return Ok(entries);
        }

        // A `.cleaned` file shows that stage *swap* did not complete, so the `.swap` files from its offset on
        // are an incomplete set. The old segments are still in place.
        let cleaned_offsets = entries.iter().filter_map(|entry| offset_before(&entry.name, CLEANED));
        let min_cleaned = cleaned_offsets.min().unwrap_or(Offset::MAX);
        for entry in entries.iter().filter(|entry| is_temporary(entry)) {
            let is_incomplete = offset_before(&entry.name, SWAP).is_some_and(|offset| offset >= min_cleaned);
            let is_deleted = entry.name.ends_with(DELETED) && !entry.name.ends_with(".checkpoint.deleted");
            if is_deleted || entry.name.ends_with(CLEANED) || is_incomplete {
                self.remove(&entry.name)?;
            }
        }

        self.complete_swap()?;
        self.list()
    }

    /// Deletes the segments that the `.swap` files replace, then gives those their final names.
    fn complete_swap(&self) -> Result<()> {
        let entries = self.list()?;
        let swapped: Vec<&Entry> = entries.iter().filter(|entry| offset_before(&entry.name, SWAP).is_some()).collect();

        // The new segments replace every file that is named after one of their offsets.
        let mut min = Offset::MAX;
        let mut end = Offset::MIN;
        for entry in &swapped {
            if let Some(base) = entry.name.strip_suffix(SWAP).and_then(|name| segment_offset(name, LOG)) {
                min = min.min(base);
                end = end.max(self.swap_end(&entry.name, base)?);
            }
        }
        for entry in &entries {
            if offset_before(&entry.name, "").is_some_and(|offset| min <= offset && offset < end) {
                self.remove(&entry.name)?;
            }
        }

        for entry in swapped {
            let from = self.files.dir.join(&entry.name);
            let to = self.files.dir.join(entry.name.trim_end_matches(SWAP));
            self.files.disk.rename(&from, &to).context("renaming to", &to)?;
        }
        Ok(())
    }

    /// Offset after the last batch of a `.log.swap` file.
    fn swap_end(&self, name: &str, base: Offset) -> Result<Offset> {
        let path = self.files.dir.join(name);
        let file = self.files.disk.open(&path, milena_io::OpenMode::Read).context("opening", &path)?;
        let len = file.len().context("checking the size of", &path)?;

        let mut scan = crate::scan::HeaderScan::new(&*file, 0, len);
        let mut end = base;
        while let Ok(Some(header)) = scan.next() {
            end = header.last_offset + 1;
        }
        Ok(end)
    }

    /// Builds the segments from file names and sizes. Deletes orphaned index files.
    pub(super) fn load_segments(&self, entries: &[Entry]) -> Result<DirContents> {
        let mut found = DirContents { tag: Tag::all_in(entries).next(), ..DirContents::default() };
        let has = |name: &str| entries.binary_search_by(|entry| entry.name.as_str().cmp(name)).is_ok();
        if has(abort_counts::FILE) {
            found.abort_counts = abort_counts::read(&self.files).unwrap_or_default();
        }

        for Entry { name, .. } in entries {
            if let Some(base) = segment_offset(name, LOG) {
                found.segments.push(Segment::load(&self.files, base)?);
                let stem = name.trim_end_matches(LOG);
                if !has(&format!("{stem}{INDEX}")) || !has(&format!("{stem}{TIME_INDEX}")) {
                    found.unindexed.push(base);
                }
                if has(&format!("{stem}{TXN_INDEX}")) {
                    found.aborting.push(base);
                }
            } else if let Some(offset) = segment_offset(name, SNAPSHOT) {
                found.snapshots.push(offset);
            } else if let Some(stem) = [INDEX, TIME_INDEX, TXN_INDEX].iter().find_map(|kind| name.strip_suffix(kind))
                && segment_offset(stem, "").is_some()
                && !has(&format!("{stem}{LOG}"))
            {
                self.remove(name)?;
            }
        }

        found.segments.sort_by_key(|segment| segment.base_offset);
        Ok(found)
    }
}

/// Whether a file may be a leftover of a deletion or a compaction. [`COMPACTION_TRACKED`] and a [`Tag`] are none:
/// they have such a suffix so that Kafka and earlier releases remove them.
fn is_temporary(entry: &Entry) -> bool {
    [DELETED, CLEANED, SWAP].iter().any(|suffix| entry.name.ends_with(suffix))
        && entry.name != COMPACTION_TRACKED
        && Tag::parse(&entry.name).is_none()
}
