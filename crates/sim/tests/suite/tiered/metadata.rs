//! Accidents of `__remote_log_metadata` and its snapshot neither hide remote records nor stop the copies.

use std::path::Path;
use std::time::Duration;

use milena_client::admin::{ConfigChange, ConfigResource, NewPartitions, NewTopic, OffsetSpec};
use milena_client::{Record, TopicPartition};
use milena_io::Disk;
use milena_objects::Faults;
use milena_records::Batch;
use milena_sim::{Simulation, run};

use super::unclean::{TOPIC, Writes};
use super::{await_remote, enable};
use crate::cluster::replicas::read;
use crate::topology::{Node, Quorum, Topology};
use crate::workload::client;

const METADATA: &str = "__remote_log_metadata";
const METADATA_DIR: &str = "/data/__remote_log_metadata-0";
const SNAPSHOT: &str = "/data/remote-log-metadata-checkpoint";
const NODE: Node = "node-1";
/// Longer than the sweep's age, and enough to copy every segment.
const SETTLE: Duration = Duration::from_secs(20);

fn start(sim: &mut Simulation, replication_factor: u32) {
    let own = format!(
        "log.dirs=/data
        log.initial.task.delay.ms=100
        log.retention.check.interval.ms=500
        default.replication.factor=1
        min.insync.replicas=1
        rlmm.config.remote.log.metadata.topic.replication.factor={replication_factor}"
    );
    Topology::new(1, 1, 1, Quorum::Static).start(sim, &[super::PROPERTIES, &own].concat());
    sim.block_on(async |clients| client(&clients).admin().create_topics(vec![NewTopic::named(TOPIC)], false).await)
        .unwrap();
    enable(sim, &[TOPIC]);
}

fn survives(accident: fn(&mut Simulation)) {
    run(0, |sim| {
        start(sim, 1);
        let mut writes = Writes::default();
        writes.write_remote(sim);
        sim.run_for(SETTLE);
        let log = writes.read(sim);
        accident(sim);
        sim.run_for(SETTLE);
        assert_eq!(writes.read(sim), log);
        assert!(writes.write_remote(sim).starts_with(&log));
    });
}

fn restart(sim: &mut Simulation, meanwhile: fn(&mut Simulation)) {
    sim.stop_node(NODE);
    meanwhile(sim);
    sim.start_node(NODE);
    sim.await_running(NODE);
}

fn remove_snapshot(sim: &mut Simulation) {
    sim.disk(NODE).remove_file(Path::new(SNAPSHOT)).unwrap();
}

fn remove_log(sim: &mut Simulation) {
    sim.disk(NODE).remove_dir_all(Path::new(METADATA_DIR)).unwrap();
}

/// Empties the metadata topic, and returns its end offset.
fn delete_records(sim: &mut Simulation) -> i64 {
    let all = vec![(TopicPartition::new(METADATA, 0), -1)];
    sim.block_on(async |clients| client(&clients).admin().delete_records(all).await).remove(0).1.unwrap()
}

#[test]
fn an_undecodable_record_is_skipped() {
    survives(|sim| {
        sim.block_on(async |clients| {
            let producer = client(&clients).producer().build().unwrap();
            producer.send(&Record::to(METADATA).value("hello")).await.unwrap().await.unwrap();
        });
    });
}

#[test]
fn a_restart_needs_no_record_that_the_snapshot_has() {
    survives(|sim| {
        let end = delete_records(sim);
        restart(sim, |_| {});
        sim.run_for(SETTLE);
        let latest = vec![(TopicPartition::new(METADATA, 0), OffsetSpec::Latest)];
        let listed = sim.block_on(async |clients| client(&clients).admin().list_offsets(latest).await).remove(0);
        assert_eq!(listed.1.unwrap().offset, Some(end), "segments were registered again");
    });
}

#[test]
fn a_damaged_snapshot_is_ignored() {
    survives(|sim| restart(sim, |sim| sim.flip_bit(NODE, Path::new(SNAPSHOT), 100, 0)));
}

#[test]
fn a_snapshot_past_the_end_of_the_topic_is_discarded() {
    survives(|sim| restart(sim, remove_log));
}

#[test]
fn a_loss_without_a_trace_is_repaired_from_the_store() {
    survives(|sim| {
        restart(sim, |sim| {
            remove_log(sim);
            remove_snapshot(sim);
        });
    });
}

#[test]
fn deleted_records_are_written_again() {
    survives(|sim| {
        delete_records(sim);
        restart(sim, remove_snapshot);
    });
}

#[test]
fn a_deleted_topic_is_created_and_filled_again() {
    survives(|sim| {
        let deleted = sim.block_on(async |clients| client(&clients).admin().delete_topics(&[METADATA.into()]).await);
        deleted.unwrap().remove(0).1.unwrap();
    });
}

#[test]
fn the_topic_may_have_more_partitions_than_configured() {
    survives(|sim| {
        let more = vec![(METADATA.to_owned(), NewPartitions { count: 7, assignments: None })];
        let added = sim.block_on(async |clients| client(&clients).admin().create_partitions(more, false).await);
        added.unwrap().remove(0).1.unwrap();
        restart(sim, |_| {});
    });
}

#[test]
fn a_broker_serves_while_there_are_too_few_for_the_topic() {
    run(0, |sim| {
        start(sim, 2);
        let mut writes = Writes::default();
        writes.write(sim);
        sim.block_on(async |clients| {
            let producer = client(&clients).producer().build().unwrap();
            let write = async { producer.send(&Record::to(METADATA).value("hello")).await.ok()?.await.ok() };
            assert!(!matches!(tokio::time::timeout(SETTLE, write).await, Ok(Some(_))), "a client created the topic");
        });
        assert_eq!(writes.read(sim), [0, 1, 2, 3]);
    });
}

#[test]
fn a_stop_waits_for_a_hung_store_only_for_its_backup_and_for_no_long_poll() {
    const BACKUP_LIMIT: Duration = Duration::from_secs(5);
    run(0, |sim| {
        start(sim, 1);
        sim.set_store_faults(NODE, Faults::hang());
        Writes::default().write(sim);
        sim.run_for(Duration::from_secs(2));
        let before = sim.elapsed();
        restart(sim, |sim| sim.set_store_faults(NODE, Faults::default()));
        assert!(sim.elapsed() - before < BACKUP_LIMIT + Duration::from_secs(2), "{:?}", sim.elapsed() - before);
        await_remote(sim, TOPIC, 0);
    });
}

#[test]
fn a_write_fences_the_unacknowledged_ones_before_it() {
    run(0, |sim| {
        start(sim, 1);
        let mut writes = Writes::default();
        writes.write_remote(sim);
        for limit in ["1", "100000"] {
            let change = ConfigChange::Set("max.message.bytes".into(), limit.into());
            let changes = vec![(ConfigResource::topic(METADATA), vec![change])];
            let altered = sim.block_on(async |clients| client(&clients).admin().alter_configs(changes, false).await);
            altered.unwrap().remove(0).1.unwrap();
            writes.write(sim);
            sim.run_for(Duration::from_secs(2));
        }
        writes.write_remote(sim);
        let batches = read(sim.disk(NODE), &(METADATA.into(), 0)).batches;
        let batches = batches.values().map(|bytes| Batch::parse(bytes).unwrap());
        let mut producers: Vec<_> = batches.map(|batch| (batch.producer_id(), batch.producer_epoch())).collect();
        producers.dedup();
        assert!(matches!(producers[..], [(first, 0), (second, 1..)] if first == second), "{producers:?}");
    });
}
