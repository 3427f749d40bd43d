//! Sorted sets of ids in a persistent map.

use rpds::RedBlackTreeMapSync;

use super::{FIRST_ID, PartitionId, PartitionSet};

/// A chunk with this many members is split. A change to a shared index copies one chunk.
const MAX_CHUNK_LEN: usize = 128;

/// Ids by [`PartitionSet`]. Clones share their data.
#[derive(Clone, Debug, Default)]
pub(super) struct ChunkedSets {
    /// Sorted, non-empty chunks by set and lower bound. A tree node per member would be several times its size.
    chunks: RedBlackTreeMapSync<(PartitionSet, PartitionId), Vec<PartitionId>>,
}

impl ChunkedSets {
    /// The members of a set at or after `from`, ascending.
    pub(super) fn members(&self, set: PartitionSet, from: PartitionId) -> impl Iterator<Item = PartitionId> {
        let chunks = self.chunks.range(self.chunk_key(set, from)..).take_while(move |(key, _)| key.0 == set);
        chunks.flat_map(|(_, chunk)| chunk).copied().skip_while(move |id| *id < from)
    }

    /// The key of the chunk that `id` belongs in. A set's first chunk may not exist.
    fn chunk_key(&self, set: PartitionSet, id: PartitionId) -> (PartitionSet, PartitionId) {
        let floor = self.chunks.range(..=(set, id)).next_back().map(|(key, _)| *key);
        floor.filter(|key| key.0 == set).unwrap_or((set, FIRST_ID))
    }

    pub(super) fn insert(&mut self, set: PartitionSet, id: PartitionId) {
        let key = self.chunk_key(set, id);
        let Some(chunk) = self.chunks.get_mut(&key) else { return self.chunks.insert_mut(key, vec![id]) };
        if let Err(at) = chunk.binary_search(&id) {
            chunk.insert(at, id);
        }
        if chunk.len() == MAX_CHUNK_LEN {
            let upper = chunk.split_off(MAX_CHUNK_LEN / 2);
            chunk.shrink_to_fit();
            self.chunks.insert_mut((set, upper[0]), upper);
        }
    }

    pub(super) fn remove(&mut self, set: PartitionSet, id: PartitionId) {
        let key = self.chunk_key(set, id);
        let Some(chunk) = self.chunks.get_mut(&key) else { return };
        if let Ok(at) = chunk.binary_search(&id) {
            chunk.remove(at);
        }
        if chunk.is_empty() {
            self.chunks.remove_mut(&key);
        }
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = (PartitionSet, PartitionId)> {
        self.chunks.iter().flat_map(|(key, chunk)| chunk.iter().map(|id| (key.0, *id)))
    }
}
