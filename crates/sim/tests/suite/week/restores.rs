//! The end of a week with an object store. The cluster is stopped or lost while clients write, and the real command restores
//! it on a new one. That one may then meet the same end.
//!
//! Consumers must read what they could read before, up to the end that the plan has printed. That end is at least the
//! recovery point which the leaders had reported. The [state beside the records](state) must be right too.

mod counters;
mod state;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use milena_cli::commands::restore::Arguments;
use milena_client::{Client, CommittedOffset, Error, Record, TopicPartition};
use milena_objects::Faults;
use milena_operations::recovery::Reports;
use milena_remote::backup::{Backup, Backups};
use milena_sim::{ClientFactory, Crash, Simulation};
use serde_json::Value;

use self::counters::Counters;
use self::state::State;
use super::{SECOND, Week, admin};
use crate::history::{Logs, RecordId};
use crate::load::pause;
use crate::topology::{Node, Quorum, Topology, id};
use crate::watcher::Watcher;
use crate::workload::{self, ClientKind, add_records, read_to_end};

/// The topic that is written until the end. The week's other tiered topics are restored too.
const LEDGER: &str = "ledger";
const GROUP: &str = "bookkeeping";
/// The producers in the keys of its records.
const PLAIN: usize = 0;
const COMMITTED: usize = 1;
const ABORTED: usize = 2;
const SUCCESSORS: [(&str, &[Node]); 2] =
    [(".b", &["node-1.b", "node-2.b", "node-3.b"]), (".c", &["node-1.c", "node-2.c", "node-3.c"])];
const TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster, and the ending of its hosts' names.
#[derive(Clone, Copy)]
struct Site {
    domain: &'static str,
    topology: Topology,
}

/// What a cluster had at its end.
struct Estate {
    logs: Logs,
    recovery_points: BTreeMap<TopicPartition, i64>,
    /// The group's offset in the ledger's first partition, if a backup must have it.
    offset: Option<i64>,
    /// Whether the store must have all of the ledger.
    is_whole: bool,
    /// The jobs that ran through the stop, if the store must have all their work.
    counters: Option<Counters>,
    /// The backup to restore, unless it is the newest.
    backup: Option<u64>,
}

impl Week<'_> {
    pub(super) fn end_with_restores(&mut self) {
        let segment_ms = self.sim.pick(&["3000", "600000"]);
        self.create(admin::topic(LEDGER, 2, &[("remote.storage.enable", "true"), ("segment.ms", segment_ms)]));
        self.await_full_isr();
        self.watcher.set_resting(true);
        self.tiered.push(LEDGER);
        let tiered = self.partitions.keys().filter(|(topic, _)| self.tiered.contains(&&**topic));
        let partitions = Vec::from_iter(tiered.map(|(topic, index)| TopicPartition::new(&**topic, *index)));

        let mut site = Site { domain: "", topology: self.topology };
        let mut state = State::default();
        let count = self.sim.pick(&[1, 2]);
        for (domain, nodes) in SUCCESSORS.into_iter().take(count) {
            let estate = site.end(self.sim, &partitions, self.journal.has_relay.get(), &mut state);
            site = Site::start(self.sim, domain, nodes, &self.properties);

            let plan = site.restore(self.sim, estate.backup, Some(GROUP));
            site.check(self.sim, &partitions, &estate, &plan);
            state.check(self.sim, site, &plan);
        }
    }
}

impl Site {
    fn start(sim: &mut Simulation, domain: &'static str, nodes: &'static [Node], properties: &str) -> Self {
        let topology = Topology::of(nodes, nodes.len(), nodes.len(), Quorum::Static);
        topology.start(sim, properties);

        let watcher = Watcher::start(sim, nodes);
        watcher.await_full_isr(sim);
        watcher.set_resting(true);
        Self { domain, topology }
    }

    fn run<T: 'static>(self, sim: &mut Simulation, run: impl AsyncFnOnce(Client) -> T + 'static) -> T {
        let name = format!("operator{}", self.domain);
        let host = sim.spawn(&name, async |clients| run(ClientKind::Milena.build(&clients)).await);
        sim.join(host)
    }

    fn set_store_faults(self, sim: &mut Simulation, faults: &Faults) {
        self.topology.brokers.iter().for_each(|broker| sim.set_store_faults(broker, faults.clone()));
    }

    /// Lets clients write for some seconds, and then stops or crashes all nodes.
    fn end(self, sim: &mut Simulation, partitions: &[TopicPartition], has_relay: bool, state: &mut State) -> Estate {
        self.await_backup(sim, partitions);
        let is_healthy = sim.random_below(2) == 0;
        let is_stop = sim.random_below(2) == 0;
        sim.record(format_args!("the end of cluster `{}`: healthy store {is_healthy}, stop {is_stop}", self.domain));

        let is_over = Rc::new(Cell::new(false));
        let name = format!("bookkeeper{}", self.domain);
        let shared = Rc::clone(&is_over);
        let writer = sim.spawn(&name, async move |clients| write(&clients, &shared).await);
        sim.run_for(SECOND);
        pause(sim, 8000);
        let changed = state.change(sim, self);
        let takes_older_backup = sim.random_below(3) == 0;
        if takes_older_backup {
            state.back_up_later_schema(sim, self);
        }
        if !is_healthy {
            let faults = if sim.random_below(3) == 0 { Faults::outage() } else { passable_faults(sim) };
            self.set_store_faults(sim, &faults);
        }
        pause(sim, 6000);

        let mut offset = None;
        if is_stop {
            is_over.set(true);
            offset = Some(sim.join(writer).unwrap());
            // The markers of the last transaction follow its response.
            sim.run_for(SECOND);
        }
        let brokers = Vec::from_iter(self.topology.brokers.iter().map(|node| id(node)));
        let reports = self.run(sim, async move |client| Reports::read(&client.admin(), &brokers).await.remote);
        let points = reports.partitions.into_iter().filter_map(|(at, it)| Some((at, it.recovery_point?.offset)));

        // The old records are read from the store.
        self.set_store_faults(sim, &Faults::default());
        let logs = self.read(sim, partitions);
        if !is_healthy {
            let faults = if sim.random_below(2) == 0 { Faults::outage() } else { passable_faults(sim) };
            self.set_store_faults(sim, &faults);
        }
        // No backup may have this one.
        state.register_schema(sim, self);
        let is_orderly = is_stop && is_healthy;
        let has_last_offsets = is_orderly && !takes_older_backup;
        let counters = (has_last_offsets && has_relay).then(|| Counters::start(sim, self));
        self.take_down(sim, is_stop);
        is_over.set(true);
        sim.disconnect_client(&name);

        Estate {
            logs,
            recovery_points: points.collect(),
            offset: offset.filter(|_| has_last_offsets),
            is_whole: is_orderly && has_relay,
            counters,
            backup: takes_older_backup.then(|| first_kept_from(sim, &changed)),
        }
    }

    /// A topic that no backup has comes back only by name, and without its relayed records.
    fn await_backup(self, sim: &mut Simulation, partitions: &[TopicPartition]) {
        let partitions = partitions.to_vec();
        self.await_backup_with(sim, async move |_, backup| {
            partitions.iter().all(|it| backup.topics.get(&*it.topic).is_some_and(|topic| topic.is_tiered))
        });
    }

    fn await_backup_with(
        self,
        sim: &mut Simulation,
        is_wanted: impl AsyncFn(&Backups, &Backup) -> bool + 'static,
    ) -> Backup {
        let backups = Backups::new(Arc::new(sim.store().client()), "");
        self.run(sim, async move |client| {
            let topics = client.admin().list_topics().await.unwrap();
            let cluster = topics.iter().find(|topic| topic.name == "__remote_log_metadata").unwrap().id;
            loop {
                let newest = backups.read(cluster, &backups.list(cluster).await.unwrap()).await.unwrap();
                let newest = newest.backup.unwrap_or_default();
                if is_wanted(&backups, &newest).await {
                    return newest;
                }
                tokio::time::sleep(SECOND).await;
            }
        })
    }

    fn take_down(self, sim: &mut Simulation, is_stop: bool) {
        // The stops begin at once, overlap, or follow each other.
        let max_pause_ms = sim.pick(&[1, 100, 3000]);
        for node in self.topology.nodes {
            if is_stop {
                sim.request_stop(node);
                pause(sim, max_pause_ms);
            } else {
                sim.crash_node_now(node, Crash::PowerLoss);
            }
        }
        sim.run_until("all nodes are down", |sim| self.topology.nodes.iter().all(|node| sim.is_down(node)));
    }

    fn read(self, sim: &mut Simulation, partitions: &[TopicPartition]) -> Logs {
        let partitions = partitions.to_vec();
        self.run(sim, async move |client| {
            let mut logs = Logs::new();
            read_to_end(&client, partitions, &mut |records| add_records(&mut logs, records)).await;
            logs
        })
    }

    /// Runs the command without and with `--execute`, and returns its plan. Only the second run has `--resume`.
    fn restore(self, sim: &mut Simulation, backup: Option<u64>, resume: Option<&'static str>) -> Value {
        let faults = if sim.random_below(2) == 0 { Faults::default() } else { passable_faults(sim) };
        sim.record(format_args!("restore on cluster `{}` from backup {backup:?} with {faults:?}", self.domain));
        self.set_store_faults(sim, &faults);

        let [plan, result] = [false, true].map(|execute| {
            let store = sim.store().client();
            store.set_faults(faults.clone());
            let host = sim.spawn(&format!("restore{}", self.domain), async move |clients| {
                let env = clients.env().with_object_store(Arc::new(store));
                let remote_storage = Some("file:///bucket".to_owned());
                let resume = Vec::from_iter(resume.filter(|_| execute).map(str::to_owned));
                let arguments =
                    Arguments { remote_storage, backup, resume, force: true, execute, ..Arguments::default() };
                let admin = ClientKind::Milena.build(&clients).admin();
                milena_storage_tools::restore::run_in(env, &arguments, &admin, TIMEOUT).await
            });
            assert!(sim.run_at_most(10 * TIMEOUT, |_| host.has_finished()), "the restore does not end");
            sim.join(host).unwrap()
        });
        self.set_store_faults(sim, &Faults::default());

        sim.record(format_args!("{plan}"));
        assert!(
            result["executed"] == true && result["errors"] == Value::Array(Vec::new()),
            "the restore has failed: {result}"
        );
        for key in ["topics", "warnings"] {
            assert_eq!(plan[key], result[key], "the restore differs from its plan");
        }
        plan
    }

    fn check(self, sim: &mut Simulation, partitions: &[TopicPartition], estate: &Estate, plan: &Value) {
        if let Some(counters) = &estate.counters {
            counters.check(sim, self);
        }

        let restored = self.read(sim, partitions);
        for at in partitions {
            let topic = plan["topics"].as_array().unwrap().iter().find(|it| it["topic"] == *at.topic).unwrap();
            let end = topic["ranges"][at.partition as usize]["end"].as_i64().unwrap();
            let point = *estate.recovery_points.get(at).unwrap_or_else(|| panic!("{at} had no recovery point"));
            assert!(point <= end, "{at} is restored up to {end}, but its recovery point was {point}");

            let before = records_of(&estate.logs, at);
            let after = records_of(&restored, at);
            let aborted_from = first_aborted(plan, at);
            for (offset, record) in &before {
                let is_needed = *offset < end || (estate.is_whole && *at.topic == *LEDGER);
                let is_plain = *at.topic == *LEDGER && record.host == PLAIN;
                let may_be_aborted = !is_plain && aborted_from.is_some_and(|first| *offset >= first);
                let is_back = after.get(offset).map_or(!is_needed || may_be_aborted, |it| it == record);
                assert!(is_back, "offset {offset} of {at} had {record:?}, and has {:?}", after.get(offset));
            }

            // The records after the last one that was read may be unacknowledged, but none is from an aborted transaction.
            let last_read = before.last_key_value().map(|(offset, _)| offset);
            for (offset, record) in after.iter().filter(|(offset, _)| !before.contains_key(offset)) {
                let is_possible =
                    *at.topic == *LEDGER && record.host != ABORTED && Some(offset) > last_read && *offset < end;
                assert!(is_possible, "offset {offset} of {at} has {record:?}, which no consumer could read");
            }

            if let Some(committed) = estate.offset.filter(|_| *at == TopicPartition::new(LEDGER, 0)) {
                let offsets = self.run(sim, async |client| client.admin().committed_offsets(GROUP).await.unwrap());
                assert_eq!(offsets[0].1.offset, committed.min(end), "the group has another offset than at the stop");
            }
        }
    }
}

/// The number of `backup`, or of the next one that the store has kept.
fn first_kept_from(sim: &mut Simulation, backup: &Backup) -> u64 {
    let backups = Backups::new(Arc::new(sim.store().client()), "");
    let cluster = backup.incarnation;
    let host = sim.spawn("lister", async move |_| backups.list(cluster).await.unwrap());
    sim.join(host).iter().map(|id| id.number).find(|number| *number >= backup.number).unwrap()
}

/// A store that is slow, or fails some requests.
fn passable_faults(sim: &mut Simulation) -> Faults {
    let failure_percent = sim.pick(&[0, 5]);
    let max_delay = Duration::from_millis(if failure_percent == 0 { 700 } else { 30 });
    Faults { max_delay, failure_percent, lost_reply_percent: failure_percent, ..Faults::default() }
}

/// Writes plain records and transactions to both partitions of the ledger. Returns the group's last offset.
async fn write(clients: &ClientFactory, is_over: &Cell<bool>) -> Result<i64, Error> {
    let client = ClientKind::Milena.build(clients);
    let plain = client.producer().build()?;
    let transactional = client.producer().transactional_id(GROUP).build()?;
    let mut rng = clients.fork_rng();
    let mut sequence = 0;
    loop {
        sequence += 1;
        let key = |host| RecordId { host, sequence }.to_key();
        let host = if sequence % 3 == 0 { ABORTED } else { COMMITTED };
        let transaction = transactional.begin().await?;
        for partition in 0..2 {
            transaction.send(&Record::to(LEDGER).partition(partition).key(&key(host))).await?;
        }
        transactional.flush().await;
        let written = plain.send(&Record::to(LEDGER).partition(0).key(&key(PLAIN))).await?.await?;
        workload::pause(&mut rng, 600).await;
        if host == ABORTED {
            transaction.abort().await?
        } else {
            transaction.commit().await?
        }

        let offset = written.offset.unwrap_or(0);
        let offsets = [(TopicPartition::new(LEDGER, 0), CommittedOffset::at(offset))];
        client.admin().alter_offsets(GROUP, &offsets).await?.remove(0).1?;
        if is_over.get() {
            return Ok(offset);
        }
    }
}

fn records_of(logs: &Logs, at: &TopicPartition) -> BTreeMap<i64, RecordId> {
    let own = logs.iter().filter(|((topic, partition, _), _)| **topic == *at.topic && *partition == at.partition);
    own.map(|((.., offset), record)| (*offset, *record)).collect()
}

/// The first offset of the transactions that the plan says it will abort in a partition.
fn first_aborted(plan: &Value, at: &TopicPartition) -> Option<i64> {
    let start = format!("topic {}: partition {} aborts", at.topic, at.partition);
    let mut warnings = plan["warnings"].as_array().unwrap().iter().map(|warning| warning.as_str().unwrap());
    let offsets = warnings.find(|warning| warning.starts_with(&start))?.split("from offset ").skip(1);
    offsets.map(|rest| rest.split(',').next().unwrap().parse().unwrap()).min()
}
