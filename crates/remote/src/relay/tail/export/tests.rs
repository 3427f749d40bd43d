use std::ops::Range;

use milena_io::{SimClock, SimDisk};
use milena_objects::{MemoryStore, Operation};
use milena_protocol::Uuid;
use milena_records::{BatchBuilder, crc32c};
use milena_types::LeaderEpoch;
use tokio::task::LocalSet;

use super::*;
use crate::layout::Layout;
use crate::rebuild::Search;
use crate::relay::object::{self, Entry};
use crate::relay::{directory, tail};

const CLUSTER: Uuid = Uuid::from_bytes([1; 16]);
const ROOMY: Mode = Mode::Store { buffer_bytes: 512 << 20 };

/// A bucket with the objects of topics that have one partition each.
struct Bucket {
    env: Env,
    objects: MemoryStore,
    store: SegmentStore,
    partitions: Vec<TopicIdPartition>,
}

impl Bucket {
    fn new(topics: u8) -> Self {
        let env = Env::simulated(Arc::new(SimClock::new(0)), Arc::new(SimDisk::new(0)), 0);
        let objects = MemoryStore::default();
        let store = SegmentStore::new(&env, Arc::new(objects.clone()), Layout::default());
        let topic_id = |number: u8| Uuid::from_bytes(u128::from(number).to_be_bytes());
        let partition = |number| TopicIdPartition { topic_id: topic_id(number), partition: 0, topic: "t".into() };
        Self { env, objects, store, partitions: (1..=topics).map(partition).collect() }
    }

    /// Stores an object with one record of each of the topics.
    fn upload(&self, number: i64, topics: Range<usize>, offset: i64, value_bytes: usize) {
        let mut records = Vec::new();
        let mut entries = Vec::new();
        for partition in &self.partitions[topics] {
            let mut builder = BatchBuilder::new().base_offset(offset).leader_epoch(0);
            builder.push(0, None, Some(&vec![0; value_bytes]), &[]);
            let batch = builder.build().unwrap();
            let entry = Entry {
                partition: (partition.topic_id, 0),
                epoch: LeaderEpoch(0),
                previous_epoch: Some(LeaderEpoch(0)),
                offsets: Offset(offset)..Offset(offset + 1),
                position: records.len() as u64,
                length: batch.len() as u32,
                checksum: crc32c(&batch),
            };
            entries.push((entry, &[][..]));
            records.extend_from_slice(&batch);
        }
        let key = format!("{}1/{number:016x}", directory(&self.store, CLUSTER));
        self.objects.insert(&key, object::encode(&records.into(), &entries).0.concat());
    }

    /// The position and the end offset of each tail, in the order in which they end.
    async fn export(&self, mode: Mode) -> Vec<(usize, i64)> {
        let mut tails = Vec::from_iter(self.partitions.iter().map(|_| RelayedRecords::default()));
        let objects = tail::list(&self.store, CLUSTER, Duration::ZERO).await.unwrap();
        let wanted = self.partitions.iter().map(|it| (it.topic_id, 0)).zip(&mut tails).collect();
        assert!(tail::find(&self.store, objects, wanted, Duration::ZERO, || {}).await.unwrap().is_empty());

        let tails = self.partitions.iter().zip(&tails).collect();
        let mut export = Export::new(&self.env, &self.store, tails, mode, Duration::ZERO);
        let mut ends = Vec::new();
        while let Some((position, exported)) = export.next_ended().await {
            ends.push((position, exported.unwrap().state.unwrap().next_offset().0));
        }
        ends
    }

    /// The offsets of a topic's segments.
    async fn segments(&self, topic: usize) -> Vec<Range<i64>> {
        let found = Search::default().run(&self.store, &self.partitions[topic], |_| true).await.unwrap();
        found.segments.iter().map(|it| it.start_offset.0..it.last_offset.0 + 1).collect()
    }
}

async fn locally(test: impl Future<Output = ()>) {
    LocalSet::new().run_until(test).await;
}

#[tokio::test(start_paused = true)]
async fn ten_times_the_topics_with_the_same_bytes_take_at_most_twice_the_requests() {
    const OBJECTS: i64 = 300;
    locally(async {
        let mut requests = Vec::new();
        for topics in [20, 200] {
            let bucket = Bucket::new(topics);
            (0..OBJECTS)
                .for_each(|number| bucket.upload(number, 0..topics.into(), number, 20_000 / topics as usize - 70));

            let ends = bucket.export(ROOMY).await;
            assert!(ends.len() == usize::from(topics) && ends.iter().all(|(_, end)| *end == OBJECTS));
            assert_eq!(bucket.objects.requests(Operation::Get), 2 * OBJECTS as u64, "an index and the records");
            requests.push([Operation::Get, Operation::Put, Operation::List].map(|it| bucket.objects.requests(it)));
        }
        assert!(requests[1].iter().sum::<u64>() <= 2 * requests[0].iter().sum::<u64>(), "{requests:?}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_full_buffer_ends_segments_and_leaves_further_tails_to_another_pass() {
    locally(async {
        let bucket = Bucket::new(3);
        (0..34).for_each(|number| bucket.upload(number, 0..3, number, 1 << 20));

        assert_eq!(bucket.export(Mode::DryRun).await.len(), 3);
        assert_eq!(bucket.objects.requests(Operation::Put), 0);

        let ends = bucket.export(Mode::Store { buffer_bytes: 2 * MIN_SEGMENT_BYTES }).await;
        assert_eq!(ends.last(), Some(&(2, 34)));
        assert_eq!(bucket.segments(0).await, [0..32, 32..34]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn records_that_were_uploaded_late_take_their_place() {
    locally(async {
        let bucket = Bucket::new(2);
        for (number, topics, offset) in [(1, 0..2, 1), (2, 0..1, 2), (3, 0..2, 0)] {
            bucket.upload(number, topics, offset, 10);
        }

        let mut ends = bucket.export(ROOMY).await;
        ends.sort_unstable();
        assert_eq!(ends, [(0, 3), (1, 2)]);
    })
    .await;
}
