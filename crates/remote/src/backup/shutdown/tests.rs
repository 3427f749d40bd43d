use super::*;
use crate::backup::TopicBackup;

const TOPIC: Uuid = Uuid::from_bytes([1; 16]);
const PRODUCER: i64 = 7;

/// The example of the module. Broker 1 has coordinated the group, and broker 2 the transaction, both in epoch 5.
struct Stop {
    backup: Backup,
    snapshots: Vec<Snapshot>,
}

fn end(topic: &str, leader_epoch: i32, offset: i64) -> CommittedEnd {
    CommittedEnd { topic_id: Uuid::from_bytes([topic.as_bytes()[0]; 16]), leader_epoch, offset }
}

fn state(topic: &str, leader_epoch: i32, commits: Option<Commits>) -> LastState {
    LastState { topic: topic.to_owned(), partition: 0, end: end(topic, leader_epoch, 50), commits }
}

fn offsets(all: &[(i64, Option<i64>)]) -> Commits {
    let offsets = all.iter().map(|&(offset, producer_id)| Commit {
        kind: GroupKind::Consumer,
        group: "g".to_owned(),
        topic_id: TOPIC,
        producer_id,
        offsets: [(0, (offset, String::new()))].into(),
    });
    Commits { offsets: offsets.collect(), ..Commits::default() }
}

impl Stop {
    fn new() -> Self {
        let groups = [(GroupKind::Consumer, [("g".to_owned(), [(0, (100, String::new()))].into())].into())].into();
        let topic = TopicBackup { id: TOPIC, is_tiered: true, groups, ..TopicBackup::default() };
        let backup = Backup { topics: [("t".to_owned(), topic)].into(), has_stale_offsets: true, ..Backup::default() };

        let snapshot = |broker: i32, coordinators| Snapshot {
            broker,
            time_ms: 0,
            broker_epochs: [(1, 10), (2, 20), (3, 30)].into(),
            fenced_brokers: BTreeSet::new(),
            metadata_offset: 100 + i64::from(broker),
            coordinators,
            topics: vec![TopicEnds { id: TOPIC, leader_epochs: vec![4], high_watermarks: [(0, broker.into())].into() }],
        };
        let decision = Commits { producer_ids: vec![PRODUCER], ..Commits::default() };
        let snapshots = vec![
            snapshot(1, vec![state("groups", 5, Some(offsets(&[(120, None), (130, Some(PRODUCER))])))]),
            snapshot(2, vec![state("transactions", 5, Some(decision))]),
            snapshot(3, Vec::new()),
        ];

        let mut stop = Self { backup, snapshots };
        stop.read(end("groups", 5, 40));
        stop
    }

    fn read(&mut self, end: CommittedEnd) {
        self.backup.coordinator_reads = Some([("groups".to_owned(), [(0, end)].into())].into());
    }

    /// Makes the backup one that has read all offsets at this time.
    fn renew(&mut self, time_ms: i64) {
        self.backup.time_ms = time_ms;
        self.backup.has_stale_offsets = false;
    }

    /// Broker 3 is dead, and these snapshots show it as fenced.
    fn kill(&mut self, witnesses: std::ops::Range<usize>) {
        self.snapshots.truncate(2);
        for snapshot in &mut self.snapshots[witnesses] {
            snapshot.fenced_brokers.insert(3);
        }
    }

    fn succeed(&mut self, topic: &str, commits: Option<Commits>) {
        self.snapshots[2].coordinators.push(state(topic, 6, commits));
    }
}

#[test]
fn a_snapshot_counts_unless_something_later_is_known_or_possible() {
    type Change = fn(&mut Stop);
    // The group's offset, whether the transaction is committed, and whether offsets may be stale.
    let cases: [(&str, Change, _); _] = [
        ("all have stopped", |_| {}, (130, true, false)),
        ("one has crashed", |it| it.snapshots.truncate(2), (120, false, true)),
        ("one was dead before", |it| it.kill(0..2), (130, true, false)),
        ("one has died in between", |it| it.kill(1..2), (120, false, true)),
        ("one has restarted", |it| _ = it.snapshots[2].broker_epochs.insert(1, 40), (120, false, true)),
        ("a backup has followed", |it| it.backup.metadata_offset = 200, (120, false, true)),
        ("an earlier release wrote it", |it| it.backup.coordinator_reads = None, (100, false, true)),
        ("it has read a later epoch", |it| it.read(end("groups", 6, 0)), (100, true, false)),
        ("it has read later records", |it| it.read(end("groups", 5, 51)), (100, true, false)),
        ("it has read a new topic", |it| it.read(end("new", 0, 0)), (100, true, false)),
        ("its writer's clock is ahead", |it| it.renew(5_000), (130, true, false)),
        ("it has read a disk that was rolled back", |it| it.renew(60_000), (100, false, false)),
        ("the group was reset", |it| it.succeed("groups", Some(offsets(&[(3, None)]))), (3, true, false)),
        ("its successor ended early", |it| it.succeed("groups", None), (120, true, true)),
        ("the next one is open", |it| it.succeed("transactions", Some(Commits::default())), (120, false, false)),
        ("the next one may be open", |it| it.succeed("transactions", None), (120, false, true)),
    ];
    for (case, change, expected) in cases {
        let mut stop = Stop::new();
        change(&mut stop);

        let decisions = stop.backup.add_snapshots(&stop.snapshots);
        let (.., offsets) = stop.backup.topics["t"].group_offsets().next().unwrap();
        let is_committed = decisions.is_committed((TOPIC, 0), PRODUCER, Offset(0)..Offset(3));
        assert_eq!((offsets[&0].0, is_committed, stop.backup.has_stale_offsets), expected, "{case}");
    }
}

#[test]
fn a_decision_is_only_for_the_whole_transaction_that_was_open_at_the_stop() {
    let Stop { mut backup, snapshots } = Stop::new();
    let decisions = backup.add_snapshots(&snapshots);
    assert_eq!(backup.topics["t"].recovery_points[&0].high_watermark, 3);

    for (case, producer_id, open, expected) in [
        ("up to the high watermark", PRODUCER, 2..3, true),
        ("with uncommitted records", PRODUCER, 2..9, true),
        ("a lost upload", PRODUCER, 1..2, false),
        ("after a restart", PRODUCER, 3..9, false),
        ("another producer", 8, 2..3, false),
    ] {
        let open = Offset(open.start)..Offset(open.end);
        assert_eq!(decisions.is_committed((TOPIC, 0), producer_id, open), expected, "{case}");
    }
}
