use super::*;

/// A mirror with the topic `t` of one partition.
struct Mirror {
    progress: Progress,
    view: View,
}

fn end(offset: i64) -> Result<End, ErrorCode> {
    Ok(End { offset, is_in_transaction: false })
}

fn log(high_watermark: i64, last_stable_offset: i64) -> Option<Log> {
    Some(Log { high_watermark, last_stable_offset, is_current: true, is_sealed: false })
}

fn logs(log: Option<Log>) -> Logs {
    [("t".into(), vec![log])].into()
}

impl Mirror {
    fn new(state: State) -> Self {
        Self { progress: Progress::default(), view: [("t".into(), LocalTopic::for_test("t", state, 1))].into() }
    }

    fn topic(&mut self) -> &mut LocalTopic {
        self.view.get_mut("t").unwrap()
    }

    fn read(&mut self, now_ms: i64, ends: &[Result<End, ErrorCode>]) -> Reading {
        self.progress.observe(&self.view, &[("t".into(), ends.to_vec())].into());
        self.progress.reading(now_ms, None)
    }

    fn check(&self, reading: &Reading, log: Option<Log>) -> Result<Option<i64>, Obstacle> {
        self.progress.check(reading, &self.view, &logs(log)).map(|limits| limits["t"][0])
    }

    /// With ten local records. Returns since when the mirror and the topic are complete, and the topic is quiet.
    fn commit(&mut self, reading: &Reading, delays: &Delays) -> [i64; 3] {
        self.progress.committed(reading, &self.view, &logs(log(10, 10)), delays);
        let topic = self.describe();
        [self.progress.complete_as_of_ms(), topic.complete_as_of_ms, topic.quiet_since_ms].map(|ms| ms.unwrap_or(-1))
    }

    fn round(&mut self, now_ms: i64, end: Result<End, ErrorCode>) -> [i64; 3] {
        let reading = self.read(now_ms, &[end]);
        self.commit(&reading, &Delays::default())
    }

    fn describe(&self) -> TopicSync {
        self.progress.describe(&self.view["t"])
    }

    fn has_caught_up(&mut self, log: Option<Log>, seconds: u64) -> bool {
        !self.progress.caught_up(&self.view, &logs(log), Duration::from_secs(seconds)).is_empty()
    }
}

#[test]
fn a_reading_waits_for_the_last_stable_offset_of_every_following_partition() {
    let denied = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
    let uncompared = log(5, 5).map(|log| Log { is_current: false, ..log });
    let cases = [
        (vec![end(5)], log(5, 5), Ok(Some(5))),
        (vec![end(5)], log(9, 7), Ok(Some(7))),
        (vec![end(5)], log(4, 4), Err(Obstacle::Behind("t".into(), 0, 5))),
        (vec![end(5)], log(5, 4), Err(Obstacle::InTransaction("t".into(), 0, 4))),
        (vec![end(0)], None, Err(Obstacle::NotCopied("t".into(), 0))),
        (vec![end(5)], uncompared, Err(Obstacle::NotCopied("t".into(), 0))),
        (vec![end(5), end(0)], log(5, 5), Err(Obstacle::NotCopied("t".into(), 1))),
        (vec![Err(denied)], log(5, 5), Err(Obstacle::UnknownEnd("t".into(), 0, denied))),
    ];
    for (ends, log, expected) in cases {
        let mut mirror = Mirror::new(State::Following);
        let reading = mirror.read(1, &ends);
        assert_eq!(mirror.check(&reading, log), expected);
        assert!(expected.err().is_none_or(|obstacle| obstacle.is_temporary() == ends[0].is_ok()));
    }
}

#[test]
fn a_reading_is_void_after_a_promotion_a_rejoin_a_deletion_or_a_loss_at_the_source() {
    let changes: [fn(&mut Mirror); 5] = [
        |mirror| mirror.topic().state = State::Promoting,
        |mirror| mirror.topic().state = State::Copying,
        |mirror| mirror.topic().id = Uuid::ZERO,
        |mirror| mirror.view.clear(),
        |mirror| drop(mirror.read(2, &[end(4)])),
    ];
    for change in changes {
        let mut mirror = Mirror::new(State::Following);
        let reading = mirror.read(1, &[end(5)]);
        change(&mut mirror);
        assert!(mirror.check(&reading, log(9, 9)).is_err_and(|obstacle| !obstacle.is_temporary()));
    }
}

#[test]
fn a_copying_topic_gets_capped_offsets_and_is_not_complete() {
    let mut mirror = Mirror::new(State::Copying);
    let reading = mirror.read(1, &[end(50)]);
    assert_eq!(mirror.check(&reading, log(10, 10)), Ok(Some(10)));
    assert_eq!(mirror.commit(&reading, &Delays::default()), [-1, -1, -1]);
}

#[test]
fn a_halted_partition_gets_no_offsets_and_holds_back_only_its_topic() {
    let mut mirror = Mirror::new(State::Following);
    assert_eq!(mirror.round(1, end(10)), [1, 1, 1]);
    mirror.topic().halted.insert(0);
    assert_eq!(mirror.round(2, end(10)), [2, 1, -1]);
    let reading = mirror.read(3, &[end(50)]);
    assert_eq!(mirror.check(&reading, log(10, 10)), Ok(None));
}

#[test]
fn a_topic_is_quiet_while_its_ends_stay_and_no_transaction_is_open() {
    let mut mirror = Mirror::new(State::Following);
    assert_eq!(mirror.round(1, end(5)), [1, 1, 1]);
    assert_eq!(mirror.round(2, end(5)), [2, 2, 1]);
    assert!(mirror.describe().growing.is_empty());
    assert_eq!(mirror.round(3, end(6)), [3, 3, 3]);
    assert_eq!(*mirror.describe().growing, [0]);
    assert_eq!(mirror.round(4, Ok(End { offset: 6, is_in_transaction: true })), [4, 4, -1]);
    assert_eq!(*mirror.describe().in_transaction, [0]);
    let overtaken = mirror.read(5, &[end(7)]);
    mirror.read(6, &[end(8)]);
    assert_eq!(mirror.commit(&overtaken, &Delays::default()), [5, 5, -1]);
    mirror.topic().state = State::Copying;
    assert_eq!(mirror.describe(), TopicSync::default());
}

#[test]
fn a_failed_group_or_a_missing_topic_holds_completeness_back() {
    let of_topic = |times: &[Option<i64>]| {
        let mut delays = Delays::default();
        times.iter().for_each(|time| delays.add(&"t".into(), *time, String::new));
        delays
    };
    let cases = [
        (Delays { of_all: Some(String::new()), ..Default::default() }, None, [1, 1, 1]),
        (of_topic(&[None, Some(2)]), None, [1, 1, -1]),
        (of_topic(&[Some(3), Some(2)]), None, [2, 2, -1]),
        (Delays::default(), Some("other".into()), [1, 9, 1]),
    ];
    for (delays, missing, expected) in cases {
        let mut mirror = Mirror::new(State::Following);
        mirror.round(1, end(5));
        let reading = mirror.progress.reading(9, missing);
        assert_eq!(mirror.commit(&reading, &delays), expected);
    }
}

#[test]
fn a_topic_has_caught_up_with_all_records_of_all_partitions() {
    let cases = [
        (vec![end(5)], log(5, 0), true),
        (vec![end(5)], log(4, 4), false),
        (vec![end(0)], Some(Log::default()), false),
        (vec![end(5), end(0)], log(5, 5), false),
        (vec![Err(ErrorCode::LEADER_NOT_AVAILABLE)], log(5, 5), false),
    ];
    for (ends, log, expected) in cases {
        let mut mirror = Mirror::new(State::Copying);
        mirror.read(1, &ends);
        assert_eq!(mirror.has_caught_up(log, 0), expected, "{ends:?}, {log:?}");
    }
}

#[test]
fn readings_wait_for_a_growing_topic_before_it_counts_as_caught_up() {
    let mut mirror = Mirror::new(State::Copying);
    // The time, the source's end and the local one; whether it has caught up, and whether readings wait.
    let steps = [
        (0, 100, 0, false, false),
        (61, 200, 100, false, false),
        (90, 250, 199, false, false),
        (121, 300, 200, false, true),
        (122, 310, 299, false, true),
        (123, 320, 300, true, true),
    ];
    for (seconds, source, local, has_caught_up, is_awaited) in steps {
        let reading = mirror.read(1, &[end(source)]);
        assert_eq!(mirror.has_caught_up(log(local, local), seconds), has_caught_up, "{seconds}");
        assert_eq!(mirror.check(&reading, log(local, local)).is_err(), is_awaited, "{seconds}");
    }
}
