//! The client leaves a silent broker as soon as the cluster has, and stays with one that is only slow.

use milena_protocol::ApiKey;
use milena_protocol::messages::DescribeClusterRequest;
use milena_records::Batch;
use tokio::time::{Instant, sleep, timeout};

use super::cluster::{Cluster, Health, TOPIC};
use super::{SECOND, append, at, consumer, member, move_leader, next_offset, send, within};
use crate::admin::OffsetSpec;
use crate::{Client, CoordinatorKind, Record, SeekTo, Target};

type Replace = fn(&Cluster, i32, i32);

/// A broker that loses its roles may stay in the cluster.
const REPLACEMENTS: [Replace; 2] = [Cluster::fence, Cluster::hand_over];

/// Broker 1 goes silent, and broker 3 replaces it after 3 s. `work` must end within 0.8 s of a fencing. Another
/// change takes up to 1 s longer to notice.
async fn across_failover<T>(cluster: &Cluster, replace: Replace, work: impl Future<Output = T>) -> T {
    cluster.state().health.insert(1, Health::Silent);
    let failover = async {
        sleep(3 * SECOND).await;
        replace(cluster, 1, 3);
    };
    let start = Instant::now();
    let (value, ()) = tokio::join!(work, failover);
    let limit = if cluster.state().members.contains(&1) { 4.8 } else { 3.8 };
    assert!(start.elapsed().as_secs_f64() < limit, "it took {:?}", start.elapsed());
    value
}

/// A client that has metadata, and no connection to broker 1.
async fn unconnected(cluster: &Cluster) -> Client {
    let client = cluster.client(&[("bootstrap.servers", "2:1")]);
    client.topic(TOPIC, false).await.unwrap();
    client
}

async fn call_any(client: &Client) {
    client.call(Target::Any, &DescribeClusterRequest::default()).reply().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_producer_resends_its_batches_in_order_with_the_same_sequences() {
    for replace in REPLACEMENTS {
        let cluster = Cluster::new(&[1]);
        let producer = cluster.client(&[]).producer().build().unwrap();
        send(&producer, 0).await.unwrap();
        let sends = (1..=6).map(async |index| {
            sleep(index * SECOND / 10).await;
            send(&producer, 0).await.unwrap()
        });
        let offsets = across_failover(&cluster, replace, futures_util::future::join_all(sends)).await;
        assert_eq!(offsets, [1, 2, 3, 4, 5, 6]);
        assert_eq!(cluster.count(ApiKey::PRODUCE), 8, "the silent broker has read one request");
        for (sequence, bytes) in (0..).zip(&cluster.state().partitions[0].batches) {
            let batch = Batch::parse(bytes).unwrap();
            assert_eq!((batch.producer_epoch(), batch.base_sequence()), (0, sequence));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_transaction_continues_at_the_new_leader_and_coordinator() {
    for (replace, leader) in REPLACEMENTS.into_iter().flat_map(|replace| [(replace, 1), (replace, 2)]) {
        let cluster = Cluster::new(&[leader]);
        let producer = cluster.client(&[]).producer().transactional_id("x").build().unwrap();
        let transaction = producer.begin().await.unwrap();
        let record = Record::to(TOPIC).partition(0).value("v");
        transaction.send(&record).await.unwrap().await.unwrap();
        drop(transaction.send(&record).await.unwrap());
        across_failover(&cluster, replace, transaction.commit()).await.unwrap();
        assert_eq!(cluster.state().partitions[0].batches.len(), 2);
        assert!(cluster.state().requests.contains(&(3, ApiKey::END_TXN)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_fetches_and_commits_at_the_successor() {
    for replace in REPLACEMENTS {
        let cluster = Cluster::new(&[1]);
        append(&cluster).await;
        let mut consumer = member(&cluster.client(&[]));
        assert_eq!(next_offset(&mut consumer).await, 0);
        let work = async {
            assert_eq!(tokio::join!(append(&cluster), next_offset(&mut consumer)).1, 1);
        };
        across_failover(&cluster, replace, work).await;
        within(2, consumer.commit_sync()).await.unwrap();
        assert_eq!(cluster.state().committed, Some(2));
    }
}

#[tokio::test(start_paused = true)]
async fn a_share_consumer_fetches_from_the_successor() {
    for replace in REPLACEMENTS {
        let cluster = Cluster::new(&[1]);
        let mut consumer = cluster.client(&[]).share_consumer().group_id("g").build().unwrap();
        consumer.subscribe([TOPIC]).unwrap();
        consumer.poll(SECOND).await.unwrap();
        let work = async {
            while !cluster.state().requests.contains(&(3, ApiKey::SHARE_FETCH)) {
                consumer.poll(SECOND / 10).await.unwrap();
            }
        };
        across_failover(&cluster, replace, within(60, work)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_handshake_with_a_replaced_broker_is_abandoned() {
    for replace in REPLACEMENTS {
        let cluster = Cluster::new(&[1]);
        append(&cluster).await;
        let producer = unconnected(&cluster).await.producer().build().unwrap();
        let admin = unconnected(&cluster).await.admin();
        let mut joining = member(&unconnected(&cluster).await);
        let mut resetting = consumer(&unconnected(&cluster).await);
        let mut fetching = consumer(&unconnected(&cluster).await);
        fetching.seek(&at(0), SeekTo::Offset(0)).unwrap();
        let work = async {
            tokio::join!(
                send(&producer, 0),
                admin.list_offsets(vec![(at(0), OffsetSpec::Earliest)]),
                futures_util::future::join_all([&mut joining, &mut resetting, &mut fetching].map(next_offset)),
            )
        };
        let (sent, listed, fetched) = across_failover(&cluster, replace, Box::pin(work)).await;
        assert_eq!(sent.unwrap(), 1);
        assert!(listed[0].1.is_ok());
        assert_eq!(fetched, [0, 0, 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_to_any_broker_leaves_a_silent_bootstrap_address() {
    // Behind an alias, the check may ask the silent broker itself first. It then tries a handshake.
    let cases = [("1:1", true, 2), ("seed:1", true, 5), ("1:1,2:1", false, 4), ("seed:1,2:1", false, 4)];
    for (servers, has_metadata, seconds) in cases {
        let cluster = Cluster::new(&[1]);
        let client = cluster.client(&[("bootstrap.servers", servers)]);
        call_any(&client).await;
        if has_metadata {
            client.cluster().await.unwrap();
        }
        cluster.state().health.insert(1, Health::Silent);
        cluster.fence(1, 3);
        within(seconds, call_any(&client)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_to_the_quorum_follows_an_election() {
    let cluster = Cluster::new(&[]);
    let builder = Client::builder().properties([("bootstrap.controllers", "1:1")]).unwrap();
    let client = builder.build_over(std::sync::Arc::new(cluster.clone())).unwrap();
    call_any(&client).await;
    across_failover(&cluster, Cluster::hand_over, call_any(&client)).await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_broker_that_keeps_its_roles_gets_each_request_once() {
    let cluster = Cluster::new(&[1]);
    let producer = cluster.client(&[]).producer().build().unwrap();
    send(&producer, 0).await.unwrap();
    let admin = unconnected(&cluster).await.admin();
    let mut consumer = consumer(&unconnected(&cluster).await);
    consumer.seek(&at(0), SeekTo::Offset(0)).unwrap();
    let by_alias = cluster.client(&[("bootstrap.servers", "seed:1,2:1")]);
    cluster.state().health.insert(1, Health::Slow);
    cluster.state().requests.clear();
    let work = async {
        tokio::join!(send(&producer, 0), admin.committed_offsets("g"), next_offset(&mut consumer), call_any(&by_alias))
    };
    let (sent, committed, ..) = within(11, Box::pin(work)).await;
    assert_eq!(sent.unwrap(), 1);
    committed.unwrap();
    for api in [ApiKey::PRODUCE, ApiKey::OFFSET_FETCH, ApiKey::DESCRIBE_CLUSTER] {
        assert_eq!(cluster.count(api), 1, "{api}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_call_at_an_alias_is_not_repeated_when_another_broker_leaves() {
    let cluster = Cluster::new(&[1]);
    let client = cluster.client(&[]);
    client.cluster().await.unwrap();
    cluster.state().health.insert(1, Health::Slow);
    cluster.fence(2, 3);
    call_any(&client).await;
    assert_eq!(cluster.count(ApiKey::DESCRIBE_CLUSTER), 1);
}

#[tokio::test(start_paused = true)]
async fn overdue_requests_share_their_checks() {
    let cluster = Cluster::new(&[1]);
    let client = unconnected(&cluster).await;
    client.coordinator(CoordinatorKind::Group, "g").await.unwrap();
    cluster.state().health.insert(1, Health::Silent);
    cluster.state().requests.clear();
    let targets = [Target::Leader(TOPIC, 0), Target::Coordinator(CoordinatorKind::Group, "g")].repeat(20);
    let calls = futures_util::future::join_all(targets.into_iter().map(|target| client.connection(target)));
    assert!(timeout(SECOND * 59 / 10, calls).await.is_err());
    assert!((5..=5 * 6).contains(&cluster.count(ApiKey::METADATA)));
    assert!((1..=5).contains(&cluster.count(ApiKey::FIND_COORDINATOR)));
}

#[tokio::test(start_paused = true)]
async fn stale_metadata_does_not_depose_a_leader() {
    let cluster = Cluster::new(&[2]);
    move_leader(&cluster, 1);
    let client = cluster.client(&[]);
    let producer = client.producer().build().unwrap();
    send(&producer, 0).await.unwrap();
    cluster.state().health.insert(1, Health::Silent);
    cluster.fence(1, 2);
    cluster.state().partitions[0].epoch = 0;
    let connection = client.connection(Target::Broker(1)).await.unwrap();
    assert!(timeout(20 * SECOND, send(&producer, 0)).await.is_err());
    assert!(!connection.is_closed());
    assert_eq!(cluster.count(ApiKey::PRODUCE), 2);
}

#[tokio::test(start_paused = true)]
async fn only_an_idempotent_producer_resends_to_a_broker_that_keeps_some_partitions() {
    for is_idempotent in [true, false] {
        let cluster = Cluster::new(&[1, 1]);
        let builder = cluster.client(&[]).producer().set("enable.idempotence", &is_idempotent.to_string());
        let producer = builder.unwrap().build().unwrap();
        send(&producer, 0).await.unwrap();
        cluster.state().health.insert(1, Health::Silent);
        move_leader(&cluster, 3);
        drop(producer.send(&Record::to(TOPIC).partition(1).value("v")).await.unwrap());
        assert_eq!(timeout(20 * SECOND, send(&producer, 0)).await.is_ok(), is_idempotent);
    }
}

#[tokio::test(start_paused = true)]
async fn prompt_requests_and_a_fetch_within_its_wait_cause_no_check() {
    let cluster = Cluster::new(&[1, 2]);
    let client = unconnected(&cluster).await;
    let producer = client.producer().build().unwrap();
    let mut consumer = client.consumer().set("fetch.max.wait.ms", "10000").unwrap().build().unwrap();
    consumer.assign([at(0)]);
    consumer.seek(&at(0), SeekTo::Offset(0)).unwrap();
    cluster.state().health.insert(1, Health::Slow);
    for _ in 0..20 {
        send(&producer, 1).await.unwrap();
        consumer.poll(2 * SECOND).await.unwrap();
    }
    assert_eq!(cluster.count(ApiKey::METADATA), 1);
}
