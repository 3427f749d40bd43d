//! Reads log ends and committed offsets from every broker throughout a run, and checks that none is stale.
//!
//! Each kind of read has its own connection to each broker. A read does not wait for the previous response, so a broker
//! that resumes finds reads which were sent after its successor's acknowledgements.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use milena_client::TopicPartition;
use milena_client::admin::CommittedOffset;
use milena_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use milena_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use milena_protocol::messages::{ListOffsetsRequest, OffsetFetchRequest};
use milena_rpc::{Connection, ConnectionConfig, ConnectionMetrics, RpcError};
use milena_sim::{ClientFactory, LinkFault, PORT, Simulation, run};
use milena_testkit::history::{Anomaly, Excuses, OffsetHistory, OffsetKey, OffsetRead, Violation};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep};

use crate::history::ORDERS;
use crate::load::{CLIENT_HOSTS, Load, SETTINGS};
use crate::topology::{Node, Quorum, Topology, id};
use crate::workload::{self, pause};

/// The longest time between two reads on a connection. More reads would noticeably slow a run down.
const MAX_INTERVAL_MS: u64 = 2000;
/// The default of Java and librdkafka.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECTION: ConnectionConfig<'_> = ConnectionConfig {
    client_id: "offsets",
    handshake_id: None,
    expected_node: None,
    tries_older_versions: false,
    setup_timeout: Duration::from_secs(10),
    max_idle: Duration::from_secs(9 * 60),
    max_response: 1 << 20,
    max_throttle: Duration::ZERO,
};
const COMMITTER_HOST: &str = "committer";
const LATEST: i64 = -1;
/// Of two partitions of `__consumer_offsets`, it has the one that the workload's groups do not use.
const QUIET_GROUP: &str = "marks";

#[derive(Clone, Copy)]
enum Kind {
    LogEnd,
    Committed,
}

/// The clients report their acknowledgements here, and the readers ask the brokers for those offsets.
#[derive(Default)]
pub(crate) struct Offsets {
    history: RefCell<OffsetHistory>,
    /// The number of acknowledgements of each [`Kind`].
    acks: [Cell<u64>; 2],
    is_finished: Cell<bool>,
}

impl Offsets {
    /// Records that a write with acks=all was acknowledged at this offset.
    pub(crate) fn on_write(&self, topic: &str, partition: i32, offset: i64) {
        self.acknowledge(Kind::LogEnd, OffsetKey::log_end(topic, partition), offset + 1);
    }

    /// Records the acknowledgement of an offset commit, or of its transaction.
    pub(crate) fn on_commit(&self, group: &str, topic: &str, partition: i32, offset: i64) {
        self.acknowledge(Kind::Committed, OffsetKey::committed(group, topic, partition), offset);
    }

    fn acknowledge(&self, kind: Kind, key: OffsetKey, offset: i64) {
        self.history.borrow_mut().acknowledge(key, offset, Instant::now().into_std());
        self.acks[kind as usize].update(|count| count + 1);
    }

    pub(crate) fn start_readers(self: &Rc<Self>, sim: &mut Simulation, brokers: &[Node]) {
        for &broker in brokers {
            let offsets = Rc::clone(self);
            sim.spawn("offsets", async move |clients| {
                let [ends, commits] =
                    [Kind::LogEnd, Kind::Committed].map(|kind| Reader { offsets: Rc::clone(&offsets), broker, kind });
                tokio::join!(ends.run(&clients), commits.run(&clients));
            });
        }
    }

    /// Commits now and then for a group without members, which needs [`ORDERS`]. A former coordinator holds all reads
    /// behind an uncommitted record, such as a member's expiry, so a busy group would hide a stale read.
    pub(crate) fn start_committer(self: &Rc<Self>, sim: &mut Simulation) {
        let offsets = Rc::clone(self);
        sim.spawn(COMMITTER_HOST, async move |clients| {
            let admin = workload::client(&clients).admin();
            let mut rng = clients.fork_rng();
            for offset in (1..).take_while(|_| !offsets.is_finished.get()) {
                let commit = [(TopicPartition::new(ORDERS, 0), CommittedOffset::at(offset))];
                if admin.alter_offsets(QUIET_GROUP, &commit).await.is_ok_and(|outcomes| outcomes[0].1.is_ok()) {
                    offsets.on_commit(QUIET_GROUP, ORDERS, 0, offset);
                }

                // An attempt that the client has given up must not arrive after the next commit.
                sleep(Duration::from_secs(2)).await;
                pause(&mut rng, 4000).await;
            }
        });
    }

    /// Stops the readers, and returns the stale reads. `lease_overhang` is as in [`Excuses`].
    pub(crate) fn finish(&self, sim: &Simulation, lease_overhang: Duration) -> Vec<Violation> {
        self.is_finished.set(true);
        let history = self.history.borrow();
        for (acks, reads) in self.acks.iter().zip(history.read_counts()) {
            assert!(acks.get() == 0 || reads > 0, "no broker has returned one kind of offset");
        }

        let refusals = sim.refusals().into_iter().map(|(node, at)| (id(&node), at.into_std())).collect();
        history.check(&Excuses { refusals, lease_overhang })
    }
}

#[derive(Clone)]
struct Reader {
    offsets: Rc<Offsets>,
    broker: Node,
    kind: Kind,
}

impl Reader {
    async fn run(&self, clients: &ClientFactory) {
        let mut rng = clients.fork_rng();
        let mut open: Option<Connection> = None;
        let mut last_acks = 0;
        while !self.offsets.is_finished.get() {
            pause(&mut rng, MAX_INTERVAL_MS).await;
            // An idle cluster stays idle.
            let acks = self.offsets.acks[self.kind as usize].get();
            if acks == last_acks {
                continue;
            }

            if open.as_ref().is_none_or(Connection::is_closed) {
                open = self.connect(clients).await;
            }
            if let Some(connection) = open.clone() {
                last_acks = acks;
                let reader = self.clone();
                spawn_local(async move { reader.read(&connection).await });
            }
        }
    }

    async fn connect(&self, clients: &ClientFactory) -> Option<Connection> {
        let connector = clients.connector();
        let opened = Connection::open(&*connector, self.broker, PORT, CONNECTION, &ConnectionMetrics::noop).await;
        let (connection, driver) = opened.ok()?;
        spawn_local(driver);
        Some(connection)
    }

    async fn read(&self, connection: &Connection) {
        let sent = Instant::now().into_std();
        let offsets = match self.kind {
            Kind::LogEnd => self.list_offsets(connection).await,
            Kind::Committed => self.fetch_offsets(connection).await,
        };

        for (key, offset) in offsets.unwrap_or_default() {
            self.offsets.history.borrow_mut().add_read(OffsetRead { key, broker: id(self.broker), sent, offset });
        }
    }

    async fn list_offsets(&self, connection: &Connection) -> Result<Vec<(OffsetKey, i64)>, RpcError> {
        let latest =
            |partition_index| ListOffsetsPartition { partition_index, timestamp: LATEST, ..Default::default() };
        let written = self.offsets.history.borrow().written();
        let topics = written.iter().map(|(name, indexes)| ListOffsetsTopic {
            name: name.as_str().into(),
            partitions: indexes.iter().copied().map(latest).collect(),
        });
        let request = ListOffsetsRequest { replica_id: -1, topics: topics.collect(), ..Default::default() };
        let response = connection.send(&request, 7, REQUEST_TIMEOUT).await?.await?;

        let mut offsets = Vec::new();
        for topic in response.decode().unwrap().topics {
            for partition in topic.partitions.iter().filter(|partition| partition.error_code == 0) {
                offsets.push((OffsetKey::log_end(&topic.name, partition.partition_index), partition.offset));
            }
        }
        Ok(offsets)
    }

    async fn fetch_offsets(&self, connection: &Connection) -> Result<Vec<(OffsetKey, i64)>, RpcError> {
        let committed = self.offsets.history.borrow().committed();
        let groups = committed.iter().map(|(group, topics)| {
            let topics = topics.iter().map(|(name, indexes)| OffsetFetchRequestTopics {
                name: name.as_str().into(),
                partition_indexes: indexes.iter().copied().collect(),
                ..Default::default()
            });
            let (group_id, topics) = (group.as_str().into(), Some(topics.collect()));
            OffsetFetchRequestGroup { group_id, topics, ..Default::default() }
        });
        // A transaction is acknowledged before its marker makes the offsets visible.
        let request = OffsetFetchRequest { groups: groups.collect(), require_stable: true, ..Default::default() };
        let response = connection.send(&request, 8, REQUEST_TIMEOUT).await?.await?;

        let mut offsets = Vec::new();
        for group in response.decode().unwrap().groups.iter().filter(|group| group.error_code == 0) {
            for topic in &group.topics {
                for partition in topic.partitions.iter().filter(|partition| partition.error_code == 0) {
                    let key = OffsetKey::committed(&group.group_id, &topic.name, partition.partition_index);
                    offsets.push((key, partition.committed_offset));
                }
            }
        }
        Ok(offsets)
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn the_checks_detect_the_stale_offsets_of_a_cut_off_broker_without_fast_failover() {
    for (is_fast, expected) in [(false, &[Anomaly::StaleLogEnd, Anomaly::StaleCommittedOffset][..]), (true, &[])] {
        run(0, |sim| {
            let topology = Topology::new(4, 3, 1, Quorum::Static);
            let settings = String::from_iter(SETTINGS.map(|(key, value)| format!("{key}={value}\n")));
            let session = "broker.session.timeout.ms=3000\nbroker.heartbeat.interval.ms=500";
            topology.start(sim, &format!("{settings}log.dirs=/data\n{session}\nmilena.fast.failover.enable={is_fast}"));
            sim.block_on(workload::create_topics);
            let load = Load::start(sim, "consumer");
            let offsets = Rc::clone(&load.history.borrow().offsets);
            offsets.start_readers(sim, topology.brokers);
            offsets.start_committer(sim);

            // One of them is the coordinator. Only the readers still reach it, so the other clients move on.
            for broker in topology.brokers {
                sim.run_for(Duration::from_secs(5));
                for other in
                    topology.nodes.iter().chain(&CLIENT_HOSTS).chain(&[COMMITTER_HOST]).filter(|other| *other != broker)
                {
                    sim.disturb_link(broker, other, LinkFault::Hold);
                    sim.disturb_link(other, broker, LinkFault::Hold);
                }
                sim.run_for(Duration::from_secs(20));
                sim.repair_links();
            }

            let found = BTreeSet::from_iter(offsets.finish(sim, Duration::ZERO).into_iter().map(|(kind, _)| kind));
            assert_eq!(Vec::from_iter(found), expected);
        });
    }
}
