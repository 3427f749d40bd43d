//! The batch that gives a group's age is the one from which its consumer gets the next record.

use milena_log::Unread;

use super::*;
use crate::common::{append, batch, sent_by, transactional};

fn unread(log: &Log, offset: i64, high_watermark: Offset) -> Unread {
    log.view_of_committed_from(Offset(offset)).unread(Offset(offset), high_watermark).unwrap()
}

#[test]
fn the_first_unread_batch_is_the_one_that_a_consumer_gets() {
    for seed in 0..40 * rounds() {
        let disk = disk(seed);
        let log = Mutex::new(random_log(&disk, &mut SimRng::new(seed)));
        // The second cleaning also removes tombstones and markers.
        for time_ms in [0, 2 * RETENTION_MS, 4 * RETENTION_MS] {
            let locked = log.lock();
            let bytes = read_from(&locked, 0, 700);
            let records = seen(&locked);
            for offset in 0..=locked.log_end_offset().0 {
                // A consumer within a batch may find that compaction has removed the rest of it.
                let mut rest = batches(&bytes).map(Result::unwrap).filter(|it| it.last_offset() >= offset);
                let first = rest.find(|it| records.iter().any(|record| record.batch == it.base_offset()));
                let expected = first.map_or(Unread::Nothing, |it| Unread::Batch {
                    last_offset: Offset(it.last_offset()),
                    max_timestamp: it.max_timestamp(),
                });
                assert_eq!(unread(&locked, offset, locked.log_end_offset()), expected, "seed {seed}, offset {offset}");
            }
            drop(locked);
            clean(&disk, &log, 0, time_ms).unwrap();
        }
    }
}

#[test]
fn a_transaction_counts_until_its_abort_is_committed_and_a_long_search_gives_up() {
    for (aborted, after_abort) in [(1, Unread::Nothing), (63, Unread::Nothing), (64, Unread::Unknown)] {
        let (mut log, _) = open(&disk(0), &config(), true, 0);
        for sequence in 0..aborted {
            append(&mut log, transactional(sent_by(1, 0, sequence, batch(1, 10, 1000))));
        }
        let first = Unread::Batch { last_offset: Offset(0), max_timestamp: 1000 };
        let marker_offset = log.log_end_offset();
        assert_eq!([unread(&log, 0, Offset(0)), unread(&log, 0, marker_offset)], [Unread::Nothing, first]);

        let end = EndTransaction { committed: false, coordinator_epoch: 3 };
        let marker =
            TxnMarker { producer_id: 1, producer_epoch: 0, end, transaction_version: 1, log_append_time: false };
        log.append_marker(&marker, LeaderEpoch(0), 2000).unwrap().unwrap();
        assert_eq!([unread(&log, 0, marker_offset), unread(&log, 0, marker_offset + 1)], [first, after_abort]);
    }
}
