use milena_records::{BatchBuilder, Compression, Decompressor, EndTransaction};
use milena_replica::testing::partitions::{EPOCH, follower_fetch, led_by, partition_of, settings};

use super::*;
use crate::status::Duty;

const COMPACTED: [(&str, &str); 2] = [("cleanup.policy", "compact"), ("delete.retention.ms", "100")];
const OWN_RETENTION: [(&str, &str); 1] = [(milena_config::mirror::KEEPS_HISTORY_KEY, "true")];

struct Fixture {
    copier: Copier,
    round: Round,
    has_controller: bool,
    /// The stored ones.
    checkpoints: Vec<String>,
}

impl Fixture {
    fn new(configs: &[(&'static str, &'static str)]) -> Self {
        let partition = partition_of("t", 1, 0);
        partition.set_settings(settings(
            &[configs, &[("milena.mirror", "following mirror=m foreign=0..3 cluster=c")]].concat(),
        ));
        let assignment = Assignment {
            partition,
            epoch: LeaderEpoch(EPOCH),
            duty: Duty::Copy,
            source_id: None,
            is_first_copy: false,
            totals: Arc::default(),
            progress: Default::default(),
            is_revoked: false.into(),
        };
        let round = Round { now_ms: 0, confirmed_ms: None };
        let mut fixture =
            Self { copier: Copier::new(Arc::new(assignment)), round, has_controller: true, checkpoints: Vec::new() };
        fixture.reconnect();
        fixture
    }

    /// Returns the next fetch offset.
    fn reconnect(&mut self) -> i64 {
        self.copier.leave(self.round.confirmed_ms);
        self.copier.begin(&Env::real()).unwrap();
        self.copier.position().offset.0
    }

    /// Returns the next fetch offset.
    fn receive(&mut self, source: Range<i64>, batches: &[Vec<u8>]) -> Result<i64, Failure> {
        let end = Offset(source.end);
        let reading =
            Reading { start: Offset(source.start), last_stable: end, end, written_ms: -1, at_ms: self.round.now_ms };
        let mut records = batches.concat();
        if let Some(accepted) = self.copier.receive(&reading, &mut records, &self.round)? {
            if let Some(checkpoint) = accepted.checkpoint.clone().filter(|_| self.has_controller) {
                self.checkpoints.push(checkpoint.to_string());
                self.copier.assignment.progress.lock().checkpoint = Some(checkpoint);
            }
            self.copier.apply(accepted, &reading, &records, &self.round)?;
        }
        self.copier.settle().map(|()| self.copier.position().offset.0)
    }

    fn out_of_range(&mut self, source: Range<i64>) -> Result<i64, Failure> {
        self.copier.out_of_range(Offset(source.start)..Offset(source.end), &self.round)?;
        self.copier.settle().map(|()| self.copier.position().offset.0)
    }

    fn range(&self) -> Range<i64> {
        let partition = &self.copier.assignment.partition;
        partition.log_start_offset().0..partition.log_end_offset().0
    }

    fn bytes(&self) -> Vec<u8> {
        tail::read(&self.copier.assignment.partition, Offset(self.range().start)..Offset(self.range().end)).unwrap()
    }

    fn records(&self) -> String {
        let mut records = Vec::new();
        for batch in milena_records::batches(&self.bytes()).map(Result::unwrap).filter(|it| !it.is_control()) {
            for record in batch.records(&mut Decompressor::new(1 << 20)).unwrap().map(Result::unwrap) {
                records.push(format!("{}{}", record.offset(&batch), char::from(record.value.unwrap()[0])));
            }
        }
        records.join(" ")
    }

    fn skipped(&self) -> u64 {
        self.copier.assignment.totals.skipped_offsets.get()
    }
}

/// A record for each letter. A space is an offset without one.
fn builder(base: i64, values: &str) -> BatchBuilder {
    let mut builder = BatchBuilder::new().base_offset(base).leader_epoch(1).compression(Compression::Lz4, 9);
    for (delta, value) in (0..).zip(values.bytes()).filter(|(_, value)| *value != b' ') {
        builder.push_at(delta, 7, Some(b"key"), Some(&[value]), &[]);
    }
    builder.set_last_offset_delta(values.len() as i32 - 1);
    builder
}

fn batch(base: i64, values: &str) -> Vec<u8> {
    builder(base, values).build().unwrap()
}

fn transactional(base: i64, values: &str) -> Vec<u8> {
    builder(base, values).producer(5, 0, 0).transactional(true).build().unwrap()
}

fn marker(offset: i64, committed: bool, timestamp: i64) -> Vec<u8> {
    EndTransaction { committed, coordinator_epoch: 0 }.marker(5, 0, timestamp).base_offset(offset).build().unwrap()
}

#[track_caller]
fn halt(result: Result<i64, Failure>) -> Halt {
    let Err(Failure::Halt(halt)) = result else { panic!("no halt: {result:?}") };
    halt
}

#[test]
fn batches_change_only_in_their_epoch_and_a_partial_one_is_left() {
    let mut copy = Fixture::new(&[]);
    assert_eq!(copy.copier.assignment.lag(), None);
    assert_eq!(copy.receive(0..3, &[batch(0, "ab"), batch(2, "c")[..30].to_vec()]).unwrap(), 2);
    assert_eq!(copy.bytes(), builder(0, "ab").leader_epoch(EPOCH).build().unwrap());
    assert_eq!(copy.copier.assignment.lag(), Some(1));
    copy.reconnect();
    assert_eq!(copy.copier.assignment.lag(), None);
}

#[test]
fn gaps_are_filled_and_count_as_skipped_without_compaction() {
    for (configs, skipped) in [(&[][..], 5), (&COMPACTED, 0)] {
        let mut copy = Fixture::new(configs);
        assert_eq!(copy.receive(0..9, &[batch(2, "a b"), batch(8, "c")]).unwrap(), 9);
        assert_eq!((&*copy.records(), copy.skipped()), ("2a 4b 8c", skipped));
        let far = 10 + MAX_GAP;
        assert_eq!(halt(copy.receive(0..far + 1, &[batch(far, "d")])), Halt::Gap(Offset(far)));
    }
}

#[test]
fn nothing_is_stored_from_a_damaged_batch_on() {
    let mut flipped = batch(1, "b");
    *flipped.last_mut().unwrap() ^= 1;
    for bad in [vec![flipped], vec![batch(5, "b"), batch(2, "c")], vec![batch(90, "b")], vec![batch(-4, "b")]] {
        let mut copy = Fixture::new(&[]);
        assert_eq!(copy.receive(0..9, &[batch(0, "a"), bad.concat()]).unwrap(), 1);
        assert!(matches!(copy.receive(0..9, &bad), Err(Failure::Malformed(_))));
        assert_eq!(copy.range(), 0..1);
    }
}

#[test]
fn a_gap_before_the_last_batch_of_a_response_is_fetched_again() {
    let mut copy = Fixture::new(&[]);
    assert_eq!(copy.receive(0..9, &[batch(0, "a"), batch(5, "b")]).unwrap(), 1);
    assert_eq!(copy.receive(0..9, &[batch(5, "b")]).unwrap(), 6);
}

#[test]
fn other_batch_boundaries_are_compared_by_record_and_trimmed() {
    let mut copy = Fixture::new(&[]);
    copy.receive(0..4, &[batch(0, "a"), batch(1, "bcd")]).unwrap();
    assert_eq!(copy.reconnect(), 1);
    assert_eq!(copy.receive(0..7, &[batch(0, "ab")]).unwrap(), 2);
    assert_eq!(copy.receive(0..7, &[builder(2, "cd e ").producer(5, 0, 10).build().unwrap()]).unwrap(), 7);
    assert_eq!(copy.records(), "0a 1b 2c 3d 5e");
    let bytes = copy.bytes();
    let trimmed = milena_records::batches(&bytes).last().unwrap().unwrap();
    assert_eq!((trimmed.base_offset(), trimmed.base_sequence(), trimmed.last_sequence()), (4, 12, 14));
    assert_eq!(copy.receive(0..9, &[batch(5, "e   ")]).unwrap(), 9);
}

#[test]
fn a_different_tail_halts_and_keeps_the_log() {
    for (source, diverged) in [
        ([transactional(1, "bc"), marker(3, true, 99)], None),
        ([transactional(1, "bX"), marker(3, true, 1)], Some(2)),
        ([transactional(1, "bc"), marker(3, false, 1)], Some(3)),
        ([transactional(1, "bc"), batch(3, "X")], Some(3)),
    ] {
        let mut copy = Fixture::new(&[]);
        copy.receive(0..4, &[batch(0, "a"), transactional(1, "bc"), marker(3, true, 1)]).unwrap();
        assert_eq!(copy.reconnect(), 1);
        let result = copy.receive(1..5, &[source.concat(), batch(4, "d")]);
        assert_eq!(copy.copier.assignment.pending_start(), diverged.is_none().then_some(Offset(1)));
        match diverged {
            Some(offset) => assert_eq!((halt(result), copy.range()), (Halt::Diverged(Offset(offset)), 0..4)),
            None => assert_eq!((result.unwrap(), copy.range()), (5, 0..5)),
        }
    }
}

#[test]
fn a_low_high_watermark_halts_only_if_the_sources_log_is_short() {
    let mut copy = Fixture::new(&[]);
    copy.receive(0..3, &[batch(0, "a"), batch(1, "bc")]).unwrap();
    copy.reconnect();
    assert_eq!(copy.receive(0..1, &[]).unwrap(), 3);
    assert!(matches!(copy.receive(0..4, &[batch(3, "X")]), Err(Failure::Behind)), "it was not compared");
    assert_eq!(halt(copy.out_of_range(0..1)), Halt::Ahead { source_end: Offset(1), log_end: Offset(3) });
    assert_eq!(copy.records(), "0a 1b 2c");
}

#[test]
fn an_empty_log_starts_where_the_source_does_also_inside_a_batch() {
    const START: i64 = 5_000_000_000;
    let mut copy = Fixture::new(&OWN_RETENTION);
    assert_eq!(copy.out_of_range(START..START + 1).unwrap(), START);
    copy.receive(START..START + 1, &[batch(START - 1, "ab")]).unwrap();
    assert_eq!((copy.range(), &*copy.records(), copy.skipped()), (START..START + 1, "5000000000b", 0));
}

#[test]
fn the_sources_retention_takes_the_old_records_unless_the_mirror_has_its_own() {
    for (configs, records) in [(&[][..], "7c"), (&OWN_RETENTION, "0a 1b 7c")] {
        let mut copy = Fixture::new(configs);
        copy.receive(0..2, &[batch(0, "ab")]).unwrap();
        copy.out_of_range(7..8).unwrap();
        copy.receive(7..8, &[batch(6, "Xc")]).unwrap();
        assert_eq!((&*copy.records(), copy.skipped()), (records, 5));
    }
}

#[test]
fn a_kept_transaction_whose_marker_may_be_deleted_halts() {
    let mut copy = Fixture::new(&OWN_RETENTION);
    copy.receive(0..5, &[transactional(0, "a")]).unwrap();
    assert_eq!(halt(copy.out_of_range(3..5)), Halt::MissingMarker(Offset(0)));
}

#[test]
fn a_missing_marker_halts_when_a_later_response_lacks_it_too() {
    for has_marker in [true, false] {
        let mut copy = Fixture::new(&[]);
        copy.receive(0..2, &[transactional(0, "a")]).unwrap();
        assert!(matches!(copy.receive(0..3, &[batch(1, "b")]), Err(Failure::Unconfirmed(_))));
        copy.reconnect();
        let result = copy.receive(0..3, &[batch(1, "b"), if has_marker { marker(2, true, 1) } else { batch(2, "c") }]);
        match has_marker {
            true => assert_eq!(result.unwrap(), 3),
            false => assert_eq!(halt(result), Halt::MissingMarker(Offset(0))),
        }
    }
}

#[test]
fn a_compacted_gap_halts_only_a_copy_that_was_behind_for_long() {
    for (first_end, confirmed_ms, next, halts) in [
        (1, None, batch(1, "bcd"), false),
        (1, None, batch(3, "d"), true),
        (1, None, batch(1, "b d"), true),
        (1, Some(950), batch(3, "d"), false),
        (2, Some(950), batch(3, "d"), true),
    ] {
        let mut copy = Fixture::new(&COMPACTED);
        copy.receive(0..first_end, &[batch(0, "a")]).unwrap();
        copy.round = Round { now_ms: 1000, confirmed_ms };
        let result = copy.receive(0..4, &[next]);
        match halts {
            true => assert_eq!((halt(result), copy.range()), (Halt::MissingTombstone(Offset(1)), 0..1)),
            false => assert_eq!(result.unwrap(), 4),
        }
    }
}

#[test]
fn a_gap_is_checked_against_the_stricter_of_the_two_compactions() {
    const LENIENT: [(&str, &str); 2] = [("cleanup.policy", "compact"), ("delete.retention.ms", "5000")];
    for (own, is_compacted, retention_ms, halts) in [
        (&[][..], Some(true), Some(100), true),
        (&[], Some(true), Some(5000), false),
        (&[], Some(false), Some(100), false),
        (&[], None, Some(100), false),
        (&LENIENT, None, Some(100), true),
        (&LENIENT, Some(true), None, false),
        (&COMPACTED, Some(true), Some(5000), true),
        (&COMPACTED, Some(false), None, true),
    ] {
        let mut copy = Fixture::new(own);
        copy.receive(0..1, &[batch(0, "a")]).unwrap();
        copy.round.now_ms = 1000;
        copy.copier.on_compaction(is_compacted, retention_ms);

        let result = copy.receive(0..4, &[batch(3, "d")]);
        match halts {
            true => assert_eq!(halt(result), Halt::MissingTombstone(Offset(1))),
            false => assert_eq!(result.unwrap(), 4),
        }
    }
}

#[test]
fn the_next_fetch_waits_for_the_followers() {
    let mut copy = Fixture::new(&[]);
    let partition = Arc::clone(&copy.copier.assignment.partition);
    partition.apply_leadership(&led_by(1, EPOCH, &[1, 2])).unwrap();
    assert!(matches!(copy.receive(0..2, &[batch(0, "ab")]), Err(Failure::Uncommitted)));
    follower_fetch(&partition, 2, 2, 0);
    copy.copier.check_ready().unwrap();
}

#[test]
fn a_log_start_inside_an_open_transaction_is_no_missing_marker() {
    let mut copy = Fixture::new(&[]);
    copy.receive(0..3, &[transactional(0, "ab")]).unwrap();
    copy.reconnect();
    assert_eq!(copy.receive(2..2, &[transactional(0, "ab")]).unwrap(), 2);
}

#[test]
fn one_append_fills_about_one_widest_gap() {
    let far_apart = [1, 2, 3].map(|n| batch(n * MAX_GAP, "a")).concat();
    let partition = &Fixture::new(&[]).copier.assignment.partition;
    assert_eq!(batches::rewritten(partition, &far_apart, Offset::ZERO, LeaderEpoch(EPOCH)).unwrap().1, MAX_GAP);
}

#[test]
fn a_fetch_only_notes_the_sources_log_start() {
    let mut copy = Fixture::new(&[]);
    copy.receive(0..2, &[batch(0, "ab")]).unwrap();
    copy.receive(2..2, &[]).unwrap();
    assert_eq!(copy.range(), 0..2);
    assert_eq!(copy.copier.assignment.pending_start(), Some(Offset(2)));
}

#[test]
fn messages_of_format_0_become_batches_and_compare_equal() {
    const CRC: u32 = 0x5869_7619;
    let message = |offset: i64, crc: u32| {
        [&offset.to_be_bytes()[..], &[0, 0, 0, 15], &crc.to_be_bytes(), b"\0\0\xff\xff\xff\xff\0\0\0\x01m"].concat()
    };
    let mut copy = Fixture::new(&[]);
    assert_eq!(copy.receive(0..4, &[message(0, CRC), message(1, CRC), message(2, 0)]).unwrap(), 2);
    assert!(matches!(copy.receive(0..4, &[message(2, 0)]), Err(Failure::Malformed(_))));
    assert_eq!(copy.receive(0..4, &[message(2, CRC)[..20].to_vec()]).unwrap(), 2);
    assert_eq!(copy.reconnect(), 1);
    assert_eq!(copy.receive(0..4, &[message(1, CRC), message(2, CRC), batch(3, "b")]).unwrap(), 4);
    assert_eq!(copy.records(), "0m 1m 2m 3b");
}

#[test]
fn the_offsets_below_the_log_start_are_missing_while_they_are_within_retention() {
    for (config, lookup, first_retained, missing) in [
        (("retention.ms", "-1"), None, None, 3),
        (("cleanup.policy", "compact"), None, None, 3),
        (("retention.bytes", "1000000"), Some(0), Some(0), 3),
        (("retention.bytes", "1"), None, None, 0),
        (("retention.ms", "400"), Some(600), Some(1), 2),
        (("retention.ms", "400"), Some(600), Some(3), 0),
        (("retention.ms", "400"), Some(600), None, 0),
        (OWN_RETENTION[0], None, None, 0),
    ] {
        let mut copy = Fixture::new(&[config]);
        copy.receive(0..4, &[batch(0, "abcd")]).unwrap();
        let assignment = Arc::clone(&copy.copier.assignment);
        assert_eq!(assignment.missing_offsets(), Some(0));

        assignment.partition.mirror().follow_source_start(Offset(3), assignment.epoch);
        assert_eq!(copy.copier.retention_lookup(1000), lookup, "{config:?}");
        if let Some(timestamp) = lookup {
            assert_eq!(assignment.missing_offsets(), Some(3));
            copy.copier.on_retained(timestamp, Ok(first_retained.map(Offset)), 1000);
        }
        assert_eq!(assignment.missing_offsets(), Some(missing), "{config:?}");
    }
}

#[test]
fn a_checkpoint_precedes_the_first_records_of_each_epoch_and_no_others() {
    let in_epoch = |epoch, base, values| builder(base, values).leader_epoch(epoch).build().unwrap();
    let mut copy = Fixture::new(&[]);
    copy.copier.route.epoch = Some(LeaderEpoch(2));
    copy.receive(0..9, &[in_epoch(1, 0, "ab")]).unwrap();
    copy.receive(0..9, &[in_epoch(1, 2, "c")]).unwrap();

    copy.has_controller = false;
    assert!(matches!(copy.receive(0..9, &[in_epoch(1, 3, "d"), in_epoch(2, 4, "e")]), Err(Failure::Unstored)));
    assert_eq!(copy.range(), 0..3);

    copy.has_controller = true;
    copy.receive(0..9, &[in_epoch(1, 3, "d"), in_epoch(2, 4, "e")]).unwrap();
    assert_eq!(
        Vec::from_iter(copy.checkpoints.iter().map(|it| it.split_once("source=").unwrap().1)),
        ["1:0", "1:0,2:4"]
    );
}

#[test]
fn the_checkpoint_of_a_leader_that_has_not_written_the_last_record_is_ignored() {
    for (leader, expected) in [(EPOCH, Some(LeaderEpoch(1))), (EPOCH - 1, None)] {
        let mut copy = Fixture::new(&[]);
        copy.receive(0..1, &[batch(0, "a")]).unwrap();
        copy.copier.assignment.progress.lock().checkpoint =
            Checkpoint::parse(&format!("leader={leader} end=0 source=1:0"));
        copy.copier.route.epoch = Some(LeaderEpoch(2));
        copy.reconnect();
        assert_eq!(copy.copier.doubted_epoch(), expected);
    }
}

#[test]
fn a_leader_with_a_shorter_log_does_not_take_over_the_time_of_the_checkpoint() {
    for (end, is_taken) in [(1, true), (2, false)] {
        let mut copy = Fixture::new(&COMPACTED);
        copy.receive(0..1, &[batch(0, "a")]).unwrap();
        let checkpoint = Checkpoint::parse(&format!("leader={EPOCH} end={end} complete=5000 source="));
        *copy.copier.assignment.progress.lock() = crate::status::Progress { checkpoint, ..Default::default() };
        copy.reconnect();
        assert_eq!(copy.copier.assignment.progress.lock().complete_ms == Some(5000), is_taken);
    }
}
