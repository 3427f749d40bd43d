//! The known producers of a partition. There is no limit on their number, so work on all of them uses a copy, and not
//! the log's lock.

use std::ops::RangeBounds;

use rpds::RedBlackTreeMapSync;

use super::{Producer, ProducerState};
use crate::fields::Writer;

/// The producers of a partition at one moment. A clone takes constant time, and later appends leave it unchanged.
#[derive(Debug, Clone, Default)]
pub struct ProducerTable(pub(super) RedBlackTreeMapSync<i64, Producer>);

impl ProducerTable {
    /// The number of producers.
    pub fn len(&self) -> usize {
        self.0.size()
    }

    /// Whether there is no producer.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The state of each producer, ordered by producer id.
    pub fn states(&self) -> impl Iterator<Item = ProducerState> {
        self.range(..).map(|(id, producer)| producer.state(id))
    }

    pub(crate) fn state(&self, id: i64) -> Option<ProducerState> {
        Some(self.get(id)?.state(id))
    }

    #[inline]
    pub(super) fn get(&self, id: i64) -> Option<&Producer> {
        self.0.get(&id)
    }

    pub(super) fn range(&self, ids: impl RangeBounds<i64>) -> impl Iterator<Item = (i64, &Producer)> {
        self.0.range(ids).map(|(id, producer)| (*id, producer))
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.count(self.len());
        for (id, producer) in self.range(..) {
            out.numbers([id]);
            producer.encode(out);
        }
    }
}
