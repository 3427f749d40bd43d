//! The defaults that differ from Kafka's, on three nodes that set nothing. Days pass by jumps of the brokers' clocks.

use milena_client::admin::{CommittedOffset, OffsetSpec};
use milena_client::{AcknowledgeType, AcknowledgementMode, OffsetReset, SeekTo, TopicPartition};

use super::*;

const DAY_MS: i64 = 86_400_000;
/// Retention and the expiry of offsets have run within this time.
const CHECKS: Duration = Duration::from_secs(8);

fn on_shipped(test: impl Fn(&mut Machines<'_>) + Sync) {
    // None of these changes an outcome. They only save simulated time.
    let properties = "offsets.topic.num.partitions=1
        transaction.state.log.num.partitions=1
        share.coordinator.state.topic.num.partitions=1
        log.initial.task.delay.ms=1000
        log.retention.check.interval.ms=2000
        log.cleaner.backoff.ms=1000
        offsets.retention.check.interval.ms=2000";
    on(Topology::new(3, 3, 3, Quorum::Static).with_shipped_copies(), |_| properties.to_owned(), test);
}

fn partition() -> TopicPartition {
    TopicPartition::new("t", 0)
}

impl Machines<'_> {
    fn create_unassigned(&mut self, configs: &[(&str, &str)]) {
        let configs = configs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        self.sim.block_on(async |clients| {
            let topics = vec![NewTopic { configs, ..NewTopic::named("t") }];
            clients.build(Client::builder()).admin().create_topics(topics, false).await.unwrap()[0].1.as_ref().unwrap();
        });
        self.watcher.await_full_isr(self.sim);
    }

    fn store(&mut self, record: Record<'static>) {
        self.sim.block_on(async move |clients| {
            let producer = clients.build(Client::builder()).producer().build().unwrap();
            producer.send(&record).await.unwrap().await.unwrap();
        });
    }

    fn on_day(&mut self, day: i64) {
        self.topology.nodes.iter().for_each(|node| self.sim.set_clock_skew(node, day * DAY_MS));
        self.sim.run_for(CHECKS);
    }

    /// The values from the log start on. A tombstone is `-`.
    fn values(&mut self) -> String {
        self.sim.block_on(async |clients| {
            let mut consumer = clients.build(Client::builder()).consumer().build().unwrap();
            consumer.assign([partition()]);
            consumer.seek(&partition(), SeekTo::Beginning).unwrap();
            let mut values = Vec::new();
            while let Some(records) = consumer.poll(SECOND).await.unwrap() {
                values.extend(records.iter().flat_map(|record| record.value.unwrap_or(b"-")));
            }
            String::from_utf8(values).unwrap()
        })
    }
}

#[test]
fn a_record_is_acknowledged_only_with_two_of_three_copies() {
    on_shipped(|cluster| {
        cluster.create_unassigned(&[]);
        let writes = cluster.write("t", Acks::All);
        let state = cluster.watcher.partition(cluster.topology.brokers[0], "t");
        assert_eq!(state.replicas.len(), 3);

        // The followers still vote, so the controller takes them out of the ISR.
        let (leader, followers): (Vec<Node>, Vec<Node>) =
            cluster.topology.brokers.iter().partition(|node| id(node) == state.leader);
        for (follower, size) in followers.iter().zip([2, 1]) {
            cluster.sim.disturb_port(follower, leader[0], PORT, LinkFault::Reject);
            cluster.reset(follower, leader[0]);
            cluster.sim.run_for(50 * SECOND);

            let state = cluster.watcher.partition(leader[0], "t");
            let is_writable = writes.longest_pause(cluster.sim, 2 * SECOND) < SECOND;
            assert_eq!(is_writable, state.isr.len() >= 2, "{state:?}");
            assert!(size > 1 || state.leader != id(leader[0]) || !is_writable, "{state:?}");
        }
    });
}

#[test]
fn an_import_stays_for_the_retention_from_its_write_also_on_a_replica_that_copies_it_later() {
    on_shipped(|cluster| {
        let [late, leader, other] = cluster.brokers();
        cluster.create("t", &[leader, late, other]);
        cluster.sim.stop_node(late);
        let last_year = cluster.sim.now_ms() - 365 * DAY_MS;
        cluster.store(Record::to("t").timestamp(last_year).value("a"));

        cluster.on_day(6);
        cluster.heal(late);
        cluster.sim.stop_node(leader);
        cluster.sim.run_for(CHECKS);
        assert_eq!(cluster.watcher.partition(late, "t").leader, id(late));
        assert_eq!(cluster.values(), "a");

        cluster.on_day(8);
        let start = cluster.sim.block_on(async |clients| {
            let admin = clients.build(Client::builder()).admin();
            admin.list_offsets(vec![(partition(), OffsetSpec::Earliest)]).await.remove(0).1.unwrap().offset
        });
        assert_eq!(start, Some(1));
    });
}

#[test]
fn an_absent_reader_finds_a_deletion_for_two_weeks_and_its_offset_for_a_hundred_days() {
    on_shipped(|cluster| {
        cluster.create_unassigned(&[("cleanup.policy", "compact"), ("max.compaction.lag.ms", "3600000")]);
        cluster.store(Record::to("t").key("deleted").value("a"));
        cluster.store(Record::to("t").key("deleted"));
        cluster.sim.block_on(async |clients| {
            let offsets = [(partition(), CommittedOffset::at(1))];
            clients.build(Client::builder()).admin().alter_offsets("g", &offsets).await.unwrap();
        });

        // Each day's write makes a compaction due. The first one is on day 1.
        for (day, values, offsets) in [(1, "-b", 1), (14, "-b", 1), (16, "b", 1), (99, "b", 1), (101, "b", 0)] {
            cluster.store(Record::to("t").key("kept").value("b"));
            cluster.on_day(day);
            let committed = cluster.sim.block_on(async |clients| {
                clients.build(Client::builder()).admin().committed_offsets("g").await.unwrap().len()
            });
            assert_eq!((&*cluster.values(), committed), (values, offsets), "day {day}");
        }
    });
}

#[test]
fn a_job_outlasts_an_outage_of_its_workers_and_the_loss_of_its_leader() {
    on_shipped(|cluster| {
        let [leader, other, controller] = cluster.brokers();
        cluster.create("t", &[leader, other, controller]);
        let deliveries = Rc::new(RefCell::new(0));
        let counted = Rc::clone(&deliveries);
        let worker = cluster.sim.spawn("worker", async move |clients| {
            let builder = clients.build(Client::builder()).share_consumer().group_id("workers");
            let mut worker = builder.acknowledgement_mode(AcknowledgementMode::Explicit).build().unwrap();
            worker.subscribe(["t"]).unwrap();
            while *counted.borrow() < 6 {
                let jobs = worker.recv().await.unwrap();
                worker.acknowledge_all(&jobs, AcknowledgeType::Release).unwrap();
                _ = worker.commit().await;
                *counted.borrow_mut() += 1;
            }
        });
        cluster.sim.run_for(15 * SECOND);
        cluster.store(Record::to("t").value("job"));

        cluster.sim.run_until("the job has failed five times", |_| *deliveries.borrow() == 5);
        cluster.sim.stop_node(leader);
        cluster.sim.block_on(async move |clients| {
            clients.build(Client::builder()).admin().unregister_broker(id(leader)).await.unwrap();
        });
        cluster.sim.run_for(60 * SECOND);
        cluster.sim.join(worker);
    });
}

#[test]
fn a_reader_gets_nothing_aborted_and_goes_on_at_the_log_start() {
    on_shipped(|cluster| {
        cluster.create_unassigned(&[]);
        cluster.sim.block_on(async |clients| {
            let client = clients.build(Client::builder());
            let producer = client.producer().transactional_id("x").build().unwrap();
            for (value, commits) in [("a", true), ("b", false), ("c", true)] {
                let transaction = producer.begin().await.unwrap();
                transaction.send(&Record::to("t").value(value)).await.unwrap().await.unwrap();
                if commits { transaction.commit().await } else { transaction.abort().await }.unwrap();
            }
            client.admin().delete_records(vec![(partition(), 2)]).await.remove(0).1.unwrap();

            for (reset, expected) in [(None, Some((4, vec![(partition(), 2)]))), (Some(OffsetReset::Latest), None)] {
                let builder = reset.into_iter().fold(client.consumer(), |builder, reset| builder.offset_reset(reset));
                let mut consumer = builder.build().unwrap();
                consumer.assign([partition()]);
                consumer.seek(&partition(), SeekTo::Offset(0)).unwrap();
                let records = consumer.poll(5 * SECOND).await.unwrap();
                assert_eq!(records.map(|it| (it.get(0).unwrap().offset, consumer.take_missed())), expected);
            }
        });
    });
}
