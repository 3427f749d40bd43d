//! The offsets 5 and 8 are acknowledged at 1 s and 2 s. Times are in ms.

use super::*;

fn keys() -> [OffsetKey; 2] {
    [OffsetKey::log_end("t", 0), OffsetKey::committed("g", "t", 0)]
}

/// Whether broker 1 may return `offset` to a read that was sent at `sent`: as a log end, and as a committed offset.
fn is_allowed(sent: u64, offset: i64, refusals: &[(i32, u64)], overhang: u64) -> [bool; 2] {
    let start = Instant::now();
    let time = |ms| start + Duration::from_millis(ms);
    let mut history = OffsetHistory::default();
    for key in keys() {
        // The last acknowledgement was overtaken.
        for (offset, at) in [(5, 1000), (8, 2000), (6, 2100)] {
            history.acknowledge(key.clone(), offset, time(at));
        }
        history.add_read(OffsetRead { key, broker: 1, sent: time(sent), offset });
    }

    let refusals = refusals.iter().map(|(broker, at)| (*broker, time(*at))).collect();
    let violations = history.check(&Excuses { refusals, lease_overhang: Duration::from_millis(overhang) });
    [Anomaly::StaleLogEnd, Anomaly::StaleCommittedOffset].map(|kind| violations.iter().all(|(found, _)| *found != kind))
}

#[test]
fn a_read_returns_at_least_what_was_acknowledged_before_it_was_sent() {
    for (sent, offset, expected) in [
        (500, -1, true),
        (1000, 0, true),
        (1001, -1, false),
        (1001, 4, false),
        (1001, 5, true),
        (1001, 9, true),
        (2000, 5, true),
        (2001, 7, false),
        (3000, 6, false),
        (3000, 8, true),
    ] {
        assert_eq!(is_allowed(sent, offset, &[], 0), [expected; 2], "{offset} at {sent}");
    }
}

#[test]
fn a_refusal_excuses_only_a_log_end_of_its_broker_for_one_lease() {
    let cases: [(&[_], _, _, _); _] = [
        (&[(1, 1500)], 3500, 5, true),
        (&[(1, 1500)], 3501, 5, false),
        (&[(2, 1500)], 2500, 5, false),
        // The broker has itself acknowledged 5.
        (&[(1, 1500)], 2500, 4, false),
        (&[(1, 1500), (1, 2500), (1, 3500)], 3600, 5, false),
        (&[(1, 0), (1, 1900)], 3600, 5, true),
    ];
    for (refusals, sent, offset, expected) in cases {
        assert_eq!(is_allowed(sent, offset, refusals, 0), [expected, false], "{offset} at {sent} after {refusals:?}");
    }
}

#[test]
fn a_lease_that_outlasts_the_session_excuses_reads_for_that_long() {
    for (sent, offset, expected) in [(2800, 5, true), (2801, 5, false), (2100, 4, false)] {
        assert_eq!(is_allowed(sent, offset, &[], 800), [expected; 2], "{offset} at {sent}");
    }
}

#[test]
fn each_offset_has_its_own_history() {
    let start = Instant::now();
    let mut history = OffsetHistory::default();
    for key in keys() {
        history.acknowledge(key, 5, start);
    }
    for key in [OffsetKey::log_end("t", 1), OffsetKey::log_end("u", 0), OffsetKey::committed("h", "t", 0)] {
        history.acknowledge(key.clone(), 1, start);
        history.add_read(OffsetRead { key, broker: 1, sent: start + LEASE, offset: 1 });
    }

    assert_eq!(history.check(&Excuses::default()), []);
    assert_eq!(history.read_counts(), [2, 1]);
    assert_eq!(history.written(), [("t".to_owned(), vec![0, 1]), ("u".to_owned(), vec![0])].into());
    let partitions = TopicPartitions::from([("t".to_owned(), vec![0])]);
    assert_eq!(history.committed(), ["g", "h"].map(|group| (group.to_owned(), partitions.clone())).into());
}
