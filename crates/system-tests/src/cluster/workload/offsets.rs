//! Reads log ends and committed offsets from each broker while the clients run, and checks that none is stale.
//!
//! Each kind of read has its own connection to each broker. A read does not wait for the previous response, so a broker
//! that resumes finds reads which were sent after its successor's acknowledgements.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use milena_testkit::client::{self, RawClient};
use milena_testkit::cluster::{CONTROLLER_ID, Cluster};
use milena_testkit::history::{self, Entry, Event, Excuses, OffsetHistory, OffsetKey, OffsetRead};
use milena_testkit::server::Kind;
use milena_testkit::wire;
use serde_json::{Value, json};

use crate::cluster::requests::LATEST;

const INTERVAL: Duration = Duration::from_millis(200);

#[derive(Default)]
struct Shared {
    history: Mutex<OffsetHistory>,
    is_stopped: AtomicBool,
}

impl Shared {
    fn history(&self) -> MutexGuard<'_, OffsetHistory> {
        self.history.lock().expect("no reader panics")
    }
}

/// The threads that read. They end when this is dropped.
pub(super) struct OffsetReaders {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl OffsetReaders {
    /// Reads from the brokers of the `tested` kind, if all controllers are of that kind too. Others have no lease.
    pub(super) fn start(cluster: &Cluster, tested: &Kind) -> Self {
        let is_tested = |id: &i32| cluster.node(*id).kind() == tested;
        let mut readers = Self { shared: Arc::default(), threads: Vec::new() };
        if !cluster.controller_ids().iter().all(is_tested) {
            return readers;
        }

        for broker in cluster.node_ids().into_iter().filter(|id| *id < CONTROLLER_ID).filter(is_tested) {
            for api in [Api::ListOffsets, Api::OffsetFetch] {
                let addr = cluster.node(broker).addr();
                let reader = Reader { shared: Arc::clone(&readers.shared), broker, addr, api };
                readers.threads.push(thread::spawn(move || reader.run()));
            }
        }
        readers
    }

    /// Returns a sender for the clients' lines that notes the time of each acknowledgement, and passes them on to `lines`.
    /// The scenario reads them too late for that.
    pub(super) fn tap(&self, topic: &str, lines: Sender<String>) -> Sender<String> {
        let (sender, receiver) = channel::<String>();
        let shared = Arc::clone(&self.shared);
        let topic = topic.to_owned();
        thread::spawn(move || {
            for line in receiver {
                if let Some((key, offset)) = Entry::parse(&line).ok().and_then(|entry| acknowledged(&topic, &entry)) {
                    shared.history().acknowledge(key, offset, Instant::now());
                }
                if lines.send(line).is_err() {
                    break;
                }
            }
        });
        sender
    }

    /// Ends the reads. Those so far are still checked.
    pub(super) fn stop(&mut self) {
        self.shared.is_stopped.store(true, Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().expect("no reader panics");
        }
    }

    /// Ends the reads and checks them. No scenario refuses the connections to a live broker, so none may be stale.
    pub(super) fn check(&mut self) -> Result<()> {
        let has_run_throughout = !self.threads.is_empty();
        self.stop();

        let history = self.shared.history();
        let counts = history.read_counts();
        ensure!(
            !has_run_throughout || !counts.contains(&0),
            "log ends and committed offsets were read {counts:?} times"
        );
        history::expect_none(history.check(&Excuses::default()))
    }

    pub(super) fn read_count(&self) -> usize {
        self.shared.history().read_counts().iter().sum()
    }
}

impl Drop for OffsetReaders {
    fn drop(&mut self) {
        self.stop();
    }
}

/// The offset that later reads must return at least, after this event of a client of `topic`.
fn acknowledged(topic: &str, Entry { client, event }: &Entry) -> Option<(OffsetKey, i64)> {
    match event {
        // These acknowledgements precede the high watermark.
        Event::Ack(..) if client.contains("-acks-") => None,
        Event::Ack(at, _) => Some((OffsetKey::log_end(topic, at.partition as i32), at.offset + 1)),
        Event::CommitOffset(at) => {
            Some((OffsetKey::committed(&format!("{topic}-{client}"), topic, at.partition as i32), at.offset))
        }
        _ => None,
    }
}

#[derive(Clone, Copy)]
enum Api {
    ListOffsets,
    OffsetFetch,
}

impl Api {
    fn name_and_version(self) -> (&'static str, i16) {
        match self {
            Self::ListOffsets => ("ListOffsets", 7),
            Self::OffsetFetch => ("OffsetFetch", 8),
        }
    }

    /// A request for all offsets that have had an acknowledgement.
    fn request(self, history: &OffsetHistory) -> Value {
        match self {
            Self::ListOffsets => {
                let topics = history.written().into_iter().map(|(name, indexes)| {
                    let partitions = indexes.iter().map(|index| json!({"partitionIndex": index, "timestamp": LATEST}));
                    json!({"name": name, "partitions": Value::from_iter(partitions)})
                });
                json!({"replicaId": -1, "topics": Value::from_iter(topics)})
            }
            Self::OffsetFetch => {
                let groups = history.committed().into_iter().map(|(group, topics)| {
                    let topics =
                        topics.iter().map(|(name, indexes)| json!({"name": name, "partitionIndexes": indexes}));
                    json!({"groupId": group, "topics": Value::from_iter(topics)})
                });
                // A transaction is acknowledged before its marker makes the offsets visible.
                json!({"groups": Value::from_iter(groups), "requireStable": true})
            }
        }
    }

    /// The offsets that a response has without an error.
    fn offsets(self, response: &Value) -> Result<Vec<(OffsetKey, i64)>> {
        let (parents, field) = match self {
            Self::ListOffsets => (vec![response], "offset"),
            Self::OffsetFetch => (successes(&response["groups"]).collect(), "committedOffset"),
        };

        let mut offsets = Vec::new();
        for parent in parents {
            for topic in parent["topics"].as_array().context("a response has topics")? {
                let name = topic["name"].as_str().context("a topic has a name")?;
                for partition in successes(&topic["partitions"]) {
                    let index = partition["partitionIndex"].as_i64().context("a partition has an index")? as i32;
                    let key = match parent["groupId"].as_str() {
                        Some(group) => OffsetKey::committed(group, name, index),
                        None => OffsetKey::log_end(name, index),
                    };
                    offsets.push((key, partition[field].as_i64().context("a partition has an offset")?));
                }
            }
        }
        Ok(offsets)
    }
}

fn successes(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten().filter(|item| item["errorCode"] == 0)
}

struct Reader {
    shared: Arc<Shared>,
    broker: i32,
    addr: SocketAddr,
    api: Api,
}

impl Reader {
    fn run(&self) {
        // The broker may be down, or close the connection.
        while self.read_until_stopped().is_err() && !self.shared.is_stopped.load(Relaxed) {
            thread::sleep(INTERVAL);
        }
    }

    fn read_until_stopped(&self) -> Result<()> {
        let (name, version) = self.api.name_and_version();
        let mut connection = RawClient::connect(self.addr)?;
        let mut send_times = VecDeque::new();
        while !self.shared.is_stopped.load(Relaxed) {
            let request = self.api.request(&self.shared.history());
            let now = Instant::now();
            send_times.push_back(now);
            connection.send(name, version, &request)?;

            while let Some(wait) = INTERVAL.checked_sub(now.elapsed()) {
                let frame = match connection.next_event(wait)? {
                    client::Event::Frame(frame) => frame,
                    client::Event::Silent => break,
                    client::Event::Closed => bail!("the connection has closed"),
                };
                let sent = send_times.pop_front().context("a response has a request")?;
                for (key, offset) in self.api.offsets(&wire::response(name, version, &frame)?.body)? {
                    self.shared.history().add_read(OffsetRead { key, broker: self.broker, sent, offset });
                }
            }
        }
        Ok(())
    }
}
