use Action::{DropLocalCopy, Fetch, GiveUp, RaiseLogStart, Reclassify, Replay, SearchMarker};
use DamageKind::{Doubtful, Files, Lost, Missing, Restored, Stale, Torn, Unanswered};

use super::*;

const START: Offset = Offset(10);
const LACKS: Replies = Replies { unavailable: false, uncommitted: false, log_start: None };
const DOWN: Replies = Replies { unavailable: true, ..LACKS };
const UNCOMMITTED: Replies = Replies { uncommitted: true, ..LACKS };
const COPY: Action = Action::Copy { only_from_leader: false };

/// A follower whose offsets 10 to 19 are damaged.
fn plain(kind: DamageKind) -> Facts {
    Facts {
        damage: Damage { offsets: START..Offset(20), kind },
        log_start: Offset::ZERO,
        is_leader: false,
        has_leader: false,
        is_compacted: false,
        can_delete: true,
        has_size: false,
        is_in_remote_tier: false,
        needs_records: false,
    }
}

fn compacted(kind: DamageKind) -> Facts {
    Facts { is_compacted: true, can_delete: false, ..plain(kind) }
}

fn leader(kind: DamageKind) -> Facts {
    Facts { is_leader: true, ..plain(kind) }
}

fn deleted_to(offset: i64) -> Replies {
    Replies { log_start: Some(Offset(offset)), ..LACKS }
}

fn history(rounds: u32, negative_rounds: u32) -> History {
    History { rounds, negative_rounds, needed_bytes: None }
}

/// The round after a hundred, of which the last ones were negative.
fn round(facts: &Facts, negative_rounds: u32) -> Round {
    Round::new(facts.clone(), history(100, negative_rounds))
}

fn wait(negative_rounds: u32) -> Action {
    Action::Wait(history(101, negative_rounds))
}

/// The fetches of a round that finds nothing, and the action after them. Only the first fetch gets `replies`.
fn search(mut round: Round, mut replies: Replies) -> (Vec<(i64, Accept)>, Action) {
    let mut fetches = Vec::new();
    let mut action = round.begin();
    while let Fetch(from, accept) = action {
        fetches.push((from.0, accept));
        assert!(fetches.len() < 20, "{fetches:?}");
        action = round.on_fetched(from, accept, Found::Nothing, std::mem::take(&mut replies));
    }
    (fetches, action)
}

#[test]
fn the_first_action_follows_from_the_kind_of_damage() {
    for (facts, expected) in [
        (plain(Missing), Fetch(START, Accept::Certain)),
        (plain(Lost), Fetch(START, Accept::Certain)),
        (Facts { log_start: Offset(13), ..plain(Missing) }, Fetch(Offset(13), Accept::Certain)),
        (Facts { has_size: true, ..plain(Missing) }, Fetch(START, Accept::SameSize)),
        (Facts { has_size: true, ..compacted(Missing) }, Fetch(START, Accept::Certain)),
        (plain(Stale), Action::Copy { only_from_leader: true }),
        (leader(Stale), COPY),
        (plain(Files), Action::Install(Install::Indexes)),
        (plain(Restored), Replay),
        (Facts { needs_records: true, ..plain(Restored) }, wait(0)),
    ] {
        assert_eq!(round(&facts, 0).begin(), expected, "{facts:?}");
    }
}

#[test]
fn a_range_is_left_to_tiered_storage_after_the_other_replicas_were_tried() {
    for (kind, rounds, is_dropped) in [(Missing, 4, false), (Missing, 5, true), (Lost, 0, true)] {
        let round = Round::new(Facts { is_in_remote_tier: true, ..plain(kind) }, history(rounds, 0));
        assert_eq!(round.begin() == DropLocalCopy, is_dropped, "{kind:?} after {rounds}");
    }
}

#[test]
fn a_range_is_probed_at_doubling_distances_and_at_its_last_offset() {
    let (fetches, _) = search(round(&Facts { has_size: true, ..plain(Missing) }, 0), LACKS);
    assert_eq!(fetches[1..], [10, 11, 13, 17, 19].map(|offset| (offset, Accept::Certain)));
}

#[test]
fn a_patch_is_installed_only_if_it_was_compacted_alike() {
    for (kind, found, expected) in [
        (Missing, Found::Equivalent, Action::Install(Install::Patch)),
        (Lost, Found::Equivalent, Action::Install(Install::Patch)),
        (Missing, Found::Different, COPY),
        (Doubtful, Found::Different, COPY),
        (Missing, Found::SameGap, COPY),
        (Doubtful, Found::SameGap, Action::ConfirmGap),
        (Unanswered, Found::SameGap, Action::ConfirmGap),
        (Lost, Found::SameGap, wait(0)),
    ] {
        let action = round(&compacted(kind), 0).on_fetched(START, Accept::Certain, found, LACKS);
        assert_eq!(action, expected, "{kind:?}, {found:?}");
    }
}

#[test]
fn records_are_given_up_only_after_consecutive_negative_rounds() {
    let at_head = Facts { log_start: START, ..plain(Missing) };
    for (facts, negative_rounds, replies, expected) in [
        (plain(Missing), 0, LACKS, wait(1)),
        (plain(Missing), 4, LACKS, wait(5)),
        (plain(Missing), 5, LACKS, GiveUp(Loss::Keep)),
        (plain(Missing), 50, DOWN, wait(0)),
        (plain(Missing), 50, UNCOMMITTED, wait(51)),
        (compacted(Missing), 11, LACKS, wait(12)),
        (compacted(Missing), 12, LACKS, SearchMarker),
        (compacted(Missing), 50, DOWN, wait(0)),
        (Facts { can_delete: true, ..compacted(Missing) }, 12, LACKS, GiveUp(Loss::Keep)),
        (plain(Torn), 4, LACKS, wait(5)),
        (plain(Torn), 5, LACKS, GiveUp(Loss::Cut)),
        (plain(Torn), 50, DOWN, wait(0)),
        (plain(Lost), 50, LACKS, wait(0)),
        (compacted(Doubtful), 0, LACKS, Action::ConfirmGap),
        (compacted(Doubtful), 0, DOWN, Reclassify(Some(Unanswered))),
        (compacted(Doubtful), 0, UNCOMMITTED, Reclassify(Some(Unanswered))),
        (compacted(Unanswered), 0, LACKS, Action::ConfirmGap),
        (compacted(Unanswered), 0, UNCOMMITTED, wait(0)),
        // Another replica's log start offset removes no record outside the range.
        (at_head.clone(), 0, deleted_to(15), RaiseLogStart(Offset(15))),
        (at_head, 0, deleted_to(30), RaiseLogStart(Offset(20))),
        (plain(Missing), 0, deleted_to(30), wait(1)),
        (plain(Missing), 50, Replies { unavailable: true, ..deleted_to(30) }, wait(0)),
    ] {
        let (_, action) = search(round(&facts, negative_rounds), replies);
        assert_eq!(action, expected, "{facts:?}, {negative_rounds}, {replies:?}");
    }
    for (kind, may_hold_marker, loss) in
        [(Missing, true, Loss::Keep), (Torn, true, Loss::Cut), (Missing, false, Loss::Gap), (Torn, false, Loss::Gap)]
    {
        assert_eq!(round(&compacted(kind), 12).on_searched(may_hold_marker), GiveUp(loss));
    }
}

#[test]
fn uncertain_batches_are_a_last_resort() {
    for (facts, negative_rounds, replies, expected) in [
        (leader(Torn), 5, UNCOMMITTED, Accept::Uncommitted),
        (leader(Torn), 4, UNCOMMITTED, Accept::Certain),
        (leader(Torn), 5, Replies { unavailable: true, ..UNCOMMITTED }, Accept::Certain),
        (leader(Torn), 5, LACKS, Accept::Committed),
        (plain(Torn), 5, UNCOMMITTED, Accept::Committed),
    ] {
        let (fetches, _) = search(round(&facts, negative_rounds), replies);
        assert_eq!(fetches.last(), Some(&(19, expected)), "{facts:?}, {negative_rounds}, {replies:?}");
    }
}

#[test]
fn a_log_may_keep_deleted_keys_only_if_no_replica_can_be_copied() {
    for (kind, negative_rounds, copied, expected) in [
        (Stale, 0, Ok(()), Action::Install(Install::Copy)),
        (Stale, 9, Err(LACKS), wait(10)),
        (Stale, 10, Err(LACKS), Reclassify(None)),
        (Stale, 50, Err(DOWN), wait(0)),
        (Stale, 50, Err(UNCOMMITTED), wait(0)),
        (Missing, 0, Ok(()), Action::Install(Install::Copy)),
        (Missing, 4, Err(LACKS), wait(5)),
        (Missing, 5, Err(LACKS), Action::Install(Install::Mixture)),
        (Missing, 50, Err(DOWN), wait(0)),
        (Lost, 0, Err(DOWN), Action::Install(Install::Mixture)),
    ] {
        let action = round(&compacted(kind), negative_rounds).on_copied(copied);
        assert_eq!(action, expected, "{kind:?}, {negative_rounds}, {copied:?}");
    }
}

#[test]
fn a_disputed_epoch_is_settled_by_one_copy_or_once_every_replica_has_responded() {
    let round = round(&compacted(DamageKind::Disputed), 0);
    assert_eq!(round.begin(), Action::FetchEpochs);
    for (has_copy, replies, expected) in
        [(true, DOWN, Action::SettleEpoch), (false, LACKS, Action::SettleEpoch), (false, DOWN, wait(0))]
    {
        assert_eq!(round.on_epochs(has_copy, replies), expected, "{has_copy}, {replies:?}");
    }
}

#[test]
fn a_round_without_space_does_not_count_and_the_next_one_asks_for_it_first() {
    let waiting = History { needed_bytes: Some(700), ..history(101, 3) };
    for kind in [Missing, Stale, Lost] {
        assert_eq!(round(&plain(kind), 3).on_no_space(700), Action::Wait(waiting));
        assert_eq!(Round::new(plain(kind), waiting).begin(), Action::Reserve(700));
    }
    assert_eq!(Round::new(Facts { is_in_remote_tier: true, ..plain(Missing) }, waiting).begin(), DropLocalCopy);
    assert_eq!(round(&plain(Files), 3).on_no_space(700), Action::RebuildIndexes(waiting));
    assert_eq!(Round::new(plain(Files), waiting).on_no_space(700), Action::Wait(History { rounds: 102, ..waiting }));
    assert_eq!(round(&compacted(Doubtful), 0).on_no_space(700), Reclassify(Some(Unanswered)));
}

#[test]
fn a_dispute_holds_up_replication_only_for_some_rounds() {
    for (rounds, expected) in [(9, Action::Wait(history(10, 0))), (10, Action::SettleEpoch)] {
        let round = Round::new(Facts { has_leader: true, ..plain(DamageKind::Disputed) }, history(rounds, 0));
        assert_eq!(round.on_epochs(false, DOWN), expected);
    }
}
