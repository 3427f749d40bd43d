//! Topics whose records are removed on purpose: by retention, by DeleteRecords and by compaction. No other record may go.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use milena_client::admin::NewTopic;
use milena_client::{Client, OffsetReset, Record, TopicPartition};
use milena_io::{Rng, SimRng};
use milena_sim::ClientFactory;

use crate::workload::{POLL_TIMEOUT, client, pause};

pub(crate) const EXPIRING: &str = "expiring";
pub(crate) const TRIMMED: &str = "trimmed";
pub(crate) const COMPACTED: &str = "compacted";
pub(crate) const TOPICS: [&str; 3] = [EXPIRING, TRIMMED, COMPACTED];

const VALUE: [u8; 1000] = [b'v'; 1000];
/// `retention.bytes` covers at least this many records.
const RETAINED_RECORDS: usize = 3;

#[derive(Default, Clone)]
pub(crate) struct Writes {
    /// The topic, offset and key of each acknowledged record.
    acknowledged: Vec<(&'static str, i64, u8)>,
    /// The highest offset in a DeleteRecords request.
    deleted_below: i64,
}

pub(crate) type SharedWrites = Rc<RefCell<Writes>>;

pub(crate) async fn create_topics(clients: ClientFactory) {
    let topic = |name, configs: &[(&str, &str)]| {
        let configs = configs.iter().chain(&[("segment.ms", "300"), ("file.delete.delay.ms", "500")]);
        let configs = configs.map(|(key, value)| (key.to_string(), value.to_string())).collect();
        NewTopic { partitions: Some(1), configs, ..NewTopic::named(name) }
    };
    let topics = vec![
        topic(EXPIRING, &[("retention.bytes", &(RETAINED_RECORDS * VALUE.len()).to_string())]),
        topic(TRIMMED, &[]),
        topic(COMPACTED, &[("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0.01")]),
    ];
    for (_, created) in client(&clients).admin().create_topics(topics, false).await.unwrap() {
        created.unwrap();
    }
}

/// Writes a few segments to each topic, and deletes some records.
pub(crate) async fn write_and_delete(client: &Client, rng: &mut SimRng, writes: &SharedWrites) {
    let producer = client.producer().build().unwrap();
    for topic in TOPICS.repeat(6) {
        let key = rng.below(3) as u8;
        let Ok(delivery) = producer.send(&Record::to(topic).key(&[key]).value(&VALUE)).await else { continue };
        let Some(offset) = delivery.await.ok().and_then(|metadata| metadata.offset) else { continue };
        writes.borrow_mut().acknowledged.push((topic, offset, key));
        if topic == TRIMMED && rng.below(3) == 0 {
            writes.borrow_mut().deleted_below = offset;
            _ = client.admin().delete_records(vec![(TopicPartition::new(topic, 0), offset)]).await;
        }
        pause(rng, 200).await;
    }
}

/// Checks that each acknowledged record is present, or was due for removal. Returns the topics that have removed some.
pub(crate) async fn check(clients: &ClientFactory, writes: Writes) -> Vec<&'static str> {
    let mut cleaned = Vec::new();
    for topic in TOPICS {
        let keys = read_keys(&client(clients), topic).await;
        for &(_, offset, key) in writes.acknowledged.iter().filter(|(name, ..)| *name == topic) {
            if let Some(found) = keys.get(&offset) {
                assert_eq!(*found, key, "offset {offset} of {topic} has another record");
                continue;
            }
            let was_due = match topic {
                // A follower's size includes uncommitted records, so fewer than `RETAINED_RECORDS` may remain.
                EXPIRING => keys.keys().next().is_some_and(|first| offset < *first),
                TRIMMED => offset < writes.deleted_below,
                _ => keys.range(offset..).any(|(_, later)| *later == key),
            };
            assert!(was_due, "offset {offset} of {topic} is lost");
            cleaned.push(topic);
        }
    }
    cleaned
}

/// The key at each offset.
async fn read_keys(client: &Client, topic: &str) -> BTreeMap<i64, u8> {
    let partition = TopicPartition::new(topic, 0);
    let mut consumer = client.consumer().offset_reset(OffsetReset::Earliest).build().unwrap();
    let (_, end) = consumer.end_offsets(std::slice::from_ref(&partition)).await.into_iter().next().unwrap();
    let end = end.unwrap();
    consumer.assign([partition.clone()]);
    let mut keys = BTreeMap::new();
    while consumer.position(&partition).await.unwrap() < end {
        if let Some(records) = consumer.poll(POLL_TIMEOUT).await.unwrap() {
            keys.extend(records.iter().map(|record| (record.offset, record.key.unwrap()[0])));
        }
    }
    keys
}
