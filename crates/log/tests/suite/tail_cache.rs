//! The cache of a log's last batches has the bytes of the file or none, and stays within its budget.

use milena_io::{FileExt, Rng, SimRng};
use milena_log::{Log, LogConfig, Slice, TailBudget};
use milena_types::Offset;

use crate::common::{append, batch, disk, open, small};

/// Appends a batch of `size` bytes, and locates it as a follower's fetch does.
fn append_and_fetch(log: &mut Log, size: usize, timestamp: i64, budget: &TailBudget) -> Slice {
    let offset = append(log, batch(1, size - 61, timestamp));
    let slice = log.read(Offset(offset), 1 << 20, Offset::MAX, true).unwrap().unwrap();
    log.cache_tail_after(&slice, budget);
    slice
}

/// A log whose followers commit nothing.
fn uncommitted(config: &LogConfig) -> Log {
    let mut log = open(&disk(1), config, true, 0).0;
    log.last_stable_offset(Offset(0));
    log
}

#[test]
fn a_slice_gets_only_its_own_bytes_across_rolls_and_truncations() {
    let mut log = uncommitted(&small());
    let budget = TailBudget::new(2048);
    let mut rng = SimRng::new(1);
    let mut held = Vec::new();
    let mut hits = 0;
    for timestamp in 0..400 {
        let slice = append_and_fetch(&mut log, 100 * (1 + rng.below(3) as usize), timestamp, &budget);
        let mut bytes = vec![0; slice.len];
        slice.file.read_exact_at(&mut bytes, slice.position).unwrap();
        held.push((slice, bytes));
        for (slice, bytes) in &held {
            hits += usize::from(log.cached_bytes(slice).inspect(|cached| assert_eq!(cached, bytes)).is_some());
        }
        match rng.below(30) {
            0 => log.truncate_fully_and_start_at(Offset(0)).unwrap(),
            1 => _ = log.truncate_to(log.log_end_offset() - 1).unwrap(),
            _ => {}
        }
    }
    assert!(hits > 400, "{hits}");
}

#[test]
fn the_cache_keeps_small_batches_until_they_are_committed() {
    let mut log = uncommitted(&LogConfig::default());
    let budget = TailBudget::new(1 << 20);
    let slices = [100, 1000, 1000, 17_000].map(|size| append_and_fetch(&mut log, size, 0, &budget));
    assert_eq!(slices.map(|slice| log.cached_bytes(&slice).is_some()), [false, true, true, false]);
    let committed = append_and_fetch(&mut log, 100, 0, &budget);
    log.last_stable_offset(log.log_end_offset());
    assert!(log.cached_bytes(&committed).is_some(), "consumers read it now");
    append_and_fetch(&mut log, 100, 0, &budget);
    assert!(log.cached_bytes(&committed).is_none());
    let slices = [8 << 10; 8].map(|size| append_and_fetch(&mut log, size, 0, &budget));
    assert!(slices[..4].iter().all(|slice| log.cached_bytes(slice).is_none()), "a log has at most 32 KiB");
}

#[test]
fn logs_share_a_budget_and_return_their_part() {
    let [mut first, mut second] = [(); 2].map(|()| uncommitted(&LogConfig::default()));
    let budget = TailBudget::new(1024);
    let caches = |log: &mut Log, size| {
        let slices = [size; 2].map(|size| append_and_fetch(log, size, 0, &budget));
        log.cached_bytes(&slices[1]).is_some()
    };
    assert!(!caches(&mut first, 1025) && caches(&mut first, 1024) && !caches(&mut second, 100));
    first.age_recent();
    assert!(caches(&mut second, 1024) && !caches(&mut first, 100));
    drop(second);
    assert!(caches(&mut first, 1024));
}
