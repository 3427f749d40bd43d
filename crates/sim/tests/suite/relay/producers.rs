//! What clients wait for on a relayed topic.

use milena_client::{OffsetReset, TopicPartition};
use milena_config::effect::RACK_AWARE_SELECTOR;

use super::*;
use crate::topology::zone;

#[test]
fn acks_1_loses_nothing_at_a_planned_change_of_the_leader() {
    with_topic("leader.imbalance.check.interval.seconds=3", |zones| {
        let writer = zones.write(TOPIC, 1, "1");
        zones.expect_routes(1, &[Route::Store]);
        for _ in 0..2 {
            zones.sim.stop_node(node(1));
            zones.sim.start_node(node(1));
            zones
                .sim
                .run_until("the preferred leader is back", |_| zones.watcher.partition(node(3), TOPIC).leader == 1);
            zones.sim.run_for(4 * SECOND);
        }
        zones.check_log(&writer);
    });
}

/// The producer offers 2 MB/s, and waits for its acknowledgements once it has this many bytes in flight.
#[test]
fn a_producer_that_cannot_fill_an_object_keeps_its_rate_and_one_that_can_uses_the_store() {
    for (in_flight, route) in [(80_000, Route::Small), (1_200_000, Route::Store)] {
        with_topic("milena.relay.min.bytes=262144", |zones| {
            let elapsed = zones.sim.block_on(async move |clients| {
                let producer = clients.build(Client::builder()).producer().build().unwrap();
                let start = Instant::now();
                let mut deliveries = std::collections::VecDeque::new();
                for _ in 0..600 {
                    if deliveries.len() == in_flight / 20_000 {
                        let oldest: milena_client::Delivery = deliveries.pop_front().unwrap();
                        oldest.await.unwrap();
                    }
                    deliveries.push_back(producer.send(&Record::to(TOPIC).value(&[0; 20_000])).await.unwrap());
                    sleep(Duration::from_millis(10)).await;
                }
                start.elapsed()
            });

            let traffic = zones.reports().traffic(TOPIC).unwrap();
            let is_main_route = traffic.of(route) * 10 > traffic.bytes.iter().sum::<u64>() * 8;
            assert!(elapsed < 9 * SECOND && is_main_route, "{in_flight}: {elapsed:?}, {traffic:?}");
        });
    }
}

#[test]
fn acks_1_waits_for_no_commit_under_min_isr() {
    with_topic("min.insync.replicas=3", |zones| {
        let writer = zones.write(TOPIC, 1, "1");
        zones.sim.stop_node(node(2));
        let start = Instant::now() + SECOND;
        zones.sim.run_for(3 * SECOND);
        writer.stop(zones.sim);
        assert!(writer.latencies(start).1 < SECOND / 20);
    });
}

/// The first batch of each partition waits for its verification.
#[test]
fn a_transaction_waits_for_one_object_and_its_markers_for_none() {
    with_topic("transaction.state.log.num.partitions=1", |zones| {
        zones.create("wide", &[[1, 2, 3]; 4], &[]);
        let durations = zones.sim.block_on(async |clients| {
            let producer = clients.build(Client::builder()).producer().transactional_id("a").build().unwrap();
            let mut durations = Vec::new();
            for _ in 0..5 {
                let start = Instant::now();
                let transaction = producer.begin().await.unwrap();
                for partition in 0..4 {
                    transaction.send(&Record::to("wide").partition(partition).value(&[0; 20_000])).await.unwrap();
                    sleep(Duration::from_millis(40)).await;
                }
                transaction.commit().await.unwrap();
                durations.push(start.elapsed());
            }
            durations
        });
        assert!(durations[1..].iter().all(|duration| *duration < SECOND / 2), "{durations:?}");
        let traffic = zones.reports().traffic("wide").unwrap();
        assert!(traffic.of(Route::Small) > 0 && traffic.direct() * 100 < traffic.of(Route::Store), "{traffic:?}");
    });
}

#[test]
fn a_followers_consumer_gets_a_record_with_its_commit() {
    with_topic(&format!("replica.selector.class={RACK_AWARE_SELECTOR}"), |zones| {
        // The other follower's download ends last.
        zones.disturb_store(&[node(3)], &Faults::delay(2 * STORE_DELAY));
        zones.sim.block_on(async |clients| {
            let client = clients.build(Client::builder());
            let producer = client.producer().build().unwrap();
            let consumer = client.consumer().offset_reset(OffsetReset::Earliest).set("client.rack", &zone(node(2)));
            let mut consumer = consumer.unwrap().build().unwrap();
            consumer.assign([TopicPartition::new(TOPIC, 0)]);
            for wait in [SECOND, SECOND / 20, SECOND / 20] {
                producer.send(&Record::to(TOPIC).value("value")).await.unwrap().await.unwrap();
                assert!(consumer.poll(wait).await.unwrap().is_some());
            }
        });
    });
}

#[test]
fn a_switch_commits_nothing_before_a_followers_fsync() {
    with_topic("log.flush.interval.messages=1\nmin.insync.replicas=3", |zones| {
        let writer = zones.write(TOPIC, 1, "all");
        zones.sim.hang_fsyncs(node(2), Some("t-0"));
        zones.sim.run_for(SECOND);
        let acknowledged = writer.acknowledged.borrow().len();
        zones.admin(async |admin| switch(&admin, TOPIC, false).await).unwrap();
        zones.sim.run_for(SECOND);
        assert_eq!(writer.acknowledged.borrow().len(), acknowledged);
        zones.sim.hang_fsyncs(node(2), None);
        zones.check_log(&writer);
    });
}
