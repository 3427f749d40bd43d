//! A bitmap of the dirty offsets whose key has a later record. It is built with the map, so that the second pass needs
//! no key lookups and can drop fully superseded batches without decompressing them.

use milena_records::Batch;
use milena_types::Offset;

/// The offsets whose records were replaced in the map, of a range that begins with the dirty section.
#[derive(Debug)]
pub(super) struct Superseded {
    /// Offset of the first bit.
    first: Offset,
    /// Nothing is known from this offset on.
    end: Offset,
    /// Offset of the last record that was checked.
    last_checked: Offset,
    /// Grows to hold the highest set bit.
    words: Vec<u64>,
}

impl Superseded {
    /// Covers the offsets from `first` on, as many as fit into `memory` bytes.
    pub(super) fn new(first: Offset, memory: u64) -> Self {
        Self {
            first,
            end: Offset(first.0.saturating_add_unsigned(memory / 8 * 64)),
            last_checked: Offset(-1),
            words: Vec::new(),
        }
    }

    /// Call for each record in order. A bit identifies one record only if offsets increase and stay within their
    /// batches, so any violation disables the bitmap. `milena.produce.validation=headers` lets such records into a
    /// topic that is not compacted yet.
    pub(super) fn check_order(&mut self, batch: &Batch<'_>, offset: Offset) {
        let batch_offsets = Offset(batch.base_offset())..=Offset(batch.last_offset());
        if offset <= self.last_checked || !batch_offsets.contains(&offset) {
            self.end = self.first;
        }
        self.last_checked = offset;
    }

    /// Marks the record at `offset` as superseded.
    pub(super) fn insert(&mut self, offset: Offset) {
        let Some((word, bit)) = self.bit_of(offset) else { return };
        if word >= self.words.len() {
            self.words.resize(word + 1, 0);
        }
        self.words[word] |= bit;
    }

    /// Whether a later record is known to have the key of the one at `offset`.
    pub(super) fn contains(&self, offset: Offset) -> bool {
        self.bit_of(offset).is_some_and(|(word, bit)| self.words.get(word).is_some_and(|word| word & bit != 0))
    }

    /// Whether there is a bit for each offset of the batch.
    pub(super) fn spans(&self, batch: &Batch<'_>) -> bool {
        Offset(batch.base_offset()) >= self.first && Offset(batch.last_offset()) < self.end
    }

    fn bit_of(&self, offset: Offset) -> Option<(usize, u64)> {
        let index = (self.first..self.end).contains(&offset).then(|| offset.0.abs_diff(self.first.0))?;
        Some(((index / 64) as usize, 1 << (index % 64)))
    }
}
