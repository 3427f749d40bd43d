//! A compacted topic with tombstones, whose cleanup policy changes. Compaction leaves gaps within and between its segments.

use std::collections::BTreeMap;
use std::rc::Rc;

use milena_client::admin::ConfigResource;
use milena_client::{ConsumerRecords, Producer, Record, TopicPartition};
use milena_io::Rng;
use milena_sim::{ClientFactory, ClientHost};

use super::Feature;
use crate::week::journal::{Harm, Journal};
use crate::week::{Week, admin};
use crate::workload::{ClientKind, client, read_to_end};

const TOPIC: &str = "table";
const HOT_KEYS: u64 = 3;
/// Together they exceed `replica.fetch.max.bytes`, so a new replica needs several fetches.
const LARGE_ROWS: u64 = 12;
const LARGE_ROW_BYTES: usize = 120_000;

/// The last value of each key that is not deleted.
type Rows = BTreeMap<u64, Vec<u8>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Shape {
    /// A few keys change often, and others are added and deleted.
    Small,
    /// The same after some large rows.
    Large,
    /// Only one key changes, so compaction removes whole segments.
    Counter,
}

struct Table(ClientHost<Rows>);

pub(super) fn start(week: &mut Week<'_>) -> Box<dyn Feature> {
    let configs = [
        ("cleanup.policy", "compact"),
        ("segment.bytes", "1048576"),
        ("segment.ms", week.sim.pick(&["1", "1000", "3000"])),
        ("min.cleanable.dirty.ratio", week.sim.pick(&["0", "0", "0.5"])),
        ("delete.retention.ms", week.sim.pick(&["100", "5000", "86400000"])),
    ];
    let shape = week.sim.pick(&[Shape::Small, Shape::Large, Shape::Counter]);
    week.sim.record(format_args!("a {shape:?} table with {configs:?}"));
    week.create(admin::topic(TOPIC, 1, &configs));
    week.tables.push(TOPIC);

    let journal = Rc::clone(&week.journal);
    let kind = week.client_kind();
    Box::new(Table(week.sim.spawn(TOPIC, async move |clients| write(&clients, kind, shape, &journal).await)))
}

impl Feature for Table {
    fn act(&mut self, week: &mut Week<'_>) {
        if week.chance(30) {
            let policy = week.sim.pick(&["delete", "delete", "compact", "compact,delete"]);
            week.configure(ConfigResource::topic(TOPIC), &[("cleanup.policy", policy)]);
        }
    }

    fn finish(self: Box<Self>, week: &mut Week<'_>) {
        let written = week.sim.join(self.0);
        let read = week.sim.block_on(read);
        if let Some(key) = written.keys().chain(read.keys()).find(|key| written.get(key) != read.get(key)) {
            week.journal.report(Harm::LostRecord, format_args!("the last record of key {key} in {TOPIC}"));
        }
    }
}

async fn write(clients: &ClientFactory, kind: ClientKind, shape: Shape, journal: &Journal) -> Rows {
    let producer = kind.build(clients).producer().build().unwrap();
    let mut rows = Rows::new();
    let mut keys = if shape == Shape::Large { HOT_KEYS + LARGE_ROWS } else { HOT_KEYS };
    for key in HOT_KEYS..keys {
        put(&producer, &mut rows, key, Some(&vec![b'v'; LARGE_ROW_BYTES])).await;
        put(&producer, &mut rows, 0, Some(b"superseded")).await;
    }

    // A row that outlives the counter's values.
    put(&producer, &mut rows, 1, Some(&[b'v'; 500])).await;

    let mut rng = clients.fork_rng();
    while journal.next_turn(&mut rng, 1000).await {
        let value = rng.next_u64().to_be_bytes();
        match rng.below(12) {
            _ if shape == Shape::Counter => put(&producer, &mut rows, 0, Some(&value)).await,
            0 => put(&producer, &mut rows, keys - 1 - rng.below(HOT_KEYS), None).await,
            1 | 2 => {
                put(&producer, &mut rows, keys, Some(&value)).await;
                keys += 1;
            }
            _ => put(&producer, &mut rows, rng.below(HOT_KEYS), Some(&value)).await,
        }
    }
    rows
}

async fn put(producer: &Producer, rows: &mut Rows, key: u64, value: Option<&[u8]>) {
    let key_bytes = key.to_be_bytes();
    let mut record = Record::to(TOPIC).key(&key_bytes);
    if let Some(value) = value {
        record = record.value(value);
    }

    producer.send(&record).await.unwrap().await.unwrap();
    apply(rows, key, value);
}

async fn read(clients: ClientFactory) -> Rows {
    let mut rows = Rows::new();
    let mut add = |records: &ConsumerRecords| {
        for record in records {
            apply(&mut rows, u64::from_be_bytes(record.key.unwrap().try_into().unwrap()), record.value);
        }
    };
    read_to_end(&client(&clients), vec![TopicPartition::new(TOPIC, 0)], &mut add).await;
    rows
}

fn apply(rows: &mut Rows, key: u64, value: Option<&[u8]>) {
    match value {
        Some(value) => rows.insert(key, value.to_vec()),
        None => rows.remove(&key),
    };
}
