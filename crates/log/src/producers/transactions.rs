//! The transactions that hold back the last stable offset.
//!
//! A transaction is *open* from its first batch, and *ended* from its marker until the high watermark passes that.
//! An ended one still counts, because a new leader may lack an unreplicated marker.
//!
//! For example, transactions begin at offsets 10 and 12, and the first one's marker is at 15. The first unstable
//! offset stays 10 until the high watermark reaches 16, and is 12 from then on.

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
        for (first_offset, marker) in &self.ended {
            out.numbers([first_offset.0, marker.0]);
        }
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
