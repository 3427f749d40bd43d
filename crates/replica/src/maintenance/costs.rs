//! Counts what each background task costs at two sizes, so that a step that scans or rewrites all partitions for each of
//! them fails here.

use std::path::Path;

use arc_swap::ArcSwap;
use milena_config::{BrokerConfig, Settings};
use milena_io::{Disk, SimClock, SimDisk};
use milena_protocol::ErrorCode;
use milena_records::BatchBuilder;
use milena_runtime::Env;
use milena_types::{LeaderEpoch, Offset};

use super::*;
use crate::cleaner::LogCleaner;
use crate::mover::ReplicaMove;
use crate::partition::follower::Truncation;
use crate::partition::{Deletion, TopicIdentity};
use crate::settings::PartitionSettings;
use crate::storage::{AssignedReplica, MoveRequest, TruncationRequest};
use crate::testing::image::id;
use crate::testing::partitions::{NODE, led_by, settings, tiered_settings};
use crate::visits;

const SIZES: [i32; 2] = [10, 100];

/// Two log directories and the periodic tasks. Nothing runs unless the test calls it.
struct Node {
    disk: SimDisk,
    clock: Arc<SimClock>,
    work: Scheduler,
}

#[derive(Debug)]
struct Cost {
    visits: u64,
    disk_calls: u64,
    bytes_written: u64,
}

/// Does something to the partitions, and checks that it has happened.
type Action = fn(&mut Node, &[Arc<Partition>]);

impl Node {
    fn new() -> Self {
        let disk = SimDisk::new(0);
        let clock = Arc::new(SimClock::new(0));
        let env = Env::simulated(clock.clone(), Arc::new(disk.clone()), 0);
        let directories = vec![("/a".into(), Ok(id(101))), ("/b".into(), Ok(id(102)))];
        let storage = Storage::lock(&env, NODE, directories, Path::new("/a")).unwrap();
        storage.take_clean_markers();
        storage.mover().stop_threads();

        let mut broker = Settings::new();
        for flag in ["milena.log.flush.lag.ms=0", "log.cleaner.enable=false", "log.cleaner.dedupe.buffer.size=4194304"]
        {
            broker.override_flag(flag).unwrap();
        }
        let config = Arc::new(ArcSwap::from_pointee(BrokerConfig::load(&broker).unwrap()));
        Self { disk, clock, work: Scheduler::new(Arc::new(storage), Arc::default(), config) }
    }

    /// Adds a topic in `/a`. Each partition has three flushed segments, with one record of the same key.
    fn add(&self, name: &str, count: i32, settings: &Arc<PartitionSettings>) -> Vec<Arc<Partition>> {
        let topic = Arc::new(TopicIdentity { name: name.into(), id: id(name.len() as u8) });
        let partitions = Vec::from_iter((0..count).map(|index| {
            let topic = Arc::clone(&topic);
            let settings = Arc::clone(settings);
            let leadership = led_by(1, 0, &[1]);
            let replica = AssignedReplica { topic, index, leadership, settings, directory: id(101) };
            self.work.storage.create_or_open(&self.work.replicas, &replica).unwrap()
        }));
        self.work.replicas.add(partitions.clone());

        for partition in &partitions {
            for _ in 0..3 {
                partition.log_mut().roll(0).unwrap();
                let mut builder = BatchBuilder::new();
                builder.push(1, Some(b"key"), Some(b"value"), &[]);
                partition.append_as_leader(&mut [&mut builder.build().unwrap()], &[], 0).unwrap();
            }
            partition.flushes().flush_now();
        }
        partitions
    }

    /// Long enough for every periodic task.
    fn pass_time(&mut self) {
        for _ in 0..24 {
            self.clock.advance(RECENT_PERIOD);
            self.work.tick();
        }
    }

    /// The cost of an action on idle partitions, and of the periodic tasks after it.
    fn cost(&mut self, action: Action, partitions: &[Arc<Partition>]) -> Cost {
        self.pass_time();
        let visits = visits::count();
        let disk_calls = self.disk.steps();
        let bytes_written = self.disk.bytes_written();
        action(self, partitions);
        self.pass_time();
        Cost {
            visits: visits::count() - visits,
            disk_calls: self.disk.steps() - disk_calls,
            bytes_written: self.disk.bytes_written() - bytes_written,
        }
    }
}

fn compact(node: &mut Node, partitions: &[Arc<Partition>]) {
    let Scheduler { storage, replicas, config, .. } = &node.work;
    partitions.iter().for_each(|it| it.set_settings(settings(&[("cleanup.policy", "compact")])));
    LogCleaner::start(Arc::clone(storage), Arc::clone(replicas), Arc::clone(config)).unwrap().clean_all();
    assert!(partitions.iter().all(|it| storage.checkpointed(Checkpoint::Cleaner, it) == Some(Offset(2))));
}

fn expire_with(node: &mut Node, partitions: &[Arc<Partition>], settings: &Arc<PartitionSettings>) {
    partitions.iter().for_each(|it| it.set_settings(Arc::clone(settings)));
    node.pass_time();
    assert!(partitions.iter().all(|it| it.local_log_start_offset() == Offset(2)));
}

fn expire(node: &mut Node, partitions: &[Arc<Partition>]) {
    expire_with(node, partitions, &settings(&[("retention.bytes", "1")]));
}

fn expire_tiered(node: &mut Node, partitions: &[Arc<Partition>]) {
    expire_with(node, partitions, &tiered_settings(&[("retention.bytes", "1")]));
}

/// The jobs of the remote tier all prepare, wait and then raise.
fn expire_remote(node: &mut Node, partitions: &[Arc<Partition>]) {
    let Scheduler { storage, replicas, .. } = &node.work;
    for partition in partitions {
        storage.prepare_log_start(partition, &partition.tiering().tiered_log(), Offset(1)).unwrap();
    }
    for partition in partitions {
        storage.raise_log_start(replicas, partition, &partition.tiering().tiered_log(), Offset(1)).unwrap();
        assert_eq!(storage.checkpointed(Checkpoint::LogStart, partition), Some(Offset(1)));
    }
}

fn truncate(node: &mut Node, partitions: &[Arc<Partition>]) {
    let requests = Vec::from_iter(partitions.iter().map(|partition| {
        partition.apply_leadership(&led_by(2, 1, &[2, 1])).unwrap();
        let from = partition.follower().fetch_position(LeaderEpoch(1)).unwrap();
        TruncationRequest { partition: Arc::clone(partition), from, truncation: Truncation::LeaderStart(Offset(9)) }
    }));
    node.work.storage.truncate(&node.work.replicas, &requests).into_iter().for_each(Result::unwrap);
    assert!(partitions.iter().all(|it| it.log_end_offset() == Offset(9) && it.checkpoints().is_current()));
}

fn move_away(node: &mut Node, partitions: &[Arc<Partition>]) {
    let Scheduler { storage, replicas, .. } = &node.work;
    for partition in partitions {
        let request =
            MoveRequest { topic: (*partition.topic.name).into(), index: partition.index, directory: "/b".into() };
        assert_eq!(storage.alter_directories(replicas, &[request]), [ErrorCode::NONE]);
        storage.mover().copy(ReplicaMove::of(partition).unwrap());
    }
    storage.finish_moves(replicas, storage.mover().take_caught_up());
    assert!(partitions.iter().all(|it| it.directory().index == 1));
}

fn purge(node: &mut Node, partitions: &[Arc<Partition>]) {
    for partition in partitions {
        partition.advance_start(Offset(1), Deletion::Expired).unwrap();
    }
    let (done, mut written) = oneshot::channel();
    node.work.serve(&mut vec![Request { partitions: partitions.to_vec(), done }]);
    assert_eq!(written.try_recv(), Ok(true));
}

fn create_topic(node: &mut Node, partitions: &[Arc<Partition>]) {
    node.add("created", partitions.len() as i32, &settings(&[]));
}

fn delete_topic(node: &mut Node, partitions: &[Arc<Partition>]) {
    let removed = node.work.replicas.remove([partitions[0].topic.id]);
    assert_eq!(removed.len(), partitions.len());
    removed.iter().for_each(|partition| node.work.storage.delete_later(partition));
}

/// A repair asks for these checkpoints of its partition.
fn checkpoint_repair(node: &mut Node, partitions: &[Arc<Partition>]) {
    for which in Checkpoint::ALL {
        node.work.storage.checkpoint_partitions(&node.work.replicas, which, partitions).unwrap();
    }
}

/// Each with whether its topic is tiered.
const ACTIONS: [(&str, Action, bool); 11] = [
    ("nothing", |_, _| {}, false),
    ("compaction", compact, false),
    ("retention", expire, false),
    ("tiered retention", expire_tiered, true),
    ("remote retention", expire_remote, true),
    ("truncation", truncate, false),
    ("a move", move_away, false),
    ("a purge", purge, false),
    ("a new topic", create_topic, false),
    ("a topic's deletion", delete_topic, false),
    ("a repair", checkpoint_repair, false),
];

/// Fails with the actions whose costs at the two sizes are not `acceptable`. `layout` gives the numbers of the partitions
/// that are acted on, and of the idle ones.
fn compare(layout: fn(i32) -> (i32, i32), acceptable: fn(&Cost, &Cost) -> bool) {
    let mut failures = Vec::new();
    for (name, action, is_tiered) in ACTIONS {
        let [few, many] = SIZES.map(layout).map(|(affected, idle)| {
            // The simulated pools queue their jobs on a runtime.
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
            tokio::task::LocalSet::new().block_on(&runtime, async {
                let mut node = Node::new();
                node.add("idle", idle, &settings(&[]));
                let partitions = node.add("t", affected, &if is_tiered { tiered_settings(&[]) } else { settings(&[]) });
                node.cost(action, &partitions)
            })
        });
        if !acceptable(&few, &many) {
            failures.push(format!("{name}: {few:?} and {many:?}"));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn work_on_ten_times_the_partitions_costs_at_most_twelve_times_as_much() {
    compare(
        |size| (size, 0),
        |few, many| {
            many.visits <= 12 * few.visits
                && many.disk_calls <= 12 * few.disk_calls
                && many.bytes_written <= 12 * few.bytes_written
        },
    );
}

/// The bytes do grow, because a checkpoint of Kafka's has a line for each partition.
#[test]
fn work_on_one_partition_visits_no_idle_one() {
    compare(|size| (1, size), |few, many| (many.visits, many.disk_calls) == (few.visits, few.disk_calls));
}

#[test]
fn a_shutdown_waits_for_the_retention_of_no_further_log() {
    for settings in [settings, tiered_settings].map(|settings| settings(&[("retention.bytes", "1")])) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        tokio::task::LocalSet::new().block_on(&runtime, async {
            let node = Node::new();
            let partitions = node.add("t", 2, &settings);
            let pass = partitions.iter().inspect(|partition| {
                if partition.index == 1 {
                    node.work.storage.stop_retention();
                }
            });

            node.work.delete_old_segments(pass);
            assert_eq!(partitions[1].log_start_offset(), Offset::ZERO);
        });
    }
}
