//! The transactions that hold back the last stable offset.

use std::collections::{BTreeMap, BTreeSet};

use milena_types::Offset;

use crate::fields::{Reader, Writer};

/// The transactions of one partition whose outcome is not known, or not known to be replicated.
#[derive(Debug, Default)]
pub(super) struct Transactions {
    /// First offsets of the open transactions.
    open: BTreeSet<Offset>,
    /// Marker offsets of the completed transactions, by first offset.
    ended: BTreeMap<Offset, Offset>,
}

impl Transactions {
    pub(super) fn begin(&mut self, first_offset: Offset) {
        self.open.insert(first_offset);
    }

    /// Completes the transaction that began at `first_offset`. Returns the last stable offset after it: the start of
    /// the oldest open transaction, or the offset after the marker.
    pub(super) fn end(&mut self, first_offset: Offset, marker: Offset) -> Offset {
        self.open.remove(&first_offset);
        self.ended.insert(first_offset, marker);
        self.open.first().copied().unwrap_or(marker + 1)
    }

    pub(super) fn replicated_to(&mut self, high_watermark: Offset) {
        if !self.ended.is_empty() {
            self.ended.retain(|_, marker| *marker >= high_watermark);
        }
    }

    pub(super) fn encode_ended(&self, out: &mut Writer) {
        out.count(self.ended.len());
        self.ended.iter().for_each(|(first_offset, marker)| out.numbers([first_offset.0, marker.0]));
    }

    pub(super) fn decode_ended(&mut self, fields: &mut Reader<'_>) -> Option<()> {
        for _ in 0..fields.count()? {
            let [first_offset, marker] = fields.numbers()?.map(Offset);
            self.ended.insert(first_offset, marker);
        }
        Some(())
    }

    pub(super) fn first_unstable_offset(&self) -> Option<Offset> {
        let ended = self.ended.first_key_value().map(|(first, _)| first);
        self.open.first().into_iter().chain(ended).min().copied()
    }
}
