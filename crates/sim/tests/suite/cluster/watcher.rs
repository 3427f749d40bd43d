//! Polls the metadata of every broker throughout a run, and checks that each leader epoch has one leader.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use milena_protocol::messages::MetadataRequest;
use milena_rpc::Peer;
use milena_sim::{ClientFactory, PORT, Simulation};

use super::BROKERS;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The wait for full ISRs fails after this many poll intervals.
const MAX_POLLS: usize = 240;

/// A topic and a partition index.
pub(super) type PartitionId = (String, i32);

#[derive(Debug, PartialEq, Eq)]
struct PartitionState {
    leader: i32,
    leader_epoch: i32,
    isr: Vec<i32>,
}

#[derive(Default)]
struct Observations {
    /// The last response of each broker.
    views: [Option<BTreeMap<PartitionId, PartitionState>>; 3],
    /// The leader of every leader epoch that was seen.
    leaders: BTreeMap<(PartitionId, i32), i32>,
}

pub(super) struct Watcher(Rc<RefCell<Observations>>);

impl Watcher {
    pub(super) fn start(sim: &mut Simulation) -> Self {
        let observations = Rc::default();
        let shared = Rc::clone(&observations);
        sim.spawn("watcher", async move |clients| {
            tokio::join!(watch(&clients, 0, &shared), watch(&clients, 1, &shared), watch(&clients, 2, &shared));
        });
        Self(observations)
    }

    /// Waits until all brokers agree that every partition has a leader and three replicas in its ISR.
    pub(super) fn await_full_isr(&self, sim: &mut Simulation) {
        // A broker that has just restarted may have responses of its predecessor under way.
        sim.run_for(POLL_INTERVAL);
        self.0.borrow_mut().views = Default::default();
        for _ in 0..MAX_POLLS {
            sim.run_for(POLL_INTERVAL);
            if let [Some(first), Some(second), Some(third)] = &self.0.borrow().views
                && first == second
                && first == third
                && first.values().all(|state| state.leader >= 0 && state.isr.len() == BROKERS.len())
            {
                return;
            }
        }
        panic!("the ISRs do not become full: {:?}", self.0.borrow().views);
    }

    /// All partitions that ever had a leader.
    pub(super) fn partitions(&self) -> Vec<PartitionId> {
        let mut partitions: Vec<_> = self.0.borrow().leaders.keys().map(|(id, _)| id.clone()).collect();
        partitions.dedup();
        partitions
    }
}

async fn watch(clients: &ClientFactory, broker: usize, observations: &RefCell<Observations>) {
    let mut peer = Peer::new(clients.connector(), "watcher".to_owned(), REQUEST_TIMEOUT);
    let request = MetadataRequest { topics: None, ..Default::default() };
    loop {
        if let Ok(response) = peer.call(BROKERS[broker], PORT, &request, 12).await {
            let (mut observations, mut view) = (observations.borrow_mut(), BTreeMap::new());
            for topic in response.decode().unwrap().topics {
                for partition in topic.partitions.iter() {
                    let id = (topic.name.as_deref().unwrap().to_owned(), partition.partition_index);
                    let (leader, leader_epoch) = (partition.leader_id, partition.leader_epoch);
                    // A response hides a leader that is fenced.
                    if leader >= 0 {
                        let known = *observations.leaders.entry((id.clone(), leader_epoch)).or_insert(leader);
                        assert_eq!(leader, known, "leader epoch {leader_epoch} of {id:?} has two leaders");
                    }
                    view.insert(id, PartitionState { leader, leader_epoch, isr: partition.isr_nodes.to_vec() });
                }
            }
            observations.views[broker] = Some(view);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
