//! A broker that may have been replaced does not respond from its own state. The requests go to one broker, as those of
//! clients that stay on their connections do.

use milena_client::TopicPartition;
use milena_client::admin::CommittedOffset;
use milena_protocol::messages::alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic};
use milena_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use milena_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use milena_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use milena_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use milena_protocol::messages::{
    AlterPartitionReassignmentsRequest, EndTxnRequest, FetchRequest, ListOffsetsRequest, OffsetCommitRequest,
    OffsetFetchRequest, ProduceRequest,
};
use milena_protocol::{ErrorCode, Records};
use milena_records::BatchBuilder;
use milena_rpc::Peer;
use milena_sim::{CONTROLLER_PORT, ClientHost};

use super::*;

#[derive(Clone, Copy)]
enum Read {
    CommittedOffsets,
    UnknownTransaction,
    EndOffset,
}

const READS: [Read; 3] = [Read::CommittedOffsets, Read::UnknownTransaction, Read::EndOffset];
/// The outcomes of the reads on a broker that still leads.
const SERVED: [ErrorCode; 3] = [ErrorCode::NONE, ErrorCode::INVALID_PRODUCER_ID_MAPPING, ErrorCode::NONE];
const MOVED: [ErrorCode; 3] =
    [ErrorCode::NOT_COORDINATOR, ErrorCode::NOT_COORDINATOR, ErrorCode::NOT_LEADER_OR_FOLLOWER];

impl Read {
    async fn send(self, peer: &mut Peer, node: Node) -> ErrorCode {
        ErrorCode(match self {
            Self::CommittedOffsets => {
                let request = OffsetFetchRequest { group_id: "g".into(), topics: None, ..Default::default() };
                peer.call(node, PORT, &request, 7).await.unwrap().decode().unwrap().error_code
            }
            Self::UnknownTransaction => {
                let request = EndTxnRequest { transactional_id: "x".into(), ..Default::default() };
                peer.call(node, PORT, &request, 3).await.unwrap().decode().unwrap().error_code
            }
            Self::EndOffset => {
                let partitions = vec![ListOffsetsPartition { timestamp: -1, ..Default::default() }];
                let topics = vec![ListOffsetsTopic { name: "t".into(), partitions }];
                let request = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
                peer.call(node, PORT, &request, 7).await.unwrap().decode().unwrap().topics[0].partitions[0].error_code
            }
        })
    }
}

impl Machines<'_> {
    fn place_coordinators(&mut self, replicas: &[Node]) {
        for topic in ["__consumer_offsets", "__transaction_state", "t"] {
            self.create(topic, replicas);
        }
    }

    fn read_now(&mut self, node: Node) -> [ClientHost<ErrorCode>; 3] {
        READS.map(|read| {
            self.sim.spawn("reader", async move |clients| {
                read.send(&mut Peer::new(clients.connector(), "reader".to_owned(), 30 * SECOND), node).await
            })
        })
    }

    /// Connects now, and sends each read after `delay`.
    fn read_later(&mut self, node: Node, delay: Duration) -> [ClientHost<ErrorCode>; 3] {
        let hosts = READS.map(|read| {
            self.sim.spawn("reader", async move |clients| {
                let mut peer = Peer::new(clients.connector(), "reader".to_owned(), 30 * SECOND);
                read.send(&mut peer, node).await;
                sleep(delay).await;
                read.send(&mut peer, node).await
            })
        });
        self.sim.run_for(SECOND / 4);
        hosts
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_replaced_broker_gives_no_offset_and_no_fatal_error() {
    for silence in [Silence::Suspended, Silence::CutOff] {
        // Within the session, and after it.
        for (position, delay) in [(1, 5 * SECOND), (2, 5 * SECOND), (1, 15 * SECOND), (2, 15 * SECOND)] {
            on_three("", |cluster| {
                let brokers = cluster.brokers::<3>();
                let old = brokers[position];
                cluster.place_coordinators(&[old, brokers[0], brokers[3 - position]]);

                let reads = cluster.read_later(old, delay);
                cluster.silence(old, silence);
                cluster.sim.run_for(delay + SECOND);
                cluster.heal(old);

                assert_eq!(reads.map(|host| cluster.sim.join(host)), MOVED, "{silence:?}, {position}, {delay:?}");
            });
        }
    }
}

#[test]
fn after_a_refusal_data_moves_at_once_and_a_coordinator_only_when_its_predecessor_has_stopped_responding() {
    // The broker does not notice the loss of its connections, or it opens new ones and goes on fetching.
    for keeps_fetching in [false, true] {
        on_three("", |cluster| {
            let [other, old, controller] = cluster.brokers();
            cluster.place_coordinators(&[old, other, controller]);
            // The reads renew the lease.
            for host in cluster.read_later(old, Duration::ZERO) {
                cluster.sim.join(host);
            }

            cluster.sim.disturb_port(controller, old, PORT, LinkFault::Reject);
            if !keeps_fetching {
                cluster.sim.disturb_link(controller, old, LinkFault::Hold);
            }
            cluster.reset(old, controller);
            cluster.sim.disturb_port(old, controller, CONTROLLER_PORT, LinkFault::Distance(20));
            assert!(cluster.time_until(other, "t", |it| it.leader != id(old)) < SECOND);

            cluster.time_until(other, "__consumer_offsets", |it| it.leader != id(old));
            let reads = cluster.read_now(old);
            cluster.sim.run_for(SECOND / 4);
            cluster.heal(old);
            assert_eq!(reads.map(|host| cluster.sim.join(host)), MOVED, "{keeps_fetching}");
        });
    }
}

#[test]
fn a_leader_that_has_not_heard_of_its_successor_gives_no_log_end_even_during_its_lease() {
    on(
        Topology::new(4, 3, 1, Quorum::Static),
        |_| String::new(),
        |cluster| {
            let brokers @ [old, new, other] = cluster.brokers();
            cluster.place_coordinators(&brokers);
            for host in cluster.read_later(old, Duration::ZERO) {
                cluster.sim.join(host);
            }

            cluster.sim.disturb_link(active_controller(cluster.sim), old, LinkFault::Hold);
            cluster.sim.block_on(async move |clients| {
                let partitions =
                    vec![ReassignablePartition { partition_index: 0, replicas: Some(vec![id(new), id(other)].into()) }];
                let topics = vec![ReassignableTopic { name: "t".into(), partitions }];
                let request = AlterPartitionReassignmentsRequest { topics, ..Default::default() };
                let mut peer = Peer::new(clients.connector(), "operator".to_owned(), 30 * SECOND);
                peer.call(new, PORT, &request, 0).await.unwrap();
            });
            assert!(cluster.time_until(new, "t", |it| it.leader == id(new)) < SECOND / 2);

            let [.., read] = cluster.read_now(old);
            cluster.sim.run_for(SECOND / 4);
            cluster.heal(old);
            assert_eq!(cluster.sim.join(read), MOVED[2]);
        },
    );
}

#[test]
fn a_reassigned_coordinator_acknowledges_nothing_while_its_predecessor_responds() {
    on(
        Topology::new(4, 3, 1, Quorum::Static),
        |_| String::new(),
        |cluster| {
            let brokers @ [old, new, other] = cluster.brokers();
            cluster.place_coordinators(&brokers);
            for host in cluster.read_later(old, Duration::ZERO) {
                cluster.sim.join(host);
            }

            cluster.sim.disturb_link(active_controller(cluster.sim), old, LinkFault::Hold);
            cluster.sim.block_on(async move |clients| {
                let mut peer = Peer::new(clients.connector(), "operator".to_owned(), 30 * SECOND);
                let partitions =
                    vec![ReassignablePartition { partition_index: 0, replicas: Some(vec![id(new), id(other)].into()) }];
                let topics = vec![ReassignableTopic { name: "__consumer_offsets".into(), partitions }];
                let request = AlterPartitionReassignmentsRequest { topics, ..Default::default() };
                peer.call(new, PORT, &request, 0).await.unwrap();

                let partitions = vec![OffsetCommitRequestPartition { committed_offset: 1, ..Default::default() }];
                let topics = vec![OffsetCommitRequestTopic { name: "t".into(), partitions, ..Default::default() }];
                let request = OffsetCommitRequest { group_id: "g".into(), topics, ..Default::default() };
                let mut commit = async || {
                    let response = peer.call(new, PORT, &request, 8).await.unwrap();
                    response.decode().unwrap().topics[0].partitions[0].error_code
                };
                while commit().await != 0 {
                    sleep(WRITE_INTERVAL).await;
                }
            });

            let [read, ..] = cluster.read_now(old);
            cluster.sim.run_for(SECOND / 4);
            cluster.heal(old);
            assert_eq!(cluster.sim.join(read), MOVED[0]);
        },
    );
}

/// The errors for an offset beyond the log end, and for a sequence number that follows a gap.
async fn ask_beyond_the_end(peer: &mut Peer, node: Node, sequence: i32) -> [ErrorCode; 2] {
    let partitions = vec![FetchPartition { fetch_offset: 99, partition_max_bytes: 1, ..Default::default() }];
    let topics = vec![FetchTopic { topic: "t".into(), partitions, ..Default::default() }];
    let fetched = peer.call(node, PORT, &FetchRequest { topics, ..Default::default() }, 10).await.unwrap();

    let mut batch = BatchBuilder::new().producer(7, 0, sequence);
    batch.push(-1, None, None, &[]);
    let batch = batch.build().unwrap();
    let partition_data = vec![PartitionProduceData { index: 0, records: Some(Records::Bytes(&batch)) }];
    let topic_data = vec![TopicProduceData { name: "t".into(), partition_data, ..Default::default() }];
    let request = ProduceRequest { acks: -1, timeout_ms: 1000, topic_data, ..Default::default() };
    let produced = peer.call(node, PORT, &request, 9).await.unwrap();

    [
        ErrorCode(fetched.decode().unwrap().responses[0].partitions[0].error_code),
        ErrorCode(produced.decode().unwrap().responses[0].partition_responses[0].error_code),
    ]
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_leader_that_is_cut_off_does_not_deny_the_offsets_and_sequences_of_its_successor() {
    on_three("", |cluster| {
        let [other, old, third] = cluster.brokers();
        cluster.create("t", &[old, other, third]);
        let client = cluster.sim.spawn("client", async move |clients| {
            let mut peer = Peer::new(clients.connector(), "client".to_owned(), 30 * SECOND);
            ask_beyond_the_end(&mut peer, old, 0).await;
            let before = ask_beyond_the_end(&mut peer, old, 5).await;
            sleep(5 * SECOND).await;
            [before, ask_beyond_the_end(&mut peer, old, 5).await]
        });
        cluster.sim.run_for(SECOND);
        cluster.silence(old, Silence::CutOff);

        let [before, after] = cluster.sim.join(client);
        cluster.heal(old);
        assert_eq!(before, [ErrorCode::OFFSET_OUT_OF_RANGE, ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER]);
        assert_eq!(after, [ErrorCode::NOT_LEADER_OR_FOLLOWER; 2]);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn without_a_controller_reads_wait_for_the_isr_and_are_turned_away_after_a_session() {
    let delays = [6 * SECOND, 20 * SECOND].into_iter();
    for (delay, has_whole_isr) in delays.flat_map(|delay| [(delay, true), (delay, false)]) {
        let turned_away_after = if delay < 9 * SECOND { 9 * SECOND } else { 3 * SECOND };
        let (limit, outcomes) = if has_whole_isr { (SECOND * 3 / 2, SERVED) } else { (turned_away_after, MOVED) };
        on(
            Topology::new(4, 3, 1, Quorum::Static),
            |_| String::new(),
            |cluster| {
                let brokers @ [leader, follower, _] = cluster.brokers();
                // With this many, the followers' sessions park their idle partitions.
                (0..16).for_each(|number| cluster.create(&format!("idle-{number}"), &brokers));
                cluster.place_coordinators(&brokers);

                let reads = cluster.read_later(leader, delay);
                cluster.silence(active_controller(cluster.sim), Silence::PowerLoss);
                cluster.sim.set_suspended(follower, !has_whole_isr);
                cluster.sim.run_for(delay + limit);

                assert!(reads.iter().all(ClientHost::has_finished), "{has_whole_isr}");
                assert_eq!(reads.map(|host| cluster.sim.join(host)), outcomes, "{delay:?}");
            },
        );
    }
}

#[test]
fn offset_commits_do_not_wait_for_a_controller() {
    on(
        Topology::new(4, 3, 1, Quorum::Static),
        |_| String::new(),
        |cluster| {
            cluster.place_coordinators(cluster.topology.brokers);
            let commits = Acknowledged::default();
            let shared = commits.clone();
            cluster.sim.spawn("application", async move |clients| {
                let mut consumer = clients.build(Client::builder()).consumer().group_id("g").build().unwrap();
                let offsets = [(TopicPartition::new("t", 0), CommittedOffset::at(0))];
                shared.repeat(async |_| consumer.commit_offsets(&offsets).await.unwrap()).await;
            });
            cluster.sim.run_until("a commit succeeds", |_| commits.count() > 0);

            cluster.silence(active_controller(cluster.sim), Silence::PowerLoss);
            assert!(commits.longest_pause(cluster.sim, 4 * SECOND) < SECOND / 5);
        },
    );
}

#[test]
fn a_broker_that_is_cut_off_together_with_the_active_controller_does_not_trust_it() {
    on(
        Topology::new(5, 5, 5, Quorum::Static),
        |_| "broker.rack=a".to_owned(),
        |cluster| {
            let [a, b, c, old, controller] = cluster.brokers();
            cluster.place_coordinators(&[old, a, b]);

            let reads = cluster.read_later(old, SECOND * 7 / 2);
            for (inside, outside) in [a, b, c].into_iter().flat_map(|it| [(old, it), (controller, it)]) {
                cluster.sim.disturb_link(inside, outside, LinkFault::Hold);
                cluster.sim.disturb_link(outside, inside, LinkFault::Hold);
            }
            cluster.sim.run_for(5 * SECOND);
            cluster.heal(old);
            assert_eq!(reads.map(|host| cluster.sim.join(host)), MOVED);
        },
    );
}

#[test]
fn the_last_broker_gives_its_log_end_but_no_coordinator_state() {
    on_three("", |cluster| {
        let brokers @ [last, stopped, killed] = cluster.brokers();
        cluster.place_coordinators(&brokers);
        cluster.sim.stop_node(stopped);
        cluster.sim.crash_node_now(killed, Crash::Kill);
        cluster.sim.run_for(12 * SECOND);

        let reads = cluster.read_now(last);
        assert_eq!(reads.map(|host| cluster.sim.join(host)), [MOVED[0], MOVED[1], ErrorCode::NONE]);
    });
}
