//! Changes each log config while the topic is in use, both as a topic override and as the cluster-wide default. Its
//! effect must be absent before the change and visible after it.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use milena_testkit::batch::{Batch, Codec, Record, Stored};
use milena_testkit::client::RawClient;
use milena_testkit::wait::wait_until;
use serde_json::{Value, json};

use crate::common::requests::{create_topic, fetch_all, produce};
use crate::common::{NO_SYNCS, Node};

const LONG_AGO: i64 = 1_700_000_000_000;
const WEEK: i64 = 7 * 24 * 3600 * 1000;

/// A config, and a probe for its effect.
struct Row {
    /// The topic config name.
    topic: &'static str,
    /// The broker config name.
    broker: &'static str,
    value: &'static str,
    /// Configs that the topic is created with.
    with: &'static [(&'static str, &'static str)],
    /// Whether the effect is visible. It writes to the topic only for an immediate effect.
    shows: fn(&mut Used) -> bool,
}

/// A topic in use.
struct Used {
    client: RawClient,
    name: String,
    dir: PathBuf,
    /// Timestamp of the next batch.
    time: i64,
    /// Bytes of the first stored batch that was compressed here.
    first_size: Option<usize>,
}

impl Used {
    /// Advances the record timestamp by `wait` ms and produces.
    fn produce_after(&mut self, wait: i64) -> Value {
        self.time += wait;
        self.send(&Batch::of(1, self.time))
    }

    fn send(&mut self, batch: &Batch) -> Value {
        produce(&mut self.client, &self.name, 0, &batch.build())
    }

    fn rejected_with(&mut self, batch: &Batch, error: i64) -> bool {
        let response = self.send(batch);
        assert!(response["errorCode"] == 0 || response["errorCode"] == error, "{response}");
        response["errorCode"] == error
    }

    /// Sorted names of the files with this suffix.
    fn files(&self, suffix: &str) -> Vec<String> {
        let entries = std::fs::read_dir(&self.dir).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<String> = names.filter(|name| name.ends_with(suffix)).collect();
        names.sort_unstable();
        names
    }

    /// A log gets the journal's tag with its first sync.
    fn is_synced(&mut self) -> bool {
        self.files(".deleted").iter().any(|name| name.starts_with("journal-"))
    }

    fn segments(&self) -> usize {
        self.files(".log").len()
    }

    /// Whether producing the batch rolls a new segment.
    fn rolls(&mut self, batch: &Batch) -> bool {
        let before = self.segments();
        assert_eq!(self.send(batch)["errorCode"], 0);
        self.segments() > before
    }

    fn log_start(&mut self) -> i64 {
        let partition = json!({"partitionIndex": 0, "timestamp": -2});
        let body = json!({"replicaId": -1, "topics": [{"name": self.name, "partitions": [partition]}]});
        self.client.call("ListOffsets", 7, &body).unwrap()["topics"][0]["partitions"][0]["offset"].as_i64().unwrap()
    }

    /// The last stored batch: its attributes and its size.
    fn last_stored(&mut self) -> (i16, usize) {
        let bytes = fetch_all(&mut self.client, &self.name, 0);
        let last = *Stored::split(&bytes).unwrap().last().unwrap();
        (last.attributes(), last.bytes().len())
    }

    /// Whether a batch compressed by the broker differs in size from the first time.
    fn compresses_otherwise(&mut self) -> bool {
        let words = (0..6000_u32).map(|at| ["quick ", "brown ", "fox ", "jumps "][(at * at / 7 % 4) as usize]);
        let record = Record::text(0, 0, "k", &words.collect::<String>());
        self.send(&Batch::new(LONG_AGO, vec![record]));
        let size = self.last_stored().1;
        size != *self.first_size.get_or_insert(size)
    }
}

fn sized(bytes: usize) -> Batch {
    Batch::new(LONG_AGO, vec![Record { value: Some(vec![b'v'; bytes]), ..Record::text(0, 0, "key", "") }])
}

fn keyless() -> Batch {
    Batch::new(LONG_AGO, vec![Record { key: None, ..Record::text(0, 0, "", "v") }])
}

fn ahead(wait: Duration) -> Batch {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
    Batch::of(1, (now + wait).as_millis() as i64)
}

const QUICK_ROLL: (&str, &str) = ("segment.ms", "1000");

/// Configs that affect which batches are accepted and how they are written.
const WRITTEN: &[Row] = &[
    Row {
        topic: "segment.bytes",
        broker: "log.segment.bytes",
        value: "1048576",
        with: &[],
        shows: |used| used.rolls(&sized(600_000)) || used.rolls(&sized(600_000)),
    },
    Row {
        topic: "segment.ms",
        broker: "log.roll.ms",
        value: "1000",
        with: &[],
        shows: |used| {
            used.produce_after(0);
            used.rolls(&Batch::of(1, used.time + 1001))
        },
    },
    Row {
        topic: "segment.jitter.ms",
        broker: "log.roll.jitter.ms",
        value: "604800000",
        with: &[],
        // The first batch either rolls a segment, or lands a week before the next roll would be due.
        shows: |used| {
            used.produce_after(WEEK - 1000);
            used.time += WEEK - 1000;
            used.rolls(&Batch::of(1, used.time))
        },
    },
    Row {
        topic: "segment.index.bytes",
        broker: "log.index.size.max.bytes",
        value: "16",
        with: &[("index.interval.bytes", "0")],
        shows: |used| (0..4).fold(false, |rolled, _| used.rolls(&Batch::of(1, LONG_AGO)) | rolled),
    },
    Row {
        topic: "index.interval.bytes",
        broker: "log.index.interval.bytes",
        value: "0",
        with: &[QUICK_ROLL],
        shows: |used| {
            used.produce_after(2000);
            let file = used.files(".index").pop().unwrap();
            used.produce_after(0);
            used.produce_after(2000);
            std::fs::metadata(used.dir.join(file)).unwrap().len() == 8
        },
    },
    Row {
        topic: "preallocate",
        broker: "log.preallocate",
        value: "true",
        with: &[QUICK_ROLL, ("segment.bytes", "1048576")],
        shows: |used| {
            used.produce_after(2000);
            let file = used.files(".log").pop().unwrap();
            std::fs::metadata(used.dir.join(file)).unwrap().len() == 1_048_576
        },
    },
    Row {
        topic: "max.message.bytes",
        broker: "message.max.bytes",
        value: "100",
        with: &[],
        shows: |used| used.rejected_with(&sized(100), 10),
    },
    Row {
        topic: "max.decompressed.message.bytes",
        broker: "max.decompressed.message.bytes",
        value: "1000",
        with: &[],
        shows: |used| used.rejected_with(&sized(1000).with(Codec::Zstd), 87),
    },
    Row {
        topic: "message.timestamp.type",
        broker: "log.message.timestamp.type",
        value: "LogAppendTime",
        with: &[],
        shows: |used| used.produce_after(0)["logAppendTimeMs"] != -1,
    },
    Row {
        topic: "message.timestamp.before.max.ms",
        broker: "log.message.timestamp.before.max.ms",
        value: "1000",
        with: &[],
        shows: |used| used.rejected_with(&Batch::of(1, LONG_AGO), 32),
    },
    Row {
        topic: "message.timestamp.after.max.ms",
        broker: "log.message.timestamp.after.max.ms",
        value: "9223372036854775807",
        with: &[],
        shows: |used| !used.rejected_with(&ahead(Duration::from_hours(2)), 32),
    },
    Row {
        topic: "compression.type",
        broker: "compression.type",
        value: "snappy",
        with: &[],
        shows: |used| {
            used.produce_after(0);
            used.last_stored().0 == 2
        },
    },
    Row {
        topic: "compression.gzip.level",
        broker: "compression.gzip.level",
        value: "1",
        with: &[("compression.type", "gzip")],
        shows: Used::compresses_otherwise,
    },
    Row {
        topic: "compression.lz4.level",
        broker: "compression.lz4.level",
        value: "17",
        with: &[("compression.type", "lz4")],
        shows: Used::compresses_otherwise,
    },
    Row {
        topic: "compression.zstd.level",
        broker: "compression.zstd.level",
        value: "-100",
        with: &[("compression.type", "zstd")],
        shows: Used::compresses_otherwise,
    },
    Row {
        topic: "cleanup.policy",
        broker: "log.cleanup.policy",
        value: "compact",
        with: &[],
        shows: |used| used.rejected_with(&keyless(), 87),
    },
];

/// Configs that affect retention and flushing.
const KEPT: &[Row] = &[
    Row {
        topic: "flush.messages",
        broker: "log.flush.interval.messages",
        value: "2",
        with: &[],
        shows: Used::is_synced,
    },
    Row { topic: "flush.ms", broker: "log.flush.interval.ms", value: "1", with: &[], shows: Used::is_synced },
    Row {
        topic: "retention.ms",
        broker: "log.retention.ms",
        value: "1000",
        with: &[],
        shows: |used| used.log_start() > 0,
    },
    Row {
        topic: "retention.bytes",
        broker: "log.retention.bytes",
        value: "100",
        with: &[QUICK_ROLL],
        shows: |used| used.log_start() > 0,
    },
    Row {
        topic: "cleanup.policy",
        broker: "log.cleanup.policy",
        value: "delete",
        with: &[("retention.ms", "1000"), ("cleanup.policy", "")],
        shows: |used| used.log_start() > 0,
    },
    Row {
        topic: "file.delete.delay.ms",
        broker: "log.segment.delete.delay.ms",
        value: "0",
        with: &[QUICK_ROLL, ("retention.ms", "1000")],
        shows: |used| {
            // Each segment has one record.
            let removed = used.log_start() as usize;
            used.files(".log.deleted").len() < removed
        },
    },
];

/// Sets a resource's config, or deletes it for `None`.
fn alter(client: &mut RawClient, kind: i8, resource: &str, name: &str, value: Option<&str>) {
    let operation = i8::from(value.is_none());
    let config = json!({"name": name, "configOperation": operation, "value": value});
    let resource = json!({"resourceType": kind, "resourceName": resource, "configs": [config]});
    let response = client.call("IncrementalAlterConfigs", 1, &json!({"resources": [resource]})).unwrap();
    assert_eq!(response["responses"][0]["errorCode"], 0, "{response}");
}

/// When a change takes effect.
#[derive(Clone, Copy, PartialEq)]
enum Effect {
    /// With the next write.
    Immediate,
    /// When a periodic task has run.
    Periodic,
}

/// Changes each config on a topic in use, as a topic override or as the cluster-wide default.
fn changed(node: &Node, rows: &[Row], effect: Effect, as_default: bool) {
    let mut client = node.client();
    for (at, row) in rows.iter().enumerate() {
        let name = format!("t{at}");
        let with: Vec<_> = row.with.iter().copied().filter(|(name, _)| !as_default || *name != row.topic).collect();
        create_topic(&mut client, &name, 1, &with);
        let dir = node.data_dir().join(format!("{name}-0"));
        let mut used = Used { client: node.client(), name, dir, time: LONG_AGO, first_size: None };
        let (kind, resource, key) = if as_default { (4, "", row.broker) } else { (2, used.name.as_str(), row.topic) };
        let before = row.with.iter().find(|(name, _)| as_default && *name == row.topic);
        before.into_iter().for_each(|(_, value)| alter(&mut client, kind, resource, key, Some(value)));
        let resource = resource.to_owned();
        if effect == Effect::Periodic {
            used.produce_after(2000);
        }
        assert!(!(row.shows)(&mut used), "{key} shows before it is set");
        alter(&mut client, kind, &resource, key, Some(row.value));
        if effect == Effect::Periodic {
            (0..3).for_each(|_| assert_eq!(used.produce_after(2000)["errorCode"], 0));
            wait_until(&format!("the effect of {key}"), || (row.shows)(&mut used));
        } else {
            assert!((row.shows)(&mut used), "{key} does not show");
        }
        alter(&mut client, kind, &resource, key, None);
    }
}

#[test]
fn validation_and_storage_follow_dynamic_topic_configs() {
    changed(&Node::start(), WRITTEN, Effect::Immediate, false);
}

#[test]
fn validation_and_storage_follow_dynamic_broker_configs() {
    changed(&Node::start(), WRITTEN, Effect::Immediate, true);
}

/// A node whose periodic tasks run often, with retention and flushing off by default.
fn busy() -> Node {
    Node::start_with(&[
        "log.initial.task.delay.ms=0",
        "log.retention.check.interval.ms=10",
        "log.retention.ms=-1",
        NO_SYNCS,
    ])
}

#[test]
fn retention_follows_dynamic_topic_configs() {
    changed(&busy(), KEPT, Effect::Periodic, false);
}

#[test]
fn retention_follows_dynamic_broker_configs() {
    changed(&busy(), KEPT, Effect::Periodic, true);
}
