//! Which records a read returns, and which objects it rejects.

use super::*;
use crate::layout::{AivenLayout, Compression};

#[test]
fn every_layout_is_read_from_any_offset_with_the_first_batch_whole() {
    let compressed = AivenLayout { compression: Compression::Always, chunk_size: 7000, ..Default::default() };
    for layout in [Layout::LocalTieredStorage, Layout::default(), Layout::Aiven(compressed)] {
        run_with(layout, &[], async |world| {
            let partition = world.partition(0, 20);
            world.upload(&partition, 0..20, &batches(0..20, 50_000)).await;
            for (offset, max_bytes, count) in [(17, 1, 1), (3, 160_000, 3), (4, 0, 1), (0, MIB, 20), (19, MIB, 1)] {
                let found = world.fetch(&partition, offset, max_bytes, Isolation::Committed).await.unwrap().unwrap();
                assert_eq!(offsets_in(&found), Vec::from_iter(offset..offset + count));
            }
        });
    }
}

#[test]
fn gaps_of_compaction_lead_to_the_next_batch_in_either_tier() {
    run(async |world| {
        let partition = world.partition(0, 30);
        world.upload(&partition, 0..10, &batches([2, 5], 1)).await;
        world.upload(&partition, 10..20, &[]).await;
        world.upload(&partition, 20..30, &batches([24], 1)).await;
        assert_eq!(world.offsets(&partition, 25).await, Ok(vec![]));
        append(&partition, &[0]);
        for (offset, expected) in [(3, vec![5]), (0, vec![2, 5]), (6, vec![24]), (25, vec![30])] {
            assert_eq!(world.offsets(&partition, offset).await, Ok(expected));
        }
    });
}

#[test]
fn overlapping_segments_have_each_offset_once_and_replace_a_lost_copy() {
    run(async |world| {
        let partition = world.partition(0, 12);
        for offsets in [0..6, 2..4, 3..9, 8..12] {
            world.upload(&partition, offsets.clone(), &batches(offsets, 1)).await;
        }
        world.consume(&partition).await;
        world.empty_cache().await;
        world.objects.remove(&world.object(".log").0);
        assert_eq!(world.offsets(&partition, 1).await, Err(ErrorCode::UNKNOWN_SERVER_ERROR));
        assert_eq!(world.offsets(&partition, 2).await, Ok(vec![2, 3]));
    });
}

#[test]
fn an_offset_without_a_finished_segment_of_the_lineage_is_retried_and_not_skipped() {
    run(async |world| {
        let partition = world.partition(0, 8);
        let diverged = EpochEntry { epoch: LeaderEpoch(EPOCH + 1), start_offset: Offset(2) };
        world.upload_with(&partition, 0..4, &batches(0..4, 1), &|segment, _| segment.epochs.push(diverged)).await;
        world.upload_with(&partition, 2..4, &batches(2..4, 1), &|it, _| it.state = SegmentState::CopyStarted).await;
        world.upload(&partition, 4..10, &batches(4..10, 1)).await;
        assert_eq!(world.offsets(&partition, 0).await, Ok(vec![0, 1]));
        assert_eq!(world.offsets(&partition, 2).await, Err(ErrorCode::REPLICA_NOT_AVAILABLE));
        assert_eq!(world.offsets(&partition, 6).await, Ok(vec![6, 7]));
        world.reader.catalog.set_ready(false);
        assert_eq!(world.offsets(&partition, 0).await, Err(ErrorCode::REPLICA_NOT_AVAILABLE));
    });
}

#[test]
fn a_truncated_log_is_an_error_until_it_is_restored() {
    run(async |world| {
        let partition = world.partition(0, 8);
        world.upload(&partition, 0..4, &batches(0..4, 1)).await;
        world.upload(&partition, 4..8, &batches(4..8, 1)).await;
        let (key, intact) = world.object(".log");
        world.objects.truncate(&key, intact.len() / 2);
        assert_eq!(world.offsets(&partition, 2).await, Err(ErrorCode::CORRUPT_MESSAGE));
        world.objects.insert(&key, intact);
        assert_eq!(world.offsets(&partition, 2).await, Ok(vec![2, 3]));
    });
}

#[test]
fn no_flipped_bit_in_a_log_or_its_index_skips_a_record_or_stays_cached() {
    run(async |world| {
        let partition = world.partition(0, 8);
        world.upload(&partition, 0..4, &batches(0..4, 1)).await;
        world.upload(&partition, 4..8, &batches(4..8, 1)).await;
        for (key, intact) in [".log", ".index"].map(|suffix| world.object(suffix)) {
            let mut errors = 0;
            for (bit, offset) in (0..8 * intact.len()).flat_map(|bit| [(bit, 0), (bit, 2)]) {
                let mut bytes = intact.to_vec();
                bytes[bit / 8] ^= 1 << (bit % 8);
                world.objects.insert(&key, bytes);
                let found = world.offsets(&partition, offset).await;
                world.objects.insert(&key, intact.clone());
                let expected = Vec::from_iter(offset..4);
                if let Ok(found) = found {
                    assert!(!found.is_empty() && expected.starts_with(&found), "{key}, bit {bit}: {found:?}");
                } else {
                    errors += 1;
                    assert_eq!(found, Err(ErrorCode::CORRUPT_MESSAGE));
                    assert_eq!(world.offsets(&partition, offset).await, Ok(expected));
                }
                world.empty_cache().await;
            }
            assert!(errors > 0, "{key}");
        }
    });
}

#[test]
fn a_follower_gets_the_state_at_the_end_of_a_segment() {
    run(async |world| {
        let partition = world.partition(0, 4);
        let state = || world.reader.state_after(&partition, LeaderEpoch(EPOCH), Offset(2));
        assert!(state().await.is_err());
        world.upload(&partition, 0..4, &batches(0..4, 1)).await;
        let (key, intact) = world.object(".snapshot");
        world.objects.corrupt(&key, 3);
        assert!(state().await.is_err());
        world.objects.insert(&key, intact);
        assert_eq!(state().await.unwrap().next_offset(), Offset(4));
    });
}
