//! Merges the partitions of a source by timestamp, each in its own order. The result depends only on the positions and the
//! ends, so a run that starts at a checkpoint repeats it.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::Result;
use super::cursors::{Cursors, Entry};
use super::source::Source;

pub(super) struct Merge<'a> {
    cursors: Cursors<'a>,
    /// The timestamp of the next record of each partition that has one.
    heads: BinaryHeap<Reverse<(i64, usize)>>,
}

impl<'a> Merge<'a> {
    pub(super) async fn new(source: &'a Source, positions: &[i64], ends: &[i64]) -> Result<Self> {
        let mut merge = Self { cursors: source.cursors(positions, ends), heads: BinaryHeap::new() };
        for partition in 0..ends.len() {
            merge.add_head(partition).await?;
        }
        Ok(merge)
    }

    async fn add_head(&mut self, partition: usize) -> Result<()> {
        if let Some(entry) = self.cursors.peek(partition).await? {
            self.heads.push(Reverse((entry.timestamp, partition)));
        }
        Ok(())
    }

    /// The next record, after its partition.
    pub(super) async fn next(&mut self) -> Result<Option<(usize, Entry)>> {
        let Some(Reverse((_, partition))) = self.heads.pop() else { return Ok(None) };
        let entry = self.cursors.take(partition).await?.expect("a head has a record");
        self.add_head(partition).await?;
        Ok(Some((partition, entry)))
    }

    pub(super) fn positions(&self) -> Vec<i64> {
        self.cursors.positions()
    }
}
