//! Every append waits for an fsync, and the disks of some or all brokers are slow.

use milena_client::TopicPartition;
use milena_client::admin::CommittedOffset;
use milena_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use milena_protocol::messages::{DescribeLogDirsRequest, ProduceRequest};
use milena_protocol::{Records, Request, Writer};
use milena_records::BatchBuilder;
use milena_rpc::Peer;
use tokio::io::AsyncWriteExt;

use super::*;

const FSYNC: &str = "log.flush.interval.messages=1\n";
const LIMIT: Duration = Duration::from_secs(20);
/// A hung fsync ends within this time after its release.
const RELEASE: Duration = Duration::from_millis(110);

impl Machines<'_> {
    /// Runs until `is_done`, at most for `limit`, while the fsyncs of `nodes` take about `time`. Returns whether it is done.
    fn run_slowly(
        &mut self,
        nodes: &[Node],
        time: Duration,
        limit: Duration,
        is_done: impl Fn(&Watcher) -> bool,
    ) -> bool {
        let end = Instant::now() + limit;
        while Instant::now() < end {
            for (path, duration) in [(Some(""), time), (None, RELEASE)] {
                for node in nodes {
                    self.sim.disk(node).set_fsync_time(time);
                    self.sim.hang_fsyncs(node, path);
                }
                let duration = duration.min(end.saturating_duration_since(Instant::now()));
                if self.sim.run_at_most(duration, |_| is_done(&self.watcher)) {
                    return true;
                }
            }
        }
        false
    }

    fn repair_disk(&mut self, node: Node) {
        self.sim.disk(node).set_fsync_time(Duration::ZERO);
        self.sim.hang_fsyncs(node, None);
    }

    /// Whether the report that `doctor` reads names the broker's disk.
    fn reports_slow_disk(&mut self, node: Node) -> bool {
        self.sim.block_on(async move |clients| {
            let request = DescribeLogDirsRequest { include_recovery: true, ..Default::default() };
            let mut peer = Peer::new(clients.connector(), "doctor".to_owned(), LIMIT);
            let response = peer.call(node, PORT, &request, 4).await.unwrap();
            let conditions = response.decode().unwrap().conditions.unwrap();
            conditions.iter().any(|it| it.kind == "slow-disk" && it.detail.contains("/data"))
        })
    }

    /// A write that was in flight at an election may be stored twice.
    fn check_stored(&self, node: Node, topic: &str, count: usize) {
        let log = self.files(node, topic, ".log");
        let missing = Vec::from_iter((0..count).filter(|number| !log.contains(&value(*number))));
        assert!(missing.is_empty(), "the writes {missing:?} to {topic} are missing");
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_leader_with_a_slow_disk_hands_over_until_it_has_recovered() {
    let preferred = "leader.imbalance.check.interval.seconds=2";
    let no_preferred = "auto.leader.rebalance.enable=false";
    // The last broker is the active controller, which it remains with these fsyncs.
    for (position, ms, acks, elections) in
        [(0, 2000, Acks::All, preferred), (0, 400, Acks::Leader, no_preferred), (2, 1000, Acks::All, no_preferred)]
    {
        on_three(&format!("{FSYNC}{elections}"), |cluster| {
            let brokers = cluster.brokers::<3>();
            let [slow, observer] = [brokers[position], brokers[1]];
            cluster.create("t", &[slow, observer, brokers[2 - position]]);
            let writes = cluster.write("t", acks);

            let time = Duration::from_millis(ms);
            let leads = |watcher: &Watcher| watcher.partition(observer, "t").leader == id(slow);
            assert!(cluster.run_slowly(&[slow], time, LIMIT, |it| !leads(it)), "no handover at {ms} ms");
            assert!(!cluster.run_slowly(&[slow], time, 10 * SECOND, leads));

            let before = writes.count();
            assert!(!cluster.run_slowly(&[slow], time, 30 * SECOND, leads));
            assert!(writes.count() - before > 400, "{} writes in 30 s", writes.count() - before);
            assert_eq!(brokers.map(|node| cluster.reports_slow_disk(node)), brokers.map(|node| node == slow));

            cluster.repair_disk(slow);
            assert!(cluster.sim.run_at_most(40 * SECOND, |_| leads(&cluster.watcher)));
            assert!(!cluster.reports_slow_disk(slow));
            cluster.check_stored(slow, "t", writes.count());
        });
    }
}

#[test]
fn a_controller_that_is_deposed_for_its_disk_keeps_its_session_and_its_acks_1_writes() {
    on_three(FSYNC, |cluster| {
        let [successor, third, slow] = cluster.brokers();
        cluster.create("t", &[slow, successor, third]);
        let writes = cluster.write("t", Acks::Leader);

        cluster.run_slowly(&[slow], 5 * SECOND, LIMIT, |_| false);
        assert_ne!(active_controller(cluster.sim), slow);
        assert_eq!(cluster.watcher.partition(successor, "t").leader, id(successor));
        assert!(!cluster.watcher.has_seen_fenced(id(slow)));
        // Its metadata log is far behind, but it must not send clients to itself.
        assert_eq!(cluster.watcher.partition(slow, "t").leader, id(successor));

        cluster.run_slowly(&[slow], 5 * SECOND, 10 * SECOND, |_| false);
        cluster.check_stored(successor, "t", writes.count());
    });
}

#[test]
fn the_handover_keeps_the_acks_1_writes_that_distant_followers_lack() {
    on_three(FSYNC, |cluster| {
        let brokers @ [slow, successor, third] = cluster.brokers();
        cluster.create("t", &brokers);
        let writes = cluster.write("t", Acks::Leader);
        for follower in [successor, third] {
            cluster.sim.disturb_port(follower, slow, PORT, LinkFault::Distance(100));
        }

        // From then on only the probe is slow, so the leader acknowledges writes until the last moment.
        cluster.run_slowly(&[slow], SECOND, 4 * SECOND, |_| false);
        cluster.sim.hang_fsyncs(slow, None);
        assert!(cluster.sim.run_at_most(LIMIT, |_| cluster.watcher.partition(successor, "t").leader == id(successor)));

        cluster.sim.run_for(3 * SECOND);
        cluster.check_stored(successor, "t", writes.count());
    });
}

#[test]
fn a_leader_takes_no_write_while_the_controller_may_yet_carry_out_its_handover() {
    on_three(FSYNC, |cluster| {
        let brokers @ [slow, successor, third] = cluster.brokers();
        cluster.create("t", &brokers);
        let writes = cluster.write("t", Acks::Leader);
        cluster.run_slowly(&[slow], SECOND, 8 * SECOND, |_| false);

        // The producer can only ask the slow leader, which acknowledges at once and gets no answer to its request.
        cluster.sim.hang_fsyncs(slow, None);
        for other in [successor, third] {
            cluster.sim.disturb_port(slow, other, milena_sim::CONTROLLER_PORT, LinkFault::Hold);
            cluster.sim.disturb_link("producer", other, LinkFault::Reject);
        }
        cluster.sim.run_for(25 * SECOND);

        cluster.repair_disk(slow);
        cluster.heal(slow);
        let count = writes.count();
        cluster.sim.run_until("a write succeeds", |_| writes.count() > count);
        cluster.sim.run_for(3 * SECOND);
        cluster.check_stored(successor, "t", count);
    });
}

#[test]
fn the_former_leader_forwards_the_first_writes_with_acks_0() {
    on_three(FSYNC, |cluster| {
        let brokers @ [slow, successor, _] = cluster.brokers();
        cluster.create("t", &brokers);
        cluster.write("t", Acks::All);
        let has_moved = |watcher: &Watcher| watcher.partition(successor, "t").leader == id(successor);
        assert!(cluster.run_slowly(&[slow], 2 * SECOND, LIMIT, has_moved));

        // A producer that has not heard of the successor sends its writes, and exits.
        let values = ["first-unacknowledged", "second-unacknowledged"];
        cluster.sim.spawn("quiet-producer", async move |clients| {
            let mut socket = clients.connector().connect(slow, PORT).await.unwrap();
            for value in values {
                let mut batch = BatchBuilder::new();
                batch.push(-1, None, Some(value.as_bytes()), &[]);
                let batch = batch.build().unwrap();
                let partition_data = vec![PartitionProduceData { index: 0, records: Some(Records::Bytes(&batch)) }];
                let topic_data = vec![TopicProduceData { name: "t".into(), partition_data, ..Default::default() }];
                let mut frame = Writer::new();
                ProduceRequest { acks: 0, topic_data, ..Default::default() }
                    .encode_request(&mut frame, 1, None, 9)
                    .unwrap();
                socket.write_all(&frame.into_bytes()).await.unwrap();
            }
        });
        cluster.run_slowly(&[slow], 2 * SECOND, LIMIT, |_| false);

        let log = cluster.files(successor, "t", ".log");
        let [first, second] = values.map(|value| Vec::from_iter(log.match_indices(value).map(|(at, _)| at)));
        assert!(first.len() == 1 && second.len() == 1 && first < second, "{first:?}, {second:?}");
        cluster.repair_disk(slow);
    });
}

#[test]
fn a_leadership_does_not_return_under_a_producer_with_acks_0() {
    on_three(&format!("{FSYNC}auto.leader.rebalance.enable=false"), |cluster| {
        let brokers @ [slow, successor, _] = cluster.brokers();
        cluster.create("t", &brokers);
        cluster.write("t", Acks::All);
        let has_moved = |watcher: &Watcher| watcher.partition(successor, "t").leader == id(successor);
        assert!(cluster.run_slowly(&[slow], 2 * SECOND, LIMIT, has_moved));

        cluster.write("t", Acks::None);
        cluster.repair_disk(slow);
        assert!(!cluster.sim.run_at_most(40 * SECOND, |_| !has_moved(&cluster.watcher)));
        assert_eq!(cluster.watcher.partition(successor, "t").isr.len(), 3);
    });
}

#[test]
fn only_the_partitions_of_the_slow_directory_move_and_none_that_takes_acks_0_writes() {
    on_three(&format!("{FSYNC}log.dirs=/data,/other"), |cluster| {
        let brokers @ [slow, observer, _] = cluster.brokers();
        let topics = ["a", "b", "c", "d"];
        for topic in topics {
            cluster.create(topic, &brokers);
        }
        let is_affected =
            |topic: &&str| cluster.sim.disk(slow).metadata(Path::new(&format!("/data/{topic}-0"))).unwrap().is_some();
        let (affected, others): (Vec<_>, Vec<_>) = topics.into_iter().partition(is_affected);
        let [moved, pinned] = affected.try_into().unwrap();
        cluster.write(moved, Acks::All);
        let writes = cluster.write(pinned, Acks::None);

        cluster.sim.hang_fsyncs(slow, Some("/data"));
        cluster.sim.run_for(LIMIT);
        let leads = |topic| cluster.watcher.partition(observer, topic).leader == id(slow);
        assert_eq!([moved, pinned, others[0], others[1]].map(leads), [false, true, true, true]);

        let count = writes.count();
        cluster.sim.run_for(SECOND);
        cluster.check_stored(slow, pinned, count);
        cluster.repair_disk(slow);
    });
}

#[test]
fn a_coordinator_with_a_slow_disk_hands_over() {
    on_three(FSYNC, |cluster| {
        let brokers @ [slow, successor, third] = cluster.brokers();
        cluster.create("__consumer_offsets", &brokers);
        cluster.create("t", &[successor, third]);
        let commits = Acknowledged::default();
        let shared = commits.clone();
        cluster.sim.spawn("consumer", async move |clients| {
            let mut consumer = clients.build(Client::builder()).consumer().group_id("g").build().unwrap();
            let offsets = [(TopicPartition::new("t", 0), CommittedOffset::at(0))];
            shared.repeat(async |_| consumer.commit_offsets(&offsets).await.unwrap()).await;
        });
        cluster.sim.run_until("a commit succeeds", |_| commits.count() > 0);

        cluster.run_slowly(&[slow], 2 * SECOND, LIMIT, |_| false);
        let before = commits.count();
        cluster.run_slowly(&[slow], 2 * SECOND, 4 * SECOND, |_| false);
        assert!(commits.count() - before > 50, "{} commits in 4 s", commits.count() - before);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_slow_disk_that_its_isr_cannot_spare_is_only_reported() {
    for (replicas, min_isr) in [(2, 1), (3, 3)] {
        on_three(&format!("{FSYNC}min.insync.replicas={min_isr}"), |cluster| {
            let brokers @ [slow, ..] = cluster.brokers::<3>();
            cluster.create("t", &brokers[..replicas]);
            cluster.write("t", Acks::All);

            let start = Instant::now();
            cluster.run_slowly(&[slow], SECOND, 30 * SECOND, |_| false);
            cluster.watcher.check_no_false_alarm(start, None);
            assert!(cluster.reports_slow_disk(slow));
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn equally_slow_disks_move_nothing_and_are_timed_only_while_they_are_used() {
    on_three(FSYNC, |cluster| {
        let brokers @ [a, b, c] = cluster.brokers();
        for replicas in [[a, b, c], [b, c, a], [c, a, b]] {
            cluster.create(replicas[0], &replicas);
            cluster.write(replicas[0], Acks::All);
        }
        let probes = |sim: &Simulation| {
            brokers.map(|node| sim.disk(node).trace().iter().filter(|step| step.contains(".milena-probe")).count())
        };
        assert_eq!(probes(cluster.sim), [0; 3]);

        let start = Instant::now();
        cluster.run_slowly(&brokers, 3 * SECOND / 2, 40 * SECOND, |_| false);
        cluster.watcher.check_no_false_alarm(start, None);
        assert_eq!(brokers.map(|node| cluster.reports_slow_disk(node)), [false; 3]);

        // The disks stay slow, but no log waits for them.
        for node in brokers {
            cluster.sim.hang_fsyncs(node, None);
        }
        cluster.sim.disconnect_client("producer");
        cluster.sim.run_for(LIMIT);
        let before = probes(cluster.sim);
        cluster.sim.run_for(10 * SECOND);
        assert!(!before.contains(&0));
        assert_eq!(probes(cluster.sim), before);
    });
}

#[test]
fn a_follower_stays_in_sync_while_its_fsync_is_not_much_slower_than_the_leaders() {
    // The times of the leader and the two followers, in ms.
    for (times, stays) in [([1000, 600, 2000], true), ([1000, 1000, 9000], false), ([0, 0, 2000], false)] {
        on_three(FSYNC, |cluster| {
            let brokers @ [leader, ..] = cluster.brokers::<3>();
            cluster.create("t", &brokers);
            cluster.write("t", Acks::All);

            let start = Instant::now();
            let mut releases = Vec::from_iter(times.into_iter().zip(brokers));
            releases.sort_unstable();
            for node in brokers {
                cluster.sim.hang_fsyncs(node, Some(""));
            }
            for (ms, node) in releases {
                cluster.sim.run_for(Duration::from_millis(ms).saturating_sub(start.elapsed()));
                cluster.sim.hang_fsyncs(node, None);
            }

            cluster.sim.run_for(SECOND);
            assert_eq!(cluster.watcher.partition(leader, "t").isr.len(), if stays { 3 } else { 2 }, "{times:?}");
        });
    }
}

#[test]
fn a_follower_whose_disk_is_too_fast_to_be_late_leaves_by_the_comparison() {
    on_three(FSYNC, |cluster| {
        let [slow, leader, third] = cluster.brokers();
        cluster.create("t", &[leader, slow, third]);
        cluster.write("t", Acks::All);

        let has_left = |watcher: &Watcher| watcher.partition(leader, "t").isr.len() == 2;
        assert!(cluster.run_slowly(&[slow], 2 * SECOND / 5, LIMIT, has_left));
    });
}
