//! The events that a backup follows. The interval is too long to explain any.

use std::sync::Arc;

use milena_client::{CommittedOffset, TopicPartition};
use milena_objects::MemoryStore;
use milena_operations::recovery::Reports;
use milena_remote::backup::{Backup, Backups, GroupKind};
use milena_remote::ownership::{Claim, Ownership};

use super::*;

fn with_backups(test: impl Fn(&mut Zones<'_>) + Sync) {
    run(0, |sim| {
        let mut zones = Zones::start(sim, 3, "milena.remote.backup.interval.ms=60000\noffsets.topic.num.partitions=3");
        zones.disturb_store(zones.brokers, &Faults::default());
        zones.create(TOPIC, &[[1, 2, 3], [2, 3, 1], [3, 1, 2]], &[("remote.storage.enable", "true")]);
        zones.write(TOPIC, 3, "all").stop(zones.sim);
        zones.sim.run_for(3 * SECOND);
        test(&mut zones);
    });
}

fn bucket(sim: &Simulation) -> Arc<MemoryStore> {
    Arc::new(sim.store().client())
}

fn newest(sim: &mut Simulation) -> Backup {
    let backups = Backups::new(bucket(sim), "");
    sim.block_on(async move |_| {
        let (cluster, listed) = backups.list_all().await.unwrap().pop_first().unwrap();
        backups.read(cluster, &listed).await.unwrap().backup.unwrap()
    })
}

fn purge(zones: &mut Zones<'_>, partition: i32, offset: i64) {
    let offsets = vec![(TopicPartition::new(TOPIC, partition), offset)];
    zones.admin(async |admin| admin.delete_records(offsets).await).remove(0).1.unwrap();
}

#[test]
fn a_backup_follows_a_purge_on_any_broker_and_frequent_ones_cause_no_more() {
    with_backups(|zones| {
        let mut expected = [0; 3];
        for partition in 0..3 {
            purge(zones, partition, 1);
            zones.sim.run_for(2 * SECOND);
            expected[partition as usize] = 1;
            assert_eq!(newest(zones.sim).topics[TOPIC].log_start_offsets, expected);
        }

        let before = newest(zones.sim);
        for offset in 2..10 {
            purge(zones, 0, offset);
            zones.sim.run_for(2 * SECOND);
        }
        assert_eq!(newest(zones.sim), before);
    });
}

#[test]
fn a_stopped_cluster_has_backed_up_its_last_offsets() {
    for is_at_once in [false, true] {
        with_backups(|zones| {
            for group in ["a", "b", "c"] {
                let offset = CommittedOffset { offset: 5, leader_epoch: None, metadata: String::new() };
                let offsets = [(TopicPartition::new(TOPIC, 0), offset)];
                let mut outcomes = zones.admin(async move |admin| admin.alter_offsets(group, &offsets).await).unwrap();
                outcomes.remove(0).1.unwrap();
                // The creation of the offsets topic causes a backup.
                zones.sim.run_for(3 * SECOND);
            }

            for broker in zones.brokers {
                if is_at_once { zones.sim.request_stop(broker) } else { zones.sim.stop_node(broker) }
            }
            zones.sim.run_for(6 * SECOND);
            let backup = newest(zones.sim);
            assert_eq!(Vec::from_iter(backup.topics[TOPIC].group_offsets().map(|(.., it)| it[&0].0)), [5; 3]);
        });
    }
}

#[test]
fn the_shutdown_snapshots_have_the_offsets_that_were_set_during_the_last_backups() {
    for kind in [GroupKind::Consumer, GroupKind::Share] {
        with_backups(|zones| {
            let acknowledged = Rc::new(Cell::new(0));
            let last = Rc::clone(&acknowledged);
            zones.sim.spawn("group", async move |clients| {
                let admin = clients.build(Client::builder()).admin();
                for offset in 1.. {
                    let at = TopicPartition::new(TOPIC, 0);
                    let outcomes = match kind {
                        GroupKind::Consumer => admin.alter_offsets("g", &[(at, CommittedOffset::at(offset))]).await,
                        GroupKind::Share => admin.alter_share_offsets("g", &[(at, offset)]).await,
                    };
                    if outcomes.is_ok_and(|outcomes| outcomes[0].1.is_ok()) {
                        last.set(offset);
                    }
                    sleep(SECOND / 20).await;
                }
            });
            zones.sim.run_until("the group has an offset", |_| acknowledged.get() > 0);

            zones.disturb_store(zones.brokers, &Faults::delay(SECOND / 4));
            zones.brokers.iter().for_each(|broker| zones.sim.request_stop(broker));
            zones.sim.run_until("all are down", |sim| zones.brokers.iter().all(|broker| sim.is_down(broker)));

            let mut backup = newest(zones.sim);
            let offset = |backup: &Backup| backup.topics[TOPIC].groups[&kind]["g"][&0].0;
            assert!(offset(&backup) < acknowledged.get(), "the group has waited for the backups");

            let backups = Backups::new(bucket(zones.sim), "");
            let cluster = backup.incarnation;
            let (snapshots, _) =
                zones.sim.block_on(async move |_| backups.read_snapshots(cluster, false).await).unwrap();
            backup.add_snapshots(&snapshots);
            assert!(offset(&backup) >= acknowledged.get(), "{kind:?}");
        });
    }
}

#[test]
fn a_store_that_takes_the_last_records_of_a_stop_also_gets_its_snapshots() {
    with_backups(|zones| {
        // So slow that the last backup uses up its time.
        zones.disturb_store(zones.brokers, &Faults::delay(3 * SECOND));
        let _writer = zones.write(TOPIC, 3, "all");
        zones.brokers.iter().for_each(|broker| zones.sim.request_stop(broker));
        zones.sim.run_until("all are down", |sim| zones.brokers.iter().all(|broker| sim.is_down(broker)));

        let snapshots = zones.sim.store().keys().into_iter().filter(|key| key.contains("/shutdowns/"));
        assert_eq!(snapshots.count(), 3);
    });
}

#[test]
fn stale_offsets_are_reported_for_their_duration_and_not_for_their_number() {
    with_backups(|zones| {
        let problem = |zones: &mut Zones<'_>| {
            zones.admin(async |admin| Reports::read(&admin, &[2, 3]).await).remote.backup_problem()
        };
        let alone = NewTopic { assignments: vec![vec![1]], ..NewTopic::named("alone") };
        let configs = [("remote.storage.enable", "true"), ("min.insync.replicas", "1")];
        let alone = NewTopic { configs: configs.map(|(key, value)| (key.into(), value.into())).into(), ..alone };
        zones.admin(async |admin| admin.create_topics(vec![alone], false).await).unwrap().remove(0).1.unwrap();
        zones.sim.stop_node(node(1));

        for is_on in [false, true].repeat(3) {
            zones.admin(async move |admin| switch(&admin, TOPIC, is_on).await).unwrap();
            zones.sim.run_for(3 * SECOND);
        }
        assert!(newest(zones.sim).has_stale_offsets);
        assert_eq!(problem(zones), None);

        zones.sim.run_for(120 * SECOND);
        assert!(problem(zones).is_some_and(|problem| problem.contains("keep earlier offsets")));
    });
}

#[test]
fn a_backup_follows_the_end_of_a_restore() {
    with_backups(|zones| {
        let backup = newest(zones.sim);
        let topic_id = backup.topics[TOPIC].id;
        let owner = backup.incarnation;
        let claim = |sim: &mut Simulation, number, is_complete| {
            let ownership = Ownership::new(bucket(sim), "");
            let claim = Claim { number, owner, is_complete, ..Claim::default() };
            sim.block_on(async move |_| ownership.add(topic_id, &claim).await).unwrap();
        };

        claim(zones.sim, 1, false);
        zones.create("other", &[[1, 2, 3]], &[]);
        zones.sim.run_for(3 * SECOND);
        assert!(!newest(zones.sim).topics.contains_key(TOPIC));

        claim(zones.sim, 2, true);
        zones.sim.run_for(2 * SECOND);
        assert!(newest(zones.sim).topics.contains_key(TOPIC));
    });
}
