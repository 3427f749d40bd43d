//! Reads a target's records and offsets while it follows, so that a run checks every moment at which a failover could come.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use milena_client::{Client, Consumer, Error, IsolationLevel, OffsetReset, SeekTo, Target, TopicPartition};
use milena_sim::{ClientHost, Simulation};
use tokio::time::{Instant, sleep};

use super::POLL_INTERVAL;
use super::checks::{Offsets, Sample};
use super::link::{Link, Report};
use crate::history::{Logs, ORDERS, SharedHistory};
use crate::workload::{PARTITIONS, POLL_TIMEOUT, SETTINGS, TOPICS, add_records, client};

pub(super) struct Observer {
    is_stopped: Rc<Cell<bool>>,
    host: ClientHost<(Logs, Vec<Sample>)>,
}

impl Observer {
    pub(super) fn start(sim: &mut Simulation, link: Link<'_>, history: SharedHistory) -> Self {
        let is_stopped = Rc::<Cell<bool>>::default();
        let flag = Rc::clone(&is_stopped);
        let name = link.source.domain;
        let host = link.target.spawn(sim, async move |clients| {
            tokio::join!(tail(client(&clients), &flag), take_samples(client(&clients), name, &history, &flag))
        });
        Self { is_stopped, host }
    }

    pub(super) fn finish(self, sim: &mut Simulation) -> (Logs, Vec<Sample>) {
        self.is_stopped.set(true);
        sim.join(self.host)
    }
}

fn partitions() -> Vec<TopicPartition> {
    TOPICS.iter().flat_map(|topic| (0..PARTITIONS).map(|index| TopicPartition::new(*topic, index))).collect()
}

/// Without an offset reset, a truncation is an error.
fn consumer(client: &Client) -> Consumer {
    let consumer = client.consumer().isolation_level(IsolationLevel::ReadCommitted).offset_reset(OffsetReset::None);
    consumer.properties(SETTINGS).unwrap().build().unwrap()
}

async fn tail(client: Client, is_stopped: &Cell<bool>) -> Logs {
    let mut consumer = consumer(&client);
    consumer.assign(partitions());
    partitions().iter().for_each(|partition| consumer.seek(partition, SeekTo::Offset(0)).unwrap());
    let mut logs = Logs::new();
    while !is_stopped.get() {
        match consumer.poll(POLL_TIMEOUT).await {
            Ok(records) => records.iter().for_each(|records| add_records(&mut logs, records)),
            Err(error) => assert!(error.is_retriable(), "the target's consumer has failed: {error}"),
        }
    }
    logs
}

async fn take_samples(client: Client, name: &str, history: &SharedHistory, is_stopped: &Cell<bool>) -> Vec<Sample> {
    let mut consumer = consumer(&client);
    // The number of acknowledged orders at each time.
    let mut counts = BTreeMap::new();
    let mut samples = Vec::new();
    while !is_stopped.get() {
        let now = Instant::now();
        counts.insert(now, history.borrow().acknowledged.len());
        let report = Report::read(&client, Target::Broker(1), name).await.unwrap_or_default();
        assert!(report.halts.is_empty(), "a false halt: {:?}", report.halts);
        let is_copied = TOPICS.iter().all(|topic| report.state(topic).is_some_and(|state| state.is_copied()));
        let promise = report.age.filter(|_| is_copied).and_then(|age| counts.iter().rfind(|(at, _)| now - **at > age));
        let promised = history.borrow().acknowledged[..promise.map_or(0, |(_, count)| *count)]
            .iter()
            .filter_map(|&(_, index, offset)| Some(((ORDERS.to_owned(), index), offset? + 1)))
            .collect();
        samples.extend(sample(&client, &mut consumer, promised).await);
        sleep(POLL_INTERVAL).await;
    }
    samples.dedup();
    samples
}

async fn sample(client: &Client, consumer: &mut Consumer, promised: Offsets) -> Result<Sample, Error> {
    let mut sample = Sample { promised, ..Sample::default() };
    for (at, committed) in client.admin().committed_offsets("copy").await? {
        sample.committed.insert((at.topic.to_string(), at.partition), committed.offset);
    }
    for (at, end) in consumer.end_offsets(&partitions()).await {
        sample.last_stable.insert((at.topic.to_string(), at.partition), end?);
    }
    Ok(sample)
}
