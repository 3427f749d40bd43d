//! A follower truncates a log with damage that nothing has found yet.

use milena_records::BatchBuilder;
use milena_types::{Condition, Offset};

use super::SECOND;
use super::leader::{batch, read};
use super::world::{run, until};

const SEGMENT: &str = "/a/t-0/00000000000000000000.log";

#[test]
fn a_truncation_near_damage_keeps_the_intact_records_and_the_directory() {
    let size = batch(BatchBuilder::new(), 1).len() as u64;
    for (damaged, index_interval) in (0..6).flat_map(|offset| [(offset, 1), (offset, 4096)]) {
        for (byte, bit) in [(0, 7), (5, 0), (7, 0), (7, 2), (8, 0), (11, 0), (16, 1), (26, 2), (70, 0)] {
            println!("offset {damaged}, byte {byte}, bit {bit}, index interval {index_interval}");
            run(0, &[&format!("log.index.interval.bytes={index_interval}")], async |world| {
                world.leaders.partition(2, 0).high_watermark = Some(4);
                world.follow(1, &[1; 6]).await;
                world.disk.flip_bit(SEGMENT.as_ref(), damaged as u64 * size + byte, bit);
                world.elect_with(4, &[3]);
                let waited = until("the new batch is copied", || world.offsets(0) == (0, 4, 7)).await;
                // No repair runs here, so a hole at the new log end is truncated after one backoff.
                assert_eq!(waited >= SECOND, damaged == 3);
                let partition = world.partition(0);
                assert!(!partition.has_condition(Condition::Lost));
                assert_eq!(partition.has_condition(Condition::Kept), damaged == 3);
                assert!(damaged < 3 || !partition.has_condition(Condition::Damaged));
                assert_eq!(partition.repair().find_damage(), damaged < 3);
                for offset in (0..5).filter(|offset| *offset != damaged || damaged >= 3).map(Offset) {
                    assert_eq!(read(&partition.log(), offset, 1), read(&world.leaders.partition(2, 0).log, offset, 1));
                }
            });
        }
    }
}

#[test]
fn a_known_hole_in_the_tail_hides_no_earlier_damage_from_a_truncation() {
    let size = batch(BatchBuilder::new(), 1).len() as u64;
    run(0, &["log.index.interval.bytes=1"], async |world| {
        world.leaders.partition(2, 0).high_watermark = Some(6);
        world.follow(1, &[1; 9]).await;
        world.disk.flip_bit(SEGMENT.as_ref(), 7 * size, 7);
        assert!(world.partition(0).repair().find_damage());
        world.disk.flip_bit(SEGMENT.as_ref(), size, 7);
        world.elect_with(6, &[4]);
        until("the new batch is copied", || world.offsets(0) == (0, 6, 10)).await;
    });
}
