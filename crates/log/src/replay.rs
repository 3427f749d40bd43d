//! Writes the journal's entries back to their segments, before any log is opened.
//!
//! | The entry | Outcome |
//! |---|---|
//! | has no directory or no tag | skipped: the partition was deleted, moved or truncated, or Kafka has opened it |
//! | is of a segment below the tag's first, or of one that is gone | skipped: it was compacted or deleted |
//! | finds no space | its partition waits, and the journal stays |
//! | any other | written, also if the segment seems to have these bytes: the page cache proves nothing |
//!
//! No segment is created, because a log journals only for one whose name is durable. Recovery judges the result.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};

use milena_types::Offset;

use crate::directory::LogDirectory;
use crate::error::{IoContext, Result};
use crate::journal::format::{Contents, StoredEntry};
use crate::journal::tag::Tag;
use crate::journal::{journal_files, remove_journal};
use crate::names::{LOG, PartitionDirName, segment_name};
use crate::overwrite::Overwrite;

/// More segments than this share a sync of the file system.
const MAX_SEPARATE_FSYNCS: usize = 100;
/// Many times the size of any file that a broker creates.
const MAX_FILE_BYTES: u64 = 256 << 20;

/// The result of a replay.
#[derive(Debug, Default)]
pub struct Replayed {
    /// The logs that had entries.
    pub logs: usize,
    /// The size of their batches.
    pub bytes: u64,
    /// The bytes by which the segments have grown, which a power loss would otherwise have taken.
    pub restored_bytes: u64,
    /// The names of the partitions that have no tag, and lack batches that the journal has.
    pub untagged: BTreeSet<String>,
    /// The ranges of the journal's files that could not be read.
    pub damage: Vec<(PathBuf, Range<usize>)>,
    /// The names of the partitions that had no space. They must not be opened before another replay.
    pub waiting: BTreeSet<String>,
}

/// A partition that entries name.
#[derive(Default)]
struct Target {
    tags: Vec<Tag>,
    /// The tag that entries have. In a repeated replay, any other belongs to a log that has been opened since.
    replayed_tag: Option<Tag>,
    /// The segment of the last entry, and its end in it.
    last_end: (Offset, u64),
    /// By base offset; `None` for a segment that is gone.
    segments: BTreeMap<Offset, Option<Overwrite>>,
}

/// Replays the files whose numbers are below `end`, syncs the segments, and removes those files.
///
/// # Errors
/// [`LogError::Io`](crate::LogError::Io). The journal stays, and no log may be opened.
pub fn replay(directory: &LogDirectory, end: u64) -> Result<Replayed> {
    let disk = &**directory.disk();
    let mut replay = Replay { directory, targets: BTreeMap::new(), report: Replayed::default() };
    for (_, path) in journal_files(disk, directory.path())?.into_iter().filter(|(number, _)| *number < end) {
        let bytes = disk.read(&path, MAX_FILE_BYTES).context("reading", &path)?;
        let contents = Contents::parse(&bytes);
        replay.report.damage.extend(contents.damage.into_iter().map(|range| (path.clone(), range)));
        for entry in &contents.entries {
            replay.apply(entry)?;
        }
    }

    replay.sync()?;
    if replay.report.waiting.is_empty() {
        remove_journal(disk, directory.path(), end)?;
    } else {
        replay.remove_tags()?;
    }
    Ok(replay.report)
}

struct Replay<'d> {
    directory: &'d LogDirectory,
    targets: BTreeMap<String, Target>,
    report: Replayed,
}

impl Replay<'_> {
    fn apply(&mut self, entry: &StoredEntry<'_>) -> Result<()> {
        let disk = &**self.directory.disk();
        let dir = || self.directory.path().join(entry.name);
        if !self.targets.contains_key(entry.name) {
            let is_partition = PartitionDirName::parse(entry.name).is_some() && !entry.name.contains('/');
            let tags = match disk.list(&dir()) {
                Ok(files) if is_partition => Tag::all_in(&files).collect(),
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error).context("listing", &dir()),
                // A link to nothing may lead to a disk that is not mounted yet.
                Err(error) if disk.is_link(&dir()) => return Err(error).context("listing", &dir()),
                _ => Vec::new(),
            };
            self.targets.insert(entry.name.to_owned(), Target { tags, ..Target::default() });
        }

        let target = self.targets.get_mut(entry.name).expect("it was inserted above");
        target.last_end = (entry.segment, entry.position + entry.bytes.len() as u64);
        let Some(tag) = target.tags.iter().find(|tag| tag.id == entry.tag) else { return Ok(()) };
        target.replayed_tag = Some(*tag);
        if entry.segment < tag.first_segment || self.report.waiting.contains(entry.name) {
            return Ok(());
        }

        let segment = match target.segments.entry(entry.segment) {
            std::collections::btree_map::Entry::Occupied(opened) => opened.into_mut(),
            std::collections::btree_map::Entry::Vacant(vacant) => {
                match Overwrite::open(disk, dir().join(segment_name(entry.segment, LOG))) {
                    Err(error) if error.is_not_found() => vacant.insert(None),
                    opened => vacant.insert(Some(opened?)),
                }
            }
        };
        let Some(segment) = segment else { return Ok(()) };

        match segment.write(entry.bytes, entry.position) {
            Ok(()) => self.report.bytes += entry.bytes.len() as u64,
            Err(error) if error.is_out_of_space() => _ = self.report.waiting.insert(entry.name.to_owned()),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<()> {
        let Self { directory, targets, report } = self;
        let segments = Vec::from_iter(targets.values().flat_map(|target| target.segments.values().flatten()));
        for segment in &segments {
            report.restored_bytes += segment.finish()?;
        }
        report.logs = targets.values().filter(|target| target.segments.values().any(Option::is_some)).count();

        for (name, target) in targets.iter().filter(|(_, target)| target.tags.is_empty()) {
            let (segment, end) = target.last_end;
            let path = directory.path().join(name).join(segment_name(segment, LOG));
            if matches!(directory.disk().metadata(&path), Ok(Some(file)) if file.len < end) {
                report.untagged.insert(name.clone());
            }
        }

        let paths = Vec::<&Path>::from_iter(segments.iter().map(|segment| segment.path()));
        if segments.len() > MAX_SEPARATE_FSYNCS && directory.disk().syncs_together(directory.path(), &paths) {
            return directory.sync_file_system();
        }
        segments.iter().try_for_each(|segment| segment.sync())
    }

    /// The journal stays, so the logs that will be opened must void their entries in it.
    fn remove_tags(&self) -> Result<()> {
        let disk = self.directory.disk();
        for (name, target) in &self.targets {
            let Some(tag) = target.replayed_tag.filter(|_| !self.report.waiting.contains(name)) else { continue };

            let dir = self.directory.path().join(name);
            let path = dir.join(tag.name());
            disk.remove_file(&path).context("removing", &path)?;
            disk.sync_dir(&dir).context("syncing", &dir)?;
        }
        Ok(())
    }
}
