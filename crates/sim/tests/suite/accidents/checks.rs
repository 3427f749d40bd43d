//! Checks that a cluster recovers, and that its replicas and responses have every write that is not excused.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use milena_client::{Client, Error, IsolationLevel, OffsetReset, TopicPartition};
use milena_protocol::messages::MetadataRequest;
use milena_rpc::Peer;
use milena_sim::PORT;
use tokio::time::{Instant, sleep, timeout};

use super::files::{Replica, remote_writes};
use super::oracle::{Replicas, kept_writes};
use super::writes::{Kind, OFFSETS_LOG, Write, Writer};
use super::{Accidents, BROKERS, RECOVERY_TIMEOUT};
use crate::topology::Node;

const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// The partition of a topic, in a broker's metadata.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Leadership {
    pub(super) leader: i32,
    epoch: i32,
    out_of_sync: Vec<i32>,
}

type Leaderships = BTreeMap<String, Leadership>;

impl Accidents<'_> {
    /// The final checks, once all faults have ended.
    pub(super) fn check(&mut self) {
        self.writer.finish();
        let nodes = self.topology.nodes;
        if !self.sim.run_at_most(RECOVERY_TIMEOUT, |sim| nodes.iter().all(|node| sim.is_running(node))) {
            let waiting = Vec::from_iter(nodes.iter().filter(|node| !self.sim.is_running(node)));
            self.fail(&format!("no recovery: all nodes start\n{waiting:?}"));
        }
        let mut topics = Vec::from_iter(self.writer.ledger.borrow().topics.keys().cloned());
        topics.retain(|topic| !self.oracle.beyond_repair.contains(topic));
        self.await_full_isr();
        // A replica that has this last write has nothing left to truncate.
        let written = topics.clone();
        self.require("every topic takes a write", async move |writer| writer.write_to(&written).await);
        let start = self.sim.elapsed();
        while let Some(defect) = self.find_defect(&self.oracle.scan(self.sim)) {
            let waited = self.sim.elapsed() - start;
            if waited > RECOVERY_TIMEOUT {
                self.fail(&defect);
            }
            if !self.small_disks.is_empty() {
                _ = self.follow_advice();
            }
            self.sim.run_for(POLL_INTERVAL.max(waited / 4));
        }
        self.await_full_isr();
        self.check_space();
        self.check_agreement();
        self.check_departures();
        topics.iter().for_each(|topic| self.check_responses(topic));
    }

    pub(super) fn check_departures(&mut self) {
        self.oracle.observe(self.sim);
        let ledger = self.writer.ledger.borrow();
        if let Some((node, write)) =
            self.oracle.departures.unexplained(&ledger).find(|(_, it)| !self.may_be_aborted(it))
        {
            self.fail(&self.describe(&format!("removed from {node} without a reason"), write));
        }
    }

    /// Replicas in sync agree on every record that both still have.
    fn check_agreement(&self) {
        let all = self.oracle.scan(self.sim);
        for (topic, replicas) in all.iter().filter(|(topic, _)| !self.oracle.beyond_repair.contains(*topic)) {
            let start = self.writer.ledger.borrow().deleted_below(topic);
            let mut seen = BTreeMap::new();
            for (node, replica) in replicas {
                for (offset, payload) in replica.payloads(self.sim.disk(node)).split_off(&start) {
                    let (other, expected) = seen.entry(offset).or_insert_with(|| (node, payload.clone()));
                    if payload != *expected {
                        let keys = [expected, &payload].map(|[key, _]| key.as_deref().map(String::from_utf8_lossy));
                        panic!("replicas in sync differ: offset {offset} of {topic} on {other} and {node}: {keys:?}");
                    }
                }
            }
        }
    }

    /// Reports a full disk or a loss first, because it may be the cause of the other failure.
    pub(super) fn fail(&self, message: &str) -> ! {
        self.check_space();
        let loss = self.find_loss(&self.oracle.scan(self.sim));
        panic!("{}{message}", loss.unwrap_or_default());
    }

    /// Runs client code that must succeed in time.
    pub(super) fn require<T: 'static>(
        &mut self,
        description: &str,
        run: impl AsyncFnOnce(Writer) -> Result<T, Error> + 'static,
    ) -> T {
        self.sim.record(format_args!("require that {description}"));
        let writer = self.writer.clone();
        match self.sim.block_on(async move |_| timeout(RECOVERY_TIMEOUT, run(writer)).await) {
            Ok(Ok(output)) => output,
            Ok(Err(error)) => self.fail(&format!("no recovery: {description}: {error}")),
            Err(_) => {
                self.fail(&format!("no recovery: {description}\n{:?}", self.writer.ledger.borrow().writes.last()))
            }
        }
    }

    pub(super) fn await_full_isr(&mut self) -> Leaderships {
        let broker = self.sim.pick(&BROKERS);
        self.await_partitions("all replicas are in sync", broker, |it| it.leader >= 0 && it.out_of_sync.is_empty())
    }

    /// Waits until a broker knows all created topics, and `condition` holds for each that is not beyond repair.
    pub(super) fn await_partitions(
        &mut self,
        description: &str,
        broker: Node,
        condition: impl Fn(&Leadership) -> bool + 'static,
    ) -> Leaderships {
        self.sim.record(format_args!("require that {description}"));
        let exempt = self.oracle.beyond_repair.clone();
        let created = self.writer.ledger.borrow().topics.clone();
        let verify = move |all: Leaderships| {
            if let Some(topic) = created.keys().find(|topic| !all.contains_key(*topic)) {
                return Err(format!("the topic {topic} is lost"));
            }
            match all.iter().find(|(topic, state)| !exempt.contains(*topic) && !condition(state)) {
                Some((topic, state)) => Err(format!("{topic} has {state:?}\n{all:?}")),
                None => Ok(all),
            }
        };
        let result = self.sim.block_on(async move |clients| {
            let mut peer = Peer::new(clients.connector(), "checks".to_owned(), Duration::from_secs(1));
            let deadline = Instant::now() + RECOVERY_TIMEOUT;
            loop {
                match leaderships(&mut peer, broker).await.and_then(&verify) {
                    Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                    result => return result,
                }
            }
        });
        result.unwrap_or_else(|state| self.fail(&format!("no recovery: {description}: {state}")))
    }

    fn is_excused(&self, write: &Write) -> bool {
        self.oracle.excused.contains(&write.id)
            || self.oracle.may_be_cut(&write.topic, write.id)
            || self.may_be_aborted(write)
    }

    fn may_be_aborted(&self, write: &Write) -> bool {
        self.oracle.excuses_transactions && matches!(write.kind, Kind::Transactional { .. })
    }

    /// Whether a write must be served or kept for an operator, even if it is excused from its log.
    fn must_survive(&self, write: &Write) -> bool {
        write.is_acknowledged
            && !self.oracle.destroyed.contains(&write.id)
            && !self.may_be_aborted(write)
            && !self.writer.ledger.borrow().is_removable(write)
    }

    fn must_exist(&self, write: &Write) -> bool {
        write.is_acknowledged && !self.is_excused(write) && !self.writer.ledger.borrow().is_removable(write)
    }

    fn must_be_local(&self, write: &Write) -> bool {
        self.must_exist(write) && !remote_writes(self.sim, &write.topic).contains(&write.id)
    }

    fn describe(&self, problem: &str, write: &Write) -> String {
        let Write { id, topic, kind, offset, .. } = write;
        let holders = self.oracle.explain(self.sim, topic, *id);
        format!("{problem}: {id:?} to {topic}, {kind:?} at {offset:?}\n{holders}")
    }

    /// A write that no replica has.
    pub(super) fn find_loss(&self, all: &Replicas) -> Option<String> {
        let kept = kept_writes(self.sim);
        self.writer.ledger.borrow().writes.iter().find_map(|write| {
            let is_at =
                |offset| all.get(&write.topic).into_iter().flatten().any(|(_, it)| it.find(write.id, offset).is_some());
            if is_at(write.offset) {
                return None;
            }
            if self.must_be_local(write) {
                return Some(self.describe("lost", write));
            }
            let is_elsewhere =
                || kept.contains(&write.id) || is_at(None) || remote_writes(self.sim, &write.topic).contains(&write.id);
            (self.must_survive(write) && !is_elsewhere()).then(|| self.describe("last copy destroyed", write))
        })
    }

    fn find_defect(&self, all: &Replicas) -> Option<String> {
        if let Some(loss) = self.find_loss(all) {
            panic!("{loss}");
        }
        let ledger = self.writer.ledger.borrow();
        for (topic, replicas) in all.iter().filter(|(topic, _)| !self.oracle.beyond_repair.contains(*topic)) {
            if ledger.topics.get(topic).is_some_and(|count| replicas.len() < *count) {
                return Some(format!("not restored: {topic} is only on {:?}", replicas.keys()));
            }
            for (node, replica) in replicas {
                let in_write =
                    |write| Some(self.describe(&format!("{} on {node}", self.problem(replica, write)?), write));
                if let Some(defect) = damage(node, replica).or_else(|| ledger.acknowledged(topic).find_map(in_write)) {
                    return Some(defect);
                }
            }
        }
        self.topology.nodes.iter().find_map(|node| damage(node, &self.oracle.metadata_log(self.sim, node)))
    }

    /// What is wrong with an acknowledged write on one replica.
    fn problem(&self, replica: &Replica, write: &Write) -> Option<&'static str> {
        match (write.kind, replica.find(write.id, write.offset)) {
            _ if self.is_excused(write) => None,
            (Kind::Tombstone(value), None) => replica.find(value, None).map(|_| "a deleted key has returned"),
            (Kind::Transactional { is_committed }, Some(batch)) => match replica.is_committed(batch) {
                None => Some("a transaction hangs"),
                Some(found) => (is_committed == Some(!found)).then_some("a transaction has changed its outcome"),
            },
            (_, found) => (found.is_none() && self.must_be_local(write)).then_some("not restored"),
        }
    }

    /// Whole segments are not enough: indexes, log start offsets and coordinators decide what a client gets.
    pub(super) fn check_responses(&mut self, topic: &str) {
        let name = topic.to_owned();
        let isolation = match self.oracle.excuses_transactions {
            true => IsolationLevel::ReadUncommitted,
            false => IsolationLevel::ReadCommitted,
        };
        let earlier = Vec::from_iter(self.writer.ledger.borrow().acknowledged(topic).map(|write| write.id));
        let commits = earlier.clone();
        let keys = self.require(&format!("{topic} is readable"), async move |Writer { client, .. }| {
            if name != OFFSETS_LOG {
                return read_keys(&client, &name, isolation).await;
            }
            let mut groups = BTreeSet::new();
            for id in commits {
                let offsets = client.admin().committed_offsets(&id.tag()).await?;
                groups.extend(offsets.iter().filter(|(_, it)| it.offset == id.0 as i64).map(|_| id.tag()));
            }
            Ok(groups)
        });
        let ledger = self.writer.ledger.borrow();
        let kept = kept_writes(self.sim);
        for write in earlier.iter().map(|id| &ledger.writes[id.0]) {
            let is_read = keys.contains(&write.id.tag());
            let is_gone = !is_read && !kept.contains(&write.id);
            let problem = match write.kind {
                _ if is_gone && self.must_survive(write) => "neither served nor kept",
                _ if self.is_excused(write) => continue,
                Kind::Tombstone(value) if keys.contains(&value.tag()) => "a client reads a deleted key",
                Kind::Transactional { is_committed: Some(false) } if is_read => "a client reads an aborted record",
                _ if !is_read && self.must_exist(write) => "a client misses a write",
                _ => continue,
            };
            self.fail(&self.describe(problem, write));
        }
    }
}

fn damage(node: Node, replica: &Replica) -> Option<String> {
    replica.damage.as_ref().map(|(path, at)| format!("not repaired: byte {at} of {} on {node}", path.display()))
}

async fn leaderships(peer: &mut Peer, broker: Node) -> Result<Leaderships, String> {
    let request = MetadataRequest { topics: None, ..Default::default() };
    let response = peer.call(broker, PORT, &request, 12).await.map_err(|error| format!("{broker}: {error}"))?;
    let mut all = Leaderships::new();
    for topic in response.decode().unwrap().topics {
        for it in topic.partitions.iter() {
            let out_of_sync = it.replica_nodes.iter().copied().filter(|id| !it.isr_nodes.contains(id)).collect();
            let state = Leadership { leader: it.leader_id, epoch: it.leader_epoch, out_of_sync };
            all.insert(topic.name.as_deref().unwrap().to_owned(), state);
        }
    }
    Ok(all)
}

/// The keys that have a value at the high watermark.
async fn read_keys(client: &Client, topic: &str, isolation: IsolationLevel) -> Result<BTreeSet<String>, Error> {
    let partitions = [TopicPartition::new(topic, 0)];
    let consumer = client.consumer().isolation_level(isolation).offset_reset(OffsetReset::Earliest);
    let mut consumer = consumer.properties([("fetch.max.wait.ms", "100")]).unwrap().build().unwrap();
    // A reader of uncommitted records must go on past a hanging transaction.
    let end = consumer.end_offsets(&partitions).await.into_iter().next().unwrap().1?;
    consumer.assign(partitions.clone());
    let mut keys = BTreeSet::new();
    while consumer.position(&partitions[0]).await? < end {
        for record in consumer.poll(POLL_INTERVAL).await?.iter().flatten() {
            let key = String::from_utf8_lossy(record.key.unwrap()).into_owned();
            match record.value {
                Some(_) => keys.insert(key),
                None => keys.remove(&key),
            };
        }
    }
    Ok(keys)
}
