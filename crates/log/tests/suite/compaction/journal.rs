//! Compaction gives a segment's name to other bytes, while the journal may still have entries for the old ones.

use milena_io::SimRng;
use parking_lot::Mutex;

use super::{clean, config, content, random_batch};
use crate::common::{append, disk, open};
use crate::journal::{Journal, replay_on};

#[test]
fn a_replay_leaves_a_compacted_segment_alone_and_restores_the_active_one() {
    for seed in 0..10 {
        let disk = disk(seed);
        let mut log = open(&disk, &config(), true, 0).0;
        let mut journal = Journal::new(&disk);
        let mut rng = SimRng::new(seed);
        for _ in 0..2 {
            log.roll(0).unwrap();
            for _ in 0..4 {
                append(&mut log, random_batch(&mut rng, &mut 1000));
                journal.sync(&mut log).unwrap();
            }
        }
        let flush = log.begin_flush_of_finished().unwrap().unwrap();
        flush.sync().unwrap();
        log.flushed(flush);
        let recovery_point = log.recovery_point().0;

        let log = Mutex::new(log);
        clean(&disk, &log, 0, 2000).unwrap();
        let cleaned = content(&log);
        disk.restart();
        replay_on(&disk).unwrap();
        assert!(content(&Mutex::new(open(&disk, &config(), false, recovery_point).0)) == cleaned, "seed {seed}");
    }
}
