//! The cleaner's map from key to latest offset. An open-addressing table of bounded size that stores only key hashes.

use milena_io::background;
use milena_records::{Batch, Record, Records};
use milena_types::Offset;
use siphasher::sip128::{Hash128, SipHasher13};

use super::RewriteError;
use super::superseded::Superseded;

/// Bytes of an entry: a 128-bit hash and an offset. Kafka's entries have the same size, so that the same memory
/// holds as many keys.
const ENTRY: usize = 24;
/// Kafka's table is a Java array.
const MAX_MEMORY: u64 = i32::MAX as u64;
/// Initial number of slots.
const INITIAL_SLOTS: usize = 1024;
/// While growing, the old table is freed this many entries at a time.
const SHRINK_STEP: usize = 64 << 10;
/// Records whose slots are loaded together.
const RUN: usize = 32;
/// The bitmap of superseded offsets may use this fraction of the table's budget, in addition to it.
const SUPERSEDED_SHARE: u64 = 16;

/// Both halves of a key's hash.
#[derive(Debug, Clone, Copy)]
struct KeyHash([u64; 2]);

/// Consecutive records with their key hashes.
type Run<'r> = Vec<(Record<'r>, Option<KeyHash>)>;

/// Maps keys to their latest offsets. The table grows with the number of keys, so a small key set stays in the CPU
/// caches.
///
/// Keys with equal hashes would be treated as one. A 128-bit hash with a per-map secret guards against both accidental
/// and deliberate collisions. The secret affects only the order of the slots, which is never observed, so a simulation
/// repeats without seeding it.
#[derive(Debug)]
pub(super) struct OffsetMap {
    hasher: SipHasher13,
    /// Both halves of the hash, and the offset plus one; a slot of zeros is empty.
    slots: Vec<[u64; 3]>,
    max_slots: usize,
    keys: usize,
    max_keys: usize,
    /// Where the dirty section begins.
    first_offset: Offset,
    latest_offset: Offset,
    superseded: Superseded,
}

impl OffsetMap {
    /// A map for records from `first_offset` on. Its table uses at most `memory` bytes and is filled up to
    /// `load_factor`.
    pub(super) fn new(first_offset: Offset, memory: u64, load_factor: f64) -> Self {
        let memory = memory.min(MAX_MEMORY);
        let max_slots = (memory / ENTRY as u64) as usize;
        // Probing stops at an empty slot, so one must remain.
        let max_keys = ((max_slots as f64 * load_factor) as usize).min(max_slots.saturating_sub(1));

        let secret = std::hash::RandomState::new();
        let half = |number: u8| std::hash::BuildHasher::hash_one(&secret, number);
        Self {
            hasher: SipHasher13::new_with_keys(half(0), half(1)),
            slots: vec![[0; 3]; max_slots.clamp(1, INITIAL_SLOTS)],
            max_slots,
            keys: 0,
            max_keys,
            first_offset,
            latest_offset: Offset(-1),
            superseded: Superseded::new(first_offset, memory / SUPERSEDED_SHARE),
        }
    }

    /// Inserts a batch's keys and adds the number of records read to `read`. Returns false if the map fills up first.
    pub(super) fn put_all(
        &mut self,
        batch: &Batch<'_>,
        mut records: Records<'_>,
        read: &mut u64,
    ) -> Result<bool, RewriteError> {
        let mut run = Vec::with_capacity(RUN);
        while self.next_run(&mut records, &mut run)? {
            for (record, key) in &run {
                let offset = Offset(record.offset(batch));
                self.superseded.check_order(batch, offset);

                // The dirty section can begin inside a batch.
                if let Some(key) = *key
                    && offset >= self.first_offset
                    && !self.put(key, offset)
                {
                    return Ok(false);
                }
                *read += 1;
            }
        }
        Ok(true)
    }

    /// Whether every offset of a checked batch is known to be superseded by a later record.
    pub(super) fn supersedes_all(&self, batch: &Batch<'_>) -> bool {
        (batch.base_offset()..=batch.last_offset()).all(|offset| self.superseded.contains(Offset(offset)))
    }

    /// Calls `each` with every record and whether a later record has its key. The flag is meaningless for markers and
    /// aborted records.
    pub(super) fn look_up<'r>(
        &self,
        batch: &Batch<'_>,
        mut records: Records<'r>,
        mut each: impl FnMut(&Record<'r>, bool),
    ) -> Result<(), RewriteError> {
        // The bitmap saves the key lookups. It is valid only within the map's range, where record order was checked.
        if Offset(batch.last_offset()) <= self.latest_offset && self.superseded.spans(batch) {
            for record in records {
                let record = record?;
                each(&record, self.superseded.contains(Offset(record.offset(batch))));
            }
            return Ok(());
        }

        let mut run = Vec::with_capacity(RUN);
        while self.next_run(&mut records, &mut run)? {
            for (record, key) in &run {
                let latest = key.and_then(|key| self.get(key));
                each(record, latest.is_some_and(|latest| Offset(record.offset(batch)) < latest));
            }
        }
        Ok(())
    }

    fn hash(&self, key: &[u8]) -> KeyHash {
        let Hash128 { h1, h2 } = self.hasher.hash(key);
        KeyHash([h1, h2])
    }

    /// Fills `run` with the next records; false at the end. Prefetches their slots in one loop, so that the cache
    /// misses overlap.
    fn next_run<'r>(&self, records: &mut Records<'r>, run: &mut Run<'r>) -> Result<bool, RewriteError> {
        // A large batch takes many slices.
        if run.len() == RUN {
            background::yield_if_due();
        }

        run.clear();
        for record in records.take(RUN) {
            let record = record?;
            let key = record.key.map(|key| self.hash(key));
            run.push((record, key));
        }

        // Nothing uses the loaded words, so `black_box` must keep the compiler from removing the loads.
        let keys = run.iter().filter_map(|(_, key)| *key);
        std::hint::black_box(keys.flat_map(|key| self.slots[self.first_slot(key)]).fold(0, |all, word| all ^ word));
        Ok(!run.is_empty())
    }

    /// Where the search for a key begins.
    fn first_slot(&self, KeyHash([h1, _]): KeyHash) -> usize {
        ((u128::from(h1) * self.slots.len() as u128) >> 64) as usize
    }

    /// The slot that has this key, or the empty one where it belongs.
    fn slot_of(&self, key @ KeyHash([h1, h2]): KeyHash) -> usize {
        let mut at = self.first_slot(key);
        while self.slots[at][2] != 0 && (self.slots[at][0], self.slots[at][1]) != (h1, h2) {
            at += 1;
            if at == self.slots.len() {
                at = 0;
            }
        }
        at
    }

    /// Records `key` at `offset`. Returns false and changes nothing if the map is full.
    fn put(&mut self, key @ KeyHash([h1, h2]): KeyHash, offset: Offset) -> bool {
        // Like Kafka, reject even a known key: the first batch that does not fit must not depend on its keys.
        if self.keys >= self.max_keys {
            return false;
        }

        if self.keys >= self.slots.len() / 4 * 3 && self.slots.len() < self.max_slots {
            self.grow();
        }

        let at = self.slot_of(key);
        match self.offset_in(at) {
            Some(earlier) => self.superseded.insert(earlier),
            None => self.keys += 1,
        }
        self.slots[at] = [h1, h2, offset.0.cast_unsigned() + 1];
        debug_assert!(
            self.keys < self.slots.len(),
            "{} keys leave none of {} slots empty",
            self.keys,
            self.slots.len()
        );
        true
    }

    /// Doubles the table, up to its limit.
    fn grow(&mut self) {
        let len = (self.slots.len() * 2).min(self.max_slots);
        let mut old = std::mem::replace(&mut self.slots, vec![[0; 3]; len]);
        while let Some(slot) = old.pop() {
            if slot[2] != 0 {
                let at = self.slot_of(KeyHash([slot[0], slot[1]]));
                self.slots[at] = slot;
            }
            background::yield_after(ENTRY);

            // Both tables are processed from the end, so together they use little more memory than the new one.
            if old.len().is_multiple_of(SHRINK_STEP) {
                old.shrink_to_fit();
            }
        }
    }

    /// The latest offset of `key`, if present.
    fn get(&self, key: KeyHash) -> Option<Offset> {
        self.offset_in(self.slot_of(key))
    }

    fn offset_in(&self, slot: usize) -> Option<Offset> {
        self.slots[slot][2].checked_sub(1).map(|offset| Offset(offset.cast_signed()))
    }

    /// The map covers all offsets up to this one. Starts at -1 and never decreases.
    pub(super) fn latest_offset(&self) -> Offset {
        self.latest_offset
    }

    /// Records that the map covers all offsets up to `offset`.
    pub(super) fn cover(&mut self, offset: Offset) {
        self.latest_offset = self.latest_offset.max(offset);
    }

    /// Fraction of the map's capacity used.
    pub(super) fn utilization(&self) -> f64 {
        if self.max_keys == 0 { 1.0 } else { self.keys as f64 / self.max_keys as f64 }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use milena_io::{Rng, SimRng};
    use milena_records::BatchBuilder;

    use super::*;

    /// Batches of one to three records with gaps between their offsets; one record in twenty claims any offset nearby.
    fn random_batches(rng: &mut SimRng) -> Vec<Vec<u8>> {
        let mut next = 10;
        let mut batch = || {
            next += rng.below(30).saturating_sub(15) as i64 * 2;
            let (mut builder, mut delta) = (BatchBuilder::new().base_offset(next), -1);
            for _ in 0..=rng.below(3) {
                delta += 1 + i32::from(rng.below(4) == 0);
                let claimed = if rng.below(20) == 0 { rng.below(11) as i32 - 5 } else { delta };
                builder.push_at(claimed, 0, Some(&[rng.below(8) as u8]), None, &[]);
            }
            builder.set_last_offset_delta(delta);
            next += i64::from(delta) + 1;
            builder.build().unwrap()
        };
        (0..12).map(|_| batch()).collect()
    }

    #[test]
    fn the_bitmap_agrees_with_key_lookups_for_any_record_offsets_and_limits() {
        let mut whole_batches = 0;
        for seed in 0..10_000 {
            let mut rng = SimRng::new(seed);
            let bytes = random_batches(&mut rng);
            let batches: Vec<_> = bytes.iter().map(|bytes| Batch::parse(bytes).unwrap()).collect();
            let (first, mapped) = (10 + rng.below(10) as i64, 8 + rng.below(5) as usize);
            // The smaller budget has bits for 64 offsets.
            let memory = [8, 1024][rng.below(2) as usize];
            let (mut map, mut latest) = (OffsetMap::new(Offset(first), 24 * 16, 0.9), HashMap::new());
            map.superseded = Superseded::new(Offset(first), memory);
            for batch in batches[..mapped].iter().filter(|batch| batch.last_offset() >= first) {
                assert!(map.put_all(batch, batch.plain_records().unwrap(), &mut 0).unwrap());
                map.cover(Offset(batch.last_offset()));
                let records = batch.plain_records().unwrap().map(Result::unwrap);
                latest.extend(records.map(|it| (it.key, it.offset(batch))).filter(|(_, offset)| *offset >= first));
            }
            for batch in &batches {
                let all = map.supersedes_all(batch);
                whole_batches += usize::from(all);
                let check = |record: &Record<'_>, superseded| {
                    let expected = latest.get(&record.key).is_some_and(|latest| record.offset(batch) < *latest);
                    assert!(superseded == expected && (expected || !all), "seed {seed}, {record:?} of {batch:?}");
                };
                map.look_up(batch, batch.plain_records().unwrap(), check).unwrap();
            }
        }
        assert!(whole_batches > 1000, "{whole_batches}");
    }

    #[test]
    fn the_last_offset_of_each_key_is_found_and_others_are_not() {
        let mut map = OffsetMap::new(Offset(0), 1 << 20, 0.9);
        for offset in 0..10_000i64 {
            assert!(map.put(map.hash(format!("key-{}", offset % 3000).as_bytes()), Offset(offset)));
        }
        for key in 0..3000i64 {
            let last = (0..10_000).rev().find(|offset| offset % 3000 == key);
            assert_eq!(map.get(map.hash(format!("key-{key}").as_bytes())), last.map(Offset));
        }
        assert_eq!((map.get(map.hash(b"")), map.get(map.hash(b"key-3000"))), (None, None));
    }

    #[test]
    fn a_map_holds_as_many_keys_as_kafkas_and_reports_when_it_is_full() {
        let mut map = OffsetMap::new(Offset(0), 2400, 0.9);
        let taken = (0..1000i64).take_while(|key| map.put(map.hash(&key.to_be_bytes()), Offset(*key))).count();
        assert_eq!((taken, map.utilization()), (90, 1.0));
        assert!(!map.put(map.hash(&0i64.to_be_bytes()), Offset(5000)));
        assert_eq!(map.get(map.hash(&0i64.to_be_bytes())), Some(Offset(0)));
        for (memory, factor) in [(0, 0.9), (24, 0.9), (48, 5.0)] {
            let mut map = OffsetMap::new(Offset(0), memory, factor);
            for key in 0..10i64 {
                map.put(map.hash(&key.to_be_bytes()), Offset(key));
            }
            assert_eq!(map.get(map.hash(b"other")), None, "{memory} bytes");
        }
    }

    #[test]
    fn it_grows_with_its_keys_and_not_with_their_records() {
        let mut map = OffsetMap::new(Offset(0), 128 << 20, 0.9);
        for offset in 0..100_000i64 {
            assert!(map.put(map.hash(&(offset % 700).to_be_bytes()), Offset(offset)));
        }
        assert_eq!(map.slots.len(), INITIAL_SLOTS);
        for offset in 0..300_000i64 {
            assert!(map.put(map.hash(&offset.to_be_bytes()), Offset(offset)));
        }
        assert_eq!(map.slots.len(), 512 << 10);
        assert!((0..300_000i64).all(|offset| map.get(map.hash(&offset.to_be_bytes())) == Some(Offset(offset))));
        let mut map = OffsetMap::new(Offset(0), 24 * 5000, 0.9);
        assert_eq!((0..).take_while(|key: &i64| map.put(map.hash(&key.to_be_bytes()), Offset(*key))).count(), 4500);
        assert_eq!(map.slots.len(), 5000);
    }
}
