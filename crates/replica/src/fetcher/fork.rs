//! Finds where a follower's log and its leader's have different records in the same leader epoch. That happens when
//! metadata has gone back and has issued an epoch twice.
//!
//! A follower outside of the ISR first fetches its own last record. If the leader's batch differs, it bisects the log.
//! [`ForkSearch`] has the states: `Last`, then `Between`, and finally `Found` or `NotFound`.
//!
//! # Example
//!
//! The follower has the offsets 3 to 19, and its records differ from the leader's from 12 on.
//!
//! | probe | result | next state |
//! |---|---|---|
//! | 19, the last record | different | between 3 and 19 |
//! | 11 | same | between 12 and 19 |
//! | 15 | different | between 12 and 15 |
//! | 13 | different | between 12 and 13 |
//! | 12 | different | found: the log is truncated to 12 |

use milena_records::{Batch, batches};
use milena_types::Offset;

/// How two replicas' batches at one offset compare.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Likeness {
    Same,
    Different,
    /// One is missing, damaged or compacted.
    Unknown,
}

/// The first batch in `bytes`, if it is intact, has a leader epoch and holds `offset`.
pub(super) fn batch_at(bytes: &[u8], offset: Offset) -> Option<Batch<'_>> {
    let batch = batches(bytes).next()?.ok()?;
    let holds_offset = (batch.base_offset()..=batch.last_offset()).contains(&offset.0);
    (holds_offset && batch.partition_leader_epoch() >= 0 && batch.verify_crc().is_ok()).then_some(batch)
}

pub(super) fn compare(own: &Batch<'_>, leaders: &Batch<'_>) -> Likeness {
    let is_original = |it: &Batch<'_>| it.count() > it.last_offset_delta() && it.delete_horizon().is_none();
    // Compaction keeps these, even in an empty batch.
    let origin = |it: &Batch<'_>| (it.producer_id(), it.base_sequence(), it.is_control());

    if leaders.partition_leader_epoch() > own.partition_leader_epoch() {
        // The leader reports such a divergence itself.
        Likeness::Unknown
    } else if own.crc() == leaders.crc() {
        Likeness::Same
    } else if origin(own) != origin(leaders) || (is_original(own) && is_original(leaders)) {
        Likeness::Different
    } else {
        Likeness::Unknown
    }
}

/// The state of the search in one log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ForkSearch {
    /// The record at this offset, which is the last, is to be compared.
    Last(Offset),
    /// The logs agree below `low`, and may differ from `high` on.
    Between {
        low: Offset,
        high: Offset,
    },
    /// The log must be truncated to this offset.
    Found(Offset),
    NotFound,
}

impl ForkSearch {
    /// The offset to compare next.
    pub(super) fn probe(self) -> Option<Offset> {
        match self {
            Self::Last(offset) => Some(offset),
            Self::Between { low, high } => Some(Offset(low.0.midpoint(high.0))),
            Self::Found(_) | Self::NotFound => None,
        }
    }

    /// Takes the outcome of the probe. Both logs have the offsets from `start` on. Once they are known to differ, a record
    /// that cannot be compared counts as different.
    pub(super) fn advance(self, likeness: Likeness, start: Offset) -> Self {
        let Some(probe) = self.probe() else { return self };
        let (low, high) = match (self, likeness) {
            (Self::Last(_), Likeness::Different) => (start, probe),
            (Self::Between { high, .. }, Likeness::Same) => (probe + 1, high),
            (Self::Between { low, .. }, _) => (low, probe),
            _ => return Self::NotFound,
        };
        if low < high { Self::Between { low, high } } else { Self::Found(high) }
    }
}

#[cfg(test)]
mod tests {
    use milena_records::BatchBuilder;

    use super::Likeness::*;
    use super::*;

    /// Searches a log of the offsets 3 to 19.
    fn search(likeness: impl Fn(i64) -> Likeness) -> ForkSearch {
        (0..6).fold(ForkSearch::Last(Offset(19)), |search, _| {
            search.advance(search.probe().map_or(Unknown, |probe| likeness(probe.0)), Offset(3))
        })
    }

    #[test]
    fn the_first_record_that_is_not_known_to_be_the_same_is_found() {
        for fork in 0..20 {
            for between in [Different, Unknown] {
                let found = search(|offset| match offset {
                    19 => Different,
                    _ if offset < fork => Same,
                    _ => between,
                });
                assert_eq!(found, ForkSearch::Found(Offset(fork.max(3))));
            }
        }
    }

    #[test]
    fn nothing_is_truncated_unless_the_last_record_is_known_to_differ() {
        assert_eq!([search(|_| Same), search(|_| Unknown)], [ForkSearch::NotFound; 2]);
    }

    fn batch(epoch: i32, value: &[u8]) -> Vec<u8> {
        let mut builder = BatchBuilder::new().base_offset(5).leader_epoch(epoch);
        builder.push(0, None, Some(value), &[]);
        builder.build().unwrap()
    }

    /// Sets a byte of the header, and corrects the checksum.
    fn edited(mut bytes: Vec<u8>, position: usize, byte: u8) -> Vec<u8> {
        bytes[position] = byte;
        let crc = milena_records::crc32c(&bytes[21..]);
        bytes[17..21].copy_from_slice(&crc.to_be_bytes());
        bytes
    }

    #[test]
    fn batches_differ_only_in_what_compaction_cannot_have_changed() {
        let sparse = edited(batch(2, b"a"), 26, 1);
        let with_horizon = edited(batch(2, b"a"), 22, 0x40);
        for (own, leaders, likeness) in [
            (batch(2, b"a"), batch(2, b"a"), Same),
            (batch(2, b"a"), batch(2, b"b"), Different),
            (batch(2, b"a"), batch(1, b"b"), Different),
            (batch(2, b"a"), batch(3, b"b"), Unknown),
            // A marker, another producer, and another sequence.
            (edited(batch(2, b"a"), 22, 0x30), sparse.clone(), Different),
            (edited(batch(2, b"a"), 43, 0), sparse.clone(), Different),
            (edited(batch(2, b"a"), 53, 0), sparse.clone(), Different),
            (batch(2, b"a"), sparse, Unknown),
            (with_horizon, batch(2, b"a"), Unknown),
        ] {
            let [own, leaders] = [&own, &leaders].map(|bytes| batch_at(bytes, Offset(5)).unwrap());
            assert_eq!(compare(&own, &leaders), likeness);
        }
    }

    #[test]
    fn a_damaged_batch_or_one_at_another_offset_is_not_compared() {
        let mut damaged = batch(0, b"a");
        damaged[30] ^= 1;
        for (bytes, offset) in [(damaged, 5), (batch(-1, b"a"), 5), (batch(0, b"a"), 4), (batch(0, b"a"), 6)] {
            assert!(batch_at(&bytes, Offset(offset)).is_none());
        }
    }
}
