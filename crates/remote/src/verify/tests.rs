use milena_objects::Faults;

use super::*;
use crate::layout::tests::{Stored, aborted, layouts};
use crate::layout::{Layout, SegmentData};

/// The cursor after each of the shortest steps.
async fn steps(it: &Stored) -> io::Result<Vec<Cursor>> {
    let verifier = Verifier::new(&Env::real(), it.store.clone());
    let mut cursor = Cursor::default();
    let mut steps = Vec::new();
    while cursor.position < it.segment.size.into() {
        cursor = verifier.verify(&it.segment, cursor, Duration::ZERO).await?;
        steps.push(cursor);
    }
    Ok(steps)
}

async fn defect(it: &Stored) -> String {
    let error = steps(it).await.unwrap_err();
    assert!(is_defect(&error), "{error}");
    error.to_string()
}

#[tokio::test]
async fn an_intact_segment_is_verified_in_steps_also_with_batches_larger_than_a_read() {
    for layout in layouts() {
        let steps = steps(&Stored::new(layout, aborted(5 << 20)).await).await.unwrap();
        assert_eq!(Vec::from_iter(steps.iter().map(|it| it.batches)), [1, 2, 4]);
    }
}

#[tokio::test]
async fn every_missing_or_short_object_is_a_defect() {
    for layout in layouts() {
        let it = Stored::new(layout, aborted(900)).await;
        for key in it.objects.keys() {
            let bytes = it.objects.remove(&key).unwrap();
            assert_eq!(defect(&it).await, format!("{key}: the object is missing"));
            it.objects.insert(&key, bytes.slice(..bytes.len() - 3));
            defect(&it).await;
            it.objects.insert(&key, bytes);
        }
        it.objects.set_faults(Faults::outage());
        assert!(!is_defect(&steps(&it).await.unwrap_err()));
    }
}

#[tokio::test]
async fn corrupt_bytes_are_found_in_the_log_and_in_each_index() {
    for (suffix, position, message) in [
        (".log", 1500, "at byte 970"),
        (".log", 3, "the batch has the offsets"),
        (".log", 9, "at byte 0"),
        (".index", 7, "the offset index does not match"),
        (".index", 12, "the offset index does not match"),
        (".timeindex", 1, "the time index does not match"),
        (".txnindex", 9, "the transaction index does not match"),
        (".snapshot", 3, "no replica can start"),
    ] {
        let it = Stored::new(Layout::LocalTieredStorage, aborted(900)).await;
        it.objects.corrupt(&it.key(suffix), position);
        let defect = defect(&it).await;
        assert!(defect.contains(message), "{suffix} at {position}: {defect}");
    }
    let unindexed = Stored::new(Layout::default(), SegmentData { txn_index: None, ..aborted(1) }).await;
    assert!(defect(&unindexed).await.contains("the transaction index does not match"));
}

#[test]
fn gaps_are_found_before_between_and_after_overlapping_segments() {
    let offsets = |range: Range<i64>| Offset(range.start)..Offset(range.end);
    let find = |needed| gaps([5..20, 8..12, 15..30, 40..50].map(offsets).into_iter(), offsets(needed));
    assert_eq!(find(0..60), [0..5, 30..40, 50..60].map(offsets));
    assert_eq!(find(7..30), []);
}
