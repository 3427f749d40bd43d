use std::path::Path;

use milena_io::{SimClock, SimDisk};
use milena_peers::controller_channel::testing::Scripted;
use milena_protocol::messages::{AssignReplicasToDirsResponse, PartitionChangeRecord};
use milena_replica::testing::image::{broker, id, image, topic};
use milena_replica::testing::partitions::{self, EPOCH, NODE};
use milena_runtime::Env;
use milena_types::{BrokerEpoch, BrokerId};

use super::*;

/// Broker 1, which leads three partitions under Kafka's controller. The last has no other replica.
struct Node {
    withdrawal: Withdrawal,
    state: State,
}

impl Node {
    fn new() -> Self {
        milena_testkit::wait::arm_watchdog();

        let env = Env::threaded(Arc::new(SimClock::new(0)), Arc::new(SimDisk::new(0)));
        let storage = Storage::lock(&env, NODE, vec![("/d".into(), Ok(id(101)))], Path::new("/d")).unwrap();
        let image = image((1..=3).map(|id| broker(id, false)).chain(topic("t", 1, &[&[1, 2, 3], &[1, 2, 3], &[1]])));
        let withdrawal = Withdrawal {
            channel: ControllerChannel::new(Scripted::new(|_| Ok(AssignReplicasToDirsResponse::default())), NODE),
            failover: Arc::default(),
            metadata: MetadataCache::for_test(image.clone(), &[]),
            progress: Arc::default(),
            replicas: Arc::new(partitions::topic(&[&[], &[], &[]])),
            storage: Arc::new(storage),
        };
        withdrawal.channel.set_broker_epoch(BrokerEpoch(5));
        withdrawal.progress.set_image(image);
        let node = Self { withdrawal, state: State::default() };
        (0..=EPOCH).for_each(|_| node.change(1, &[1, 2, 3], &[], id(101)));
        node
    }

    /// Changes partition 0.
    fn change(&self, leader: i32, isr: &[i32], elr: &[i32], directory: Uuid) {
        let record = PartitionChangeRecord {
            topic_id: id(1),
            partition_id: 0,
            leader,
            isr: Some(isr.into()),
            eligible_leader_replicas: Some(elr.into()),
            directories: Some(vec![directory, id(102), id(103)].into()),
            ..Default::default()
        };
        let progress = &self.withdrawal.progress;
        progress.set_image(progress.image().apply(&[record.into()]).unwrap().0);
    }

    /// The partitions and directories that are reported within this time.
    fn run(&mut self, seconds: u32) -> Vec<(i32, Uuid)> {
        let image = self.withdrawal.progress.image();
        let mut reported = Vec::new();
        for _ in 0..seconds {
            self.state.watchdog.sample(&self.withdrawal, MAX_INTERVAL);
            for report in self.withdrawal.plan(&image, &mut self.state) {
                self.withdrawal.accepted(&report, &mut self.state);
                reported.push((report.index, report.directory));
            }
        }
        reported
    }

    fn partition(&self, index: i32) -> Arc<Partition> {
        self.withdrawal.replica((id(1), index)).unwrap()
    }
}

#[test]
fn a_write_that_hangs_on_a_leader_gives_up_all_replicated_partitions_until_it_returns() {
    let mut node = Node::new();
    let hung = node.partition(1);
    let writing = hung.log();
    assert_eq!(node.run(30), []);
    assert_eq!(node.run(10), [(0, directory_lost()), (1, directory_lost())]);
    assert!(node.partition(2).has_condition(Condition::Stalled));
    assert_eq!([0, 2].map(|index| node.partition(index).check_leader(None).is_ok()), [false, true]);
    node.change(2, &[2, 3], &[], directory_lost());
    assert_eq!(node.run(10), []);
    drop(writing);
    assert_eq!(node.run(10), [(0, id(101))]);
    assert!(!node.partition(2).has_condition(Condition::Stalled));
}

#[test]
fn a_round_visits_only_the_partitions_with_a_fault() {
    let mut node = Node::new();
    let suspects = |node: &Node| node.withdrawal.suspects(&node.withdrawal.progress.image(), &node.state, false).len();
    assert_eq!(suspects(&node), 0);
    // As after a restart, only the metadata knows of it.
    node.change(2, &[2, 3], &[], directory_lost());
    assert_eq!(suspects(&node), 1);
    assert_eq!(node.run(1), [(0, id(101))]);
    node.change(2, &[2, 3], &[], id(101));
    assert_eq!(node.run(1), []);
    assert_eq!(suspects(&node), 0);
}

#[test]
fn a_log_that_is_always_locked_but_grows_is_not_stalled() {
    let mut node = Node::new();
    let busy = node.partition(0);
    for _ in 0..3 {
        partitions::append(&busy, &[1]);
        let _writing = busy.log();
        assert_eq!(node.run(20), []);
    }
}

#[tokio::test]
async fn a_hung_metadata_log_does_not_fence_a_broker_that_has_a_sole_replica() {
    let mut node = Node::new();
    let progress = Arc::clone(&node.withdrawal.progress);
    progress.watch(async { assert_eq!(node.run(31).len(), 2) }).await;
    assert!(!node.withdrawal.wants_fence(&progress.image(), &node.state));
    assert!(node.withdrawal.wants_fence(&image([]), &node.state));
}

#[test]
fn a_lost_replica_of_a_leaderless_partition_returns_and_requests_one_election() {
    let mut node = Node::new();
    node.withdrawal.storage.conditions().set(&node.partition(0).topic, 0, Condition::DiskFull, String::new());
    node.change(-1, &[], &[1, 2], directory_lost());
    assert_eq!(node.run(10), [(0, id(101))]);
    node.change(-1, &[], &[1, 2], id(101));
    for is_requested in [true, false] {
        assert_eq!(node.run(10), []);
        assert_eq!(std::mem::take(&mut node.state.wants_election), is_requested);
    }
}

#[test]
fn an_unreachable_leader_that_is_elected_again_waits_ever_longer() {
    let mut node = Node::new();
    let waits = [(); 6].map(|()| {
        node.change(1, &[1], &[2, 3], id(101));
        (1..100).find(|_| !node.run(1).is_empty()).unwrap()
    });
    assert_eq!(waits, [15, 15, 15, 20, 40, 80]);
}

#[test]
fn a_replica_that_still_replicates_does_not_stay_away_from_an_isr_that_needs_it() {
    use Cause::{Blocked, Damaged, DiskFull, Slow};
    let node = Node::new();
    let causes = |leader, isr: &[i32]| {
        node.change(leader, isr, &[], id(101));
        let image = node.withdrawal.progress.image();
        let (.., replica) = node.withdrawal.assigned(&image).next().unwrap();
        assert_eq!(replica.partition.leader, BrokerId::from_wire(leader));
        Vec::from_iter([Blocked, DiskFull, Damaged, Slow].into_iter().filter(|it| replica.should_be_lost(*it, 2)))
    };
    assert_eq!(causes(1, &[1, 2, 3]), [Blocked, DiskFull, Damaged, Slow]);
    assert_eq!(causes(1, &[1, 2]), [Blocked, DiskFull, Damaged]);
    assert_eq!(causes(1, &[1]), []);
    assert_eq!(causes(2, &[1, 2, 3]), [DiskFull]);
    assert_eq!(causes(2, &[1, 2]), []);
    assert_eq!(causes(2, &[2, 3]), [Blocked, DiskFull, Damaged, Slow]);
    assert_eq!(causes(2, &[2]), [Blocked, DiskFull]);
    assert_eq!(causes(-1, &[]), []);
}

#[test]
fn a_full_leader_hands_over_only_to_an_in_sync_replica_with_space() {
    let node = Node::new();
    node.change(1, &[1, 2], &[], id(101));
    let image = node.withdrawal.progress.image();
    let (.., replica) = node.withdrawal.assigned(&image).next().unwrap();
    let directory = |number, free| policy::PeerDirectory { id: id(number), free, floor: 100, is_full: false };
    for (peer, directories, is_relieved) in [
        (2, vec![directory(102, 151)], true),
        (2, vec![directory(102, 150)], false),
        (2, vec![policy::PeerDirectory { is_full: true, ..directory(102, 151) }], false),
        (2, vec![directory(7, 0), directory(102, 151)], true),
        (2, vec![directory(7, 151), directory(102, 0)], false),
        // The metadata does not name the replica's directory.
        (2, vec![directory(7, 151), directory(8, 0)], false),
        (2, vec![directory(7, 151)], true),
        (2, vec![], true),
        (3, vec![directory(103, 151)], false),
    ] {
        let peers = [(BrokerId(peer), directories)].into();
        assert_eq!(replica.can_be_relieved(&peers), is_relieved, "{peers:?}");
    }
}

#[test]
fn a_full_follower_stays_in_the_isr_and_a_relieved_leader_returns_to_one_that_needs_it() {
    let node = Node::new();
    let peers = [(BrokerId(2), Vec::new())].into();
    for (leader, isr, directory, is_lost) in [
        (1, &[1, 2][..], id(101), true),
        (1, &[1], id(101), false),
        (2, &[1, 2, 3], id(101), false),
        (2, &[2, 3], id(101), false),
        (2, &[2, 3], directory_lost(), true),
        (2, &[2], directory_lost(), false),
    ] {
        node.change(leader, isr, &[], directory);
        let image = node.withdrawal.progress.image();
        let (.., replica) = node.withdrawal.assigned(&image).next().unwrap();
        let leaves = |min_isr| replica.can_be_relieved(&peers) && replica.should_be_lost(Cause::BelowFloor, min_isr);
        assert_eq!([1, 2, 3].map(leaves), [is_lost, is_lost, is_lost && leader == 1], "leader {leader} of {isr:?}");
    }
}
