//! The schema registry beside failed nodes and other users of `_schemas`. `cluster` runs its load under random faults.

pub(crate) mod load;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use milena_client::admin::{ConfigChange, ConfigResource, NewPartitions, NewTopic};
use milena_client::{Error, OffsetReset, Record, TopicPartition};
use milena_protocol::ErrorCode;
use milena_registry::TOPIC;
use milena_sim::{Crash, LinkFault, Registry, Simulation, run};
use serde_json::{Value, json};

use crate::cluster::PROPERTIES;
use crate::load::SETTINGS;
use crate::topology::{NODES, Node, Quorum, Topology, active_controller, node};
use crate::watcher::Watcher;
use crate::workload::{CLOSE_TIMEOUT, POLL_TIMEOUT, client};

const FIRST: Node = NODES[0];
const FAST_COMPACTION: [(&str, &str); 3] =
    [("segment.ms", "300"), ("min.cleanable.dirty.ratio", "0.01"), ("delete.retention.ms", "500")];

fn start(sim: &mut Simulation, count: usize) -> &'static [Node] {
    let topology = Topology::new(count, count, count, Quorum::Static);
    let settings = SETTINGS.map(|(key, value)| format!("{key}={value}\n")).concat();
    let factor = count.min(3);
    let factors = format!("default.replication.factor={factor}\noffsets.topic.replication.factor={factor}\n");
    topology.start(sim, &format!("{PROPERTIES}{settings}{factors}log.dirs=/data"));
    Watcher::start(sim, topology.brokers).await_full_isr(sim);
    topology.brokers
}

fn schema(name: &str) -> String {
    json!({ "type": "record", "name": "R", "doc": name, "fields": [] }).to_string()
}

fn body(name: &str) -> String {
    json!({ "schema": schema(name) }).to_string()
}

async fn try_call(registry: &Registry, request: &str, body: &str) -> Option<Value> {
    let (method, target) = request.split_once(' ').unwrap();
    Some(serde_json::from_str(&registry.call(method, target, body).await?.body).unwrap())
}

pub(crate) fn call(sim: &mut Simulation, node: Node, request: &str, body: &str) -> Value {
    let registry = sim.registry(node);
    let [request, body] = [request, body].map(str::to_owned);
    sim.block_on(async move |_| try_call(&registry, &request, &body).await.unwrap())
}

/// Returns the id, or the error code.
pub(crate) fn try_register(sim: &mut Simulation, node: Node, name: &str) -> Result<i64, i64> {
    let response = call(sim, node, &format!("POST /subjects/{name}/versions"), &body(name));
    response["id"].as_i64().ok_or_else(|| response["error_code"].as_i64().unwrap())
}

/// Returns the id.
pub(crate) fn register(sim: &mut Simulation, node: Node, name: &str) -> i64 {
    try_register(sim, node, name).unwrap_or_else(|code| panic!("the registration of {name} has failed with {code}"))
}

fn subjects(sim: &mut Simulation, node: Node) -> Value {
    call(sim, node, "GET /subjects?deleted=true", "")
}

fn set_configs(sim: &mut Simulation, configs: &[(&str, &str)]) -> Result<(), Error> {
    let changes = configs.iter().map(|(key, value)| ConfigChange::Set(key.to_string(), value.to_string())).collect();
    let changes = vec![(ConfigResource::topic(TOPIC), changes)];
    sim.block_on(async |clients| {
        client(&clients).admin().alter_configs(changes, false).await?.into_iter().try_for_each(|it| it.1)
    })
}

fn create_topic(sim: &mut Simulation, name: &str, partitions: i32) {
    let topics = vec![NewTopic { partitions: Some(partitions), ..NewTopic::named(name) }];
    let outcomes = sim.block_on(async |clients| client(&clients).admin().create_topics(topics, false).await.unwrap());
    outcomes.into_iter().for_each(|(_, outcome)| assert!(outcome.is_ok()));
}

fn leader(sim: &mut Simulation, brokers: &'static [Node]) -> Node {
    node(Watcher::start(sim, brokers).await_full_isr(sim)[&(TOPIC.to_owned(), 0)].leader)
}

fn isolate(sim: &mut Simulation, node: Node, brokers: &[Node], fault: LinkFault) {
    for other in brokers.iter().filter(|other| **other != node) {
        sim.disturb_link(node, other, fault);
        sim.disturb_link(other, node, fault);
    }
}

/// Restarts a node, which serves no registry until its next request.
fn restart(sim: &mut Simulation, node: Node) {
    sim.crash_node_now(node, Crash::PowerLoss);
    sim.start_node(node);
    sim.await_running(node);
}

/// The keys in the topic, one on each line.
fn keys(sim: &mut Simulation) -> String {
    sim.block_on(async |clients| {
        let partition = TopicPartition::new(TOPIC, 0);
        let mut consumer = client(&clients).consumer().offset_reset(OffsetReset::Earliest).build().unwrap();
        consumer.assign([partition.clone()]);
        let mut keys = Vec::new();
        while consumer.lag(&partition) != Some(0) {
            if let Some(records) = consumer.poll(POLL_TIMEOUT).await.unwrap() {
                keys.extend(records.iter().map(|it| String::from_utf8_lossy(it.key.unwrap()).into_owned()));
            }
        }
        keys.join("\n")
    })
}

/// Writes a version as Confluent's registry does, between records that mean nothing.
fn write_as_confluent(sim: &mut Simulation, name: &str, id: i32) {
    let key = json!({ "keytype": "SCHEMA", "subject": name, "version": 1, "magic": 1 }).to_string();
    let value =
        json!({ "subject": name, "version": 1, "id": id, "schema": schema(name), "deleted": false }).to_string();
    sim.block_on(async move |clients| {
        let producer = client(&clients).producer().build().unwrap();
        let keyed = |key| Record::to(TOPIC).partition(0).key::<str>(key);
        for record in [keyed("garbage").value("x"), keyed(&key).value(&value), keyed(r#"{"keytype":"NOOP","magic":0}"#)]
        {
            producer.send(&record).await.unwrap().await.unwrap();
        }
    });
}

#[test]
fn the_first_write_creates_the_topic_and_survives_a_power_loss_of_all_nodes() {
    for count in 1..=3 {
        run(0, |sim| {
            let brokers = start(sim, count);
            brokers.iter().for_each(|node| assert_eq!(subjects(sim, node), json!([])));
            assert_eq!(call(sim, FIRST, "POST /subjects/a/versions", r#"{"schema":"x"}"#)["error_code"], 42201);
            assert!(sim.block_on(async |clients| client(&clients).admin().list_topics().await.unwrap().is_empty()));
            assert_eq!(register(sim, FIRST, "a"), 1);
            brokers.iter().for_each(|node| assert_eq!(subjects(sim, node), json!(["a"])));
            brokers.iter().for_each(|node| sim.crash_node_now(node, Crash::PowerLoss));
            brokers.iter().for_each(|node| sim.start_node(node));
            sim.await_running(FIRST);
            assert_eq!(register(sim, FIRST, "b"), 2, "a write waits for the replay");
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_deposed_leader_serves_only_known_ids_and_its_write_is_decided_again() {
    for is_created in [true, false] {
        run(0, |sim| {
            let brokers = start(sim, 3);
            let mut deposed = active_controller(sim);
            if is_created {
                register(sim, FIRST, "a");
                deposed = leader(sim, brokers);
            }
            subjects(sim, deposed);
            isolate(sim, deposed, brokers, LinkFault::Hold);
            let registry = sim.registry(deposed);
            let late =
                sim.spawn("late", async move |_| try_call(&registry, "POST /subjects/c/versions", &body("c")).await);
            let id = register(sim, brokers[usize::from(deposed == FIRST)], "b");
            assert_eq!(call(sim, deposed, &format!("GET /schemas/ids/{id}"), "")["error_code"], 50004);
            if is_created {
                assert_eq!(call(sim, deposed, "GET /schemas/ids/1", "")["schema"], schema("a"));
            }
            sim.repair_links();
            assert_eq!(sim.join(late).unwrap()["id"], id + 1);
        });
    }
}

#[test]
fn a_distant_node_gets_its_turn_beside_a_leader_that_writes_constantly() {
    run(0, |sim| {
        let brokers = start(sim, 4);
        register(sim, FIRST, "a");
        let state = Watcher::start(sim, brokers).await_full_isr(sim).remove(&(TOPIC.to_owned(), 0)).unwrap();
        let distant = node((1..).find(|id| !state.replicas.contains(id)).unwrap());
        isolate(sim, distant, brokers, LinkFault::Delay(60));
        let registry = sim.registry(node(state.leader));
        let written = Rc::new(Cell::new(0));
        let counter = Rc::clone(&written);
        sim.spawn("busy", async move |_| {
            while try_call(&registry, "POST /subjects/a/versions", &body(&counter.get().to_string())).await.is_some() {
                counter.update(|count| count + 1);
            }
        });
        let id = register(sim, distant, "b");
        assert!((3..written.get() + 4).contains(&id), "{id}");
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_hard_deletion_lasts_and_its_id_is_not_reused_after_compaction() {
    run(0, |sim| {
        let brokers = start(sim, 4);
        register(sim, FIRST, "kept");
        assert_eq!(register(sim, FIRST, "gone"), 2);
        set_configs(sim, &FAST_COMPACTION).unwrap();
        // An absent replica would keep the tombstone in the log.
        let state = Watcher::start(sim, brokers).await_full_isr(sim).remove(&(TOPIC.to_owned(), 0)).unwrap();
        let paused = node((1..).find(|id| !state.replicas.contains(id)).unwrap());
        let leader = node(state.leader);
        assert_eq!(subjects(sim, paused), json!(["gone", "kept"]));
        sim.set_suspended(paused, true);
        call(sim, leader, "DELETE /subjects/gone", "");
        call(sim, leader, "DELETE /subjects/gone?permanent=true", "");
        for level in ["FULL", "NONE"].repeat(4) {
            sim.run_for(Duration::from_secs(1));
            call(sim, leader, "PUT /config", &json!({ "compatibility": level }).to_string());
        }
        sim.set_suspended(paused, false);
        assert!(!keys(sim).contains(r#""SCHEMA","subject":"gone""#));
        assert_eq!(subjects(sim, paused), json!(["kept"]));
        restart(sim, paused);
        assert_eq!(register(sim, paused, "new"), 3);
    });
}

#[test]
fn confluents_topic_is_read_while_its_group_has_members_and_then_taken_over() {
    run(0, |sim| {
        let brokers = start(sim, 3);
        create_topic(sim, TOPIC, 1);
        write_as_confluent(sim, "a", 7);
        let registries: Vec<_> = brokers.iter().map(|node| sim.registry(node)).collect();
        sim.block_on(async move |clients| {
            let settings = [("group.id", "schema-registry"), ("group.protocol", "classic")];
            let builder = client(&clients).consumer().properties(settings).unwrap();
            let mut member = builder.offset_reset(OffsetReset::Earliest).build().unwrap();
            member.subscribe([TOPIC]).unwrap();
            member.recv().await.unwrap();
            for registry in &registries {
                let register = async |name| try_call(registry, "POST /subjects/a/versions", &body(name)).await.unwrap();
                assert_eq!(register("a").await["id"], 7);
                assert_eq!(register("b").await["error_code"], 42205);
            }
            member.close(CLOSE_TIMEOUT).await.unwrap();
        });
        assert_eq!(keys(sim).lines().count(), 3);
        assert_eq!(register(sim, FIRST, "b"), 8);
        write_as_confluent(sim, "c", 9);
        assert_eq!(register(sim, brokers[1], "d"), 10);
        assert_eq!(delete_records(sim).unwrap_err().code(), Some(ErrorCode::POLICY_VIOLATION), "it is compacted now");
    });
}

fn delete_records(sim: &mut Simulation) -> Result<(), Error> {
    let all = vec![(TopicPartition::new(TOPIC, 0), -1)];
    let outcomes = sim.block_on(async |clients| client(&clients).admin().delete_records(all).await);
    outcomes.into_iter().try_for_each(|(_, outcome)| outcome.map(drop))
}

fn delete_topics(sim: &mut Simulation, names: &[&str]) -> Vec<(String, Option<ErrorCode>)> {
    let names: Vec<_> = names.iter().map(ToString::to_string).collect();
    let outcomes = sim.block_on(async move |clients| client(&clients).admin().delete_topics(&names).await.unwrap());
    outcomes.into_iter().filter_map(|(name, outcome)| Some((name, outcome.err()?.code()))).collect()
}

#[test]
fn only_a_broker_with_the_registry_protects_the_topic() {
    const REJECTED: Option<ErrorCode> = Some(ErrorCode::POLICY_VIOLATION);
    run(0, |sim| {
        start(sim, 1);
        register(sim, FIRST, "a");
        create_topic(sim, "other", 1);
        assert_eq!(delete_topics(sim, &[TOPIC, "other"]), [(TOPIC.to_owned(), REJECTED)]);
        for (policy, code) in [("delete", REJECTED), ("compact,delete", REJECTED), ("compact", None)] {
            assert_eq!(set_configs(sim, &[("cleanup.policy", policy)]).err().and_then(|it| it.code()), code);
        }
        let two = vec![(TOPIC.to_owned(), NewPartitions { count: 2, assignments: None })];
        let grown = sim.block_on(async |clients| client(&clients).admin().create_partitions(two, false).await.unwrap());
        assert_eq!(grown.into_iter().next().unwrap().1.unwrap_err().code(), REJECTED);

        restart(sim, FIRST);
        assert_eq!(delete_topics(sim, &[TOPIC]), []);
    });
}

#[test]
fn a_topic_with_several_partitions_is_not_written_and_can_be_replaced() {
    run(0, |sim| {
        start(sim, 1);
        create_topic(sim, TOPIC, 2);
        write_as_confluent(sim, "old", 7);
        assert_eq!(try_register(sim, FIRST, "a"), Err(50001));
        assert_eq!(subjects(sim, FIRST), json!(["old"]));
        assert_eq!(delete_topics(sim, &[TOPIC]), []);
        assert_eq!(register(sim, FIRST, "a"), 1);
        assert_eq!(subjects(sim, FIRST), json!(["a"]));
    });
}

#[test]
fn the_topic_of_another_application_is_not_compacted_written_or_protected() {
    run(0, |sim| {
        start(sim, 1);
        create_topic(sim, TOPIC, 1);
        sim.block_on(async |clients| {
            let producer = client(&clients).producer().build().unwrap();
            producer.send(&Record::to(TOPIC).key("own").value("x")).await.unwrap().await.unwrap();
        });
        assert_eq!(subjects(sim, FIRST), json!([]));
        assert_eq!(try_register(sim, FIRST, "a"), Err(50001));
        assert_eq!(keys(sim), "own");
        delete_records(sim).unwrap();
        assert_eq!(delete_topics(sim, &[TOPIC]), []);
        assert_eq!(register(sim, FIRST, "a"), 1);
    });
}

#[test]
fn writes_go_on_after_the_batch_with_the_last_sequence_is_removed() {
    run(0, |sim| {
        start(sim, 1);
        register(sim, FIRST, "a");
        restart(sim, FIRST);
        set_configs(sim, &[("cleanup.policy", "delete")]).unwrap();
        delete_records(sim).unwrap();
        register(sim, FIRST, "b");
        assert_eq!(subjects(sim, FIRST), json!(["b"]));
    });
}
