//! The share consumer, and the administration of share groups.

use std::time::Duration;

use anyhow::ensure;
use milena_client::AcknowledgeType::{Accept, Reject, Release, Renew};
use milena_client::admin::{ElectionType, NewTopic};
use milena_client::protocol::ErrorCode;
use milena_client::{
    AcknowledgementMode, AcquireMode, Client, Error, Record, ShareConsumer, ShareConsumerBuilder, ShareRecords,
    TopicPartition,
};
use milena_testkit::client::RawClient;
use milena_testkit::ready;
use milena_testkit::wait::wait_for_async;
use tokio::time::timeout;

use crate::common::{Cluster, await_topic, create_topic, prepare_test, unique};

const LIMIT: Duration = Duration::from_secs(60);

/// A topic of one partition, and a share group of the same name that starts at offset 0.
struct Queue {
    client: Client,
    name: String,
}

impl Queue {
    async fn new(client: Client) -> Self {
        let name = create_topic(&client, 1, &[]).await;
        if let Ok(kafka) = std::env::var("MILENA_TEST_BOOTSTRAP") {
            ready::share_coordinator(&mut RawClient::connect(kafka.parse().unwrap()).unwrap(), &name, &name).unwrap();
        }
        Self::over(client, name).await
    }

    async fn over(client: Client, name: String) -> Self {
        let queue = Self { client, name };
        await_topic(&queue.client, &queue.name, true).await;
        queue.reset(0).await.unwrap();
        queue
    }

    fn partition(&self) -> TopicPartition {
        TopicPartition::new(self.name.as_str(), 0)
    }

    async fn reset(&self, offset: i64) -> Result<(), Error> {
        self.client.admin().alter_share_offsets(&self.name, &[(self.partition(), offset)]).await?.remove(0).1
    }

    /// Writes one compressed batch.
    async fn write(&self, count: usize) {
        let settings = [("linger.ms", "60000"), ("compression.type", "lz4")];
        let producer = self.client.producer().properties(settings).unwrap().build().unwrap();
        for _ in 0..count {
            drop(producer.send(&Record::to(&self.name).value("job")).await.unwrap());
        }
        producer.close(LIMIT).await;
    }

    fn member(&self, configure: impl FnOnce(ShareConsumerBuilder) -> ShareConsumerBuilder) -> ShareConsumer {
        let builder = self.client.share_consumer().group_id(&self.name).max_wait(Duration::from_millis(50));
        let mut consumer = configure(builder).build().unwrap();
        consumer.subscribe([&self.name]).unwrap();
        consumer
    }

    async fn wait_for_lag(&self, lag: i64) {
        wait_for_async("the lag", async || {
            ensure!(self.client.admin().share_offsets(&self.name).await?[0].1.lag == Some(lag));
            Ok(())
        })
        .await
        .unwrap();
    }
}

fn explicit(builder: ShareConsumerBuilder) -> ShareConsumerBuilder {
    builder.acknowledgement_mode(AcknowledgementMode::Explicit)
}

async fn next(consumer: &mut ShareConsumer) -> ShareRecords {
    consumer.poll(LIMIT).await.unwrap().expect("records arrive")
}

fn offsets(records: &ShareRecords) -> Vec<i64> {
    records.iter().map(|record| record.offset).collect()
}

/// Commits the acknowledgements of the only partition.
async fn commit(consumer: &mut ShareConsumer) -> Result<(), Error> {
    let [(_, result)] = consumer.commit().await.try_into().unwrap();
    result
}

#[tokio::test]
async fn only_released_records_are_delivered_again() {
    let cluster = Cluster::start();
    let queue = Queue::new(cluster.client()).await;
    queue.write(4).await;
    let mut consumer = queue.member(explicit);
    let records = next(&mut consumer).await;
    assert_eq!((offsets(&records), records.delivery_count(3)), (vec![0, 1, 2, 3], Some(1)));
    assert_eq!(
        (consumer.assignment(), consumer.lock_timeout()),
        (vec![queue.partition()], Some(Duration::from_secs(30)))
    );
    for (offset, kind) in [(3, Renew), (1, Accept), (1, Release), (0, Accept), (2, Reject)] {
        consumer.acknowledge(&records, offset, kind).unwrap();
    }
    assert!(consumer.acknowledge(&records, 4, Accept).is_err());
    commit(&mut consumer).await.unwrap();
    let again = next(&mut consumer).await;
    assert_eq!((offsets(&again), again.delivery_count(1)), (vec![1], Some(2)));
    consumer.acknowledge(&records, 2, Accept).unwrap();
    assert_eq!(commit(&mut consumer).await.unwrap_err().code(), Some(ErrorCode::INVALID_RECORD_STATE));
    consumer.acknowledge_all(&again, Accept).unwrap();
    consumer.acknowledge(&records, 3, Accept).unwrap();
    consumer.close(LIMIT).await.unwrap();
    queue.wait_for_lag(0).await;
}

#[tokio::test]
async fn members_divide_a_batch_and_close_releases_the_unaccepted_records() {
    let cluster = Cluster::start();
    let queue = Queue::new(cluster.client()).await;
    queue.write(6).await;
    let limited = |builder: ShareConsumerBuilder| builder.acquire_mode(AcquireMode::RecordLimit).max_records(2);
    let (mut implicit, mut other) = (queue.member(limited), queue.member(|builder| explicit(limited(builder))));
    let first = next(&mut implicit).await;
    assert_eq!(offsets(&first), [0, 1]);
    assert!(implicit.acknowledge_all(&first, Accept).is_err() && other.acknowledge_all(&first, Accept).is_err());
    assert_eq!(offsets(&next(&mut other).await), [2, 3]);
    assert_eq!(offsets(&next(&mut implicit).await), [4, 5]);
    implicit.close(LIMIT).await.unwrap();
    assert_eq!(offsets(&next(&mut other).await), [4, 5]);
    queue.wait_for_lag(4).await;
}

#[tokio::test]
async fn cancelled_calls_lose_no_record_and_markers_are_acknowledged_as_gaps() {
    let cluster = Cluster::start();
    let queue = Queue::new(cluster.client()).await;
    let producer = queue.client.producer().transactional_id(&queue.name).build().unwrap();
    for _ in 0..5 {
        let transaction = producer.begin().await.unwrap();
        transaction.send(&Record::to(&queue.name).value("job")).await.unwrap();
        transaction.commit().await.unwrap();
    }
    let (mut consumer, mut seen) = (queue.member(|builder| builder.set("fetch.max.bytes", "0").unwrap()), Vec::new());
    wait_for_async("all acknowledgements", async || {
        // Each call is polled once and dropped.
        tokio::select! {
            biased;
            records = consumer.recv() => seen.extend(offsets(&records.unwrap())),
            () = std::future::ready(()) => {}
        }
        if let Ok(results) = timeout(Duration::ZERO, consumer.commit()).await {
            results.into_iter().for_each(|(_, result)| result.unwrap());
        }
        ensure!(queue.client.admin().share_offsets(&queue.name).await?[0].1.lag == Some(0));
        Ok(())
    })
    .await
    .unwrap();
    assert_eq!(seen, [0, 2, 4, 6, 8]);
}

#[tokio::test]
async fn an_undecodable_batch_is_reported_and_does_not_block_later_records() {
    let cluster = Cluster::start();
    let queue = Queue::new(cluster.client()).await;
    queue.write(50).await;
    queue.write(1).await;
    let mut consumer = queue.member(|builder| builder.set("milena.decompressed.max.bytes", "100").unwrap());
    assert!(matches!(consumer.poll(LIMIT).await, Err(Error::Partition { offset: Some(0), .. })));
    assert_eq!(offsets(&next(&mut consumer).await), [50]);
    commit(&mut consumer).await.unwrap();
    assert_eq!(offsets(&next(&mut queue.member(explicit)).await), Vec::from_iter(0..50));
}

#[tokio::test]
async fn a_member_that_stops_polling_leaves_and_rejoins_with_its_new_subscription() {
    let cluster = Cluster::start();
    let (queue, admin) = (Queue::new(cluster.client()).await, cluster.client().admin());
    queue.write(1).await;
    let mut consumer = queue.member(|builder| builder.set("max.poll.interval.ms", "1000").unwrap());
    next(&mut consumer).await;
    wait_for_async("the member to leave", async || {
        ensure!(admin.describe_share_group(&queue.name).await?.state == "Empty");
        Ok(())
    })
    .await
    .unwrap();
    let other = Queue::new(cluster.client()).await;
    other.write(1).await;
    admin.alter_share_offsets(&queue.name, &[(other.partition(), 0)]).await.unwrap();
    consumer.subscribe([&other.name]).unwrap();
    assert_eq!(next(&mut consumer).await.topic(), other.name);
    let mut results = consumer.commit().await.into_iter();
    assert!(
        results.any(|(partition, result)| partition == queue.partition() && result.is_err()),
        "its session has ended"
    );
}

#[tokio::test]
async fn buffered_first_deliveries_are_discarded_when_their_lock_expires() {
    prepare_test();
    let options = milena::testing::Broker::options().set("group.share.min.record.lock.duration.ms", "1000");
    let broker = options.set("group.share.record.lock.duration.ms", "1000").start();
    let client = Client::builder().bootstrap_servers(&broker.bootstrap_servers()).build().unwrap();
    let name = create_topic(&client, 1, &[]).await;
    let queue = Queue::over(client, name).await;
    queue.write(2).await;
    let mut consumer = queue.member(|builder| explicit(builder).max_records(1));
    next(&mut consumer).await;
    tokio::time::sleep(consumer.lock_timeout().unwrap()).await;
    let records = next(&mut consumer).await;
    assert!(records.delivery_count(offsets(&records)[0]) > Some(1));
}

#[tokio::test]
async fn offsets_change_only_while_the_group_is_empty() {
    let cluster = Cluster::start();
    let (queue, admin) = (Queue::new(cluster.client()).await, cluster.client().admin());
    queue.write(3).await;
    queue.reset(2).await.unwrap();
    assert_eq!(admin.share_offsets(&queue.name).await.unwrap()[0].1.start_offset, Some(2));
    let mut consumer = queue.member(explicit);
    assert_eq!(offsets(&next(&mut consumer).await), [2]);
    let group = admin.describe_any_group(&queue.name).await.unwrap();
    assert_eq!((group.kind, &*group.members[0].id), ("share", consumer.member_id()));
    assert_eq!(group.members[0].assignment, [queue.partition()]);
    assert_eq!(queue.reset(0).await.unwrap_err().code(), Some(ErrorCode::NON_EMPTY_GROUP));
    consumer.close(LIMIT).await.unwrap();
    admin.delete_share_offsets(&queue.name, std::slice::from_ref(&queue.name)).await.unwrap().remove(0).1.unwrap();
    assert_eq!(admin.share_offsets(&queue.name).await.unwrap(), []);
    let missing = admin.describe_any_group(&unique("missing")).await;
    assert_eq!(missing.unwrap_err().code(), Some(ErrorCode::GROUP_ID_NOT_FOUND));
}

#[tokio::test]
async fn after_a_leader_change_the_commit_fails_and_the_records_come_again() {
    prepare_test();
    let mut cluster = milena::testing::Cluster::start(3);
    let client = Client::builder().bootstrap_servers(&cluster.bootstrap_servers()).build().unwrap();
    let topic = NewTopic { partitions: Some(1), ..NewTopic::named("jobs") };
    client.admin().create_topics(vec![topic], false).await.unwrap();
    let queue = Queue::over(client, "jobs".to_owned()).await;
    queue.write(2).await;
    let mut consumer = queue.member(explicit);
    let records = next(&mut consumer).await;
    consumer.acknowledge(&records, 0, Accept).unwrap();
    commit(&mut consumer).await.unwrap();
    let leader = queue.client.topic("jobs", false).await.unwrap().leader(0).unwrap();
    cluster.kill(leader);
    consumer.acknowledge(&records, 1, Accept).unwrap();
    assert!(commit(&mut consumer).await.is_err());
    assert_eq!(offsets(&next(&mut consumer).await), [1]);
    // This time the old leader stays up.
    cluster.restart(leader);
    let admin = queue.client.admin();
    let describe =
        async || anyhow::Ok(admin.describe_topics(&["jobs".into()]).await?.remove(0).1?.partitions.remove(0));
    wait_for_async("the old leader to join the ISR", async || {
        ensure!(describe().await?.in_sync.contains(&leader));
        Ok(())
    })
    .await
    .unwrap();
    admin.elect_leaders(ElectionType::Preferred, Some(&[queue.partition()])).await.unwrap();
    wait_for_async("the election", async || {
        ensure!(queue.client.all_topics().await?.topic("jobs").unwrap().leader(0) == Some(leader));
        Ok(())
    })
    .await
    .unwrap();
    assert_eq!(offsets(&next(&mut consumer).await), [1]);
}

#[tokio::test]
async fn invalid_settings_and_subscriptions_are_rejected() {
    let client = Client::builder().bootstrap_servers("localhost:1").build().unwrap();
    let builder = || client.share_consumer().group_id("g");
    assert!(client.share_consumer().build().is_err() && builder().max_records(0).build().is_err());
    assert!(builder().set("share.acquire.mode", "all").is_err());
    let error = builder().properties([("auto.offset.reset", "earliest")]).unwrap_err();
    assert!(error.to_string().ends_with("set the group config share.auto.offset.reset"), "{error}");
    let mut consumer = builder().build().unwrap();
    assert!(consumer.subscribe([""]).is_err());
    assert!(matches!(consumer.recv().await, Err(Error::NothingAssigned)));
}
