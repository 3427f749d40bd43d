//! Compares the batches that the replicas of a partition have returned.

use std::collections::{BTreeMap, BTreeSet};

use milena_client::TopicPartition;

/// The successful fetches of a round, by partition and broker.
pub(super) type Fetches = BTreeMap<(TopicPartition, i32), Fetched>;

/// One replica's response.
pub(super) struct Fetched {
    pub high_watermark: i64,
    /// The last offset and the stored checksum of each batch below the high watermark.
    pub batches: Vec<(i64, u32)>,
}

/// Batches end at different offsets, so the later ones cannot be paired.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Diverged;

pub(super) struct Partition {
    pub name: TopicPartition,
    pub replicas: BTreeSet<i32>,
    /// The first offset that is not verified yet.
    pub offset: i64,
    /// The distance from there to the largest high watermark; `None` if no replica has responded.
    pub lag: Option<i64>,
}

impl Partition {
    pub(super) fn new(name: TopicPartition, replicas: &[i32]) -> Self {
        Self { name, replicas: replicas.iter().copied().collect(), offset: 0, lag: None }
    }

    /// Advances over the batches that every replica has returned, and reports each difference from the first replica.
    pub(super) fn verify(&mut self, fetches: &Fetches, mut report: impl FnMut(&str)) -> Result<(), Diverged> {
        let name = &self.name;
        let replicas: Vec<_> =
            self.replicas.iter().filter_map(|&id| Some((id, fetches.get(&(name.clone(), id))?))).collect();
        let shortest = replicas.iter().map(|(_, fetched)| fetched.batches.len()).min();
        let common = shortest.filter(|_| replicas.len() == self.replicas.len()).unwrap_or(0);
        for index in 0..common {
            let (first, expected) = replicas[0];
            let (offset, checksum) = expected.batches[index];
            for (other, fetched) in &replicas[1..] {
                let (other_offset, other_checksum) = fetched.batches[index];
                if other_offset != offset {
                    report(&format!(
                        "partition {name}: replica {first}'s offset {offset} doesn't match replica {other}'s offset \
                         {other_offset}"
                    ));
                    return Err(Diverged);
                }
                if other_checksum != checksum {
                    report(&format!(
                        "partition {name} has unmatched checksum at offset {offset}; replica {first}'s checksum \
                         {checksum}; replica {other}'s checksum {other_checksum}"
                    ));
                }
            }
            self.offset = offset + 1;
        }
        self.lag = replicas.iter().map(|(_, fetched)| fetched.high_watermark - self.offset).max();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Verifies the batches of brokers 1 and 2. Returns the new offset and lag, and the reports.
    fn verify(responses: &[&[(i64, u32)]]) -> (Result<[i64; 2], Diverged>, String) {
        let mut partition = Partition::new(TopicPartition::new("t", 0), &[2, 1]);
        let fetched = responses.iter().map(|batches| Fetched { high_watermark: 10, batches: batches.to_vec() });
        let fetches: Fetches = (1..).map(|id| (partition.name.clone(), id)).zip(fetched).collect();
        let mut reports = String::new();
        let result = partition.verify(&fetches, |line| reports.push_str(line));
        (result.map(|()| [partition.offset, partition.lag.unwrap()]), reports)
    }

    #[test]
    fn only_batches_that_all_replicas_have_returned_are_verified() {
        assert_eq!(verify(&[&[(2, 7), (9, 8)], &[(2, 7)]]), (Ok([3, 7]), String::new()));
        assert_eq!(verify(&[&[(2, 7), (9, 8)]]), (Ok([0, 10]), String::new()));
    }

    #[test]
    fn verification_continues_after_another_checksum_and_ends_at_another_offset() {
        let checksum =
            "partition t-0 has unmatched checksum at offset 2; replica 1's checksum 7; replica 2's checksum 6";
        assert_eq!(verify(&[&[(2, 7), (9, 8)], &[(2, 6), (9, 8)]]), (Ok([10, 0]), checksum.to_owned()));
        let offset = "partition t-0: replica 1's offset 2 doesn't match replica 2's offset 3";
        assert_eq!(verify(&[&[(2, 7)], &[(3, 7)]]), (Err(Diverged), offset.to_owned()));
    }
}
