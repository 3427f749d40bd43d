use super::*;

const LOG: HostedLog = HostedLog { end_offset: Offset(50), elected_at: None, awaits_remote_check: false };
const IN_SYNC: Review<'static> = Review {
    has_leader: true,
    was_last_leader: false,
    is_in_isr: true,
    is_in_elr: false,
    log: Some(LOG),
    offline: &[],
};
const FENCED: OfflinePeer =
    OfflinePeer { id: BrokerId(3), broker_epoch: BrokerEpoch(7), has_failed_directory: false, is_in_isr: false };

fn none() -> Marks {
    Marks::default()
}

fn doubtful() -> Marks {
    Marks { is_doubtful: true, ..none() }
}

fn incomplete(high_watermark: i64) -> Marks {
    Marks { incomplete: Some(Offset(high_watermark)), ..doubtful() }
}

fn departed(broker_epoch: i64, end_offset: i64) -> Marks {
    let departure = Departure { broker_epoch: BrokerEpoch(broker_epoch), end_offset: Offset(end_offset) };
    Marks { departures: [(FENCED.id, departure)].into(), ..none() }
}

#[test]
fn unknown_marks_leave_a_replica_doubtful() {
    let mut marks = none();
    assert!(!marks.is_doubtful());
    marks.on_unknown();
    assert!(marks.is_doubtful());
    assert_eq!([marks.incomplete(), incomplete(4).incomplete()], [None, Some(Offset(4))]);
}

#[test]
fn a_missing_log_is_incomplete_only_if_it_had_records_and_can_be_nowhere_else() {
    let gone = MissingLog { was_in_sync: true, may_be_offline: false, high_watermark: Offset(40) };
    for (mut marks, log, expected) in [
        (none(), gone, incomplete(40)),
        (incomplete(30), gone, incomplete(40)),
        (incomplete(60), gone, incomplete(60)),
        (none(), MissingLog { was_in_sync: false, ..gone }, doubtful()),
        (none(), MissingLog { may_be_offline: true, ..gone }, doubtful()),
    ] {
        marks.on_missing(log);
        assert_eq!(marks, expected, "{log:?}");
    }
}

#[test]
fn opening_a_log_adds_marks_and_removes_none() {
    let end = Offset(50);
    let whole =
        OpenedLog { end_offset: end, recovery_point: end, high_watermark: end, is_torn: false, has_kept_writes: true };
    for (mut marks, log, expected) in [
        (none(), whole, none()),
        (none(), OpenedLog { end_offset: end + 1, ..whole }, none()),
        (none(), OpenedLog { is_torn: true, ..whole }, doubtful()),
        (none(), OpenedLog { has_kept_writes: false, ..whole }, doubtful()),
        (none(), OpenedLog { recovery_point: end + 1, ..whole }, incomplete(50)),
        (none(), OpenedLog { high_watermark: end + 1, ..whole }, incomplete(51)),
        (incomplete(60), OpenedLog { high_watermark: end + 1, ..whole }, incomplete(60)),
        (incomplete(60), whole, incomplete(60)),
    ] {
        marks.on_opened(log);
        assert_eq!(marks, expected, "{log:?}");
    }
}

#[test]
fn only_the_isr_of_a_leader_clears_the_marks() {
    let with = |log| Review { log: Some(log), ..IN_SYNC };
    let leading = with(HostedLog { elected_at: Some(Offset(40)), ..LOG });
    for (mut marks, review, expected, completion) in [
        (doubtful(), IN_SYNC, none(), None),
        (incomplete(50), IN_SYNC, none(), Some(Completion::Fetched)),
        (incomplete(51), IN_SYNC, none(), Some(Completion::Lost(Offset(50)..Offset(51)))),
        (incomplete(40), leading, none(), Some(Completion::Elected)),
        (incomplete(45), leading, none(), Some(Completion::Lost(Offset(40)..Offset(45)))),
        (incomplete(50), Review { is_in_isr: false, is_in_elr: true, ..IN_SYNC }, incomplete(50), None),
        (incomplete(50), Review { has_leader: false, ..IN_SYNC }, incomplete(50), None),
        (incomplete(50), with(HostedLog { awaits_remote_check: true, ..LOG }), incomplete(50), None),
        (none(), Review { log: None, ..IN_SYNC }, doubtful(), None),
        (doubtful(), Review { log: None, ..IN_SYNC }, doubtful(), None),
    ] {
        assert_eq!(marks.on_review(&review), completion, "{review:?}");
        assert_eq!(marks, expected, "{review:?}");
    }
}

#[test]
fn a_departure_lasts_while_the_other_replica_cannot_have_fetched() {
    let lagging = Review { is_in_isr: false, ..IN_SYNC };
    let leaderless = Review { has_leader: false, ..lagging };
    let restarted = OfflinePeer { broker_epoch: BrokerEpoch(8), ..FENCED };
    for (mut marks, review, peer, expected) in [
        (none(), IN_SYNC, Some(FENCED), departed(7, 50)),
        (none(), IN_SYNC, Some(OfflinePeer { is_in_isr: true, ..FENCED }), none()),
        (none(), lagging, Some(FENCED), none()),
        (departed(7, 20), IN_SYNC, Some(FENCED), departed(7, 20)),
        (departed(7, 60), IN_SYNC, Some(FENCED), departed(7, 50)),
        (departed(7, 20), IN_SYNC, Some(restarted), departed(8, 50)),
        (departed(7, 20), lagging, Some(restarted), none()),
        (departed(7, 20), lagging, Some(OfflinePeer { has_failed_directory: true, ..restarted }), departed(7, 20)),
        (departed(7, 20), lagging, Some(OfflinePeer { id: BrokerId(2), ..FENCED }), none()),
        (departed(7, 20), leaderless, None, none()),
        (departed(7, 20), Review { was_last_leader: true, ..leaderless }, None, departed(7, 20)),
        (departed(7, 20), Review { was_last_leader: true, ..lagging }, None, none()),
    ] {
        let review = Review { offline: peer.as_slice(), ..review };
        marks.on_review(&review);
        assert_eq!(marks, expected, "{review:?}");
    }
}

#[test]
fn a_log_covers_the_replicas_that_departed_at_or_before_its_end() {
    let covered = |end| Vec::from_iter(departed(7, 20).covered(Offset(end)));
    assert_eq!([19, 20, 21].map(covered), [vec![], vec![FENCED.id], vec![FENCED.id]]);
}

#[test]
fn a_leaderless_log_is_reported_unless_it_is_eligible_and_complete() {
    let out = Review { has_leader: false, is_in_isr: false, ..IN_SYNC };
    for (marks, review, expected) in [
        (none(), out, true),
        (doubtful(), Review { is_in_isr: true, ..out }, false),
        (doubtful(), Review { is_in_elr: true, ..out }, false),
        (incomplete(1), Review { is_in_isr: true, ..out }, true),
        (incomplete(1), Review { has_leader: true, ..out }, false),
    ] {
        assert_eq!(marks.needs_report(&review), expected, "{marks:?} {review:?}");
    }
}
