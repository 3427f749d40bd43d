//! An operator's work, which runs beside the faults: reassignments, moves between log directories, voter changes, and the
//! creation and deletion of topics and records.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use milena_client::TopicPartition;
use milena_client::admin::{Admin, NewTopic, ReplicaMove, VoterEndpoint};
use milena_io::{Rng, SimRng};
use milena_protocol::Uuid;
use milena_sim::{CONTROLLER_PORT, ClientFactory};
use tokio::time::sleep;

use super::{Cluster, LOG_DIRS, cleanup};
use crate::topology::{CONTROLLER_LISTENER, Node, Topology, id};
use crate::workload::{PARTITIONS, TOPICS, client, pause};

const INTERNAL_TOPICS: [&str; 3] = ["__consumer_offsets", "__transaction_state", "__share_group_state"];
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) type CreatedTopics = Rc<RefCell<Vec<String>>>;

impl Cluster<'_> {
    /// Starts a random operation, once the previous one has ended.
    pub(super) fn start_operation(&mut self) {
        self.await_operation();
        let (topology, created) = (self.topology, Rc::clone(&self.created));
        let writes = Rc::clone(&self.cleanup_writes);
        let voter = self.sim.pick(topology.controllers);
        let directory_id = self.directory_id(voter);
        self.operation = Some(self.sim.spawn("operator", async move |clients| {
            let client = client(&clients);
            let admin = client.admin();
            let mut rng = clients.fork_rng();
            let operate = async {
                match rng.below(if topology.can_change_voters() { 4 } else { 2 }) {
                    0 => move_replicas(&admin, &mut rng, topology.brokers.len() as u64).await,
                    1 => create_and_delete_topics(&admin, &mut rng, &created).await,
                    _ => {
                        let removed = admin.remove_raft_voter(id(voter), directory_id).await;
                        tracing::info!(voter, ?removed);
                        pause(&mut rng, 3000).await;
                        restore_voter(&admin, voter, directory_id, false).await;
                    }
                }
            };
            let change_logs = async {
                let mut rng = clients.fork_rng();
                move_between_log_dirs(&admin, &mut rng, topology.brokers).await;
                cleanup::write_and_delete(&client, &mut rng, &writes).await;
            };
            tokio::join!(operate, change_logs);
        }));
    }

    /// Waits until a controller with a new disk has taken the place of its predecessor.
    pub(super) fn replace_voter(&mut self, voter: Node, joins_by_itself: bool) {
        let directory_id = self.directory_id(voter);
        self.sim.block_on(async move |clients| {
            restore_voter(&client(&clients).admin(), voter, directory_id, joins_by_itself).await;
        });
    }

    fn directory_id(&self, node: Node) -> Uuid {
        let properties = self.sim.disk(node).read_durable(&Path::new(LOG_DIRS[0]).join("meta.properties")).unwrap();
        let mut lines = str::from_utf8(&properties).unwrap().lines();
        lines.find_map(|line| line.strip_prefix("directory.id=")).unwrap().parse().unwrap()
    }
}

/// Waits until every controller is a voter.
pub(crate) async fn await_voters(clients: &ClientFactory, topology: Topology) {
    let admin = client(clients).admin();
    while !admin.describe_quorum().await.is_ok_and(|quorum| quorum.voters.len() == topology.controllers.len()) {
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns once `node` is a voter with this directory, and the quorum has committed that.
async fn restore_voter(admin: &Admin, node: Node, directory_id: Uuid, joins_by_itself: bool) {
    let endpoints = [VoterEndpoint { listener: CONTROLLER_LISTENER.into(), host: node.into(), port: CONTROLLER_PORT }];
    loop {
        sleep(POLL_INTERVAL).await;
        let Ok(quorum) = admin.describe_quorum().await else { continue };
        let is_committed = quorum.voters.iter().all(|voter| voter.log_end_offset == quorum.high_watermark);
        let result = match quorum.voters.iter().find(|voter| voter.id == id(node)) {
            Some(voter) if voter.directory_id == directory_id && is_committed => return,
            Some(voter) if voter.directory_id == directory_id => continue,
            _ if joins_by_itself => continue,
            Some(voter) => admin.remove_raft_voter(voter.id, voter.directory_id).await,
            None => admin.add_raft_voter(id(node), directory_id, &endpoints).await,
        };
        tracing::info!(node, ?result, "restoring the voter");
    }
}

async fn create_and_delete_topics(admin: &Admin, rng: &mut SimRng, created: &CreatedTopics) {
    for _ in 0..3 {
        let name = format!("topic-{:x}", rng.next_u64());
        let outcomes = admin.create_topics(vec![NewTopic::named(&name)], false).await;
        pause(rng, 1000).await;
        if rng.below(2) == 0 {
            _ = admin.delete_topics(&[name]).await;
        } else if outcomes.is_ok_and(|outcomes| outcomes.into_iter().all(|(_, outcome)| outcome.is_ok())) {
            created.borrow_mut().push(name);
        }
    }
}

/// A broker rejects the moves to a directory that it lacks.
async fn move_between_log_dirs(admin: &Admin, rng: &mut SimRng, brokers: &[Node]) {
    let broker = id(brokers[rng.below(brokers.len() as u64) as usize]);
    let moves = TOPICS.into_iter().chain(cleanup::TOPICS).map(|topic| ReplicaMove {
        partition: TopicPartition::new(topic, 0),
        broker,
        to: LOG_DIRS[rng.below(2) as usize].to_owned(),
    });
    let moved = admin.alter_replica_log_dirs(moves.collect()).await;
    tracing::info!(broker, ?moved);
}

/// With three brokers a replica can move only at a lower replication factor, so this removes a replica, moves another,
/// and ends with three again.
async fn move_replicas(admin: &Admin, rng: &mut SimRng, brokers: u64) {
    // One partition of each topic.
    let topics = TOPICS.into_iter().chain(INTERNAL_TOPICS);
    let partitions: Vec<_> =
        topics.map(|topic| TopicPartition::new(topic, rng.below(PARTITIONS as u64) as i32)).collect();
    let first = rng.below(brokers);
    let [a, b, c] = [0, 1, 2].map(|step| 1 + ((first + step) % brokers) as i32);
    reassign(admin, &partitions, Some(&[a, b])).await;
    await_completion(admin).await;
    reassign(admin, &partitions, Some(&[c, b])).await;
    if rng.below(3) == 0 {
        reassign(admin, &partitions, None).await;
    }
    await_completion(admin).await;
    reassign(admin, &partitions, Some(&[b, a, c])).await;
    await_completion(admin).await;
}

/// `None` cancels. A partition may reject that because it has completed, and an internal topic may not exist yet.
async fn reassign(admin: &Admin, partitions: &[TopicPartition], target: Option<&[i32]>) {
    tracing::info!(?partitions, ?target, "reassigning");
    let targets: BTreeMap<_, _> = partitions.iter().map(|p| (p.clone(), target.map(<[i32]>::to_vec))).collect();
    while admin.alter_reassignments(&targets, true).await.is_err() {
        sleep(POLL_INTERVAL).await;
    }
}

pub(crate) async fn await_completion(admin: &Admin) {
    while !admin.list_reassignments().await.is_ok_and(|ongoing| ongoing.is_empty()) {
        sleep(POLL_INTERVAL).await;
    }
}
