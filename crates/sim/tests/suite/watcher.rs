//! Polls the metadata of every broker throughout a run, and checks that each leader epoch has one leader.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use milena_protocol::Uuid;
use milena_protocol::messages::MetadataRequest;
use milena_rpc::Peer;
use milena_sim::{ClientFactory, PORT, Simulation};
use tokio::time::Instant;

use crate::topology::{self, Node};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const FULL_ISR_TIMEOUT: Duration = Duration::from_secs(60);

/// A topic and a partition index.
pub(crate) type PartitionId = (String, i32);

pub(crate) type Partitions = BTreeMap<PartitionId, PartitionState>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PartitionState {
    pub(crate) leader: i32,
    leader_epoch: i32,
    pub(crate) replicas: Vec<i32>,
    pub(crate) isr: Vec<i32>,
}

impl PartitionState {
    fn is_in_sync(&self) -> bool {
        self.leader >= 0 && self.isr.len() == self.replicas.len()
    }
}

#[derive(Default)]
struct Observations {
    /// The last response of each broker: the unfenced brokers, and the partitions.
    views: BTreeMap<Node, (BTreeSet<i32>, Partitions)>,
    /// The leader of every leader epoch that was seen, by topic id, partition and epoch.
    leaders: BTreeMap<(Uuid, i32, i32), i32>,
    /// Every response: the broker, the time from the request to the response, and the partitions.
    history: Vec<(Node, Range<Instant>, Partitions)>,
    is_resting: bool,
}

pub(crate) struct Watcher {
    brokers: usize,
    observations: Rc<RefCell<Observations>>,
}

impl Watcher {
    pub(crate) fn start(sim: &mut Simulation, brokers: &'static [Node]) -> Self {
        let observations = Rc::default();
        for broker in brokers {
            let shared = Rc::clone(&observations);
            sim.spawn("watcher", async move |clients| watch(&clients, broker, &shared).await);
        }
        Self { brokers: brokers.len(), observations }
    }

    /// A resting watcher sends no request, which saves a run that needs no history some of its time.
    pub(crate) fn set_resting(&self, is_resting: bool) {
        self.observations.borrow_mut().is_resting = is_resting;
    }

    /// Waits until all brokers agree that none is fenced, and that every partition has a leader and a full ISR.
    pub(crate) fn await_full_isr(&self, sim: &mut Simulation) -> Partitions {
        self.await_full_isr_within(sim, FULL_ISR_TIMEOUT)
    }

    pub(crate) fn await_full_isr_within(&self, sim: &mut Simulation, timeout: Duration) -> Partitions {
        self.try_await_full_isr(sim, timeout).unwrap_or_else(|error| panic!("{error}"))
    }

    /// The error names the partitions that are not in sync.
    pub(crate) fn try_await_full_isr(&self, sim: &mut Simulation, timeout: Duration) -> Result<Partitions, String> {
        // A broker that has just restarted may have responses of its predecessor under way.
        sim.run_for(POLL_INTERVAL);
        self.observations.borrow_mut().views.clear();
        for _ in 0..timeout.as_millis() / POLL_INTERVAL.as_millis() {
            sim.run_for(POLL_INTERVAL);
            let views = &self.observations.borrow().views;
            if let Some(first @ (unfenced, partitions)) = views.values().next()
                && views.values().filter(|view| *view == first).count() == self.brokers
                && unfenced.len() == self.brokers
                && partitions.values().all(PartitionState::is_in_sync)
            {
                return Ok(partitions.clone());
            }
        }

        let mut views = self.observations.borrow().views.clone();
        for (_, partitions) in views.values_mut() {
            partitions.retain(|_, state| !state.is_in_sync());
        }
        Err(format!("the ISRs do not become full: {views:?}"))
    }

    /// The first and last leader epoch in which `broker` may have led a partition during `time`, by its own metadata.
    pub(crate) fn led_epochs(&self, broker: &str, partition: &PartitionId, time: &Range<Instant>) -> (i32, i32) {
        let (mut first, mut last, mut foreign) = (0, i32::MAX, BTreeSet::new());
        for (observer, observed, partitions) in &self.observations.borrow().history {
            let Some(&PartitionState { leader, leader_epoch, .. }) = partitions.get(partition) else { continue };
            if leader >= 0 && leader != topology::id(broker) {
                foreign.insert(leader_epoch);
            }
            if *observer == broker && observed.end < time.start {
                first = first.max(leader_epoch);
            } else if *observer == broker && observed.start > time.end {
                last = last.min(leader_epoch);
            }
        }
        let mut led = (first..=last).filter(|epoch| !foreign.contains(epoch));
        let first = led.next().unwrap_or_else(|| panic!("{broker} has served {partition:?} without leading it"));
        (first, led.next_back().unwrap_or(first))
    }

    /// The first partition of a topic, in a broker's last response.
    pub(crate) fn partition(&self, broker: Node, topic: &str) -> PartitionState {
        self.observations.borrow().views[broker].1[&(topic.to_owned(), 0)].clone()
    }

    /// Checks that no broker but `excused` has lost a leadership or its place in an ISR since `start`.
    pub(crate) fn check_no_false_alarm(&self, start: Instant, excused: Option<i32>) {
        let observations = self.observations.borrow();
        let mut last = BTreeMap::new();
        for (observer, time, partitions) in &observations.history {
            for (id, state) in partitions {
                let Some(before) = last.insert((observer, id), state).filter(|_| time.end > start) else { continue };
                let deposed = Some(&before.leader).filter(|leader| **leader != state.leader && **leader >= 0);
                let mut losers = before.isr.iter().filter(|member| !state.isr.contains(member)).chain(deposed);
                assert!(
                    losers.all(|loser| Some(*loser) == excused),
                    "false alarm in {id:?}: {before:?}, then {state:?}"
                );
            }
        }
    }

    /// Whether the last response of any broker lacks this one.
    pub(crate) fn has_seen_fenced(&self, broker: i32) -> bool {
        self.observations.borrow().views.values().any(|(unfenced, _)| !unfenced.contains(&broker))
    }
}

async fn watch(clients: &ClientFactory, broker: Node, observations: &RefCell<Observations>) {
    let mut peer = Peer::new(clients.connector(), "watcher".to_owned(), REQUEST_TIMEOUT);
    let request = MetadataRequest { topics: None, ..Default::default() };
    loop {
        let sent = Instant::now();
        let is_resting = observations.borrow().is_resting;
        if !is_resting && let Ok(response) = peer.call(broker, PORT, &request, 12).await {
            let (mut observations, mut view) = (observations.borrow_mut(), BTreeMap::new());
            let response = response.decode().unwrap();
            for topic in response.topics {
                for partition in topic.partitions.iter() {
                    let id = (topic.name.as_deref().unwrap().to_owned(), partition.partition_index);
                    let (leader, leader_epoch) = (partition.leader_id, partition.leader_epoch);
                    // A response hides a leader that is fenced.
                    if leader >= 0 {
                        let known = *observations.leaders.entry((topic.topic_id, id.1, leader_epoch)).or_insert(leader);
                        assert_eq!(leader, known, "leader epoch {leader_epoch} of {id:?} has two leaders");
                    }
                    let (replicas, isr) = (partition.replica_nodes.to_vec(), partition.isr_nodes.to_vec());
                    view.insert(id, PartitionState { leader, leader_epoch, replicas, isr });
                }
            }
            observations.history.push((broker, sent..Instant::now(), view.clone()));
            observations.views.insert(broker, (response.brokers.iter().map(|broker| broker.node_id).collect(), view));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
