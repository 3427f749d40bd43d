//! Builds a world at native speed, and runs the cases in it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use milena_testkit::batch::{Batch, Codec, Record};
use milena_testkit::server::{CLUSTER_ID, Options};
use milena_testkit::wire;
use serde_json::{Value, json};

use super::node::{LISTENERS, Node, Traffic};
use super::script::{self, Entry, Grows, Scope, Step};
use super::threads::{Counts, wait_until_idle};
use crate::security::responses::{int, items, text};

/// The idempotent producers of the full world.
const PRODUCERS: usize = 10_000;
/// The records of a large batch in the full world, of about 90 bytes each.
const RECORDS: usize = 10_000;

/// The cost of a case in one world.
pub(super) struct Outcome {
    pub(super) case: String,
    pub(super) grows: Grows,
    /// The instructions per second that the case declares as noise.
    pub(super) noise: u64,
    /// The instructions that the case declares for a reactor's attempt.
    pub(super) attempt: u64,
    /// The time between the two counts.
    pub(super) duration: Duration,
    pub(super) traffic: Traffic,
    /// By the name of the threads.
    pub(super) instructions: BTreeMap<String, u64>,
}

impl Outcome {
    pub(super) fn of(&self, thread: &str) -> u64 {
        self.instructions.get(thread).copied().unwrap_or(0)
    }
}

struct World {
    node: Node,
    /// Those of the next start.
    options: Options,
    divisor: usize,
    counts: bool,
    values: Value,
    /// The counts after the last case, unless a step has followed it.
    counted: Option<Counts>,
}

/// Runs all cases in the world whose sizes are divided by `divisor`, under callgrind if it `counts`.
pub(super) fn run(milena: &Options, divisor: usize, counts: bool) -> Result<Vec<Outcome>> {
    let dir = tempfile::Builder::new().prefix("milena-growth-").tempdir()?;
    // The other brokers are only registered, so that their partitions need no files. This socket stands in for them.
    let peer = TcpListener::bind("127.0.0.1:0")?;

    let mut options = milena.clone().dir(dir.path());
    for line in script::text("settings.txt")?.lines().filter(|line| !line.starts_with('#')) {
        if let Some((key, value)) = line.split_once('=') {
            options = options.set(key, value);
        }
    }

    let node = Node::start(options.clone())?;
    let cases = script::read("cases.txt")?;
    check_coverage(&node, &cases)?;

    let mut values = batches(divisor)?;
    values["clusterId"] = CLUSTER_ID.into();
    values["dataDir"] = json!(node.server.data_dir());
    values["features"] = features(&node)?;
    values["peerPort"] = peer.local_addr()?.port().into();

    // The cases begin with a restart, which is the first to use these options.
    if counts {
        let file = format!("--callgrind-out-file={}", dir.path().join("callgrind").display());
        options = options.under(&["valgrind", "--tool=callgrind", "--separate-threads=yes", &file]);
    }

    let mut world = World { node, options, divisor, counts, values, counted: None };
    let outcomes = world.run(&script::read("world.txt")?).and_then(|_| world.run(&cases));
    outcomes.with_context(|| format!("the server's log ends with:\n{}\n", world.node.server.log_tail(10)))
}

fn check_coverage(node: &Node, entries: &[Entry]) -> Result<()> {
    let mut missing: BTreeSet<_> = node.apis.keys().cloned().collect();
    for entry in entries {
        if let Entry::Case(first, _) = entry {
            for listener in listeners(node, first) {
                missing.remove(&(listener, first.api.clone()));
            }
        }
    }
    ensure!(missing.is_empty(), "data/growth/cases.txt needs a case for each of {missing:?}");
    Ok(())
}

/// The listeners that a step can go to.
fn listeners(node: &Node, step: &Step) -> Vec<&'static str> {
    let mut listeners = Vec::from(LISTENERS);
    listeners.retain(|listener| match step.option("on") {
        Some(only) => only == *listener,
        None => node.apis.contains_key(&(*listener, step.api.clone())),
    });

    if listeners.is_empty() {
        listeners.push(LISTENERS[0]);
    }
    listeners
}

/// The features that the node supports, in the form of a registration.
fn features(node: &Node) -> Result<Value> {
    let request = json!({"clientSoftwareName": "test", "clientSoftwareVersion": "1"});
    let response = node.server.client()?.call("ApiVersions", 4, &request)?;
    let range = |feature: &Value| {
        let (min, max) = (&feature["minVersion"], &feature["maxVersion"]);
        json!({"name": feature["name"], "minSupportedVersion": min, "maxSupportedVersion": max})
    };
    Ok(items(&response["supportedFeatures"]).iter().map(range).collect())
}

/// The record batches that requests can refer to.
fn batches(divisor: usize) -> Result<Value> {
    let now_ms = i64::try_from(UNIX_EPOCH.elapsed()?.as_millis())?;
    let encode = |batch: Batch| wire::base64(&batch.build());

    let mut random = fastrand::Rng::with_seed(0);
    let row = |delta| {
        let (id, user, order) = (random.u64(..), random.u16(..), random.u32(..));
        Record::text(delta, delta, "k", &format!(r#"{{"id": {id}, "user": {user}, "path": "/orders/{order}"}}"#))
    };
    let large = Batch::new(now_ms, (0..(RECORDS / divisor) as i64).map(row).collect());

    // A small request that expands to megabytes.
    let repetitive = (0..(10 * RECORDS / divisor) as i64).map(|delta| Record::text(delta, 0, "k", &"x".repeat(80)));
    let repetitive = Batch::new(now_ms, repetitive.collect()).with(Codec::Zstd);

    let of_producer = |id| {
        encode(Batch {
            producer_id: 1_000_000 + id as i64,
            producer_epoch: 0,
            base_sequence: 0,
            ..Batch::of(1, now_ms)
        })
    };
    Ok(json!({
        "batch": encode(Batch::of(1, now_ms)),
        "gzipBatch": encode(large.clone().with(Codec::Gzip)),
        "largeBatch": encode(large),
        "repetitiveBatch": encode(repetitive),
        "batchOfProducer": (0..PRODUCERS / divisor).map(of_producer).collect::<Value>(),
    }))
}

impl World {
    fn run(&mut self, entries: &[Entry]) -> Result<Vec<Outcome>> {
        let mut outcomes = Vec::new();
        for entry in entries {
            match entry {
                Entry::Send(step) => {
                    self.counted = None;
                    self.step(step, listeners(&self.node, step)[0])?;
                }
                Entry::Case(first, rest) => {
                    for listener in listeners(&self.node, first) {
                        outcomes.push(self.case(first, rest, listener)?);
                    }
                }
            }
        }
        Ok(outcomes)
    }

    fn case(&mut self, first: &Step, rest: &[Step], listener: &'static str) -> Result<Outcome> {
        let before = match self.counted.take() {
            _ if first.api == "Restart" => Counts::zero(),
            Some(counts) => counts,
            None => self.count()?,
        };
        self.node.begin_case();

        self.step(first, listener)?;
        for step in rest {
            self.step(step, listeners(&self.node, step)[0])?;
        }

        let after = self.count()?;
        let instructions = after.since(&before);
        let duration = before.taken.elapsed();
        self.counted = Some(after);

        let mut case = first.api.clone();
        if let Some(of) = first.option("of") {
            case += &format!(" ({of})");
        }
        if listener != LISTENERS[0] {
            case += &format!(" on the {listener}");
        }
        let noise = first.options["noise"].as_u64().unwrap_or(0) * 1_000_000;
        let traffic = std::mem::take(&mut self.node.traffic);
        let attempt = first.options["attempt"].as_u64().unwrap_or(0) * 1_000_000;
        Ok(Outcome { case, grows: first.grows()?, noise, attempt, duration, traffic, instructions })
    }

    fn count(&self) -> Result<Counts> {
        let pid = self.node.pid()?;
        wait_until_idle(pid)?;
        if self.counts { Counts::read(pid) } else { Ok(Counts::zero()) }
    }

    fn step(&mut self, step: &Step, listener: &str) -> Result<()> {
        let result = match step.api.as_str() {
            "Restart" => self.restart(&step.request),
            "Scrape" => self.node.scrape(),
            "Sleep" => {
                std::thread::sleep(Duration::from_secs(int(&step.request["seconds"]).try_into()?));
                Ok(())
            }
            _ => self.send(step, listener),
        };
        result.with_context(|| format!("{}: {} on the {listener}", step.place, step.api))
    }

    fn send(&mut self, step: &Step, listener: &str) -> Result<()> {
        let scope = Scope { divisor: self.divisor, values: &self.values, listener, request: 0, copy: 0 };
        let response = self.node.send(step, scope)?;
        if let Some(name) = step.option("keep") {
            self.values[name.replace('%', listener)] = response;
        }
        Ok(())
    }

    /// The settings apply to this run only.
    fn restart(&mut self, settings: &Value) -> Result<()> {
        self.node.server.stop()?;

        let mut options = self.options.clone();
        for (key, value) in settings.as_object().context("the settings are no object")? {
            options = options.set(key, text(value));
        }
        self.node = Node::start(options)?;
        Ok(())
    }
}
