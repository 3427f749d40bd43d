//! The engine's rules, on a model of a cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_client::TopicPartition;
use milena_client::admin::{BrokerDescription, LogDir, PartitionDescription, Reassignment, ReplicaInfo};
use tokio::time::Instant;

use super::engine::Engine;
use super::observation::{Overview, Reassignments, Survey};
use super::{Event, Options};
use crate::fixtures;
use crate::rebalance::MAX_MOVING;
use crate::recovery::{Reports, SickBroker};
use crate::space::DirectorySpace;

/// In seconds.
const AFTER: u64 = 60;
/// Of each replica, on volumes of a million bytes.
const SIZE: i64 = 100;
const NOTHING: [&str; 0] = [];

type Change = fn(&mut World);

/// A cluster with the topic `t`. Moves complete only on request.
struct World {
    engine: Engine,
    now: Instant,
    brokers: BTreeMap<i32, BrokerDescription>,
    dirs: BTreeMap<i32, LogDir>,
    /// By partition, without the running moves.
    replicas: Vec<Vec<i32>>,
    moving: Reassignments,
    /// The size of each replica that is being added.
    copied: i64,
    reports: Reports,
    min_isr: usize,
    surveys: usize,
    is_throttled: bool,
    /// Those of the events that are no obstacles.
    other_lines: Vec<String>,
}

fn name(index: usize) -> TopicPartition {
    TopicPartition::new("t", index as i32)
}

impl World {
    /// `racks` has a letter for each broker, or `-` for none.
    fn new(racks: &str, replicas: &[&[i32]]) -> Self {
        let mut world = Self {
            engine: Engine::default(),
            now: Instant::now(),
            brokers: BTreeMap::new(),
            dirs: BTreeMap::new(),
            replicas: replicas.iter().map(|ids| ids.to_vec()).collect(),
            moving: Reassignments::new(),
            copied: 0,
            reports: Reports::default(),
            min_isr: 1,
            surveys: 0,
            is_throttled: false,
            other_lines: Vec::new(),
        };
        for (id, rack) in (1..).zip(racks.chars()) {
            world.join(id, rack);
        }

        world.restart(Options::default());
        assert_eq!(world.run(0), NOTHING);
        world
    }

    fn restart(&mut self, options: Options) {
        self.engine = Engine::new(options, Some(Duration::from_secs(AFTER)), MAX_MOVING);
    }

    fn join(&mut self, id: i32, rack: char) {
        let rack = (rack != '-').then(|| rack.to_string());
        self.brokers.insert(id, BrokerDescription { id, host: String::new(), port: 0, rack, fenced: false });
        let bytes = Some(1_000_000);
        let dir = LogDir {
            path: String::new(),
            error: None,
            total_bytes: bytes,
            usable_bytes: bytes,
            cordoned: false,
            replicas: Vec::new(),
        };
        self.dirs.insert(id, dir);
    }

    fn fence(&mut self, id: i32, fenced: bool) {
        self.brokers.get_mut(&id).unwrap().fenced = fenced;
    }

    fn dir(&mut self, id: i32) -> &mut LogDir {
        self.dirs.get_mut(&id).unwrap()
    }

    fn lose(&mut self, id: i32) -> Vec<String> {
        self.fence(id, true);
        self.run(AFTER)
    }

    fn reassign(&mut self, index: usize, new: &[i32]) {
        let old = &self.replicas[index];
        let adding = new.iter().copied().filter(|id| !old.contains(id)).collect();
        let removing = Vec::from_iter(old.iter().copied().filter(|id| !new.contains(id)));
        let replicas = [new, &removing].concat();
        self.moving.insert(
            name(index),
            Reassignment { topic: "t".into(), partition: index as i32, replicas, adding, removing },
        );
    }

    fn complete(&mut self) {
        for (name, mut moving) in std::mem::take(&mut self.moving) {
            moving.replicas.retain(|id| !moving.removing.contains(id));
            self.replicas[name.partition as usize] = moving.replicas;
        }
    }

    fn survey(&self) -> Survey {
        let is_active = |id: &i32| self.brokers.get(id).is_some_and(|it| !it.fenced);
        let mut survey = Survey::new(&[], self.moving.clone());
        survey.throttled.extend(self.moving.keys().filter(|_| self.is_throttled).cloned());
        survey.reports = self.reports.clone();
        survey.min_isrs.insert("t".into(), self.min_isr);
        survey
            .log_dirs
            .extend(self.dirs.iter().filter(|(id, _)| is_active(id)).map(|(id, dir)| (*id, vec![dir.clone()])));

        for (index, old) in self.replicas.iter().enumerate() {
            let replicas = self.moving.get(&name(index)).map_or(old, |it| &it.replicas).clone();
            for (id, dirs) in survey.log_dirs.iter_mut().filter(|(id, _)| replicas.contains(id)) {
                let size = if old.contains(id) { SIZE } else { self.copied };
                dirs[0].replicas.push((name(index), ReplicaInfo { size, offset_lag: 0, is_future: false }));
            }

            let in_sync = Vec::from_iter(old.iter().copied().filter(is_active));
            let described = fixtures::topic("t", in_sync.first().copied(), &in_sync).partitions.remove(0);
            survey.partitions.insert(name(index), PartitionDescription { replicas, ..described });
        }
        survey
    }

    fn has_line(&self, text: &str) -> bool {
        self.other_lines.iter().any(|line| line.contains(text))
    }

    /// Runs a round now and after each of these seconds. Returns the steps and the obstacles.
    fn run(&mut self, seconds: u64) -> Vec<String> {
        let mut lines = self.round();
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            lines.extend(self.round());
        }
        lines
    }

    fn round(&mut self) -> Vec<String> {
        let brokers = self.brokers.values().cloned().collect();
        let overview = Overview { brokers, lists_fenced: true, moving: self.moving.clone() };
        if !self.engine.on_overview(&overview, false, self.now) {
            return Vec::new();
        }

        self.surveys += 1;
        let mut survey = self.survey();
        if !self.engine.on_partitions(&survey, self.now) {
            survey.log_dirs.clear();
        }
        let steps = self.engine.decide(&survey, self.now);

        let mut lines = Vec::new();
        for name in steps.cancel {
            self.moving.remove(&name).unwrap();
            lines.push(format!("cancel {name}"));
        }
        for planned in steps.start {
            assert_eq!(planned.new.len(), planned.old.len(), "{planned:?}");
            lines.push(format!("{} to {:?}", planned.name, planned.new));
            self.reassign(planned.name.partition as usize, &planned.new);
            self.engine.on_start(planned, self.now);
        }
        for event in self.engine.events.drain(..) {
            if let Event::Blocked(names, obstacle) = event {
                lines.extend(names.iter().map(|name| format!("{name}: {}", obstacle.kind())));
            } else if let Event::Unfit(id, _) = event {
                lines.push(format!("broker {id}: unfit"));
            } else {
                self.other_lines.push(event.to_string());
            }
        }
        lines
    }
}

#[test]
fn a_broker_is_lost_only_after_uninterrupted_observations() {
    let interruptions: [Change; _] = [
        |world| world.restart(Options::default()),
        |world| world.engine.on_interruption(),
        |world| {
            world.fence(3, false);
            world.run(0);
            world.fence(3, true);
        },
        |world| {
            world.brokers.remove(&3);
            world.restart(Options::default());
        },
    ];
    for interrupt in interruptions {
        let mut world = World::new("----", &[&[3, 1, 2]]);
        world.fence(3, true);
        assert_eq!(world.run(AFTER - 1), NOTHING);

        interrupt(&mut world);
        assert_eq!(world.run(AFTER - 1), NOTHING);
        assert_eq!(world.run(1), ["t-0 to [1, 2, 4]"]);
    }
}

#[test]
fn a_single_run_takes_only_the_brokers_that_are_down_at_its_start() {
    let mut world = World::new("-----", &[&[1, 2, 3], &[3]]);
    world.engine = Engine::new(Options { max_lost: 2, ..Options::default() }, None, MAX_MOVING);
    world.fence(3, true);
    assert_eq!(world.run(0), ["t-0 to [1, 2, 4]", "t-1: offline"]);
    assert_eq!(world.engine.outcome(), None);

    world.complete();
    assert_eq!(world.lose(2), NOTHING);
    assert_eq!(world.engine.outcome(), Some(1));
}

#[test]
fn nothing_starts_while_too_many_brokers_with_replicas_are_down() {
    for (other, max_lost, expected) in [(2, 1, "t-0: outage"), (2, 2, "t-0 to [1, 4, 5]"), (5, 1, "t-0 to [1, 2, 4]")] {
        let mut world = World::new("-----", &[&[1, 2, 3]]);
        world.restart(Options { max_lost, ..Options::default() });
        world.fence(other, true);
        assert_eq!(world.lose(3), [expected]);
    }
}

#[test]
fn the_last_broker_of_an_outage_gets_a_new_count() {
    let mut world = World::new("-----", &[&[1, 2, 3]]);
    world.fence(2, true);
    assert_eq!(world.lose(3), ["t-0: outage"]);

    world.fence(2, false);
    assert_eq!(world.run(AFTER - 1), NOTHING);
    assert_eq!(world.run(1), ["t-0 to [1, 2, 4]"]);
}

#[test]
fn blocked_partitions_are_reported_once_and_the_others_heal_by_urgency() {
    let mut world = World::new("----", &[&[2, 3], &[3], &[1, 2, 3, 4], &[1, 2, 3], &[1, 3]]);
    world.reports = fixtures::reports("damaged");
    let expected = ["t-4 to [1, 4]", "t-3 to [1, 2, 4]", "t-1: offline", "t-0: last-copy", "t-2: too-few-brokers"];
    assert_eq!(world.lose(3), expected);
    assert_eq!(world.run(AFTER), NOTHING);
}

#[test]
fn a_partition_keeps_its_number_of_racks() {
    let cases: [(&str, Change, &str); _] = [
        ("abcac", |_| {}, "t-0 to [1, 2, 5]"),
        ("abcad", |_| {}, "t-0 to [1, 2, 5]"),
        ("abba", |_| {}, "t-0 to [1, 2, 4]"),
        ("abca", |_| {}, "t-0: racks"),
        ("abca", |world| world.min_isr = 3, "t-0 to [1, 2, 4]"),
        ("abca", |world| world.restart(Options { cross_racks: true, ..Options::default() }), "t-0 to [1, 2, 4]"),
        ("abcac", |world| world.min_isr = 3, "t-0 to [1, 2, 5]"),
        ("abcac", |world| world.dir(5).usable_bytes = Some(0), "t-0: destination"),
        (
            "abcac",
            |world| {
                world.min_isr = 3;
                world.dir(5).usable_bytes = Some(0);
            },
            "t-0 to [1, 2, 4]",
        ),
    ];
    for (racks, change, expected) in cases {
        let mut world = World::new(racks, &[&[1, 2, 3]]);
        change(&mut world);
        assert_eq!(world.lose(3), [expected], "{racks}");
    }
}

#[test]
fn an_unfit_broker_is_no_destination() {
    let changes: [Change; _] = [
        |world| world.dir(4).usable_bytes = Some(200_000 + SIZE),
        |world| world.reports.spaces.push(DirectorySpace { broker: 4, floor: 500_000, ..Default::default() }),
        |world| world.dir(4).total_bytes = None,
        |world| world.dir(4).cordoned = true,
        |world| _ = world.dirs.remove(&4),
        |world| _ = world.reports.sick.insert(4, SickBroker::default()),
    ];
    for change in changes {
        let mut world = World::new("-----", &[&[1, 2, 3]]);
        change(&mut world);
        assert_eq!(world.lose(3), ["t-0 to [1, 2, 5]"]);
    }
}

#[test]
fn the_files_of_other_programs_hardly_count_on_a_large_volume() {
    // In GiB of 1,000.
    for (free, own, expected) in
        [(50, 0, "t-0 to [1, 2, 4]"), (4, 0, "t-0: destination"), (190, 800, "t-0: destination")]
    {
        let mut world = World::new("----", &[&[1, 2, 3]]);
        let replica = ReplicaInfo { size: own << 30, offset_lag: 0, is_future: false };
        world.dir(4).replicas.push((TopicPartition::new("other", 0), replica));
        world.dir(4).total_bytes = Some(1000 << 30);
        world.dir(4).usable_bytes = Some(free << 30);
        assert_eq!(world.lose(3), [expected]);
    }
}

#[test]
fn running_and_planned_moves_count_against_the_space() {
    let mut world = World::new("----", &[&[1], &[1, 2, 3], &[1, 2, 3]]);
    world.dir(4).usable_bytes = Some(200_001 + 2 * SIZE);
    world.reassign(0, &[4]);
    assert_eq!(world.lose(3), ["t-1 to [1, 2, 4]", "t-2: destination"]);
}

#[test]
fn each_batch_is_planned_from_the_present_state() {
    let changes: [(Change, &[&str]); _] = [
        (|_| {}, &["t-200 to [1, 2, 4]"]),
        (|world| world.dir(4).usable_bytes = Some(0), &["t-200: destination"]),
        (|world| world.fence(3, false), &[]),
    ];
    for (change, expected) in changes {
        let mut world = World::new("----", &[&[1, 2, 3][..]; MAX_MOVING + 1]);
        assert_eq!(world.lose(3).len(), MAX_MOVING);
        change(&mut world);
        assert_eq!(world.run(AFTER), NOTHING);

        world.complete();
        assert_eq!(world.run(0), expected);
    }
}

#[test]
fn a_full_batch_of_blocked_moves_hides_no_partition() {
    let start = || {
        let mut world = World::new("----", &[&[1, 3], &[2, 3]]);
        world.engine = Engine::new(Options { max_lost: 2, ..Options::default() }, None, 1);
        world.fence(3, true);
        assert_eq!(world.run(0), ["t-0 to [1, 4]"]);
        world
    };

    let mut world = start();
    assert_eq!(world.run(320), ["t-0: stalled"]);
    assert_eq!(world.engine.outcome(), Some(2));

    let mut world = start();
    world.fence(1, true);
    assert_eq!(world.run(320), ["t-1 to [2, 4]", "t-0: offline"]);
}

#[test]
fn a_new_partition_on_a_lost_broker_heals_too() {
    let mut world = World::new("----", &[]);
    assert_eq!(world.lose(3), NOTHING);
    world.replicas.push(vec![1, 2, 3]);
    assert_eq!(world.run(30), ["t-0 to [1, 2, 4]"]);
}

#[test]
fn metadata_that_lags_behind_the_end_of_a_move_is_not_planned_with() {
    for stale in [vec![1, 2, 3], vec![1, 2, 4, 3]] {
        let mut world = World::new("-----", &[&[1, 2, 3]]);
        world.lose(3);
        world.complete();
        world.replicas[0] = stale;
        assert_eq!(world.run(10), NOTHING);
    }
}

#[test]
fn a_move_without_progress_for_five_minutes_is_redirected_or_reported() {
    let redirected = ["cancel t-0", "t-0 to [1, 2, 5]"];
    let changes: [(Change, &[&str]); _] = [
        (|world| world.fence(4, true), &redirected),
        (|world| world.dir(4).usable_bytes = Some(0), &redirected),
        (|_| {}, &["t-0: stalled"]),
        (|world| world.copied += 1, &[]),
    ];
    for (change, expected) in changes {
        let mut world = World::new("-----", &[&[1, 2, 3], &[4, 5]]);
        assert_eq!(world.lose(3), ["t-0 to [1, 2, 4]"]);
        assert_eq!(world.run(290), NOTHING);

        change(&mut world);
        assert_eq!(world.run(5), NOTHING);
        assert_eq!(world.run(30), expected);
    }
}

#[test]
fn a_move_is_cancelled_if_the_lost_broker_turns_out_to_have_the_last_copy() {
    let mut world = World::new("---", &[&[2, 3]]);
    assert_eq!(world.lose(3), ["t-0 to [2, 1]"]);
    world.reports = fixtures::reports("damaged");
    assert_eq!(world.run(AFTER), ["cancel t-0", "t-0: last-copy"]);
}

#[test]
fn a_rejected_move_is_reported_and_tried_again_later() {
    let mut world = World::new("---", &[&[2, 3]]);
    world.lose(3);
    world.moving.clear();
    world.engine.on_rejection(name(0), "no".into(), world.now);
    assert_eq!(world.run(59), ["t-0: rejected"]);
    assert_eq!(world.run(1), ["t-0 to [2, 1]"]);
}

#[test]
fn only_a_move_that_replaces_lost_brokers_is_taken_over() {
    let cases: [(&[i32], &[&str]); _] = [
        (&[1, 2, 4], &["cancel t-0", "t-0 to [1, 2, 5]"]),
        (&[1, 4, 3], &["t-0: other-move"]),
        (&[1, 4, 5], &["t-0: other-move"]),
        (&[1, 2, 4, 5], &["t-0: other-move"]),
    ];
    for (target, expected) in cases {
        let mut world = World::new("-----", &[&[1, 2, 3]]);
        world.reassign(0, target);
        world.fence(3, true);
        world.fence(4, true);
        assert_eq!(world.run(AFTER + 320), expected, "{target:?}");
    }
}

#[test]
fn a_new_broker_is_filled_once_and_repairs_racks_first() {
    let mut world = World::new("aab", &[&[1, 3], &[2, 3], &[1, 3], &[1, 2]]);
    world.join(4, 'b');
    assert_eq!(world.run(AFTER - 1), NOTHING);
    assert_eq!(world.run(1), ["t-0 to [1, 4]", "t-3 to [4, 2]"]);

    world.complete();
    assert_eq!(world.run(0), NOTHING);
    world.replicas.extend(vec![vec![1, 2]; 8]);
    assert_eq!(world.run(5 * AFTER), NOTHING);
}

#[test]
fn a_fill_of_several_batches_evens_out_replicas_and_leaders() {
    let mut world = World::new("---", &[&[1, 2, 3][..], &[2, 3, 1], &[3, 1, 2]].repeat(120));
    world.join(4, '-');
    assert_eq!(world.run(AFTER).len(), MAX_MOVING);
    world.complete();
    assert_eq!(world.run(0).len(), 70);
    world.complete();

    for id in 1..=4 {
        let replicas = world.replicas.iter().filter(|ids| ids.contains(&id)).count();
        let leaders = world.replicas.iter().filter(|ids| ids[0] == id).count();
        assert!(replicas == 270 && leaders.abs_diff(90) <= 9, "broker {id} has {replicas}, and leads {leaders}");
    }
}

#[test]
fn a_lost_broker_is_filled_after_its_return() {
    let mut world = World::new("---", &[&[1, 3], &[2, 3], &[1, 2]]);
    assert_eq!(world.lose(3).len(), 2);
    world.complete();
    world.fence(3, false);
    assert_eq!(world.run(AFTER - 1), NOTHING);
    assert_eq!(world.run(1), ["t-0 to [3, 2]", "t-1 to [1, 3]"]);
}

#[test]
fn the_fill_of_a_full_broker_waits_for_space() {
    let mut world = World::new("-", &[&[1], &[1]]);
    world.join(2, '-');
    world.dir(2).usable_bytes = Some(0);
    assert_eq!(world.run(5 * AFTER), ["broker 2: unfit"]);

    world.dir(2).usable_bytes = Some(1_000_000);
    assert_eq!(world.run(30), ["t-0 to [2]"]);
}

#[test]
fn no_broker_is_filled_in_an_unhealthy_or_busy_cluster_or_after_a_drain() {
    let changes: [Change; _] = [
        |world| world.reports = fixtures::reports("damaged"),
        |world| world.reassign(0, &[2]),
        |world| world.dir(3).cordoned = true,
        |world| world.restart(Options::default()),
        |world| {
            world.replicas[0] = vec![3];
            world.run(30);
            world.replicas[0] = vec![1];
        },
        |world| {
            world.replicas[0] = vec![3];
            world.reassign(0, &[1]);
            world.run(0);
            world.complete();
        },
    ];
    for change in changes {
        let mut world = World::new("--", &[&[1][..]; 6]);
        world.join(3, '-');
        world.run(0);
        change(&mut world);
        assert_eq!(world.run(5 * AFTER), NOTHING);
    }
}

#[test]
fn an_uneven_cluster_is_neither_surveyed_nor_balanced() {
    let mut world = World::new("aab", &[&[1, 2][..]; 6]);
    assert_eq!(world.run(5 * AFTER), NOTHING);
    assert_eq!(world.surveys, 1);

    // The empty broker may have been drained.
    assert_eq!(world.lose(3), NOTHING);
    world.fence(3, false);
    assert_eq!(world.run(5 * AFTER), NOTHING);
}

#[test]
fn a_broker_that_is_being_drained_is_the_last_choice() {
    let mut world = World::new("----", &[&[1, 4], &[3], &[2]]);
    world.reassign(1, &[2]);
    assert_eq!(world.lose(4), ["t-0 to [1, 2]"]);
}

#[test]
fn a_lost_broker_with_only_sole_replicas_is_no_outage() {
    let mut world = World::new("----", &[&[1, 3], &[4]]);
    assert_eq!(world.lose(4), ["t-1: offline"]);
    assert_eq!(world.lose(3), ["t-0 to [1, 2]"]);
}

#[test]
fn a_cancelled_move_waits_for_its_next_destination() {
    let mut world = World::new("-----", &[&[1, 2, 3], &[4, 5]]);
    assert_eq!(world.lose(3), ["t-0 to [1, 2, 4]"]);
    world.run(290);
    world.fence(4, true);
    world.dir(5).cordoned = true;
    assert_eq!(world.run(35), ["cancel t-0", "t-0: destination"]);

    world.dir(5).cordoned = false;
    assert_eq!(world.run(30), ["t-0 to [1, 2, 5]", "t-1: outage"]);
}

#[test]
fn a_dead_destination_is_replaced_also_after_an_interruption() {
    let mut world = World::new("-----", &[&[1, 2, 3], &[4, 5]]);
    assert_eq!(world.lose(3), ["t-0 to [1, 2, 4]"]);
    world.run(290);
    world.fence(4, true);
    world.engine.on_interruption();
    assert_eq!(world.run(AFTER + 5), ["cancel t-0", "t-0 to [1, 2, 5]", "t-1: outage"]);
}

#[test]
fn each_destination_is_tried_before_a_policy_blocks_a_move() {
    let mut world = World::new("----", &[&[1, 4]]);
    assert_eq!(world.lose(4), ["t-0 to [1, 2]"]);
    for expected in ["t-0 to [1, 3]", "t-0 to [1, 2]", "t-0: rejected"] {
        world.moving.clear();
        world.engine.on_violation(name(0), "no".into(), world.now);
        assert_eq!(world.run(0), [expected]);
    }
}

#[test]
fn the_throttled_fill_of_an_earlier_run_is_cancelled_if_its_destination_dies() {
    let mut world = World::new("---", &[&[1, 2]]);
    world.reassign(0, &[1, 3]);
    world.is_throttled = true;
    world.fence(3, true);
    assert_eq!(world.run(320), ["cancel t-0"]);
}

#[test]
fn a_broker_without_a_rack_costs_no_partition_one() {
    let mut world = World::new("abc", &[&[1, 2, 3][..]; 6]);
    world.join(4, '-');
    assert_eq!(world.run(5 * AFTER), NOTHING);
    assert!(world.has_line("broker 4 does not get its share: it has no rack"), "{:?}", world.other_lines);
    assert_eq!(world.lose(3).iter().filter(|line| line.ends_with(": racks")).count(), 6);

    world.fence(3, false);
    world.join(4, 'a');
    assert_eq!(world.run(AFTER).len(), 3);
    world.complete();
    assert!(world.replicas.iter().all(|ids| ids.contains(&2) && ids.contains(&3)), "{:?}", world.replicas);
}

#[test]
fn the_broker_that_replaces_a_lost_one_leads_its_share() {
    let mut world = World::new("---", &[&[1, 2, 3][..], &[2, 3, 1], &[3, 1, 2]].repeat(4));
    world.lose(3);
    world.join(4, '-');
    assert_eq!(world.run(0).len(), 12);
    world.complete();
    assert_eq!(world.run(AFTER).len(), 4);
    world.complete();
    assert_eq!(world.run(AFTER), NOTHING);

    let leaderships = [1, 2, 4].map(|id| world.replicas.iter().filter(|ids| ids[0] == id).count());
    assert_eq!(leaderships, [4; 3]);
    assert!(world.has_line("filling broker 4 has ended"));
}

#[test]
fn a_returned_broker_is_filled_also_after_a_restart_of_the_loop() {
    for has_returned in [false, true] {
        let mut world = World::new("---", &[&[1, 3], &[2, 3], &[1, 2]]);
        world.lose(3);
        world.complete();
        if has_returned {
            world.fence(3, false);
            world.reports.stray_bytes.insert(3, 1);
        }

        world.restart(Options::default());
        assert_eq!(world.run(0), NOTHING);
        world.fence(3, false);
        assert_eq!(world.run(AFTER), ["t-0 to [3, 2]", "t-1 to [1, 3]"]);
    }
}

#[test]
fn each_reason_why_a_fill_waits_or_ends_early_is_named_once() {
    let cases: [(Change, &str); _] = [
        (|world| world.reports = fixtures::reports("damaged"), "until the cluster is healthy"),
        (|world| world.reassign(0, &[2]), "another client's reassignment"),
        (|world| world.dir(3).cordoned = true, "it is cordoned"),
        (|world| world.dir(3).usable_bytes = Some(200_001), "over 80 % full"),
    ];
    for (change, reason) in cases {
        let mut world = World::new("--", &[&[1][..]; 6]);
        world.join(3, '-');
        change(&mut world);
        assert_eq!(world.run(5 * AFTER), NOTHING);
        assert_eq!(world.other_lines.iter().filter(|line| line.contains(reason)).count(), 1, "{:?}", world.other_lines);
    }
}

#[test]
fn running_moves_report_their_bytes() {
    let mut world = World::new("----", &[&[1, 2, 3], &[1, 2, 3]]);
    world.lose(3);
    world.copied = 30;
    world.run(10);
    assert!(world.has_line("60 B of 200 B are copied; running moves: 2"), "{:?}", world.other_lines);
}

#[test]
fn a_broker_without_a_rack_is_replaced_by_another_before_a_rack_is_doubled() {
    let mut world = World::new("ab-a-", &[&[1, 2, 3]]);
    assert_eq!(world.lose(3), ["t-0 to [1, 2, 5]"]);

    let mut world = World::new("ab-", &[&[1, 2, 3][..]; 6]);
    world.join(4, 'a');
    world.run(AFTER);
    world.complete();
    assert!(world.replicas.iter().all(|ids| ids.contains(&2) && ids.contains(&3)), "{:?}", world.replicas);
}

#[test]
fn an_empty_broker_from_before_the_loop_leads_once_it_replaces_a_lost_one_also_after_a_restart() {
    for restarts in [false, true] {
        let mut world = World::new("----", &[&[1, 2, 3][..], &[2, 3, 1], &[3, 1, 2]].repeat(4));
        assert_eq!(world.run(2 * AFTER), NOTHING);

        world.lose(3);
        world.complete();
        if restarts {
            world.restart(Options::default());
        }
        world.run(AFTER);
        world.complete();
        assert_eq!(world.replicas.iter().filter(|ids| ids[0] == 4).count(), 4);
    }
}

#[test]
fn a_returned_broker_is_filled_although_it_has_a_new_replica_and_reports_late() {
    let mut world = World::new("---", &[[&[1, 2][..]; 8].as_slice(), &[&[3, 1]]].concat());
    world.reports.unresponsive = vec![3];
    world.restart(Options::default());
    assert_eq!(world.run(0), NOTHING);

    world.reports.unresponsive.clear();
    world.reports.stray_bytes.insert(3, 1);
    assert_eq!(world.run(2 * AFTER).len(), 5);
}

#[test]
fn a_broker_that_hands_its_leaders_to_a_new_one_in_its_rack_gets_its_share_back() {
    let mut world = World::new("abc", &[[&[3, 1, 2][..]; 8], [&[1, 2, 3][..]; 8], [&[2, 3, 1][..]; 8]].concat());
    world.join(4, 'c');
    for _ in 0..5 {
        world.run(AFTER);
        world.complete();
    }
    let leaderships = [1, 2, 3, 4].map(|id| world.replicas.iter().filter(|ids| ids[0] == id).count());
    assert!(leaderships.iter().all(|count| (5..=7).contains(count)), "{leaderships:?}");
}
