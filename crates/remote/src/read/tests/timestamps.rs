//! Lookups by time.

use milena_log::TimestampOffset;
use milena_replica::partition::Deletion;

use super::*;

const TIMES: [i64; 9] = [2, 9, 4, 3, 8, 8, 1, 7, 5];

async fn three_segments(world: &World) -> Arc<Partition> {
    let partition = world.partition(0, TIMES.len());
    for offsets in [0..4, 2..6, 6..9] {
        let batches: Vec<_> = offsets.clone().map(|offset| batch(offset, TIMES[offset as usize], 1)).collect();
        world.upload(&partition, offsets, &batches).await;
    }
    partition
}

fn raise_log_start(partition: &Arc<Partition>, offset: i64) {
    partition.advance_start(Offset(offset), Deletion::Expired).unwrap();
}

#[test]
fn lookups_agree_with_a_scan_of_both_tiers_from_every_log_start() {
    run(async |world| {
        let partition = three_segments(world).await;
        for (start, local_time) in (0..9).flat_map(|start| [None, Some(8), Some(10)].map(|time| (start, time))) {
            raise_log_start(&partition, start);
            let record = |(offset, timestamp)| TimestampOffset {
                timestamp,
                offset: Offset(offset),
                leader_epoch: Some(LeaderEpoch(EPOCH)),
            };
            let all: Vec<_> = (0..).zip(TIMES.into_iter().chain(local_time)).skip(start as usize).map(record).collect();
            for timestamp in (0..12).map(Some).chain([None]) {
                let local = local_time.filter(|time| Some(*time) >= timestamp).map(|time| record((9, time)));
                let least = timestamp.or(all.iter().map(|it| it.timestamp).max());
                let found = world.reader.find_timestamp(&partition, timestamp, local, None).await.unwrap();
                assert_eq!(found.as_ref(), all.iter().find(|it| Some(it.timestamp) >= least), "{start}, {timestamp:?}");
            }
        }
    });
}

#[test]
fn a_slow_lookup_times_out_or_follows_the_log_start() {
    run(async |world| {
        let partition = three_segments(world).await;
        world.objects.set_faults(Faults::hang());
        let find = |limit| world.reader.find_timestamp(&partition, Some(0), None, limit);
        let patient = find(None);
        assert!(matches!(find(Some(Duration::from_secs(1))).await, Err(ReadError::TimedOut)));
        raise_log_start(&partition, 5);
        world.objects.remove(&world.object(".log").0);
        world.objects.set_faults(Faults::default());
        assert_eq!(patient.await.unwrap().unwrap().offset, Offset(5));
    });
}

#[test]
fn a_wrong_time_index_skips_no_record() {
    run(async |world| {
        let partition = three_segments(world).await;
        world.objects.insert(&world.object(".timeindex").0, [&2_i64.to_be_bytes()[..], &3_u32.to_be_bytes()].concat());
        let found = world.reader.find_timestamp(&partition, Some(3), None, None).await;
        assert_eq!(found.unwrap().unwrap().offset, Offset(1));
    });
}
