//! Faults under load: a process that is killed again and again, and a disk that is full.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use milena_testkit::batch::{Batch, Record, Stored};
use milena_testkit::client::RawClient;
use milena_testkit::requests::Produce;
use serde_json::json;

use crate::common::child::Process;
use crate::common::requests::{create_topic, fetch_all, metadata, produce};
use crate::common::seeded::Random;
use crate::common::{Node, TempDir, format_directory};

const PRODUCERS: i32 = 4;
/// In-flight requests per producer.
const UNDER_WAY: u64 = 3;

/// The current time in ms. Startup forgets producers that have been idle for long.
fn now() -> i64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis() as i64
}

/// An idempotent producer with its own partition, and its count of acknowledged batches.
struct Producer {
    id: i64,
    partition: i32,
    acknowledged: u64,
}

impl Producer {
    fn new(client: &mut RawClient, partition: i32) -> Self {
        let body = json!({"transactionalId": null, "transactionTimeoutMs": 1});
        let response = client.call("InitProducerId", 4, &body).unwrap();
        Self { id: response["producerId"].as_i64().unwrap(), partition, acknowledged: 0 }
    }

    fn batch(&self, number: u64) -> Vec<u8> {
        let value = format!("{number} {}", "x".repeat((number * 37 % 3000) as usize));
        let batch = Batch::new(now(), vec![Record::text(0, 0, "key", &value)]);
        let sequence = i32::try_from(number).unwrap();
        Batch { producer_id: self.id, producer_epoch: 0, base_sequence: sequence, ..batch }.build()
    }

    /// Produces from the first unacknowledged batch until the connection fails.
    fn run(&mut self, client: &mut RawClient, total: &AtomicU64) {
        loop {
            let numbers = self.acknowledged..self.acknowledged + UNDER_WAY;
            let send =
                |number| client.send("Produce", 9, &Produce::new("t", self.partition, &self.batch(number)).body());
            let Ok(ids) = numbers.map(send).collect::<Result<Vec<_>, _>>() else { return };
            for id in ids {
                let Ok(response) = client.receive("Produce", 9, id) else { return };
                let response = &response["responses"][0]["partitionResponses"][0];
                let at = (&response["errorCode"], response["baseOffset"].as_u64());
                assert_eq!(at, (&json!(0), Some(self.acknowledged)), "{response}");
                self.acknowledged += 1;
                total.fetch_add(1, Ordering::SeqCst);
            }
        }
    }

    /// Asserts that every acknowledged batch is stored once and in order, followed by at most the in-flight ones.
    fn check(&self, client: &mut RawClient) {
        let bytes = fetch_all(client, "t", self.partition);
        let batches = Stored::split(&bytes).unwrap();
        let count = batches.len() as u64;
        let expected = self.acknowledged..=self.acknowledged + UNDER_WAY;
        assert!(expected.contains(&count), "{count} of {expected:?} batches in partition {}", self.partition);
        for (number, batch) in batches.iter().enumerate() {
            assert_eq!(batch.base_offset(), number as i64);
            let records = batch.records().unwrap();
            let value = records[0]["v"].as_str().unwrap();
            assert_eq!(value.split(' ').next(), Some(number.to_string().as_str()), "{value}");
        }
    }
}

/// Kills a node four times per `MILENA_ROUNDS`, each time after 50 responses plus a random number below `spread`. Each
/// client created by `prepare` executes `run` until the node dies, and `check` after every start.
pub fn kill_under_load<C: Send>(
    spread: usize,
    prepare: fn(&mut RawClient) -> Vec<C>,
    run: fn(&mut C, &mut RawClient, &AtomicU64),
    check: fn(&C, &mut RawClient),
) {
    let dir = TempDir::with_prefix("milena-killed-").unwrap();
    let data = dir.path().join("data");
    format_directory(&data);
    let seed = std::env::var("MILENA_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(now() as u64);
    println!("MILENA_SEED={seed}");
    let (mut random, mut all) = (Random::new(seed), Vec::new());
    for round in 0..4 * milena_testkit::rounds() {
        let process = Process::start(&data);
        if round == 0 {
            all = prepare(&mut process.client());
        }
        all.iter().for_each(|one| check(one, &mut process.client()));
        let (total, enough) = (&AtomicU64::new(0), 50 + random.below(spread) as u64);
        std::thread::scope(|scope| {
            let connected = all.iter_mut().map(|one| (one, process.client()));
            let threads: Vec<_> =
                connected.map(|(one, mut client)| scope.spawn(move || run(one, &mut client, total))).collect();
            while total.load(Ordering::SeqCst) < enough {
                // A panic drops the process, which ends the other clients.
                assert!(!threads.iter().any(|thread| thread.is_finished()), "a client has ended before kill {round}");
                std::thread::yield_now();
            }
            process.kill();
        });
    }
    let node = Node::on(dir);
    all.iter().for_each(|one| check(one, &mut node.client()));
}

#[test]
fn no_acknowledged_record_is_lost_or_duplicated_by_kills_under_load() {
    let producers = |client: &mut RawClient| {
        create_topic(client, "t", PRODUCERS, &[("segment.bytes", "1048576")]);
        (0..PRODUCERS).map(|partition| Producer::new(client, partition)).collect()
    };
    kill_under_load(1000, producers, Producer::run, Producer::check);
}

/// Creates a topic and returns the error code.
fn create(client: &mut RawClient, name: &str) -> i64 {
    let topic = json!({"name": name, "numPartitions": 1, "replicationFactor": 1});
    let response = client.call("CreateTopics", 7, &json!({"topics": [topic], "timeoutMs": 30000})).unwrap();
    response["topics"][0]["errorCode"].as_i64().unwrap()
}

/// Produces batches of `bytes` until one is rejected. Returns the number accepted and the error.
fn produce_until_rejected(client: &mut RawClient, bytes: usize, limit: u64) -> (u64, i64) {
    let record = Record { value: Some(vec![b'x'; bytes]), ..Record::text(0, 0, "key", "") };
    let batch = Batch::new(now(), vec![record]).build();
    for taken in 0..limit {
        let response = produce(client, "t", 0, &batch);
        if response["errorCode"] != 0 {
            return (taken, response["errorCode"].as_i64().unwrap());
        }
    }
    (limit, 0)
}

#[test]
#[ignore = "needs user namespaces"]
fn a_full_disk_rejects_writes_serves_reads_and_recovers_when_there_is_space() {
    let dir = TempDir::with_prefix("milena-full-").unwrap();
    let process = Process::start_on_small_disk(dir.path(), 24);
    let mut client = process.client();
    create_topic(&mut client, "t", 1, &[("segment.bytes", "1048576")]);
    let mut taken = 0;
    for round in 0..3 {
        let filler = process.inside(dir.path()).join(format!("filler-{round}"));
        let content = vec![1; 8 << 20];
        // Write as much as fits.
        let _ = std::fs::write(&filler, &content);
        for bytes in [100_000, 1000, 1] {
            let (more, error) = produce_until_rejected(&mut client, bytes, 1 << 20);
            assert_eq!(error, 56, "round {round}: {more} batches of {bytes}");
            taken += more;
        }
        // The record may still fit in the file's last page.
        let error = create(&mut client, &format!("maybe-{round}"));
        assert!([0, 56].contains(&error), "round {round}: {error}");
        let bytes = fetch_all(&mut client, "t", 0);
        assert_eq!(Stored::split(&bytes).unwrap().len() as u64, taken, "round {round}");
        std::fs::remove_file(&filler).unwrap();
        assert_eq!(produce_until_rejected(&mut client, 10, 10), (10, 0), "round {round}");
        taken += 10;
        assert_eq!(create(&mut client, &format!("yes-{round}")), 0);
        let there = metadata(&mut client, &format!("maybe-{round}"))["errorCode"] == 0;
        assert_eq!(there, error == 0, "round {round}");
    }
    let bytes = fetch_all(&mut client, "t", 0);
    let offsets: Vec<_> = Stored::split(&bytes).unwrap().iter().map(|batch| batch.base_offset() as u64).collect();
    assert_eq!(offsets, (0..taken).collect::<Vec<_>>());
}
