//! A consumer that meets damage has it repaired, and gets the records as they were written.

use milena_client::OffsetReset;

use super::*;

/// Bytes of a batch in its base offset and in its leader epoch.
const BASE_OFFSET: u64 = 5;
const LEADER_EPOCH: u64 = 15;

/// The offsets and keys of the first 16 records.
fn consume(sim: &mut Simulation) -> Vec<(i64, u8)> {
    sim.block_on(async |clients| {
        let mut consumer = client(&clients).consumer().offset_reset(OffsetReset::Earliest).build().unwrap();
        consumer.assign([TopicPartition::new("t", 0)]);

        let mut found = Vec::new();
        while found.len() < 16 {
            for record in consumer.poll(Duration::from_secs(1)).await.unwrap().iter().flatten() {
                assert_eq!(record.value, Some(&b"value"[..]));
                found.push((record.offset, record.key.unwrap()[0]));
            }
        }
        found
    })
}

#[test]
fn a_consumer_starts_the_repair_of_each_damaged_batch_and_waits_for_it() {
    run(0, |sim| {
        start(sim, NO_SCRUBBER, &[]);
        let original = batches(sim, NODES[0]);
        // Until no record is recent.
        sim.run_for(Duration::from_secs(65));

        for (offset, byte) in [(15, BASE_OFFSET), (11, LEADER_EPOCH), (6, LENGTH), (3, RECORD), (0, BASE_OFFSET)] {
            let base_offset = offset / 8 * 8;
            let position: usize = original.range(base_offset..offset).map(|(_, batch)| batch.len()).sum();
            sim.disk(NODES[0]).flip_bit(&segment(base_offset), position as u64 + byte, 1);
        }

        assert_eq!(consume(sim), Vec::from_iter((0..16).map(|offset| (offset, offset as u8))));
        assert!(batches(sim, NODES[0]) == original);
    });
}
