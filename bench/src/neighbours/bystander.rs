//! The bystander: an application that writes small records and commits offsets, in an open loop.
//!
//! It has a producer and a group for each broker, so it meets the neighbour wherever that is served. Each has one request in
//! flight, which covers all that is due. A failed request is retried at the current leader or coordinator.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::{BYSTANDER_GROUP, RETRY_INTERVAL, sleep_until};
use crate::admin::{Admin, WAIT_TIMEOUT};
use crate::batch::{self, BatchSpec, Codec, Payload};
use crate::cli::Target;
use crate::messages::{self, Coordinated, Topic};
use crate::report;
use crate::world::Latency;

const TOPIC: &str = "kbench-bystander";
/// The rates of all clients together.
const RECORDS_PER_S: u32 = 200;
const COMMITS_PER_S: u32 = 50;
/// After a long stall, this keeps a batch below `max.message.bytes`.
const MAX_BATCH_RECORDS: u32 = 5000;

enum Task {
    Write { version: i16, partition: u32 },
    Commit { group: String },
}

/// A producer of one partition, or a group that commits offsets.
pub(super) struct Client {
    task: Task,
    topic: Topic,
    bootstrap: SocketAddr,
    /// The connection to the leader or coordinator. It is dropped after an error.
    connection: Option<Admin>,
    /// The time between two records or commits, and that before the first.
    interval: Duration,
    phase: Duration,
    latency: Latency,
    retries: u64,
}

/// Creates the topic, and returns clients whose first request has succeeded.
pub(super) fn connect(target: &Target) -> Result<Vec<Client>> {
    let mut admin = Admin::connect(target.addr)?;
    let version = admin.versions(target.names)?.produce;
    let brokers = admin.brokers()?.len();
    let min_isr = target.replicas.min(2).to_string();
    let topic = admin.create_topic(TOPIC, brokers as u32, target.replicas, &[("min.insync.replicas", &min_isr)])?;

    // After a failover, a broker may coordinate no group.
    let mut groups = BTreeMap::new();
    let others = (0..100).map(|number| format!("{TOPIC}-{number}"));
    for group in [BYSTANDER_GROUP.to_owned()].into_iter().chain(others) {
        groups.entry(admin.find_coordinator(Coordinated::Group(&group))?).or_insert(group);
        if groups.len() == brokers {
            break;
        }
    }

    let writes = Vec::from_iter((0..topic.partitions).map(|partition| Task::Write { version, partition }));
    let commits = Vec::from_iter(groups.into_values().map(|group| Task::Commit { group }));
    let mut clients = Vec::new();
    for (tasks, rate) in [(writes, RECORDS_PER_S), (commits, COMMITS_PER_S)] {
        let step = Duration::from_secs(1) / rate;
        let interval = step * tasks.len() as u32;
        for (index, task) in (0..).zip(tasks) {
            let mut client = Client {
                task,
                topic: topic.clone(),
                bootstrap: target.addr,
                connection: None,
                interval,
                phase: step * index,
                latency: Latency::default(),
                retries: 0,
            };
            client.send_with_retries(1)?;
            clients.push(Client { retries: 0, ..client });
        }
    }
    Ok(clients)
}

/// Adds the figures of clients that have run to a report.
pub(super) fn report(clients: Vec<Client>, out: &mut Value) -> Result<()> {
    let mut writes = Latency::default();
    let mut commits = Latency::default();
    for client in &clients {
        let sum = if matches!(client.task, Task::Write { .. }) { &mut writes } else { &mut commits };
        sum.0.add(&client.latency.0)?;
    }

    out["write_us"] = report::latency(&writes);
    out["commit_us"] = report::latency(&commits);
    out["retries"] = json!(clients.iter().map(|client| client.retries).sum::<u64>());
    Ok(())
}

impl Client {
    /// Runs until all that was due before `ended` is acknowledged.
    pub(super) fn run(mut self, begun: Instant, ended: &OnceLock<Instant>) -> Result<Self> {
        rustix::thread::set_current_timer_slack(std::num::NonZeroU64::new(1))?;
        let mut due = begun + self.phase;
        loop {
            sleep_until(due);
            let count = count_due(due, self.interval, ended.get().copied().unwrap_or_else(Instant::now));
            if count == 0 {
                return Ok(self);
            }

            self.send_with_retries(count)?;
            let acknowledged = Instant::now();
            for _ in 0..count {
                self.latency.add((acknowledged - due).as_nanos() as u64);
                due += self.interval;
            }
        }
    }

    fn send_with_retries(&mut self, count: u32) -> Result<()> {
        let begun = Instant::now();
        while let Err(error) = self.send(count) {
            if begun.elapsed() > WAIT_TIMEOUT {
                return Err(error);
            }
            self.retries += 1;
            std::thread::sleep(RETRY_INTERVAL);
        }
        Ok(())
    }

    /// Writes `count` records in one batch. One commit stands for any number, because only the last offset matters.
    fn send(&mut self, count: u32) -> Result<()> {
        let mut admin = match self.connection.take() {
            Some(admin) => admin,
            None => Admin::connect(self.find_broker()?)?,
        };

        match &self.task {
            Task::Write { version, partition } => {
                let (codec, payload) = (Codec::None, Payload::Random);
                let spec =
                    BatchSpec { record_bytes: 100, batch_bytes: 0, records: Some(count), codec, payload, keys: None };
                let batch = batch::build(&spec, 1)?.bytes;
                let reply =
                    admin.call(messages::produce(*version, &self.topic, -1, None, &[(*partition, &batch)]).bytes)?;
                messages::read_produce(admin.open(&reply)?, *version, |_, _| Ok(()))?;
            }
            Task::Commit { group } => {
                let reply = admin.call(messages::offset_commit(group, (-1, ""), TOPIC, 0..self.topic.partitions))?;
                messages::check_code(messages::read_offset_commit(admin.open(&reply)?)?, "OffsetCommit")?;
            }
        }
        self.connection = Some(admin);
        Ok(())
    }

    fn find_broker(&self) -> Result<SocketAddr> {
        let mut admin = Admin::connect(self.bootstrap)?;
        match &self.task {
            Task::Write { partition, .. } => {
                let metadata = admin.metadata(Some(TOPIC))?;
                let leader = metadata.partitions.get(*partition as usize).and_then(|partition| partition.leader);
                metadata.address(leader.context("the bystander's partition has no leader")?, self.bootstrap)
            }
            Task::Commit { group } => admin.find_coordinator(Coordinated::Group(group)),
        }
    }
}

/// The number of records from the one at `first` that are due by `time`, as far as a batch holds them.
fn count_due(first: Instant, interval: Duration, time: Instant) -> u32 {
    let Some(late) = time.checked_duration_since(first) else { return 0 };
    (1 + late.as_nanos() / interval.as_nanos()).min(MAX_BATCH_RECORDS.into()) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_covers_the_records_that_a_stall_has_delayed() {
        let ms = Duration::from_millis;
        let begun = Instant::now();
        let counts =
            [99, 100, 114, 115, 1600, 1_000_000].map(|time| count_due(begun + ms(100), ms(15), begun + ms(time)));
        assert_eq!(counts, [0, 1, 1, 2, 101, MAX_BATCH_RECORDS]);
    }
}
