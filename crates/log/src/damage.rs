//! The damaged offset ranges of a log, and their file. It is a text checkpoint with the lines `START END KIND`, and exists
//! only while there are any.

use std::fmt;
use std::ops::Range;

use milena_types::Offset;

use crate::error::{IoContext, Result};
use crate::names::PartitionFiles;
use crate::segment::{MAX_RANGES, remove_if_exists};
use crate::text::{format_checkpoint, parse_checkpoint, read_file, replace_file};

pub(crate) const DAMAGE: &str = "damage-checkpoint";

/// The kind of damage in a range, in the order of repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DamageKind {
    /// Records whose tombstones or markers may have been removed before this replica copied them.
    Stale,
    /// Corrupt or missing records.
    Missing,
    /// As `Missing`, found by recovery above the recovery point. The leader epochs of the range are unknown.
    Torn,
    /// An intact batch whose leader epoch contradicts the epoch checkpoint or its neighbours.
    Disputed,
    /// A gap that compaction may have left.
    Doubtful,
    /// A doubtful gap for which no replica has responded. Readers pass it.
    Unanswered,
    /// A segment with intact records, whose files must be rewritten.
    Files,
    /// Restored records that the transaction indexes and the producer state may lack.
    Restored,
    /// Records that no replica has.
    Lost,
}

impl DamageKind {
    /// Release 5100c318 ignores a file with any other name. A dispute is found again, so it is not saved.
    const NAMES: [(Self, &str); 8] = [
        (Self::Stale, "stale"),
        (Self::Missing, "missing"),
        (Self::Torn, "torn"),
        (Self::Doubtful, "suspect"),
        (Self::Unanswered, "unconfirmed"),
        (Self::Files, "files"),
        (Self::Restored, "restored"),
        (Self::Lost, "lost"),
    ];

    /// The kind of a new hole. That of a sole replica is lost at once, so that no reader waits for a repair.
    pub(crate) fn of_hole(is_sole: bool) -> Self {
        if is_sole { Self::Lost } else { Self::Missing }
    }

    /// Whether the log is known to need records from another replica.
    pub fn needs_records(self) -> bool {
        matches!(self, Self::Stale | Self::Missing | Self::Torn | Self::Disputed)
    }

    /// Whether compaction and moves must wait.
    pub fn is_pending(self) -> bool {
        !matches!(self, Self::Unanswered | Self::Lost)
    }

    /// Whether the range is repaired without another replica.
    pub fn is_local(self) -> bool {
        matches!(self, Self::Files | Self::Restored)
    }

    /// Whether the log lacks intact batches for the range.
    pub(crate) fn is_hole(self) -> bool {
        !self.is_local() && !matches!(self, Self::Stale | Self::Disputed)
    }
}

/// A damaged range of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    /// Both ends are batch boundaries.
    pub offsets: Range<Offset>,
    /// The kind of damage.
    pub kind: DamageKind,
}

impl Damage {
    /// Whether the segment at `base_offset` must be recovered in full: it is damaged, or a repair may change its
    /// producer state.
    pub(crate) fn prevents_resume(&self, base_offset: Offset) -> bool {
        self.kind.is_pending() || self.offsets.end > base_offset
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "offsets {} to {}", self.offsets.start, self.offsets.end - 1)
    }
}

pub(crate) fn overlap(one: &Range<Offset>, other: &Range<Offset>) -> bool {
    one.start.max(other.start) < one.end.min(other.end)
}

/// The damaged ranges of a log. Ranges may overlap, and none is empty.
#[derive(Debug, Default)]
pub(crate) struct DamageList {
    ranges: Vec<Damage>,
    /// The content of the file.
    saved: Vec<Damage>,
}

impl DamageList {
    /// A corrupt file counts as empty, which leaves its ranges to the scrubber.
    pub(crate) fn read(files: &PartitionFiles) -> Result<Self> {
        let path = files.dir.join(DAMAGE);
        let bytes = read_file(&*files.disk, &path)?.unwrap_or_default();
        let ranges = parse_checkpoint(&path, &String::from_utf8_lossy(&bytes), |fields| {
            let &[start, end, name] = fields else { return None };
            let (kind, _) = DamageKind::NAMES.into_iter().find(|(_, known)| *known == name)?;
            Some(Damage { offsets: start.parse().ok()?..end.parse().ok()?, kind })
        });

        let saved = ranges.unwrap_or_default();
        Ok(Self { ranges: saved.iter().filter(|damage| !damage.offsets.is_empty()).cloned().collect(), saved })
    }

    /// The ranges, in the order in which they were added.
    pub(crate) fn iter(&self) -> std::slice::Iter<'_, Damage> {
        self.ranges.iter()
    }

    /// Whether the file has exactly these ranges.
    pub(crate) fn is_saved(&self) -> bool {
        self.durable().eq(&self.saved)
    }

    fn durable(&self) -> impl Iterator<Item = &Damage> {
        self.ranges.iter().filter(|damage| damage.kind != DamageKind::Disputed)
    }

    /// Replaces the file durably.
    pub(crate) fn save(&mut self, files: &PartitionFiles) -> Result<()> {
        self.write(files)?;
        self.saved = self.durable().cloned().collect();
        Ok(())
    }

    fn write(&self, files: &PartitionFiles) -> Result<()> {
        let path = files.dir.join(DAMAGE);
        let line = |Damage { offsets, kind }: &Damage| {
            let (_, name) = DamageKind::NAMES.iter().find(|(known, _)| known == kind)?;
            Some(format!("{} {} {name}", offsets.start, offsets.end))
        };
        let lines = Vec::from_iter(self.ranges.iter().filter_map(line));

        if lines.is_empty() {
            remove_if_exists(files, &path)?;
            return files.disk.sync_dir(&files.dir).context("syncing", &files.dir);
        }
        replace_file(&*files.disk, &path, format_checkpoint(lines.len(), lines.into_iter()).as_bytes())
    }

    /// Adds a range, unless it is empty, a known one covers it, or its kind is at the limit. Returns whether it did.
    pub(crate) fn add(&mut self, offsets: Range<Offset>, kind: DamageKind) -> bool {
        let covers = |known: &Damage| {
            let is_alike = known.kind == kind || (known.kind.is_hole() && kind.is_hole());
            is_alike && known.offsets.start <= offsets.start && offsets.end <= known.offsets.end
        };
        let is_full = self.ranges.iter().filter(|known| known.kind == kind).count() >= MAX_RANGES;
        let is_new = !offsets.is_empty() && !is_full && !self.ranges.iter().any(covers);

        if is_new {
            self.ranges.push(Damage { offsets, kind });
        }
        is_new
    }

    /// Changes the kind of a range, or forgets it. Returns whether it was listed.
    pub(crate) fn reclassify(&mut self, damage: &Damage, kind: Option<DamageKind>) -> bool {
        let Some(at) = self.ranges.iter().position(|known| known == damage) else { return false };
        match kind {
            Some(kind) => self.ranges[at].kind = kind,
            None => drop(self.ranges.remove(at)),
        }
        true
    }

    /// Forgets the ranges that end at or below `start`. The others keep their start, which is a batch boundary.
    pub(crate) fn truncate_from_start(&mut self, start: Offset) {
        self.ranges.retain(|damage| damage.offsets.end > start);
    }

    /// Forgets the offsets from `end` on, which other records will take.
    pub(crate) fn truncate_from_end(&mut self, end: Offset) {
        self.subtract(&(end..Offset::MAX), |_| true);
    }

    pub(crate) fn clear(&mut self) {
        self.ranges.clear();
    }

    /// Removes these offsets from the ranges of some kinds.
    pub(crate) fn subtract(&mut self, offsets: &Range<Offset>, applies: impl Fn(DamageKind) -> bool) {
        let affected =
            Vec::from_iter(self.ranges.extract_if(.., |it| applies(it.kind) && overlap(&it.offsets, offsets)));
        // `add` ignores the part before or after the offsets if it is empty.
        for Damage { offsets: old, kind } in affected {
            self.add(old.start..offsets.start, kind);
            self.add(offsets.end..old.end, kind);
        }
    }
}
