//! Downloads, memory and waiting.

use futures_util::future::join_all;

use super::*;

const DELAY: Duration = Duration::from_millis(30);
const SMALL_CACHE: &str = "milena.remote.cache.bytes=16777216";

/// Segments of 10 batches per MB.
async fn large_partition(world: &World, index: i32, segments: i64, segment_mb: i64) -> Arc<Partition> {
    let count = 10 * segment_mb;
    let partition = world.partition(index, (segments * count) as usize);
    for offsets in (0..segments).map(|at| at * count..(at + 1) * count) {
        world.upload(&partition, offsets.clone(), &batches(offsets, 99_900)).await;
    }
    partition
}

#[test]
fn ten_consumers_share_one_download_that_runs_ahead_of_them() {
    for (segments, segment_mb, max_delays, max_gets) in [(64, 1, 8, 128), (1, 64, 5, 20)] {
        run_with(Layout::default(), &[], async |world| {
            let partition = large_partition(world, 0, segments, segment_mb).await;
            world.objects.set_faults(Faults::delay(DELAY));
            let start = Instant::now();
            join_all((0..10).map(|_| world.consume(&partition))).await;
            assert!(start.elapsed() < (max_delays + 1) * DELAY, "{:?}", start.elapsed());
            assert!(world.gets() <= max_gets, "{}", world.gets());
            assert!(world.objects.downloaded_bytes() < 64_100_000, "{}", world.objects.downloaded_bytes());
        });
    }
}

#[test]
fn many_partitions_stay_within_the_limit_without_repeating_downloads() {
    run_with(Layout::default(), &[SMALL_CACHE], async |world| {
        let mut partitions = Vec::new();
        for index in 0..60 {
            partitions.push(large_partition(world, index, 1, 3).await);
        }
        world.objects.set_faults(Faults::delay(DELAY));
        let mut all = join_all(partitions.iter().map(|partition| world.consume(partition)));
        while timeout(DELAY / 10, &mut all).await.is_err() {
            assert!(world.reader.cache.bytes() <= 16 * MIB + (64 << 10), "{}", world.reader.cache.bytes());
        }
        assert!(world.objects.downloaded_bytes() < 210_000_000, "{}", world.objects.downloaded_bytes());
        world.empty_cache().await;
    });
}

#[test]
fn unsent_responses_count_towards_the_limit_and_shrink_the_next() {
    run_with(Layout::default(), &[SMALL_CACHE], async |world| {
        let partition = large_partition(world, 0, 1, 30).await;
        let mut unsent = Vec::new();
        let mut next = 0;
        while let Some(found) = world.fetch(&partition, next, 50 * MIB, Isolation::Uncommitted).await.unwrap() {
            next += offsets_in(&found).len() as i64;
            unsent.push(found);
        }
        assert!(unsent.len() > 30 && next < 170, "{} responses up to {next}", unsent.len());
        drop(unsent);
        assert_eq!(world.offsets(&partition, next).await.unwrap()[0], next);
    });
}

#[test]
fn a_batch_may_be_larger_than_the_cache() {
    run_with(Layout::default(), &[SMALL_CACHE], async |world| {
        let partition = world.partition(0, 2);
        world.upload(&partition, 0..2, &batches(0..2, 17 * MIB)).await;
        world.consume(&partition).await;
    });
}

#[test]
fn a_read_outlives_its_request_and_delays_local_records_only_while_the_store_is_fast() {
    run_with(Layout::default(), &[], async |world| {
        let partition = world.partition(0, 4);
        world.upload(&partition, 0..4, &batches(0..4, 1)).await;
        let local_delay = |offset| {
            let mut reads = RemoteReads::new(&world.reader, MIB, 1);
            assert!(reads.read(&partition, Offset(offset), MIB, MIB, true, Isolation::Uncommitted).unwrap().is_none());
            reads.wait_until(ResponseContent::Local).unwrap() - Instant::now()
        };
        world.objects.set_faults(Faults::delay(Duration::from_secs(2)));
        assert_eq!(local_delay(2), jobs::FAST_READ);
        assert_eq!(world.offsets(&partition, 2).await, Ok(vec![]));
        assert_eq!(world.reader.metrics.expired_fetches.get(), 1);
        assert_eq!(local_delay(3), Duration::ZERO);
        sleep(Duration::from_secs(10)).await;
        assert_eq!(world.offsets(&partition, 2).await, Ok(vec![2, 3]));
        assert_eq!(world.gets(), 3);
    });
}

#[test]
fn an_outage_is_a_retriable_error_that_ends_with_it() {
    run(async |world| {
        let partition = large_partition(world, 0, 1, 1).await;
        world.objects.set_faults(Faults::outage());
        assert_eq!(world.offsets(&partition, 9).await, Err(ErrorCode::KAFKA_STORAGE_ERROR));
        world.objects.set_faults(Faults::default());
        assert_eq!(world.offsets(&partition, 9).await, Ok(vec![9]));
    });
}

#[test]
fn a_fetch_over_the_quota_gets_no_records_and_no_error() {
    run_with(Layout::default(), &["remote.log.manager.fetch.max.bytes.per.second=1000"], async |world| {
        let partition = large_partition(world, 0, 1, 1).await;
        assert_eq!(world.offsets(&partition, 9).await, Ok(vec![9]));
        assert_eq!(world.offsets(&partition, 9).await, Ok(vec![]));
        world.clock.advance(Duration::from_secs(101));
        assert_eq!(world.offsets(&partition, 9).await, Ok(vec![9]));
    });
}
