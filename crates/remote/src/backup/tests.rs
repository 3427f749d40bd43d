use milena_metadata::Image;
use milena_objects::{Faults, MemoryStore, Operation};
use milena_protocol::messages::{ConfigRecord, TopicRecord};

use super::retention::NEWEST;
use super::*;
use crate::ownership::{Claim, Ownership, OwnershipError};

const OLD: Uuid = Uuid::from_bytes([1; 16]);
const NEW: Uuid = Uuid::from_bytes([2; 16]);
const TOPIC: Uuid = Uuid::from_bytes([3; 16]);

async fn write(backups: &Backups, incarnation: Uuid, count: i64) {
    for time_ms in 1..=count {
        let backup = Backup { incarnation, time_ms, ..Backup::default() };
        backups.write(&backup, BrokerId(1), &backups.list(incarnation).await.unwrap()).await.unwrap();
    }
}

#[tokio::test]
async fn a_cluster_keeps_five_backups_of_one_moment_and_leaves_those_of_others_alone() {
    let backups = Backups::new(Arc::new(MemoryStore::default()), "p");
    write(&backups, OLD, 2).await;
    write(&backups, NEW, 12).await;
    backups.mark_restored(NEW, OLD, "acls").await.unwrap();
    let all = backups.list_all().await.unwrap();
    assert_eq!([all[&OLD].len(), all[&NEW].len()], [2, NEWEST]);
    assert_eq!(backups.read(NEW, &all[&NEW]).await.unwrap().backup.unwrap().time_ms, 12);
}

#[tokio::test]
async fn a_copy_of_the_schemas_stays_while_a_backup_names_it() {
    let backups = Backups::new(Arc::new(MemoryStore::default()), "");
    let mut written = Vec::new();
    for time_ms in 0..12 {
        let listed = backups.list(OLD).await.unwrap();
        let object = backups.write_schemas(OLD, &[("k".into(), None, time_ms, 0)], BrokerId(1), &listed).await.unwrap();
        let registry = Some(RegistryBackup { object, log_end: String::new(), time_ms });
        let backup = Backup { incarnation: OLD, time_ms, registry, ..Backup::default() };
        backups.write(&backup, BrokerId(1), &listed).await.unwrap();
        written.push(backup);
    }
    for backup in written.iter().rev().take(NEWEST) {
        assert_eq!(backups.read_schemas(backup).await.unwrap()[0].2, backup.time_ms);
    }
    assert!(backups.read_schemas(&written[0]).await.is_err());
}

#[tokio::test]
async fn a_writer_keeps_the_copy_of_the_schemas_that_another_has_just_written() {
    let backups = Backups::new(Arc::new(MemoryStore::default()), "");
    write(&backups, OLD, 3).await;
    let listed = backups.list(OLD).await.unwrap();
    let object = backups.write_schemas(OLD, &[], BrokerId(2), &listed).await.unwrap();
    backups.write_schemas(OLD, &[], BrokerId(1), &listed).await.unwrap();

    let registry = Some(RegistryBackup { object, log_end: String::new(), time_ms: 0 });
    backups.read_schemas(&Backup { incarnation: OLD, registry, ..Backup::default() }).await.unwrap();
}

#[tokio::test]
async fn a_damaged_backup_is_skipped_and_one_of_a_later_version_is_an_error() {
    let store = MemoryStore::default();
    let backups = Backups::new(Arc::new(store.clone()), "");
    write(&backups, OLD, 3).await;
    let listed = backups.list(OLD).await.unwrap();
    let key = backups.key(OLD, listed[2]);
    let text = String::from_utf8(store.object(&key).unwrap().into()).unwrap();
    store.insert(&key, text.replace("\"time_ms\":3", "\"time_ms\":7"));
    store.truncate(&backups.key(OLD, listed[1]), 40);
    let newest = backups.read(OLD, &listed).await.unwrap();
    assert_eq!(newest.backup.unwrap().time_ms, 1);
    assert_eq!(newest.damaged.len(), 2);

    store.insert(&key, document::encode(&serde_json::json!({ "time_ms": 9, "schemas": [] })).unwrap());
    assert_eq!(backups.read(OLD, &listed).await.unwrap().backup.unwrap().time_ms, 9);
    store.insert(&key, r#"{"version":2}"#);
    assert_eq!(backups.read(OLD, &listed).await.unwrap_err().kind(), io::ErrorKind::Unsupported);
}

#[tokio::test]
async fn at_most_one_cluster_owns_a_topic() {
    let store = MemoryStore::default();
    let ownership = Ownership::new(Arc::new(store.clone()), "");
    let check = async |topic_id| {
        let record = TopicRecord { name: crate::catalog::TOPIC.into(), topic_id }.into();
        ownership.check(&Image::default().apply([&record]).unwrap().0, TOPIC).await
    };
    check(OLD).await.unwrap();

    let claim = Claim { number: 1, owner: NEW, ..Claim::default() };
    ownership.add(TOPIC, &claim).await.unwrap();
    let rival = ownership.add(TOPIC, &Claim { owner: OLD, ..claim.clone() }).await;
    assert_eq!(rival.unwrap_err().kind(), io::ErrorKind::AlreadyExists);
    assert!(matches!(check(OLD).await, Err(OwnershipError::Lost { .. })));
    assert!(matches!(check(NEW).await, Err(OwnershipError::Restoring)));

    store.set_faults(Faults { lost_reply_percent: 100, only: Some(Operation::Create), ..Faults::default() });
    ownership.add(TOPIC, &Claim { number: 2, is_complete: true, ..claim }).await.unwrap();
    assert_eq!(ownership.claims(Vec::new(), false).await.unwrap()[&TOPIC].number, 2);
    check(NEW).await.unwrap();
    assert!(matches!(check(OLD).await, Err(OwnershipError::Lost { .. })));

    store.insert(&format!("+milena/owners/{TOPIC}/3.json"), "damaged");
    assert!(matches!(check(NEW).await, Err(OwnershipError::Store(_))));
}

#[tokio::test]
async fn lost_and_damaged_claims_are_written_again_and_no_number_is_used_twice() {
    for (numbers, is_lost) in [1..=1, 2..=2, 1..=2].into_iter().flat_map(|it| [(it.clone(), true), (it, false)]) {
        let store = MemoryStore::default();
        let restarted = || Ownership::new(Arc::new(store.clone()), "");
        let last = Claim { number: 2, owner: NEW, is_complete: true, ..Claim::default() };
        restarted().add(TOPIC, &Claim { number: 1, owner: OLD, ..Claim::default() }).await.unwrap();
        restarted().add(TOPIC, &last).await.unwrap();
        for key in numbers.map(|number| format!("+milena/owners/{TOPIC}/{number}.json")) {
            if is_lost { _ = store.remove(&key) } else { store.truncate(&key, 9) }
        }
        assert!(is_lost || restarted().claims(Vec::new(), false).await.unwrap()[&TOPIC].number == 2);
        assert_eq!(*restarted().claims(vec![(TOPIC, &last)], false).await.unwrap()[&TOPIC], last);
        assert!(restarted().repair(TOPIC, &last).await.unwrap());
        assert!(!restarted().repair(TOPIC, &Claim { owner: OLD, ..last.clone() }).await.unwrap());
        assert_eq!(*restarted().last_claim(TOPIC).await.unwrap().unwrap(), last);
    }
}

#[tokio::test]
async fn a_claim_that_the_store_fails_to_serve_hides_no_other() {
    let store = MemoryStore::default();
    let ownership = Ownership::new(Arc::new(store.clone()), "");
    for topic_id in [TOPIC, OLD] {
        ownership.add(topic_id, &Claim { number: 1, owner: NEW, ..Claim::default() }).await.unwrap();
    }
    store.set_faults(Faults { key_contains: TOPIC.to_string(), ..Faults::outage() });
    assert!(ownership.claims(Vec::new(), false).await.unwrap_err().to_string().contains(&TOPIC.to_string()));
    let claims = ownership.claims(Vec::new(), true).await.unwrap();
    assert_eq!([claims[&TOPIC].owner, claims[&OLD].owner], [Uuid::ZERO, NEW]);
}

#[test]
fn a_backup_has_no_key_of_a_mirror() {
    let keys =
        [(2, "t", "milena.mirror"), (2, "t", "retention.ms"), (4, "", "milena.mirror.m.client.ssl.key.password")];
    let configs = keys.map(|(resource_type, resource, name)| {
        ConfigRecord { resource_type, resource_name: resource.into(), name: name.into(), value: Some("1".into()) }
            .into()
    });
    let topic = TopicRecord { name: "t".into(), topic_id: TOPIC }.into();
    let (image, _) = Image::default().apply([&topic].into_iter().chain(&configs)).unwrap();
    let config = milena_config::BrokerConfig::load(&milena_config::Settings::new()).unwrap();
    let backup = Backup::new(&image, &config, Backup::default());
    assert_eq!(Vec::from_iter(backup.topics["t"].configs.keys()), ["retention.ms"]);

    // It has only the name, so that a restore can list it.
    assert_eq!(backup.left_behind.as_ref().unwrap().mirrors, ["m".to_owned()].into());
    let text = serde_json::to_string(&backup).unwrap();
    assert!(!text.replace("\"mirrors\":", "").contains("mirror") && !text.contains("password"), "{text}");
}
