//! Reads a target's records and offsets while it follows, so that a run checks every moment at which a failover could come.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use milena_client::{Client, Error, IsolationLevel, OffsetReset, SeekTo, Target, TopicPartition, check};
use milena_protocol::ErrorCode;
use milena_protocol::messages::MetadataRequest;
use milena_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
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
async fn tail(client: Client, is_stopped: &Cell<bool>) -> Logs {
    let consumer = client.consumer().isolation_level(IsolationLevel::ReadCommitted).offset_reset(OffsetReset::None);
    let mut consumer = consumer.properties(SETTINGS).unwrap().build().unwrap();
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
    // The number of acknowledged orders at each time.
    let mut counts = BTreeMap::new();
    let mut samples = Vec::<Sample>::new();
    while !is_stopped.get() {
        let now = Instant::now();
        counts.insert(now, history.borrow().acknowledged.len());
        let report = Report::read(&client, Target::Broker(1), name).await.unwrap_or_default();
        assert!(report.halts.is_empty(), "a false halt: {:?}", report.halts);
        let is_copied = TOPICS.iter().all(|topic| report.state(topic).is_some_and(|state| state.is_mirrored()));
        let promise = report.age.filter(|_| is_copied).and_then(|age| counts.iter().rfind(|(at, _)| now - **at > age));
        let promised: Offsets = history.borrow().acknowledged[..promise.map_or(0, |(_, count)| *count)]
            .iter()
            .filter_map(|&(_, index, offset)| Some(((ORDERS.to_owned(), index), offset? + 1)))
            .collect();
        if let Ok(committed) = committed_offsets(&client).await
            && samples.last().is_none_or(|last| last.promised != promised || last.committed != committed)
            && let Ok(last_stable) = last_stable_offsets(&client).await
        {
            samples.push(Sample { promised, committed, last_stable });
        }
        sleep(POLL_INTERVAL).await;
    }
    samples
}

async fn committed_offsets(client: &Client) -> Result<Offsets, Error> {
    let offsets = client.admin().committed_offsets("copy").await?;
    Ok(offsets.iter().map(|(at, it)| ((at.topic.to_string(), at.partition), it.offset)).collect())
}

/// A deposed leader would return an old offset, so this finds the latest leaders that two or three brokers know.
async fn last_stable_offsets(client: &Client) -> Result<Offsets, Error> {
    let request = MetadataRequest { topics: None, ..Default::default() };
    let view = |id| client.call(Target::Broker(id), &request).within(POLL_INTERVAL).once().reply();
    let views: [_; 3] = tokio::join!(view(1), view(2), view(3)).into();
    if views.iter().flatten().count() < 2 {
        return Err(ErrorCode::BROKER_NOT_AVAILABLE.into());
    }
    let mut leaders = BTreeMap::new();
    for topic in views.iter().flatten().flat_map(|view| view.decode().unwrap().topics) {
        let Some(name) = TOPICS.into_iter().find(|name| topic.name.as_deref() == Some(*name)) else { continue };
        for partition in topic.partitions.iter() {
            let latest = leaders.entry((name, partition.partition_index)).or_insert((-1, -1));
            *latest = (partition.leader_epoch, partition.leader_id).max(*latest);
        }
    }
    let mut offsets = Offsets::new();
    for ((name, partition_index), (current_leader_epoch, leader)) in leaders {
        let partitions = vec![ListOffsetsPartition { partition_index, current_leader_epoch, timestamp: -1 }];
        let topics = vec![ListOffsetsTopic { name: name.into(), partitions }];
        let request = ListOffsetsRequest { replica_id: -1, isolation_level: 1, topics, ..Default::default() };
        let read = client.call(Target::Broker(leader), &request).within(POLL_INTERVAL).once().read(|response| {
            let listed = &response.topics[0].partitions[0];
            check(listed.error_code, None).map(|()| listed.offset)
        });
        offsets.insert((name.to_owned(), partition_index), read.await?);
    }
    Ok(offsets)
}
