//! A broker that is cut off from its own cluster, and still reaches the other one. It does not learn that it was replaced.

use milena_client::admin::NewTopic;
use milena_client::{Client, CommittedOffset, Record, TopicPartition};
use milena_sim::{LinkFault, Simulation};

use super::faults::separate;
use super::link::Link;
use super::operator::Command;
use super::site::Site;
use super::{A_WHILE, TOPIC, with_sites};
use crate::topology::Node;

/// Adds a record to each of three partitions, and commits `offset` in the first. The client avoids one broker.
fn advance(sim: &mut Simulation, site: &Site, avoided: Option<Node>, offset: i64) {
    let name = format!("writer-{offset}.{}", site.domain);
    let host = sim.spawn(&name, async move |clients| {
        let client = clients.build(Client::builder());
        let producer = client.producer().build().unwrap();
        for partition in 0..3 {
            producer.send(&Record::to(TOPIC).partition(partition).key("k")).await.unwrap().await.unwrap();
        }
        let offsets = [(TopicPartition::new(TOPIC, 0), CommittedOffset::at(offset))];
        client.admin().alter_offsets("group", &offsets).await.unwrap().remove(0).1.unwrap();
    });
    avoided.into_iter().for_each(|node| sim.disturb_link(&name, node, LinkFault::Reject));
    sim.join(host);
}

fn follow(sim: &mut Simulation, link: Link<'_>) {
    let topics = vec![NewTopic { partitions: Some(3), ..NewTopic::named(TOPIC) }];
    link.source.admin(sim, async |admin| admin.create_topics(topics, false).await).unwrap();
    advance(sim, link.source, None, 1);
    link.run(sim, Command::Create(&[]));
    link.await_copy(sim, TOPIC);
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_planned_promotion_gets_the_records_and_offsets_that_a_deposed_broker_of_the_source_lacks() {
    for id in 1..=3 {
        with_sites([3, 1], |sim, [source, target]| {
            let link = Link { source, target };
            follow(sim, link);
            separate(sim, source.node(id), source.nodes, LinkFault::Cut);
            sim.run_for(A_WHILE);
            advance(sim, source, Some(source.node(id)), 2);
            sim.run_for(A_WHILE * 2);
            link.run(sim, Command::Promote);
            assert_eq!(target.ends(sim, TOPIC), [2; 3]);
            assert_eq!(target.committed(sim, "group"), [2]);
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_broker_of_the_target_that_has_missed_the_promotion_copies_nothing_more() {
    with_sites([1, 3], |sim, [source, target]| {
        let link = Link { source, target };
        follow(sim, link);
        let deposed = target.nodes[0];
        sim.set_suspended(deposed, true);
        sim.run_for(A_WHILE);
        link.run(sim, Command::Promote);
        advance(sim, source, None, 0);
        source.set_config(sim, TOPIC, "retention.bytes", "99999");
        source.create_topic(sim, "late", &[]);
        source.delete_records(sim, TOPIC, 1).unwrap();
        // It reaches the other brokers, but gets no metadata.
        for node in &target.nodes[1..] {
            sim.disturb_port(deposed, node, milena_sim::CONTROLLER_PORT, LinkFault::Reject);
        }
        sim.set_suspended(deposed, false);
        sim.run_for(A_WHILE);
        sim.repair_links();
        target.check_replicas(sim);
        assert_eq!([target.starts(sim, TOPIC), target.ends(sim, TOPIC)], [[0; 3], [1; 3]]);
        assert_eq!(target.committed(sim, "group"), [1]);
        assert_eq!(target.config(sim, TOPIC, "retention.bytes"), "-1");
        assert!(target.ends(sim, "late").is_empty());
    });
}
