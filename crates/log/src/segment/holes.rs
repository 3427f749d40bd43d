//! The known damage of a segment, which lookups must not scan.

use std::ops::Range;

use milena_types::Offset;

use super::{MAX_RANGES, Segment};
use crate::scan::Hole;

impl Segment {
    pub(crate) fn holes(&self) -> &[Hole] {
        &self.holes
    }

    /// Replaces the holes that the new one overlaps.
    pub(crate) fn add_hole(&mut self, hole: Hole) {
        self.remove_holes(&hole.bytes);
        self.holes.insert(self.holes.partition_point(|known| known.bytes.start < hole.bytes.start), hole);
        self.holes.truncate(MAX_RANGES);
    }

    pub(crate) fn remove_holes(&mut self, bytes: &Range<u64>) {
        self.holes.retain(|known| known.bytes.end <= bytes.start || bytes.end <= known.bytes.start);
    }

    pub(crate) fn hole_at(&self, offset: Offset) -> Option<&Hole> {
        self.holes.iter().find(|hole| hole.offsets.contains(&offset))
    }

    /// The last hole that ends at or below `offset`.
    pub(crate) fn hole_below(&self, offset: Offset) -> Option<&Hole> {
        self.holes.iter().rfind(|hole| hole.offsets.end <= offset)
    }

    /// The position after the last hole below `offset`; 0 without one.
    pub(crate) fn after_holes(&self, offset: Offset) -> u64 {
        self.hole_below(offset).map_or(0, |hole| hole.bytes.end)
    }
}
