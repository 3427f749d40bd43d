//! Which records of the dirty section have a later one with their key, one bit for each offset. The map learns it while it is filled, so
//! that the second reading need not look their keys up again, nor unpack a batch of which nothing stays.

use milena_records::Batch;

/// The offsets whose records were replaced in the map, of a range that begins with the dirty section.
#[derive(Debug)]
pub(super) struct Superseded {
    /// Offset of the first bit.
    first: i64,
    /// Nothing is known from this offset on.
    end: i64,
    /// Offset of the last record that was met.
    last_met: i64,
    /// As many as the highest bit that is set needs.
    words: Vec<u64>,
}

impl Superseded {
    /// For the offsets from `first` on, as many as `memory` bytes have bits.
    pub(super) fn new(first: i64, memory: u64) -> Self {
        Self { first, end: first.saturating_add_unsigned(memory / 8 * 64), last_met: -1, words: Vec::new() }
    }

    /// The record at `offset` of `batch` comes next. An offset stands for one record only if they go up, and stay within their batches,
    /// which `milena.produce.validation=headers` does not see to: after one that does not, nothing is known.
    pub(super) fn meet(&mut self, batch: &Batch<'_>, offset: i64) {
        if offset <= self.last_met || !(batch.base_offset()..=batch.last_offset()).contains(&offset) {
            self.end = self.first;
        }
        self.last_met = offset;
    }

    /// A later record has the key of the one at `offset`.
    pub(super) fn insert(&mut self, offset: i64) {
        let Some((word, bit)) = self.place(offset) else { return };
        if word >= self.words.len() {
            self.words.resize(word + 1, 0);
        }
        self.words[word] |= bit;
    }

    /// Whether a later record is known to have the key of the one at `offset`.
    pub(super) fn contains(&self, offset: i64) -> bool {
        self.place(offset).is_some_and(|(word, bit)| self.words.get(word).is_some_and(|word| word & bit != 0))
    }

    /// Whether [`Self::contains`] has the answer for each record of a batch that was met.
    pub(super) fn knows(&self, batch: &Batch<'_>) -> bool {
        batch.base_offset() >= self.first && batch.last_offset() < self.end
    }

    fn place(&self, offset: i64) -> Option<(usize, u64)> {
        let index = (self.first..self.end).contains(&offset).then(|| offset.abs_diff(self.first))?;
        Some(((index / 64) as usize, 1 << (index % 64)))
    }
}
