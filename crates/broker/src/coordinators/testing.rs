//! The coordinators of broker 1 in a cluster of three, on one thread and a paused clock.
//!
//! | topic | replicas by partition, the leader first |
//! |---|---|
//! | `t` | 1; 2; 3; 2 and 3; 1 and 2 |
//! | `__transaction_state` | 1 (ids `b`, `d`, `f`); 2 and 1 (ids `a`, `c`) |
//! | `__consumer_offsets` | 1 |

use std::sync::Arc;
use std::time::Duration;

use milena_coordinator::transaction::{End, Init, Producer, Reply, Request};
use milena_io::SimDisk;
use milena_metadata::{Image, ImageBuilder, Provenance};
use milena_peers::controller_channel::{ControllerChannel, ControllerTransport, TransportFuture};
use milena_peers::metadata_cache::MetadataCache;
use milena_peers::producer_ids::ProducerIds;
pub(crate) use milena_peers::testing::ReceivedRequest;
use milena_peers::testing::{PausedClock, Peers};
use milena_protocol::messages::{FeatureLevelRecord, PartitionChangeRecord};
use milena_protocol::{ErrorCode, MetadataRecord, Str};
use milena_replica::partition::{Leadership, Partition, TopicIdentity, leadership};
use milena_replica::replicas::Replicas;
use milena_replica::testing::image::{broker, id, image, topic};
use milena_replica::testing::partitions::{EPOCH, NODE, partition_of};
use milena_runtime::Env;
use milena_types::LeaderEpoch;
use tokio::runtime::{Builder, LocalOptions};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::Coordinators;

/// The last bytes of the topic ids.
pub(crate) const T: u8 = 1;
pub(crate) const TRANSACTIONS: u8 = 2;
pub(crate) const OFFSETS: u8 = 3;

struct NoController;

impl ControllerTransport for NoController {
    fn send(&self, _: Vec<u8>) -> TransportFuture<'_> {
        Box::pin(async { Err(ErrorCode::NETWORK_EXCEPTION) })
    }
}

pub(crate) struct TestCluster {
    pub(crate) coordinators: Arc<Coordinators>,
    pub(crate) metadata: Arc<MetadataCache>,
    pub(crate) replicas: Arc<Replicas>,
    requests: [mpsc::UnboundedReceiver<ReceivedRequest>; 2],
}

impl TestCluster {
    pub(crate) fn run(test: impl AsyncFnOnce(Self)) {
        milena_testkit::wait::arm_watchdog();

        let runtime =
            Builder::new_current_thread().enable_time().start_paused(true).build_local(LocalOptions::default());
        runtime.unwrap().block_on(async {
            let [(to_second, second), (to_third, third)] = [(); 2].map(|()| mpsc::unbounded_channel());
            let env = Env::simulated(Arc::new(PausedClock(Instant::now())), Arc::new(SimDisk::new(0)), 0)
                .with_connector(Arc::new(Peers([to_second, to_third])));
            let (metadata, replicas) = (MetadataCache::for_test(image([]), &[]), Arc::<Replicas>::default());
            let producer_ids = ProducerIds::new(ControllerChannel::new(Arc::new(NoController), NODE));
            let coordinators = Coordinators::new(
                &env,
                Arc::clone(&metadata),
                Arc::clone(&replicas),
                Arc::default(),
                producer_ids,
                Box::new(|_| {}),
            );
            let task = coordinators.start().unwrap();
            let cluster = Self { coordinators, metadata, replicas, requests: [second, third] };
            let records = [
                vec![FeatureLevelRecord { name: "transaction.version".into(), feature_level: 2 }.into()],
                [1, 2, 3].map(|id| broker(id, false)).into(),
                topic("t", T, &[&[1], &[2], &[3], &[2, 3], &[1, 2]]),
                topic("__transaction_state", TRANSACTIONS, &[&[1], &[2, 1]]),
                topic("__consumer_offsets", OFFSETS, &[&[1]]),
            ];
            cluster.apply(&records.concat());
            timeout(Duration::from_secs(3600), test(cluster)).await.expect("the test waits for ever");
            task.stop().await;
            assert_eq!(env.fatal().check(), Ok(()));
        });
    }

    /// Applies metadata records as the publisher does.
    pub(crate) fn apply(&self, records: &[MetadataRecord<'_>]) {
        let image = self.apply_unpublished(records);
        self.publish(image);
    }

    /// Gives the partitions and coordinators their new roles, and returns the image, which is not visible yet.
    pub(crate) fn apply_unpublished(&self, records: &[MetadataRecord<'_>]) -> Image {
        let before = self.metadata.image().provenance();
        let mut builder = ImageBuilder::new(&self.metadata.image());
        records.iter().for_each(|record| builder.replay(record).unwrap());
        let provenance = Provenance { last_contained_offset: Some(before.end_offset()), ..before };
        let (image, delta) = builder.finish(provenance).unwrap();
        self.replicas.remove(delta.topics.deleted.keys().copied());
        for (topic_id, changed) in &delta.topics.changed {
            let topic = image.topics().get_by_id(*topic_id).unwrap();
            for &index in changed {
                let registration = topic.partition(index).unwrap();
                if !registration.replicas.contains(&NODE) {
                    let identity = TopicIdentity { name: topic.name.to_string(), id: topic.id };
                    self.replicas.add_remote([(Arc::new(identity), index)]);
                    continue;
                }
                let known = self.replicas.topics().by_id(topic.id).and_then(|topic| topic.partition(index).cloned());
                let partition = known.unwrap_or_else(|| partition_of(&topic.name, topic.id.as_bytes()[15], index));
                // A new partition is in `EPOCH` already.
                let leader_epoch = LeaderEpoch(EPOCH + 2 + registration.leader_epoch.0);
                partition.apply_leadership(&Leadership { leader_epoch, ..leadership(registration) }).unwrap();
                self.replicas.add(vec![partition]);
            }
        }
        if !delta.topics.changed.is_empty() || !delta.topics.deleted.is_empty() {
            self.coordinators.follow(&self.replicas.topics(), &image);
        }
        self.coordinators.record_changes(&image, &delta);
        image
    }

    pub(crate) fn publish(&self, image: Image) {
        self.metadata.publish(image, 0);
        self.coordinators.published(&[]);
    }

    pub(crate) fn partition(&self, topic: u8, index: i32) -> Arc<Partition> {
        Arc::clone(self.replicas.topics().by_id(id(topic)).unwrap().partition(index).unwrap())
    }

    /// The next request to broker 2 or 3.
    pub(crate) async fn request_to(&mut self, broker: usize) -> ReceivedRequest {
        self.requests[broker - 2].recv().await.unwrap()
    }

    /// Whether no broker gets a request within a minute.
    pub(crate) async fn stays_quiet(&self) -> bool {
        sleep(Duration::from_secs(60)).await;
        self.requests.iter().all(mpsc::UnboundedReceiver::is_empty)
    }

    async fn call(&self, id: &str, request: Request<'_>) -> Result<Reply, ErrorCode> {
        self.coordinators.transactions().request(id, request).get().await
    }

    /// Initializes a transactional id, which gets [`producer`] in epoch 0.
    pub(crate) async fn init(&self, id: &str) -> Result<Reply, ErrorCode> {
        let init = Init { id, timeout_ms: 900_000, expected: None, fresh_id: Some(producer(id, 0).id) };
        self.call(id, Request::Init(init)).await
    }

    /// Commits a new transactional id's transaction over these partitions of `t`.
    pub(crate) async fn commit(&self, id: &str, partitions: &[i32]) {
        assert_eq!(self.init(id).await, Ok(Reply::Producer(Ok(producer(id, 0)))));
        let add = Request::Add { id, producer: producer(id, 0), partitions: &of_t(partitions), client_version: 2 };
        assert_eq!(self.call(id, add).await, Ok(Reply::Done(Ok(()))));
        let end = End { id, producer: producer(id, 0), committed: true, client_version: 2, fresh_id: None };
        assert_eq!(self.call(id, Request::End(end)).await, Ok(Reply::Producer(Ok(producer(id, 1)))));
    }

    /// A transaction's state and partitions, once all tasks are idle.
    pub(crate) async fn describe(&self, id: &str) -> Result<(String, Vec<i32>), ErrorCode> {
        sleep(Duration::from_millis(1)).await;
        let Reply::Described(described) = self.call(id, Request::Describe(id)).await? else { panic!("another reply") };
        let partitions = described.topics.iter().flat_map(|topic| topic.partitions.iter().copied()).collect();
        Ok((described.transaction_state.into(), partitions))
    }
}

/// The producer of a transactional id. Its id is the first letter's code.
pub(crate) fn producer(id: &str, epoch: i16) -> Producer {
    Producer { id: id.as_bytes()[0].into(), epoch }
}

/// These partitions of `t`.
pub(crate) fn of_t(partitions: &[i32]) -> Vec<(Str<'static>, i32)> {
    partitions.iter().map(|index| ("t".into(), *index)).collect()
}

/// Starts a new leader epoch.
pub(crate) fn elect(topic: u8, partition_id: i32, leader: i32) -> MetadataRecord<'static> {
    let isr = Some(vec![leader].into());
    PartitionChangeRecord { topic_id: id(topic), partition_id, leader, isr, ..Default::default() }.into()
}

/// Changes the ISR of a partition whose replicas become 1 and 2. Broker 2 never fetches.
pub(crate) fn set_isr(topic: u8, partition_id: i32, isr: &[i32]) -> MetadataRecord<'static> {
    let (isr, replicas) = (Some(isr.to_vec().into()), Some(vec![1, 2].into()));
    let directories = Some(vec![id(101), id(102)].into());
    PartitionChangeRecord { topic_id: id(topic), partition_id, isr, replicas, directories, ..Default::default() }.into()
}
