//! The known producers of a partition. There is no limit on their number, so work on all of them uses a copy, and not
//! the log's lock.
//!
//! They lie in chunks, which copies share until one is written. A persistent tree would be several times slower to
//! iterate, and a roll does that while appends wait.

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::{Producer, ProducerState};
use crate::fields::Writer;

/// The most producers in a chunk. Adding a producer copies its chunk.
const MAX_CHUNK: usize = 128;

/// A producer and its id.
type Entry = (i64, Producer);
/// The first id of some entries, and those.
type Chunk = (i64, Arc<[Entry]>);

/// The producers of a partition at one moment. A clone copies no producer, and later appends leave it unchanged.
#[derive(Debug, Clone, Default)]
pub struct ProducerTable {
    /// None is empty, and the ids ascend through all of them.
    chunks: Box<[Chunk]>,
    len: usize,
}

impl ProducerTable {
    /// The number of producers.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is no producer.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The state of each producer, ordered by producer id.
    pub fn states(&self) -> impl Iterator<Item = ProducerState> {
        self.iter().map(|(id, producer)| producer.state(*id))
    }

    pub(crate) fn state(&self, id: i64) -> Option<ProducerState> {
        Some(self.get(id)?.state(id))
    }

    #[inline]
    pub(super) fn get(&self, id: i64) -> Option<&Producer> {
        let (_, chunk) = self.chunks.get(self.chunk_of(id))?;
        Some(&chunk[search(chunk, id).ok()?].1)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, id: i64) -> Option<&mut Producer> {
        let index = self.chunk_of(id);
        let (_, chunk) = self.chunks.get_mut(index)?;
        let position = search(chunk, id).ok()?;
        Some(&mut Arc::make_mut(chunk)[position].1)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.chunks.iter().flat_map(|(_, chunk)| chunk.iter())
    }

    pub(super) fn range(&self, ids: RangeInclusive<i64>) -> impl Iterator<Item = (i64, &Producer)> {
        let (first, last) = ids.into_inner();
        let entries = self.chunks[self.chunk_of(first)..].iter().flat_map(|(_, chunk)| chunk.iter());
        let entries = entries.map(|(id, producer)| (*id, producer));
        entries.skip_while(move |(id, _)| *id < first).take_while(move |(id, _)| *id <= last)
    }

    /// Adds or replaces a producer.
    pub(super) fn insert(&mut self, id: i64, producer: Producer) {
        let index = self.chunk_of(id);
        let chunk = self.chunks.get(index).map_or(&[][..], |(_, chunk)| chunk);
        let (before, after) = match search(chunk, id) {
            Ok(position) => (&chunk[..position], &chunk[position + 1..]),
            Err(position) => chunk.split_at(position),
        };

        let entries = [before, &[(id, producer)], after].concat();
        self.replace_chunk(index, &entries);
    }

    /// Removes known producers. `ids` must ascend.
    pub(super) fn remove(&mut self, mut ids: &[i64]) {
        while let Some((first, others)) = ids.split_first() {
            let index = self.chunk_of(*first);
            let (_, chunk) = &self.chunks[index];
            let kept = Vec::from_iter(chunk.iter().filter(|(id, _)| ids.binary_search(id).is_err()).copied());

            ids = &others[chunk.len() - kept.len() - 1..];
            self.replace_chunk(index, &kept);
        }
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.count(self.len);
        for (id, producer) in self.iter() {
            out.numbers([*id]);
            producer.encode(out);
        }
    }

    /// The index of the chunk that has `id`, or would get it. It is 0 also without chunks.
    #[inline]
    fn chunk_of(&self, id: i64) -> usize {
        self.chunks.partition_point(|(first, _)| *first <= id).saturating_sub(1)
    }

    /// Replaces a chunk, if it exists, with as many as `entries` need: none, one or two.
    fn replace_chunk(&mut self, index: usize, entries: &[Entry]) {
        let size = if entries.len() > MAX_CHUNK { entries.len().div_ceil(2) } else { MAX_CHUNK };
        let new = entries.chunks(size).map(|chunk| (chunk[0].0, Arc::from(chunk)));

        let mut chunks = std::mem::take(&mut self.chunks).into_vec();
        let end = chunks.len().min(index + 1);
        let replaced: usize = chunks.splice(index..end, new).map(|(_, chunk)| chunk.len()).sum();
        self.chunks = chunks.into();
        self.len = self.len + entries.len() - replaced;
    }
}

#[inline]
fn search(chunk: &[Entry], id: i64) -> Result<usize, usize> {
    chunk.binary_search_by_key(&id, |(id, _)| *id)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use milena_io::{Rng, SimRng};
    use milena_testkit::seeds;

    use super::*;

    /// A producer that is told apart by its timestamp.
    fn producer(timestamp: i64) -> Producer {
        Producer::from_state(&ProducerState { timestamp, ..Producer::new().state(0) })
    }

    fn content(table: &ProducerTable) -> Vec<(i64, i64)> {
        table.states().map(|state| (state.producer_id, state.timestamp)).collect()
    }

    #[test]
    fn a_table_behaves_like_a_map_and_its_copies_never_change() {
        for seed in seeds(5) {
            let mut rng = SimRng::new(seed);
            let mut below = |end: u64| rng.below(end) as i64;
            let mut table = ProducerTable::default();
            let mut model = BTreeMap::new();

            for round in 0..20 {
                let copy = table.clone();
                let copied = content(&copy);

                for step in round * 300..(round + 1) * 300 {
                    let id = below(2000) - 1000;
                    assert_eq!(table.state(id).map(|state| state.timestamp), model.insert(id, step), "seed {seed}");
                    match table.get_mut(id).filter(|_| below(2) == 0) {
                        Some(known) => *known = producer(step),
                        None => table.insert(id, producer(step)),
                    }
                }

                let first = below(2500) - 1500;
                let ids = first..=first + below(2000);
                let mut removed = Vec::from_iter(table.range(ids.clone()).map(|(id, _)| id));
                assert!(removed.iter().eq(model.range(ids).map(|(id, _)| id)), "seed {seed}");
                removed.retain(|_| round % 2 == 0 || below(2) == 0);
                table.remove(&removed);
                model.retain(|id, _| removed.binary_search(id).is_err());

                assert_eq!(content(&table), Vec::from_iter(model.clone()), "seed {seed}");
                assert_eq!((table.len(), content(&copy)), (model.len(), copied), "seed {seed}");
                assert!(table.chunks.iter().all(|(first, chunk)| *first == chunk[0].0 && chunk.len() <= MAX_CHUNK));
            }
        }
    }
}
