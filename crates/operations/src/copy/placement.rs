//! Chooses the partition of a record in the target.

use std::str::FromStr;

use milena_client::partition_of_key;
use serde::{Deserialize, Serialize};

use super::cursors::Entry;
use super::schema_ids::{Part, Translator};
use super::source::{Origin, Sample};
use super::{CopyError, Result};
use crate::ParseError;

/// A few keys may be misplaced, by another producer or from before partitions were added.
const MIN_FITTING_PERCENT: usize = 90;

const CRC_TABLE: [u32; 256] = {
    let mut table = [0; 256];
    let mut step = 0;
    while step < 256 * 8 {
        let crc = if step % 8 == 0 { step as u32 / 8 } else { table[step / 8] };
        table[step / 8] = if crc & 1 == 1 { (crc >> 1) ^ 0xedb8_8320 } else { crc >> 1 };
        step += 1;
    }
    table
};

/// The hash by which producers choose the partition of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Partitioner {
    /// The default of Java and of Milena.
    Murmur2,
    /// The default of librdkafka.
    Crc32,
    /// The default of Sarama.
    Fnv1a,
}

impl FromStr for Partitioner {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let found = Self::ALL.into_iter().find(|it| it.name() == text);
        found.ok_or_else(|| ParseError("expected murmur2, crc32 or fnv1a".to_owned()))
    }
}

impl Partitioner {
    const ALL: [Self; 3] = [Self::Murmur2, Self::Crc32, Self::Fnv1a];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Murmur2 => "murmur2",
            Self::Crc32 => "crc32",
            Self::Fnv1a => "fnv1a",
        }
    }

    fn partition(self, key: &[u8], count: usize) -> usize {
        match self {
            Self::Murmur2 => partition_of_key(key, count) as usize,
            Self::Crc32 => {
                let step = |crc: u32, byte: &u8| CRC_TABLE[usize::from(crc as u8 ^ byte)] ^ (crc >> 8);
                !key.iter().fold(!0, step) as usize % count
            }
            Self::Fnv1a => {
                let step = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
                key.iter().fold(0x811c_9dc5, step).cast_signed().unsigned_abs() as usize % count
            }
        }
    }

    /// The only one that explains the sample. With a single partition, all do.
    pub(super) fn detect(sample: &Sample, count: usize) -> Option<Self> {
        let fits = |it: &Self| {
            let fitting = sample.keys.iter().filter(|(key, partition)| it.partition(key, count) == *partition);
            fitting.count() * 100 >= sample.keys.len() * MIN_FITTING_PERCENT
        };
        let mut fitting = Self::ALL.into_iter().filter(fits);
        fitting.next().filter(|_| fitting.next().is_none())
    }
}

pub(super) fn needs_partitioner(topic: &str) -> CopyError {
    CopyError::Refused(format!(
        "the keys of topic {topic} must move, and do not show which partitioner its producers use; pass --partitioner \
         murmur2 for Java, crc32 for librdkafka or fnv1a for Sarama"
    ))
}

/// Turns a record of the source into one of the target.
pub(super) struct Placer<'a, 'l> {
    pub(super) origin: &'a Origin,
    /// Of the target.
    pub(super) partitions: usize,
    pub(super) partitioner: Option<Partitioner>,
    pub(super) translator: Translator<'l>,
}

impl Placer<'_, '_> {
    /// Translates the schema ids of a record from `partition`, and returns its partition in the target.
    pub(super) fn place(&mut self, partition: usize, entry: &mut Entry) -> Result<usize> {
        let mut moves = self.partitions != self.origin.partitions();
        for &part in &self.origin.schema_parts {
            moves |= self.translator.translate(part, entry)? && part == Part::Key;
        }

        match &entry.key {
            Some(key) if moves && self.partitions > 1 => {
                let partitioner = self.partitioner.ok_or_else(|| needs_partitioner(&self.origin.topic))?;
                Ok(partitioner.partition(key, self.partitions))
            }
            _ => Ok(partition % self.partitions),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hashes_have_their_published_values() {
        assert_eq!(Partitioner::Crc32.partition(b"123456789", usize::MAX), 0xcbf4_3926);
        // Sarama takes the absolute value of the signed hash.
        assert_eq!(Partitioner::Fnv1a.partition(b"foobar", usize::MAX), (1 << 32) - 0xbf9c_f968);
    }

    #[test]
    fn a_partitioner_is_detected_only_if_no_other_fits() {
        let sample = |place: &dyn Fn(&[u8]) -> usize| {
            let keys = (0..50).map(|number| format!("key-{number}").into_bytes());
            Sample { keys: keys.map(|key| (key.clone(), place(&key))).collect(), ..Sample::default() }
        };
        for partitioner in Partitioner::ALL {
            assert_eq!(Partitioner::detect(&sample(&|key| partitioner.partition(key, 6)), 6), Some(partitioner));
        }
        assert_eq!(Partitioner::detect(&sample(&|_| 0), 6), None);
        assert_eq!(Partitioner::detect(&sample(&|_| 0), 1), None);
    }
}
