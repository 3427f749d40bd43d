//! Replication through the object store, with the default timeouts. Its fallback hides every fault, so the tests check the
//! routes of the bytes.

mod backups;
mod producers;
mod restore;
mod store;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use milena_client::admin::{ConfigChange, ConfigResource, NewTopic};
use milena_client::{Admin, Client, Error, Record};
use milena_objects::{Faults, Operation};
use milena_operations::relay::{Reports, Route, Traffic};
use milena_sim::{Simulation, run};
use milena_testkit::seeds;
use tokio::time::{Instant, sleep};

use crate::cluster::replicas::{Extent, await_identical};
use crate::tiered;
use crate::topology::{Node, Quorum, Topology, node};
use crate::watcher::Watcher;

/// All topics have the relay, and any record is worth an object.
pub(crate) const PROPERTIES: &str = "
    broker.rack=$ZONE
    milena.log.relay.enable=true
    milena.relay.min.bytes=0
";
/// For the short timeouts of random runs. A small record alone goes directly, and objects expire.
pub(crate) const UNDER_FAULTS: &str = "
    broker.rack=$ZONE
    milena.log.relay.enable=true
    milena.relay.linger.ms=20
    milena.relay.min.bytes=100
    milena.relay.retention.ms=10000
";
const TOPIC: &str = "t";
const SECOND: Duration = Duration::from_secs(1);
/// An upload and a download together take 150 ms.
const STORE_DELAY: Duration = Duration::from_millis(75);

async fn switch(admin: &Admin, topic: &str, is_on: bool) -> Result<(), Error> {
    let change = ConfigChange::Set("milena.relay.enable".into(), is_on.to_string());
    admin.alter_configs(vec![(ConfigResource::topic(topic), vec![change])], false).await?.remove(0).1
}

/// Switches random topics off and on during the next seconds.
pub(crate) fn flip(sim: &mut Simulation, topics: &[&'static str]) {
    let steps = [0; 6].map(|_| (sim.pick(topics), sim.random_below(3000), sim.random_below(500)));
    sim.spawn("switch", async move |clients| {
        let admin = crate::workload::client(&clients).admin();
        for (topic, on_ms, off_ms) in steps {
            for (ms, is_on) in [(on_ms, false), (off_ms, true)] {
                sleep(Duration::from_millis(ms)).await;
                // The faults may make it fail.
                _ = switch(&admin, topic, is_on).await;
            }
        }
    });
}

pub(crate) fn check_used(sim: &Simulation) {
    assert!(sim.store().requests(Operation::GetTransient) > 0, "no follower has used the relay");
}

fn objects(sim: &Simulation) -> Vec<String> {
    sim.store().keys().into_iter().filter(|key| key.starts_with("+milena/relay/")).collect()
}

/// An acknowledged record, whose value starts with its number.
#[derive(Debug, Clone, Copy)]
struct Write {
    number: usize,
    sent: Instant,
    latency: Duration,
    offset: i64,
}

/// A producer that does not wait for its acknowledgements. An error fails the run.
#[derive(Clone, Default)]
struct Writer {
    acknowledged: Rc<RefCell<Vec<Write>>>,
    sent: Rc<Cell<usize>>,
    is_stopped: Rc<Cell<bool>>,
}

impl Writer {
    /// The median and the highest latency of the records that were sent since then.
    fn latencies(&self, since: Instant) -> (Duration, Duration) {
        let mut all =
            Vec::from_iter(self.acknowledged.borrow().iter().filter(|it| it.sent >= since).map(|it| it.latency));
        all.sort();
        (all[all.len() / 2], all[all.len() - 1])
    }

    fn stop(&self, sim: &mut Simulation) {
        self.is_stopped.set(true);
        sim.run_until("all records are acknowledged", |_| self.acknowledged.borrow().len() == self.sent.get());
    }
}

/// Brokers in three zones, the last of which is the controller.
struct Zones<'a> {
    sim: &'a mut Simulation,
    brokers: &'static [Node],
    watcher: Watcher,
}

impl<'a> Zones<'a> {
    fn start(sim: &'a mut Simulation, brokers: usize, properties: &str) -> Self {
        let topology = Topology::new(brokers, brokers, 1, Quorum::Static);
        let quiet = "log.dirs=/data\nmetadata.max.idle.interval.ms=0\nmilena.remote.backup.interval.ms=0\n";
        topology.start(sim, &[tiered::PROPERTIES, PROPERTIES, quiet, properties].concat());
        let mut zones = Self { watcher: Watcher::start(sim, topology.brokers), sim, brokers: topology.brokers };
        zones.disturb_store(topology.brokers, &Faults::delay(STORE_DELAY));
        zones
    }

    fn admin<T: 'static>(&mut self, run: impl AsyncFnOnce(Admin) -> T + 'static) -> T {
        self.sim.block_on(async |clients| run(clients.build(Client::builder()).admin()).await)
    }

    fn create(&mut self, name: &str, assignments: &[[i32; 3]], configs: &[(&str, &str)]) {
        let configs = configs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
        let topic =
            NewTopic { assignments: assignments.iter().map(Vec::from).collect(), configs, ..NewTopic::named(name) };
        self.admin(async |admin| admin.create_topics(vec![topic], false).await).unwrap().remove(0).1.unwrap();
        self.watcher.await_full_isr(self.sim);
        self.sim.run_for(SECOND);
    }

    fn disturb_store(&mut self, brokers: &[Node], faults: &Faults) {
        brokers.iter().for_each(|broker| self.sim.set_store_faults(broker, faults.clone()));
    }

    /// Writes a record to each partition about ten times a second, which five requests in flight allow.
    fn write(&mut self, topic: &'static str, partitions: i32, acks: &'static str) -> Writer {
        let writer = Writer::default();
        let shared = writer.clone();
        self.sim.spawn(&format!("writer-{topic}"), async move |clients| {
            let producer = clients.build(Client::builder()).producer().set("acks", acks).unwrap().build().unwrap();
            let (queue, mut deliveries) = tokio::sync::mpsc::unbounded_channel();
            let send = async {
                while !shared.is_stopped.get() {
                    for partition in 0..partitions {
                        let number = shared.sent.replace(shared.sent.get() + 1);
                        let value = format!("{number:<200}");
                        let delivery = producer.send(&Record::to(topic).partition(partition).value(&value)).await;
                        queue.send((number, Instant::now(), delivery.unwrap())).unwrap();
                    }
                    sleep(Duration::from_millis(110)).await;
                }
            };
            let collect = async {
                while let Some((number, sent, delivery)) = deliveries.recv().await {
                    let offset = delivery.await.unwrap().offset.unwrap_or(-1);
                    shared.acknowledged.borrow_mut().push(Write { number, sent, latency: sent.elapsed(), offset });
                }
            };
            tokio::join!(biased; send, collect);
        });
        self.sim.run_for(2 * SECOND);
        writer
    }

    fn reports(&mut self) -> Reports {
        self.admin(async |admin| Reports::read(&admin, None, true).await)
    }

    /// Lets time pass, and checks that 99 % of the topic's bytes take these routes in it, and some each.
    fn expect_routes(&mut self, seconds: u32, routes: &[Route]) -> Traffic {
        let before = self.reports().traffic(TOPIC).unwrap_or_default();
        self.sim.run_for(seconds * SECOND);
        let after = self.reports().traffic(TOPIC).unwrap();
        let traffic = Traffic { bytes: Route::ALL.map(|route| after.of(route) - before.of(route)), ..after };
        let expected: u64 = routes.iter().map(|route| traffic.of(*route)).sum();
        let has_each = routes.iter().all(|route| traffic.of(*route) > 0);
        assert!(has_each && expected * 100 >= traffic.bytes.iter().sum::<u64>() * 99, "not {routes:?}: {traffic:?}");
        traffic
    }

    /// Stops the writer of a single partition, and checks that all replicas have each record at its acknowledged offset.
    fn check_log(&mut self, writer: &Writer) {
        writer.stop(self.sim);
        let partition = (TOPIC.to_owned(), 0);
        let replicas =
            Vec::from_iter(self.watcher.await_full_isr(self.sim)[&partition].replicas.iter().copied().map(node));
        await_identical(self.sim, &partition, 0, &replicas, Extent::Whole);
        let mut numbers = Vec::new();
        for bytes in crate::cluster::replicas::read(self.sim.disk(replicas[0]), &partition).batches.values() {
            let batch = milena_records::Batch::parse(bytes).unwrap();
            for record in batch.plain_records().unwrap() {
                numbers.push(str::from_utf8(record.unwrap().value.unwrap()).unwrap().trim().parse::<usize>().unwrap());
            }
        }
        for write in writer.acknowledged.borrow().iter() {
            assert_eq!(numbers.get(write.offset as usize), Some(&write.number), "{write:?}");
        }
    }
}

/// Runs `test` on three brokers, of which the first leads the topic's only partition.
fn with_topic(properties: &str, test: impl Fn(&mut Zones<'_>) + Sync) {
    for seed in seeds(1) {
        run(seed, |sim| {
            let mut zones = Zones::start(sim, 3, properties);
            zones.create(TOPIC, &[[1, 2, 3]], &[]);
            test(&mut zones);
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn no_isr_shrinks_in_ten_busy_minutes() {
    with_topic("", |zones| {
        let writer = zones.write(TOPIC, 1, "all");
        let start = Instant::now();
        zones.expect_routes(600, &[Route::Store]);
        zones.watcher.check_no_false_alarm(start, None);
        let (median, highest) = writer.latencies(start);
        assert!(median.as_millis() < 320 && highest.as_millis() < 450, "{median:?}, {highest:?}");
        zones.check_log(&writer);
    });
}

/// The followers then never reach the log end of their previous fetch.
#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn no_isr_shrinks_while_several_uploads_overlap() {
    with_topic("milena.relay.linger.ms=10\nreplica.lag.time.max.ms=4000", |zones| {
        zones.disturb_store(&[node(1)], &Faults::delay(5 * STORE_DELAY));
        zones.write(TOPIC, 1, "all");
        let start = Instant::now();
        zones.expect_routes(15, &[Route::Store]);
        zones.watcher.check_no_false_alarm(start, None);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_leader_uploads_one_object_for_all_partitions_and_each_follower_downloads_only_its_own_once() {
    run(0, |sim| {
        let mut zones = Zones::start(sim, 6, "");
        // Broker 4 is in the leader's zone. Sessions with this many partitions park the idle ones.
        zones.create(TOPIC, &[[1, 2, 3], [1, 5, 6], [1, 2, 6], [1, 4, 5]].repeat(10), &[]);
        let writer = zones.write(TOPIC, 8, "all");
        let traffic = zones.expect_routes(10, &[Route::Store]);
        writer.stop(zones.sim);
        let [puts, gets] = [Operation::PutTransient, Operation::GetTransient].map(|it| zones.sim.store().requests(it));
        assert!(puts <= 4 * 12 && gets == 4 * puts, "{puts} uploads, {gets} downloads, {traffic:?}");
        assert_eq!(zones.sim.store().downloaded_bytes(), zones.reports().traffic(TOPIC).unwrap().of(Route::Store));
        let start = Instant::now();
        let parked = zones.write(TOPIC, 40, "all");
        zones.expect_routes(1, &[Route::Store]);
        assert!(parked.latencies(start).1 < SECOND);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn the_setting_is_switched_under_load_and_all_objects_expire_also_those_of_an_absent_broker() {
    with_topic("milena.relay.retention.ms=20000", |zones| {
        let writer = zones.write(TOPIC, 1, "all");
        let start = Instant::now();
        for (is_on, route) in [(false, Route::Off), (true, Route::Store), (false, Route::Off)] {
            zones.admin(async move |admin| switch(&admin, TOPIC, is_on).await).unwrap();
            zones.sim.run_for(SECOND);
            zones.expect_routes(3, &[route]);
        }
        zones.check_log(&writer);
        assert!(writer.latencies(start).1 < SECOND);
        zones.watcher.check_no_false_alarm(start, None);
        assert_eq!(objects(zones.sim).len() as u64, zones.sim.store().requests(Operation::PutTransient));
        let foreign = "+milena/relay/AAAAAAAAAAAAAAAAAAAAAQ/1/0";
        zones.sim.store().insert(foreign, "");
        zones.sim.stop_node(node(1));
        zones.sim.run_for(40 * SECOND);
        assert_eq!(objects(zones.sim), [foreign]);
    });
}

#[test]
fn a_trickle_goes_directly_and_brokers_of_one_rack_wait_for_nothing() {
    with_topic("milena.relay.min.bytes=262144", |zones| {
        let start = Instant::now();
        let writer = zones.write(TOPIC, 1, "all");
        zones.expect_routes(8, &[Route::Small]);
        assert!(writer.latencies(start).1 < SECOND / 10);
        assert_eq!(objects(zones.sim), [""; 0]);
    });
    with_topic("broker.rack=same", |zones| {
        let start = Instant::now();
        assert!(zones.write(TOPIC, 1, "all").latencies(start).0 < SECOND / 20);
        assert_eq!(objects(zones.sim), [""; 0]);
    });
}
