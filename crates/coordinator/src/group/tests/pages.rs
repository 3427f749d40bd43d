//! Listings and scans take a page per event.

use super::*;
use crate::group::{Cursor, Progress};

/// Commits the first `partitions` of `topic`, whose id is filled with the byte `id`.
fn commit_all(harness: &mut Group, group: &str, topic: &str, id: u8, partitions: i32) {
    let offsets: Vec<_> = (0..partitions).map(|index| (index, 5, "")).collect();
    let mut request = commit_request("", -1, topic, &offsets);
    request.group_id = group.into();
    request.topics[0].topic_id = Uuid::from_bytes([id; 16]);
    commit(harness, request, 8);
}

/// The groups `10` to `59`, each with 100 offsets of `t`.
fn many_groups() -> Group {
    let metadata = Cluster::of(1, &[("t", 1, 100)]);
    let mut harness = Harness::load(TestLog::new(), GroupSettings { metadata, ..settings() });
    for group in 10..60 {
        commit_all(&mut harness, &group.to_string(), "t", 1, 100);
    }
    harness
}

fn counts(harness: &Group) -> (usize, usize) {
    (harness.runtime.engine().len(), harness.runtime.engine().committed_keys())
}

#[test]
fn a_listing_has_each_lasting_group_once() {
    let harness = &mut harness();
    let ids: Vec<_> = (1_000..2_100).map(|id| id.to_string()).collect();
    for id in &ids {
        commit_all(harness, id, "t", 1, 1);
    }
    let list = |harness: &mut Group, from| match harness.call(Request::List { filter: Arc::default(), from }) {
        Reply::List(page) => page,
        other => panic!("{other:?}"),
    };

    let first = list(harness, "".into());
    for id in ["1000", "2000"] {
        harness.call(Request::Delete(id));
    }
    let second = list(harness, first.next.unwrap());
    assert_eq!((first.entries.len(), second.next), (1_000, None));
    let listed = first.entries.iter().chain(&second.entries).map(|group| &*group.group_id);
    assert!(listed.eq(ids.iter().filter(|id| *id != "2000")));
}

#[test]
fn offsets_and_groups_expire_in_pages() {
    let harness = &mut many_groups();
    // This group spans pages, and the next one keeps an offset of its first page.
    for group in ["wide", "wide-and-used"] {
        for topic in 10..40 {
            commit_all(harness, group, &topic.to_string(), 1, 100);
        }
    }
    harness.advance(1_000_000);
    commit_all(harness, "wide-and-used", "10", 1, 1);

    harness.advance(200_000);
    assert_eq!(counts(harness), (1, 1));
    assert!(harness.log.largest_batch() <= 1_100);
}

#[test]
fn the_spare_retention_halves_with_each_scan_that_finds_many_offsets() {
    for (groups, expected) in [(200, 200), (201, 0)] {
        let metadata = Cluster::of(1, &[("t", 1, 100)]);
        let settings = GroupSettings { metadata, spare_offsets_retention_ms: 8_000_000, ..settings() };
        let harness = &mut Harness::load(TestLog::new(), settings);
        (0..groups).for_each(|group| commit_all(harness, &group.to_string(), "t", 1, 100));

        // The third scan is the first with a retention below their age.
        for _ in 0..3 {
            assert_eq!(counts(harness).0, groups);
            harness.advance(600_000);
        }
        assert_eq!(counts(harness).0, expected);
    }
}

#[test]
fn a_load_removes_the_offsets_of_deleted_topics_in_pages_and_expires_nothing() {
    let mut harness = many_groups();
    commit_all(&mut harness, "z", "u", 2, 1);
    harness.settings.metadata = Cluster::of(2, &[("u", 2, 1)]);
    harness.log.now.wall_ms += 2_000_000;

    let harness = &mut harness.restart();
    harness.advance(0);
    assert_eq!(counts(harness), (51, 1));
    assert!(harness.log.largest_batch() <= 1_100);
}

#[test]
fn a_deletion_takes_pages_and_spares_a_new_topic_of_the_same_name() {
    let harness = &mut many_groups();
    harness.settings.metadata = Cluster::of(2, &[("t", 2, 100)]);
    harness.call(Request::TopicsDeleted(&[deleted("t", 1)]));
    assert_eq!(counts(harness), (50, 4_000));

    commit_all(harness, "59", "t", 2, 3);
    harness.advance(0);
    assert_eq!(counts(harness), (50, 3));
    assert_eq!(harness.log.largest_batch(), 1_000);
}

#[test]
fn a_scrape_reads_each_offset_once_in_pages() {
    let harness = many_groups();
    let mut from = Some(Cursor::default());
    let mut seen = Vec::new();
    while let Some(cursor) = from {
        let page = harness.runtime.engine().progress(&cursor);
        assert!(page.entries.len() <= 20);
        seen.extend(page.entries.into_iter().map(|progress| match progress {
            Progress::Offsets { id, offsets, .. } => (id.to_string(), offsets.len()),
            Progress::Group { id, members, .. } => (id.to_string(), members),
        }));
        from = page.next;
    }
    assert!(seen.into_iter().eq((10..60).flat_map(|id| [(id.to_string(), 100), (id.to_string(), 0)])));
}
