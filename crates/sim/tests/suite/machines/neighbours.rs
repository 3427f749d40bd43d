//! A costly request delays only those that share its pool or its coordinator shard. A suspended pool stands for one whose
//! threads are all busy for as long as the test likes.

use milena_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use milena_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use milena_protocol::messages::metadata_request::MetadataRequestTopic;
use milena_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use milena_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use milena_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use milena_protocol::messages::{
    AddPartitionsToTxnRequest, ConsumerGroupHeartbeatRequest, EndTxnRequest, FetchRequest, InitProducerIdRequest,
    ListGroupsRequest, MetadataRequest, OffsetCommitRequest, OffsetFetchRequest, ProduceRequest,
};
use milena_protocol::{ErrorCode, Records};
use milena_records::BatchBuilder;
use milena_rpc::Peer;
use milena_sim::ClientHost;

use super::*;

const POOLS: [&str; 7] = ["shard", "admin", "request", "fetch", "replication", "worker", "compressor"];
/// A timer would borrow its shard's engine.
const NO_TIMERS: &str = "transaction.abort.timed.out.transaction.cleanup.interval.ms=3600000";
/// Groups of different partitions, if `__consumer_offsets` has two.
const GROUPS: [&str; 2] = ["a", "b"];

/// A connection to one broker.
struct Link {
    peer: Peer,
    node: Node,
}

macro_rules! call {
    ($link:expr, $request:expr, $version:expr) => {
        $link.peer.call($link.node, PORT, &$request, $version).await.unwrap().decode().unwrap()
    };
}

impl Link {
    /// Writes a record to the first `partitions` partitions, and returns its offset in the first.
    async fn produce(&mut self, topic: &str, partitions: i32, bytes: usize) -> i64 {
        let mut batch = BatchBuilder::new();
        batch.push(-1, None, Some(&vec![0; bytes]), &[]);
        let batch = batch.build().unwrap();
        let data = (0..partitions).map(|index| PartitionProduceData { index, records: Some(Records::Bytes(&batch)) });
        let topic_data =
            vec![TopicProduceData { name: topic.into(), partition_data: data.collect(), ..Default::default() }];
        let request = ProduceRequest { acks: -1, timeout_ms: 30_000, topic_data, ..Default::default() };

        let outcomes = Vec::from_iter(
            call!(self, request, 9).responses[0].partition_responses.iter().map(|it| (it.error_code, it.base_offset)),
        );
        assert!(outcomes.iter().all(|(error, _)| *error == 0), "{outcomes:?}");
        outcomes[0].1
    }

    /// Fetches the first `partitions` partitions in a new or a known session, and returns its id.
    async fn fetch(&mut self, topic: &str, partitions: i32, (session_id, session_epoch): (i32, i32)) -> i32 {
        let partition = |partition| FetchPartition { partition, partition_max_bytes: 1, ..Default::default() };
        let partitions = (0..partitions).map(partition).collect();
        let topics = vec![FetchTopic { topic: topic.into(), partitions, ..Default::default() }];
        let request = FetchRequest { topics, session_id, session_epoch, ..Default::default() };

        let response = self.peer.call(self.node, PORT, &request, 12).await.unwrap();
        let response = response.decode().unwrap();
        assert_eq!(response.error_code, 0);
        response.session_id
    }

    async fn commit(&mut self, group: &str, committed_offset: i64) -> ErrorCode {
        let partitions = vec![OffsetCommitRequestPartition { committed_offset, ..Default::default() }];
        let topics = vec![OffsetCommitRequestTopic { name: "t".into(), partitions, ..Default::default() }];
        let request = OffsetCommitRequest { group_id: group.into(), topics, ..Default::default() };
        ErrorCode(call!(self, request, 8).topics[0].partitions[0].error_code)
    }

    async fn committed(&mut self, group: &str) -> Result<i64, ErrorCode> {
        let topics = vec![OffsetFetchRequestTopic { name: "t".into(), partition_indexes: vec![0].into() }];
        let request = OffsetFetchRequest { group_id: group.into(), topics: Some(topics), ..Default::default() };

        let response = self.peer.call(self.node, PORT, &request, 7).await.unwrap();
        let response = response.decode().unwrap();
        match ErrorCode(response.error_code) {
            ErrorCode::NONE => Ok(response.topics[0].partitions[0].committed_offset),
            error => Err(error),
        }
    }

    /// Sends a heartbeat, which joins with epoch 0, and returns the member's epoch.
    async fn heartbeat(&mut self, group: &str, member_epoch: i32) -> Result<i32, ErrorCode> {
        let mut request = ConsumerGroupHeartbeatRequest {
            group_id: group.into(),
            member_id: "member".into(),
            member_epoch,
            ..Default::default()
        };
        if member_epoch == 0 {
            request.rebalance_timeout_ms = 60_000;
            request.subscribed_topic_names = Some(vec!["t".into()]);
            request.topic_partitions = Some(Vec::new());
        }

        let response = self.peer.call(self.node, PORT, &request, 1).await.unwrap();
        let response = response.decode().unwrap();
        if response.error_code == 0 { Ok(response.member_epoch) } else { Err(ErrorCode(response.error_code)) }
    }

    /// Joins a group, and returns the epoch once the member's heartbeats change nothing.
    async fn join(&mut self, group: &str) -> i32 {
        let epoch = self.heartbeat(group, 0).await.unwrap();
        self.heartbeat(group, epoch).await.unwrap()
    }

    async fn run_transaction(&mut self) {
        let id = "x";
        let init = InitProducerIdRequest {
            transactional_id: Some(id.into()),
            transaction_timeout_ms: 60_000,
            ..Default::default()
        };
        let producer = call!(self, init, 4);
        assert_eq!(producer.error_code, 0);

        let add = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: id.into(),
            v3_and_below_producer_id: producer.producer_id,
            v3_and_below_producer_epoch: producer.producer_epoch,
            v3_and_below_topics: vec![AddPartitionsToTxnTopic { name: "t".into(), partitions: vec![0].into() }],
            ..Default::default()
        };
        assert_eq!(
            call!(self, add, 3).results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code,
            0
        );

        let end = EndTxnRequest {
            transactional_id: id.into(),
            producer_id: producer.producer_id,
            producer_epoch: producer.producer_epoch,
            committed: true,
        };
        assert_eq!(call!(self, end, 3).error_code, 0);
    }

    /// What an application does all day, as a member of `group` with this epoch.
    async fn do_ordinary_work(&mut self, group: &str, epoch: i32) {
        assert_eq!(call!(self, MetadataRequest { topics: None, ..Default::default() }, 12).brokers.len(), 3);
        self.produce("t", 1, 100).await;
        self.fetch("t", 1, (0, -1)).await;
        assert_eq!(self.heartbeat(group, epoch).await, Ok(epoch));
        self.run_transaction().await;

        // A group of the same partition that has no members.
        let simple = format!("{group}00");
        assert_eq!(self.commit(&simple, 7).await, ErrorCode::NONE);
        assert_eq!(self.committed(&simple).await, Ok(7));
    }
}

impl Machines<'_> {
    /// Places the coordinators and the topic `t`, and returns their leader.
    fn prepare(&mut self) -> Node {
        let replicas = self.brokers::<3>();
        self.create_wide("__consumer_offsets", 2, &replicas, &[]);
        self.create("__transaction_state", &replicas);
        self.create("t", &replicas);
        replicas[0]
    }

    fn create_wide(&mut self, name: &str, partitions: usize, replicas: &[Node], configs: &[(&str, &str)]) {
        let assignments = vec![replicas.iter().map(|node| id(node)).collect(); partitions];
        let configs = configs.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect();
        let topic = NewTopic { assignments, configs, ..NewTopic::named(name) };
        self.sim.block_on(async |clients| {
            clients.build(Client::builder()).admin().create_topics(vec![topic], false).await.unwrap();
        });
        pause(self.sim, 2000);
    }

    fn send<T: 'static>(&mut self, node: Node, run: impl AsyncFnOnce(&mut Link) -> T + 'static) -> ClientHost<T> {
        self.sim.spawn("client", async move |clients| {
            run(&mut Link { peer: Peer::new(clients.connector(), "client".to_owned(), 60 * SECOND), node }).await
        })
    }

    fn ask<T: 'static>(&mut self, node: Node, run: impl AsyncFnOnce(&mut Link) -> T + 'static) -> T {
        let host = self.send(node, run);
        self.sim.join(host)
    }

    /// Sends requests that wait, because their pool is suspended.
    fn get_stuck<T: 'static>(&mut self, node: Node, run: impl AsyncFnOnce(&mut Link) -> T + 'static) -> ClientHost<T> {
        let host = self.send(node, run);
        self.sim.run_for(SECOND);
        assert!(!host.has_finished(), "the request has run outside the suspended pools");
        host
    }

    fn suspend(&mut self, node: Node, pools: &[&'static str], is_suspended: bool) {
        for pool in pools {
            self.sim.pools(node).set_suspended(pool, is_suspended);
        }
    }
}

#[test]
fn ordinary_requests_start_no_job() {
    on_three(NO_TIMERS, |cluster| {
        let node = cluster.prepare();
        let pools = cluster.sim.pools(node);
        let jobs = move || POOLS.map(|pool| (pool, pools.jobs(pool)));

        let [before, after] = cluster.ask(node, async move |link| {
            let epoch = link.join(GROUPS[0]).await;
            let before = jobs();
            link.do_ordinary_work(GROUPS[0], epoch).await;
            sleep(SECOND).await;
            [before, jobs()]
        });
        assert_eq!(after, before);
    });
}

#[test]
fn ordinary_requests_and_probes_pass_busy_pools_and_a_lent_shard() {
    on_three(NO_TIMERS, |cluster| {
        let node = cluster.prepare();
        cluster.create_wide("archive", 1, &[node], &[("compression.type", "zstd")]);
        let bystander = cluster.send(node, async |link| {
            let epoch = link.join(GROUPS[0]).await;
            // Longer than it takes to replace a silent broker.
            sleep(15 * SECOND).await;
            link.do_ordinary_work(GROUPS[0], epoch).await;
        });
        cluster.sim.run_for(SECOND);

        cluster.suspend(node, &POOLS, true);
        let join = cluster.get_stuck(node, async |link| link.heartbeat(GROUPS[1], 0).await);
        let behind = cluster.get_stuck(node, async |link| link.commit(&format!("{}00", GROUPS[1]), 3).await);
        let listing = cluster.get_stuck(node, async |link| call!(link, ListGroupsRequest::default(), 4).error_code);
        let archived = cluster.get_stuck(node, async |link| link.produce("archive", 1, 100).await);

        cluster.sim.join(bystander);
        let state = cluster.watcher.partition(node, "t");
        assert_eq!((state.leader, state.isr.len()), (id(node), 3));

        cluster.suspend(node, &POOLS, false);
        assert!(cluster.sim.join(join).is_ok());
        assert_eq!(cluster.sim.join(behind), ErrorCode::NONE);
        assert_eq!((cluster.sim.join(listing), cluster.sim.join(archived)), (0, 0));
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn wide_and_large_requests_run_in_their_own_pools() {
    const WIDE: i32 = 1100;

    on_three(NO_TIMERS, |cluster| {
        let node = cluster.prepare();
        cluster.create_wide("wide", WIDE as usize, &[node], &[]);
        cluster.create_wide("large", 1, &[node], &[("max.message.bytes", "9000000")]);
        let session = cluster.ask(node, async |link| link.fetch("wide", WIDE, (0, 0)).await);

        // Each waits for its pool, and for no other.
        cluster.suspend(node, &POOLS, true);
        let all_topics = MetadataRequest { topics: None, ..Default::default() };
        let by_name = |name: &'static str| MetadataRequestTopic { name: Some(name.into()), ..Default::default() };
        let repeated = MetadataRequest { topics: Some(vec![by_name("wide"); 4]), ..Default::default() };
        cluster.ask(node, async move |link| _ = call!(link, all_topics, 12).brokers.len());
        let waiting = [
            ("admin", cluster.get_stuck(node, async move |link| _ = call!(link, repeated, 12).brokers.len())),
            ("fetch", cluster.get_stuck(node, async move |link| _ = link.fetch("wide", 0, (session, 1)).await)),
            ("worker", cluster.get_stuck(node, async |link| _ = link.produce("wide", 300, 1).await)),
            ("request", cluster.get_stuck(node, async |link| _ = link.produce("large", 1, 3 << 20).await)),
        ];
        for (pool, host) in waiting {
            cluster.suspend(node, &[pool], false);
            cluster.sim.join(host);
            cluster.suspend(node, &[pool], true);
        }
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_followers_wide_fetch_passes_the_busy_pool_of_consumers() {
    on_three(NO_TIMERS, |cluster| {
        let [leader, follower, _] = cluster.brokers();
        cluster.suspend(leader, &["fetch"], true);
        cluster.create_wide("wide", 1100, &[leader, follower], &[]);

        cluster.ask(leader, async |link| link.produce("wide", 1100, 1).await);
        let pools = cluster.sim.pools(leader);
        assert_eq!((pools.jobs("fetch"), pools.jobs("replication") > 0), (0, true));
    });
}

#[test]
fn a_replaced_coordinator_does_not_answer_the_requests_in_its_queue() {
    for silence in [Silence::Suspended, Silence::CutOff] {
        on_three(NO_TIMERS, |cluster| {
            let old = cluster.prepare();
            let [_, successor, _] = cluster.brokers();
            assert_eq!(cluster.ask(old, async |link| link.commit("a00", 1).await), ErrorCode::NONE);

            cluster.suspend(old, &["shard"], true);
            let join = cluster.get_stuck(old, async |link| link.heartbeat("a", 0).await);
            let read = cluster.get_stuck(old, async |link| link.committed("a00").await);

            cluster.silence(old, silence);
            cluster.sim.run_for(6 * SECOND);
            assert_eq!(cluster.ask(successor, async |link| link.commit("a00", 2).await), ErrorCode::NONE);

            // The engine gets to the read while the broker knows nothing of its successor, and its lease then returns.
            cluster.suspend(old, &["shard"], false);
            cluster.sim.run_for(SECOND / 4);
            cluster.heal(old);
            assert_eq!(cluster.sim.join(read), Err(ErrorCode::NOT_COORDINATOR), "{silence:?}");
            assert!(cluster.sim.join(join).is_err(), "{silence:?}");
        });
    }
}
