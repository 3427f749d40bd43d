//! The client against a cluster whose brokers fail, move, change their addresses or are old. Time is simulated.

mod cluster;
mod determinism;
mod overdue;

use std::time::Duration;

use milena_protocol::{ApiKey, ErrorCode};
use tokio::time::{Instant, sleep, timeout};

use crate::admin::{ConfigResource, Endpoints, MemberName, NewTopic, OffsetSpec};
use crate::{Client, Consumer, Error, OffsetReset, Producer, Record, Target, TopicPartition};
use cluster::{Cluster, Health, TOPIC};

const SECOND: Duration = Duration::from_secs(1);
const FAILURES: [Health; 2] = [Health::Silent, Health::Down];

fn at(partition: i32) -> TopicPartition {
    TopicPartition::new(TOPIC, partition)
}

async fn within<T>(seconds: u32, work: impl Future<Output = T>) -> T {
    timeout(seconds * SECOND, work).await.expect("it completes in time")
}

/// Sends a record and returns its offset.
async fn send(producer: &Producer, partition: i32) -> Result<i64, Error> {
    let delivery = producer.send(&Record::to(TOPIC).partition(partition).value("v")).await?;
    Ok(delivery.await?.offset.unwrap())
}

/// Appends a record to partition 0 with a client of its own.
async fn append(cluster: &Cluster) {
    let producer = cluster.client(&[("bootstrap.servers", "1:1,2:1,3:1")]).producer().build().unwrap();
    send(&producer, 0).await.unwrap();
}

fn consumer(client: &Client) -> Consumer {
    let mut consumer = client.consumer().offset_reset(OffsetReset::Earliest).build().unwrap();
    consumer.assign([at(0)]);
    consumer
}

fn member(client: &Client) -> Consumer {
    let mut consumer = client.consumer().group_id("g").offset_reset(OffsetReset::Earliest).build().unwrap();
    consumer.subscribe([TOPIC]).unwrap();
    consumer
}

async fn next_offset(consumer: &mut Consumer) -> i64 {
    consumer.recv().await.unwrap().iter().next().unwrap().offset
}

fn move_leader(cluster: &Cluster, leader: i32) {
    let partition = &mut cluster.state().partitions[0];
    (partition.leader, partition.epoch) = (leader, partition.epoch + 1);
}

#[tokio::test(start_paused = true)]
async fn every_address_of_a_name_is_tried() {
    for health in FAILURES {
        let cluster = Cluster::new(&[1]);
        cluster.state().health.extend([(8, health), (9, health)]);
        cluster.state().dns.extend([("seed", vec![8, 9, 1]), ("2", vec![9, 2])]);
        within(2, cluster.client(&[]).connection(Target::Broker(2))).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn bad_bootstrap_addresses_do_not_delay_a_good_one() {
    let cluster = Cluster::new(&[1]);
    cluster.state().health.insert(9, Health::Silent);
    let client = cluster.client(&[("bootstrap.servers", "unresolvable:1, 9:1, 8:1, PLAINTEXT://seed:1,")]);
    assert_eq!(within(1, client.connection(Target::Any)).await.unwrap().address(), "seed:1");
}

#[tokio::test(start_paused = true)]
async fn the_connection_setup_timeout_doubles_up_to_its_maximum() {
    let cluster = Cluster::new(&[1]);
    cluster.state().health.insert(1, Health::Silent);
    let client = cluster.client(&[("reconnect.backoff.ms", "0")]);
    for expected in [10.0, 20.0, 30.0, 30.0] {
        let start = Instant::now();
        assert!(matches!(client.connection(Target::Any).await, Err(Error::Connect { .. })));
        let ratio = start.elapsed().as_secs_f64() / expected;
        assert!((0.79..1.21).contains(&ratio), "{ratio} of {expected} s");
    }
}

#[tokio::test(start_paused = true)]
async fn a_consumer_follows_a_failed_leader_within_one_request_timeout() {
    // Broker 1 is the bootstrap broker too.
    for (health, leader) in [(Health::Silent, 1), (Health::Silent, 2), (Health::Down, 1), (Health::Down, 2)] {
        let cluster = Cluster::new(&[leader]);
        let mut consumer = consumer(&cluster.client(&[]));
        append(&cluster).await;
        assert_eq!(next_offset(&mut consumer).await, 0);
        cluster.fail(leader, health, 3);
        let ((), offset) = within(35, async { tokio::join!(append(&cluster), next_offset(&mut consumer)) }).await;
        assert_eq!(offset, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_consumer_follows_a_leader_that_it_never_reached() {
    for (health, seeks) in
        [(Health::Silent, true), (Health::Silent, false), (Health::Down, true), (Health::Down, false)]
    {
        let cluster = Cluster::new(&[2]);
        append(&cluster).await;
        cluster.fail(2, health, 3);
        let mut consumer = consumer(&cluster.client(&[]));
        if seeks {
            consumer.seek(&at(0), crate::SeekTo::Offset(0)).unwrap();
        }
        assert_eq!(within(40, next_offset(&mut consumer)).await, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_commits_at_the_new_coordinator_before_a_request_times_out() {
    for health in FAILURES {
        let cluster = Cluster::new(&[2]);
        append(&cluster).await;
        let mut consumer = member(&cluster.client(&[]));
        assert_eq!(next_offset(&mut consumer).await, 0);
        cluster.fail(1, health, 3);
        within(15, consumer.commit_sync()).await.unwrap();
        assert_eq!(cluster.state().committed, Some(1));
        sleep(10 * SECOND).await;
        assert!(cluster.state().requests.contains(&(3, ApiKey::HEARTBEAT)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_join_at_a_silent_coordinator_does_not_wait_for_the_rebalance_timeout() {
    let cluster = Cluster::new(&[2]);
    let mut consumer = cluster.client(&[]).consumer().group_id("g").auto_commit(false).build().unwrap();
    consumer.subscribe([TOPIC]).unwrap();
    assert!(consumer.poll(SECOND).await.unwrap().is_none());
    cluster.state().requests.clear();
    cluster.fail(1, Health::Silent, 3);
    consumer.subscribe([TOPIC, "other"]).unwrap();
    assert!(consumer.poll(15 * SECOND).await.unwrap().is_none());
    let requests = cluster.state().requests.clone();
    assert!(requests.contains(&(1, ApiKey::JOIN_GROUP)) && requests.contains(&(3, ApiKey::SYNC_GROUP)), "{requests:?}");
}

#[tokio::test(start_paused = true)]
async fn a_producer_follows_a_failed_leader() {
    for health in FAILURES {
        let cluster = Cluster::new(&[1]);
        let producer = cluster.client(&[]).producer().build().unwrap();
        send(&producer, 0).await.unwrap();
        cluster.fail(1, health, 3);
        assert_eq!(within(35, send(&producer, 0)).await.unwrap(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_producer_without_acks_follows_a_moved_leader_with_one_refresh() {
    let cluster = Cluster::new(&[1]);
    let producer = cluster.client(&[]).producer().set("acks", "0").unwrap().build().unwrap();
    let send_and_wait = async || {
        producer.send(&Record::to(TOPIC).partition(0).value("v")).await.unwrap().await.unwrap();
        sleep(SECOND).await;
    };
    send_and_wait().await;
    let before = cluster.count(ApiKey::METADATA);
    move_leader(&cluster, 2);
    for _ in 0..10 {
        send_and_wait().await;
    }
    // One record makes the old leader close the connection, and the next may overtake the refresh.
    assert!(cluster.state().partitions[0].batches.len() >= 9);
    assert_eq!(cluster.count(ApiKey::METADATA), before + 1);
}

#[tokio::test(start_paused = true)]
async fn a_partition_without_a_live_leader_does_not_stall_the_others() {
    let cluster = Cluster::new(&[1, 2]);
    let producer = cluster.client(&[]).producer().build().unwrap();
    send(&producer, 1).await.unwrap();
    cluster.fail(2, Health::Down, -1);
    let stuck = producer.send(&Record::to(TOPIC).partition(1).value("v")).await.unwrap();
    for offset in 0..200 {
        assert_eq!(timeout(SECOND / 50, send(&producer, 0)).await.expect("no stall").unwrap(), offset);
        sleep(SECOND / 10).await;
    }
    assert!(cluster.count(ApiKey::METADATA) < 200, "refreshes back off");
    cluster.state().partitions[1] = cluster::Partition { leader: 3, epoch: 2, batches: Vec::new() };
    within(2, stuck).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn producer_and_consumer_follow_leader_hints_without_metadata_or_backoff() {
    let cluster = Cluster::new(&[1]);
    let settings = [("retry.backoff.ms", "5000")];
    let producer = cluster.client(&settings).producer().build().unwrap();
    let mut consumer = consumer(&cluster.client(&settings));
    send(&producer, 0).await.unwrap();
    assert_eq!(next_offset(&mut consumer).await, 0);
    // Only the hints have the endpoint of broker 4.
    cluster.state().mute_metadata = true;
    cluster.state().health.insert(4, Health::Up);
    move_leader(&cluster, 4);
    assert_eq!(within(1, send(&producer, 0)).await.unwrap(), 1);
    assert_eq!(within(1, next_offset(&mut consumer)).await, 1);
}

#[tokio::test(start_paused = true)]
async fn offset_and_delete_calls_follow_a_failed_leader() {
    for health in FAILURES {
        let cluster = Cluster::new(&[1, 2]);
        let admin = cluster.client(&[("default.api.timeout.ms", "15000")]).admin();
        let latest = || vec![(at(0), OffsetSpec::Latest), (at(1), OffsetSpec::Latest)];
        append(&cluster).await;
        admin.list_offsets(latest()).await;
        cluster.fail(1, health, 3);
        let (listed, deleted) = tokio::join!(admin.list_offsets(latest()), admin.delete_records(vec![(at(0), 1)]));
        let offsets: Vec<_> = listed.into_iter().map(|(_, listed)| listed.unwrap().offset).collect();
        assert_eq!(offsets, [Some(1), Some(0)]);
        assert_eq!(*deleted[0].1.as_ref().unwrap(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn unavailable_partitions_fail_at_the_deadline_and_do_not_hide_the_others() {
    let cluster = Cluster::new(&[2, -1, 3]);
    cluster.state().health.insert(2, Health::Silent);
    let admin = cluster.client(&[("default.api.timeout.ms", "5000")]).admin();
    let listed = within(6, admin.list_offsets((0..4).map(|index| (at(index), OffsetSpec::Latest)).collect())).await;
    let code = |index: usize| listed[index].1.as_ref().unwrap_err().code();
    assert!(matches!(listed[0].1, Err(Error::Timeout { .. })));
    assert_eq!(code(1), Some(ErrorCode::LEADER_NOT_AVAILABLE));
    assert_eq!(listed[2].1.as_ref().unwrap().offset, Some(0));
    assert_eq!(code(3), Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
}

#[tokio::test(start_paused = true)]
async fn calls_to_coordinator_controller_and_all_brokers_survive_a_failed_broker() {
    for health in FAILURES {
        let cluster = Cluster::new(&[1]);
        let admin = cluster.client(&[("default.api.timeout.ms", "15000")]).admin();
        admin.committed_offsets("g").await.unwrap();
        admin.client().cluster().await.unwrap();
        cluster.state().committed = Some(5);
        cluster.fail(1, health, 3);
        let alter = admin.alter_configs(vec![(ConfigResource::topic(TOPIC), Vec::new())], false);
        let (committed, altered, groups) =
            tokio::join!(admin.committed_offsets("g"), alter, admin.list_groups(&[], &[]));
        assert_eq!(committed.unwrap()[0].1.offset, 5);
        assert!(altered.unwrap()[0].1.is_ok());
        assert_eq!(groups.unwrap()[0].id, "g");
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_to_all_brokers_backs_off_while_one_is_unavailable() {
    let cluster = Cluster::new(&[1]);
    cluster.state().rejected_lists = 3;
    let start = Instant::now();
    assert_eq!(cluster.client(&[]).admin().list_groups(&[], &[]).await.unwrap().len(), 1);
    assert!(start.elapsed() > SECOND / 2, "100, 200 and 400 ms with jitter");
}

#[tokio::test(start_paused = true)]
async fn a_config_change_follows_a_controller_that_has_moved() {
    let cluster = Cluster::new(&[1]);
    let admin = cluster.client(&[]).admin();
    admin.client().cluster().await.unwrap();
    cluster.state().coordinator = 2;
    let altered = admin.alter_configs(vec![(ConfigResource::topic(TOPIC), Vec::new())], false).await;
    assert!(altered.unwrap()[0].1.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_transaction_without_a_coordinator_times_out_and_can_begin_later() {
    let cluster = Cluster::new(&[1]);
    cluster.state().coordinator = 9;
    let producer = cluster.client(&[]).producer().transactional_id("x").build().unwrap();
    assert!(matches!(within(61, producer.begin()).await, Err(Error::Timeout { .. })));
    cluster.state().coordinator = 2;
    drop(within(5, producer.begin()).await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn aborting_a_transaction_that_never_started_fences_no_successor_on_kafka_2_1() {
    let cluster = Cluster::new(&[-1]);
    cluster.state().is_2_1 = true;
    let producer = cluster.client(&[]).producer().transactional_id("x").build().unwrap();
    let transaction = producer.begin().await.unwrap();
    let delivery = transaction.send(&Record::to(TOPIC).partition(0).value("v")).await.unwrap();
    assert!(matches!(delivery.await, Err(Error::Timeout { .. })));
    transaction.abort().await.unwrap();
    drop(producer.begin().await.unwrap());
    assert_eq!(cluster.count(ApiKey::INIT_PRODUCER_ID), 1);
}

/// Broker 4 replaces all others, and `seed` resolves to it.
fn replace_brokers(cluster: &Cluster, old: Health) {
    move_leader(cluster, 4);
    let mut state = cluster.state();
    state.health = [(1, old), (2, old), (3, old), (4, Health::Up)].into();
    state.members = vec![4];
    state.dns.insert("seed", vec![4]);
}

#[tokio::test(start_paused = true)]
async fn the_client_rebootstraps_when_no_known_broker_responds_unless_that_is_off() {
    for (strategy, health, recovers) in
        [("rebootstrap", Health::Down, true), ("rebootstrap", Health::Silent, true), ("none", Health::Down, false)]
    {
        let cluster = Cluster::new(&[1]);
        let settings = [("metadata.recovery.strategy", strategy), ("metadata.recovery.rebootstrap.trigger.ms", "3000")];
        let client = cluster.client(&settings);
        client.cluster().await.unwrap();
        replace_brokers(&cluster, health);
        let refreshed = within(4, client.all_topics()).await;
        assert_eq!(refreshed.is_ok_and(|metadata| metadata.broker(4).is_some()), recovers, "{strategy}, {health:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_client_rebootstraps_when_a_broker_requires_it() {
    let cluster = Cluster::new(&[1]);
    let client = cluster.client(&[]);
    let old = client.connection(Target::Broker(2)).await.unwrap();
    replace_brokers(&cluster, Health::Up);
    cluster.state().retired = vec![1, 2, 3];
    let producer = client.producer().build().unwrap();
    assert_eq!(within(2, send(&producer, 0)).await.unwrap(), 0);
    assert!(old.is_closed());
}

#[tokio::test(start_paused = true)]
async fn a_required_rebootstrap_does_not_rebalance_a_group() {
    let cluster = Cluster::new(&[1]);
    append(&cluster).await;
    let client = cluster.client(&[("metadata.recovery.strategy", "none"), ("metadata.max.age.ms", "1000")]);
    let mut consumer = member(&client);
    assert_eq!(next_offset(&mut consumer).await, 0);
    let joins = cluster.count(ApiKey::JOIN_GROUP);
    for retired in [vec![1, 2, 3], Vec::new()] {
        cluster.state().retired = retired;
        assert!(consumer.poll(10 * SECOND).await.unwrap().is_none());
    }
    assert_eq!(cluster.count(ApiKey::JOIN_GROUP), joins);
}

#[tokio::test(start_paused = true)]
async fn a_deleted_topic_is_created_again_only_by_a_producer_that_may() {
    for allowed in [false, true] {
        let cluster = Cluster::new(&[1]);
        let producer = cluster.client(&[]).producer().auto_create_topics(allowed).build().unwrap();
        send(&producer, 0).await.unwrap();
        cluster.state().partitions.clear();
        assert_eq!(send(&producer, 0).await.is_ok(), allowed);
        assert_eq!(producer.partitions(TOPIC).await.is_ok(), allowed);
        assert_eq!(cluster.state().partitions.len(), usize::from(allowed));
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_reads_commits_and_leaves_on_kafka_2_1() {
    let cluster = Cluster::new(&[1]);
    cluster.state().is_2_1 = true;
    let client = cluster.client(&[]);
    for offset in 0..2 {
        append(&cluster).await;
        let mut consumer = member(&client);
        assert_eq!(next_offset(&mut consumer).await, offset);
        // In Kafka 2.1, OffsetForLeaderEpoch is only for brokers, so a new leader cannot validate the position.
        move_leader(&cluster, 2 + offset as i32);
        assert!(consumer.poll(2 * SECOND).await.unwrap().is_none());
        consumer.close(SECOND).await.unwrap();
    }
    assert_eq!(cluster.state().left, ["me", "me"]);
    assert_eq!(client.admin().committed_offsets("g").await.unwrap()[0].1.offset, 2);
    let mut fixed = client.consumer().group_id("g").set("group.instance.id", "i").unwrap().build().unwrap();
    fixed.subscribe([TOPIC]).unwrap();
    assert!(matches!(fixed.recv().await, Err(Error::UnsupportedVersion { api: ApiKey::JOIN_GROUP, .. })));
}

#[tokio::test(start_paused = true)]
async fn admin_calls_fall_back_to_the_versions_of_kafka_2_1() {
    let cluster = Cluster::new(&[1]);
    cluster.state().is_2_1 = true;
    let admin = cluster.client(&[]).admin();
    assert_eq!(admin.describe_endpoints(Endpoints::WithFenced).await.unwrap().brokers.len(), 3);
    assert_eq!(admin.list_groups(&[], &["Classic".into()]).await.unwrap().len(), 1);
    assert_eq!(admin.list_groups(&[], &["consumer".into()]).await.unwrap(), []);
    admin.remove_member("g", &MemberName::Id("other".into())).await.unwrap();
    assert_eq!(cluster.state().left, ["other"]);
    admin.delete_topics(&[TOPIC.into()]).await.unwrap();
    assert!(cluster.state().partitions.is_empty());
    for (partitions, expected) in [(None, 6), (Some(3), 3)] {
        let topic = NewTopic { partitions, ..NewTopic::named(TOPIC) };
        let created = admin.create_topics(vec![topic], false).await.unwrap().remove(0).1.unwrap();
        assert_eq!((created.partitions, created.replication_factor), (expected, 2));
    }
}

#[tokio::test(start_paused = true)]
async fn a_topic_that_is_named_twice_is_described_twice_on_kafka_2_1() {
    let cluster = Cluster::new(&[1, 2]);
    cluster.state().is_2_1 = true;
    let described = cluster.client(&[]).admin().describe_topics(&[TOPIC.to_owned(), TOPIC.to_owned()]).await.unwrap();
    let counts: Vec<_> = described.into_iter().map(|(_, topic)| topic.unwrap().partitions.len()).collect();
    assert_eq!(counts, [2, 2]);
}
