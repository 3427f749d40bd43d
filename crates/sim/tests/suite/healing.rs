//! `cluster heal --watch` on six brokers in three racks. Brokers 1 and 4 share a rack, as do 2 and 5, and 3 and 6.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use milena_client::admin::{ConfigChange, ConfigResource, ConfigSource, NewTopic, PartitionDescription};
use milena_client::{Admin, Record, TopicPartition};
use milena_operations::cluster_state::{partitions, topics};
use milena_operations::heal::{self, Event, Options};
use milena_operations::throttle::{self, RATES, REPLICAS};
use milena_sim::{ClientHost, Crash, LinkFault, Simulation, run};
use milena_testkit::seeds;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::load::{Load, pause};
use crate::topology::{NODES, Quorum, Topology, active_controller, node};
use crate::workload::{self, ClientKind};

const SECOND: Duration = Duration::from_secs(1);
const AFTER: Duration = Duration::from_secs(15);
/// In bytes per second.
const THROTTLE: u32 = 100_000;
const RECORD_BYTES: u32 = 20_000;
/// With the throttle, they take 20 s.
const RECORDS: u32 = 100;
/// A fetch carries one batch. The part of a second one would count towards the throttle, and be fetched again.
const PROPERTIES: &str = "log.dirs=/data
    broker.rack=$ZONE
    replica.fetch.max.bytes=20100
    offsets.topic.num.partitions=2
    transaction.state.log.num.partitions=2";

/// A running loop.
pub(crate) struct Healer {
    events: Rc<RefCell<Vec<(Instant, Event)>>>,
    stop: oneshot::Sender<()>,
    host: ClientHost<()>,
}

impl Healer {
    pub(crate) fn start(sim: &mut Simulation, after: Duration) -> Self {
        let events = Rc::new(RefCell::new(Vec::new()));
        let log = Rc::clone(&events);
        let mut report = move |event: Event| {
            tracing::info!(%event);
            log.borrow_mut().push((Instant::now(), event));
        };

        let (stop, stopped) = oneshot::channel();
        let host = sim.spawn("healer", async move |clients| {
            let admin = ClientKind::Milena.build(&clients).admin();
            let options = Options { throttle: Some(THROTTLE.into()), ..Options::default() };
            tokio::select! {
                biased;
                _ = stopped => {}
                _ = heal::watch(&admin, options, after, &mut report) => {}
            }
        });
        Self { events, stop, host }
    }

    /// Waits for the first line with this text, and returns its time.
    pub(crate) fn await_line(&self, sim: &mut Simulation, text: &str) -> Instant {
        for _ in 0..400 {
            if let Some((time, _)) = self.events.borrow().iter().find(|(_, event)| event.to_string().contains(text)) {
                return *time;
            }
            sim.run_for(SECOND);
        }
        panic!("no line has `{text}`: {:#?}", Vec::from_iter(self.events.borrow().iter().map(|it| it.1.to_string())));
    }

    /// Ends the loop wherever it is, and returns the kinds of its events.
    pub(crate) fn stop(self, sim: &mut Simulation) -> Vec<&'static str> {
        drop(self.stop);
        sim.join(self.host);
        self.events.borrow().iter().map(|(_, event)| event.kind()).collect()
    }
}

fn admin<T: 'static>(sim: &mut Simulation, call: impl AsyncFnOnce(Admin) -> T + 'static) -> T {
    sim.block_on(async |clients| call(ClientKind::Milena.build(&clients).admin()).await)
}

/// Starts the cluster and the loop, and fills `bulk-0` on these brokers. Nodes 4 to 6 are the voters.
fn start(sim: &mut Simulation, replicas: &'static [i32]) -> Healer {
    Topology::new(6, 6, 3, Quorum::Static).start(sim, PROPERTIES);
    admin(sim, async move |admin| {
        let topic = NewTopic { assignments: vec![replicas.to_vec()], ..NewTopic::named("bulk") };
        admin.create_topics(vec![topic], false).await.unwrap();
        let producer = admin.client().producer().build().unwrap();
        for _ in 0..RECORDS {
            producer.send(&Record::to("bulk").value(&[7_u8; RECORD_BYTES as usize])).await.unwrap().await.unwrap();
        }
    });

    let healer = Healer::start(sim, AFTER);
    healer.await_line(sim, "watching");
    healer
}

fn describe(sim: &mut Simulation) -> Vec<PartitionDescription> {
    admin(sim, async |admin| partitions(&topics(&admin).await.unwrap()).map(|(_, it)| it.clone()).collect())
}

/// The throttles of all topics and active brokers, each as its resource and its value.
fn throttles(sim: &mut Simulation) -> Vec<String> {
    // A broker that has just returned loses its rates in the next round.
    sim.run_for(5 * SECOND);
    admin(sim, async |admin| {
        let mut resources =
            Vec::from_iter(topics(&admin).await.unwrap().iter().map(|it| ConfigResource::topic(&it.name)));
        resources.extend(admin.describe_cluster().await.unwrap().brokers.iter().map(|it| throttle::broker(it.id)));

        let mut found = Vec::new();
        for (resource, entries) in admin.describe_configs(resources, false).await.unwrap() {
            let set = entries
                .unwrap()
                .into_iter()
                .filter(|it| it.name.contains(".throttled.") && it.source != ConfigSource::Default);
            found.extend(set.map(|it| format!("{} {}", resource.name, it.value.unwrap())));
        }
        found
    })
}

fn assert_replicated(sim: &mut Simulation) {
    assert_eq!(throttles(sim), [""; 0]);
    for partition in describe(sim) {
        let racks = BTreeSet::from_iter(partition.in_sync.iter().map(|id| id % 3));
        assert!(partition.replicas.len() == 3 && racks.len() == 3, "{partition:?}");
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_lost_broker_is_replaced_despite_faults_of_the_destination_the_controller_and_the_loop() {
    crate::run_all_seeds(
        seeds(2),
        |seed| format!("seed {seed}"),
        |sim, _| {
            let mut healer = start(sim, &[1, 2, 3]);
            sim.block_on(workload::create_topics);
            let load = Load::start(sim, "consumer");
            // A second copy may waste traffic, but must lose nothing.
            let second = (sim.random_below(2) == 0).then(|| Healer::start(sim, AFTER));
            sim.run_for(3 * SECOND);
            sim.crash_node(node(1), Crash::PowerLoss);
            healer.await_line(sim, "bulk-0");

            let first = sim.random_below(3);
            for fault in first..first + 3 {
                pause(sim, 4000);
                if fault % 3 == 0 {
                    healer.stop(sim);
                    healer = Healer::start(sim, AFTER);
                    continue;
                }

                let victim = if fault % 3 == 1 { node(4) } else { active_controller(sim) };
                load.burst(sim);
                sim.crash_node(victim, Crash::Kill);
                pause(sim, 3000);
                sim.start_node(victim);
                sim.await_running(victim);
            }

            let history = load.finish(sim);
            sim.run_for(60 * SECOND);
            assert_replicated(sim);
            let logs = sim.block_on(workload::read_logs);
            history.borrow().check(&logs);
            drop(second);
        },
    );
}

#[test]
fn moves_start_on_time_reach_the_throttle_and_leave_other_throttles_alone() {
    run(0, |sim| {
        let healer = start(sim, &[1, 2, 3]);
        admin(sim, async |admin| {
            let set = |key: &str, value: &str| vec![ConfigChange::Set(key.to_owned(), value.to_owned())];
            let changes = vec![
                (ConfigResource::topic("bulk"), set(REPLICAS[0], "0:3")),
                (throttle::broker(3), set(RATES[1], "5")),
                (throttle::broker(4), set(RATES[1], "900000")),
            ];
            admin.alter_configs(changes, false).await.unwrap();
        });

        sim.stop_node(node(1));
        let stopped = Instant::now();
        let started = healer.await_line(sim, "move bulk-0 from [1, 2, 3] to [2, 3, 4]");
        let ended = healer.await_line(sim, "all replicas of broker 1 are replaced");
        let share = f64::from(RECORDS * RECORD_BYTES) / (ended - started).as_secs_f64() / f64::from(THROTTLE);
        println!("the move started {:?} after the stop, and ran at {share:.2} of the throttle", started - stopped);

        assert!((AFTER - SECOND..AFTER + 15 * SECOND).contains(&(started - stopped)));
        assert!((0.8..1.2).contains(&share));
        assert_eq!(throttles(sim), ["bulk 0:3", "3 5", "4 900000"]);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_restarted_loop_removes_the_throttles_of_moves_that_have_finished_without_it() {
    run(0, |sim| {
        let healer = start(sim, &[1, 2, 3]);
        sim.stop_node(node(1));
        healer.await_line(sim, "move bulk-0");
        healer.stop(sim);
        sim.run_for(30 * SECOND);
        assert_eq!(throttles(sim).len(), 8);

        let _healer = Healer::start(sim, AFTER);
        assert_replicated(sim);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_dead_destination_is_replaced_and_loses_its_throttle_when_it_returns() {
    run(0, |sim| {
        let healer = start(sim, &[1, 2]);
        sim.stop_node(node(1));
        healer.await_line(sim, "move bulk-0 from [1, 2] to [2, 3]");
        sim.crash_node(node(3), Crash::PowerLoss);
        healer.await_line(sim, "cancel the move of bulk-0: broker 3 is down");
        healer.await_line(sim, "all replicas of broker 1 are replaced");
        assert_eq!(describe(sim)[0].replicas, [2, 4]);

        sim.start_node(node(3));
        sim.await_running(node(3));
        assert_eq!(throttles(sim), [""; 0]);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_broker_that_only_clients_reach_is_replaced_and_filled_after_its_return() {
    run(0, |sim| {
        let healer = start(sim, &[1, 2, 3]);
        sim.block_on(workload::create_topics);
        for other in &NODES[1..] {
            sim.disturb_link(node(1), other, LinkFault::Hold);
            sim.disturb_link(other, node(1), LinkFault::Hold);
        }
        healer.await_line(sim, "all replicas of broker 1 are replaced");

        sim.repair_links();
        healer.await_line(sim, "filling broker 1 has ended; replicas on it: 3");
        assert_replicated(sim);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_rolling_restart_a_rack_outage_and_a_decommission_cause_no_move() {
    run(0, |sim| {
        let healer = start(sim, &[1, 2, 3]);
        sim.block_on(workload::create_topics);
        let restart = |sim: &mut Simulation, ids: &[i32], downtime| {
            ids.iter().for_each(|id| sim.stop_node(node(*id)));
            sim.run_for(downtime);
            for id in ids {
                sim.start_node(node(*id));
                sim.await_running(node(*id));
                sim.run_for(10 * SECOND);
            }
        };
        for id in 1..=6 {
            restart(sim, &[id], AFTER / 2);
        }
        restart(sim, &[1, 4], 2 * AFTER);
        healer.await_line(sim, "brokers 1, 4 are down, which is more than --max-lost");

        // The requests of `cluster decommission 2`, which needs real time.
        admin(sim, async |admin| {
            let drained = |(name, it): (TopicPartition, &PartitionDescription)| {
                (name, Some(it.replicas.iter().map(|&id| if id == 2 { 5 } else { id }).collect()))
            };
            let targets = partitions(&topics(&admin).await.unwrap()).map(drained).collect();
            admin.alter_reassignments(&targets, false).await.unwrap();
        });
        sim.run_for(2 * AFTER);
        restart(sim, &[2], 2 * AFTER);
        sim.run_for(2 * AFTER);

        assert!(describe(sim).iter().all(|it| !it.replicas.contains(&2)));
        assert!(!healer.stop(sim).contains(&"move"));
    });
}
