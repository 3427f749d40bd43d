//! A broker that may have been replaced does not respond from its own state. The requests go to one broker, as those of
//! clients that stay on their connections do.

use milena_client::TopicPartition;
use milena_client::admin::CommittedOffset;
use milena_protocol::ErrorCode;
use milena_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use milena_protocol::messages::{EndTxnRequest, ListOffsetsRequest, OffsetFetchRequest};
use milena_rpc::Peer;
use milena_sim::ClientHost;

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
        for position in [1, 2] {
            on_three("", |cluster| {
                let brokers = cluster.brokers::<3>();
                let old = brokers[position];
                cluster.place_coordinators(&[old, brokers[0], brokers[3 - position]]);

                let reads = cluster.read_later(old, 5 * SECOND);
                cluster.silence(old, silence);
                cluster.sim.run_for(6 * SECOND);
                cluster.heal(old);

                assert_eq!(reads.map(|host| cluster.sim.join(host)), MOVED, "{silence:?}, {position}");
            });
        }
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn without_a_controller_reads_wait_for_the_isr_or_at_most_for_a_session() {
    for (has_whole_isr, limit) in [(true, SECOND * 3 / 2), (false, 9 * SECOND)] {
        on(
            Topology::new(4, 3, 1, Quorum::Static),
            |_| String::new(),
            |cluster| {
                let brokers @ [leader, follower, _] = cluster.brokers();
                // With this many, the followers' sessions park their idle partitions.
                (0..16).for_each(|number| cluster.create(&format!("idle-{number}"), &brokers));
                cluster.place_coordinators(&brokers);

                let reads = cluster.read_later(leader, 6 * SECOND);
                cluster.silence(active_controller(cluster.sim), Silence::PowerLoss);
                cluster.sim.set_suspended(follower, !has_whole_isr);
                cluster.sim.run_for(6 * SECOND + limit);

                assert!(reads.iter().all(ClientHost::has_finished), "{has_whole_isr}");
                assert_eq!(reads.map(|host| cluster.sim.join(host)), SERVED);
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
