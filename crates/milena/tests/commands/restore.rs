//! Backups and `milena cluster restore`, with a directory as the store. All servers have the same cluster id.

mod applications;
mod drills;
mod faults;
mod lost_disk;
mod mirrored;
mod rejoined;
mod relayed;
mod rights;
mod schema_ids;
mod state;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use milena_client::{Client, Record};
use milena_testkit::cluster::Cluster;
use tempfile::TempDir;

use super::authorization::with_authorizer;
use super::nodes::{assert_output, await_output, outcome, run_json};
use super::*;

/// A segment has room for one record of [`write`], and a marker.
const TIERED: &str = "-c remote.storage.enable=true -c internal.segment.bytes=1024 -c local.retention.bytes=1";
const QUICK: [(&str, &str); 6] = [
    ("milena.remote.backup.interval.ms", "200"),
    ("remote.log.manager.task.interval.ms", "100"),
    ("log.retention.check.interval.ms", "100"),
    ("log.initial.task.delay.ms", "0"),
    ("offsets.topic.num.partitions", "3"),
    ("rlmm.config.remote.log.metadata.topic.num.partitions", "1"),
];

struct Store(TempDir);

impl Store {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn url(&self) -> String {
        format!("file://{}", self.0.path().display())
    }

    fn options(&self) -> Options {
        quick().set("milena.remote.storage.url", &self.url())
    }

    fn restore(&self, flags: &str) -> String {
        format!("cluster restore --remote-storage {} --timeout 60 {flags}", self.url())
    }

    /// The files whose paths contain `part`.
    fn files(&self, part: &str) -> BTreeSet<PathBuf> {
        fn walk(path: &Path) -> Vec<PathBuf> {
            let Ok(entries) = fs::read_dir(path) else { return vec![path.to_owned()] };
            entries.flatten().flat_map(|entry| walk(&entry.path())).collect()
        }
        walk(self.0.path()).into_iter().filter(|path| path.to_string_lossy().contains(part)).collect()
    }

    /// Waits for a backup that begins after this call.
    fn await_backup(&self, has_stale_offsets: bool) -> Value {
        let now_ms = jiff::Timestamp::now().as_millisecond();
        let find = || {
            let files = self.files("+milena/backups/").into_iter().filter(|it| it.extension() == Some("json".as_ref()));
            let documents = files.filter_map(|path| serde_json::from_slice::<Value>(&fs::read(path).ok()?).ok());
            let mut backups = documents.map(|mut document| document["content"].take());
            backups.find(|it| it["time_ms"].as_i64() > Some(now_ms) && it["has_stale_offsets"] == has_stale_offsets)
        };
        wait_for("a backup", || find().context("there is none")).unwrap()
    }
}

/// Restarts a server, and returns the number of the backup of its stop. Its options must be those of [`rare_backups`].
fn back_up_now(server: &mut Server, store: &Store) -> Value {
    server.stop().unwrap();
    let number = run_json(server, &store.restore("--list"))[0]["backup"].take();
    server.start().unwrap();
    number
}

/// Only changes of the metadata and stops cause backups, so an older one stays among the newest.
fn rare_backups(options: Options) -> Options {
    options.set("milena.remote.backup.interval.ms", "3600000")
}

fn quick() -> Options {
    QUICK.iter().fold(with_authorizer(), |options, (key, value)| options.set(key, value))
}

/// Writes one large record for each letter.
fn write(server: &Server, topic: &str, letters: &str) {
    letters.chars().for_each(|letter| produce(server, &format!("{topic} -p 0"), &format!("{letter:600}\n")));
}

fn transact(server: &Server, letters: &str, commits: bool) {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let client = Client::builder().bootstrap_servers(&server.addr().to_string()).build().unwrap();
        let producer = client.producer().transactional_id(letters).build().unwrap();
        let transaction = producer.begin().await.unwrap();
        for letter in letters.chars() {
            transaction.send(&Record::to("t").partition(0).value(&format!("{letter:600}"))).await.unwrap();
            producer.flush().await;
        }
        if commits { transaction.commit().await.unwrap() } else { transaction.abort().await.unwrap() }
    });
    await_output(server, &format!("txn describe {letters}"), 0, "Complete");
}

fn read(server: &Server, arguments: &str) -> String {
    run(server, &format!("consume {arguments} --committed")).split_whitespace().collect()
}

fn await_tiered(server: &Server, topic: &str, offset: i64) {
    let line = format!("kafka-get-offsets {{at}} --topic {topic} --time latest-tiered");
    await_output(server, &line, 0, &format!("{topic}:0:{offset}\n"));
}

/// Creates a topic of which all records but the last are copied.
fn tiered_topic(server: &Server, name: &str, letters: &str) {
    run(server, &format!("topic create {name} -p 1 {TIERED}"));
    write(server, name, letters);
    await_tiered(server, name, letters.len() as i64 - 2);
}

fn assert_has(value: &impl ToString, parts: &[&str]) {
    let text = value.to_string();
    parts.iter().for_each(|part| assert!(text.contains(part), "`{part}` is not in {text}"));
}

/// Leaves `a` at offset 1, in the middle of a segment. The copies end with `f` at 8, before its abort marker.
fn fill(server: &Server) {
    run(server, &format!("topic create t -p 1 {TIERED}"));
    produce(server, "t", "deleted\n");
    write(server, "t", "a");
    transact(server, "b", false);
    transact(server, "c", true);
    write(server, "t", "de");
    transact(server, "fg", false);
    await_tiered(server, "t", 8);
    run(server, "topic delete-records t:0:1");
}

#[test]
fn the_schemas_are_restored_once_and_never_mixed_with_others() {
    let version = |subject: &str, seq: &str, id: i32| {
        format!(r#"{{"keytype":"SCHEMA","subject":"{subject}","version":1,"magic":1{seq}}}|{{"id":{id}}}"#) + "\n"
    };
    let fill = |server: &Server, lines: &[String]| {
        run(server, "topic create _schemas -p 1 -c cleanup.policy=compact");
        produce(server, "_schemas -k |", &lines.concat());
    };
    let store = Store::new();
    let old = store.options().start().unwrap();
    let seq = r#","seq":1,"node":0"#;
    fill(&old, &[version("a", "", 1), version("b", seq, 2), version("void", seq, 2), version("a", "", 3)]);
    produce(&old, "_schemas -k |", "foreign|record\n");
    store.await_backup(false);
    let source = store.await_backup(false)["incarnation"].take();
    let restore = store.restore(&format!("--force --execute --source {}", source.as_str().unwrap()));
    drop(old);

    let new = store.options().start().unwrap();
    fill(&new, &[version("own", "", 2)]);
    assert_output(&new, &restore, 1, "has schemas of its own");
    run(&new, "topic delete _schemas");
    assert_eq!(run_json(&new, &restore)["schema_versions"], 2);
    assert_eq!(run_json(&new, &restore)["schema_versions"], 0);
    assert_eq!(
        run(&new, r"consume _schemas --from beginning -e -f %k|%s\n"),
        version("b", "", 2) + &version("a", "", 3)
    );
}

#[test]
fn the_plan_names_every_user_and_topic_and_its_json_every_partition() {
    let store = Store::new();
    let old = store.options().start().unwrap();
    run(&old, &format!("topic create t -p 6 {TIERED}"));
    for name in "abcdef".chars() {
        run(&old, &format!("topic create {name} -p 1"));
        run(&old, &format!("kafka-configs {{at}} --alter --user {name} --add-config SCRAM-SHA-256=[password=dummy]"));
    }
    store.await_backup(false);
    await_output(&old, "doctor", 0, "no records of the untiered topics a, b, c, d, e, f\n");
    drop(old);

    let new = store.options().start().unwrap();
    let lists = ["topics: a, b, c, d, e, f", "users: a, b, c, d, e, f"];
    assert_has(&run(&new, &store.restore("--force")), &lists);
    assert_has(&run_json(&new, &store.restore("--force")), &[lists[0], lists[1], "t-5 from offset 0"]);
}

#[test]
fn the_plan_names_the_committed_offsets_that_the_store_lacks_or_has_lost() {
    let store = Store::new();
    let old = store.options().start().unwrap();
    tiered_topic(&old, "t", "abcd");
    let point = || store.await_backup(false)["topics"]["t"]["recovery_points"]["0"].take();
    wait_until("the recovery point", || point() == json!({ "offset": 3, "high_watermark": 4, "leader_epoch": 0 }));
    drop(old);

    let new = store.options().start().unwrap();
    let plan = run_json(&new, &store.restore("--force"));
    assert_has(&plan["not_restored"], &["committed at the backup: t-0 offsets 3 to 3"]);
    assert_eq!(plan["warnings"], json!([]));

    store.files("/00000000000000000002-").intersection(&store.files("/t-")).for_each(|it| fs::remove_file(it).unwrap());
    assert_output(&new, &store.restore("--force"), 0, "lacks offsets 2 to 2, which the store had at the backup");
}

#[test]
fn a_cluster_whose_disks_are_destroyed_is_restored_and_its_groups_resume() {
    let store = Store::new();
    let old = store.options().set("log.retention.ms", "-1").start().unwrap();
    fill(&old);
    assert_eq!(read(&old, "t -g shop --from beginning -c 2"), "ac");
    tiered_topic(&old, "emptied", "abc");
    for line in [
        "topic delete-records emptied:0:3",
        "group reset ahead --topic t --to 11 --execute",
        "group reset queue --share --topic t --to 7 --execute",
        "config set group queue share.auto.offset.reset=earliest",
        "topic create compacted -c cleanup.policy=compact",
        "acl add User:alice read --topic secret",
        "quota set --user alice producer_byte_rate=1000",
        "kafka-configs {at} --alter --user alice --add-config SCRAM-SHA-256=[password=hunter2]",
        "config set broker 1 listener.name.other.ssl.keystore.password=hunter2",
    ] {
        run(&old, line);
    }
    assert!(!store.await_backup(false).to_string().contains("hunter2"));
    drop(old);

    let mut new = store.options().start().unwrap();
    topic(&new, "own", 1, "takes producer id 0\n");
    let plan = run(&new, &store.restore("--force"));
    assert_has(
        &plan,
        &["t-0 from offset 9", "aborts 1 transaction", "end: ahead", "topics: compacted", "users: alice"],
    );
    assert_output(&new, "topic describe t", 4, "");
    assert!(store.files("owners").is_empty());

    let restored = run_json(&new, &store.restore("--force --execute"));
    assert_eq!(restored["topics"][2]["ranges"], json!([{ "partition": 0, "start": 1, "end": 9 }]));
    // Clients may have seen several unclean elections after the backup.
    assert!(run_json(&new, "topic describe t")[0]["partitions"][0]["leader_epoch"].as_i64() >= Some(10_000));
    assert_eq!(run(&new, "kafka-get-offsets {at} --topic emptied"), "emptied:0:3\n");
    assert_has(&run(&new, "kafka-topics {at} --describe --topic t"), &["retention.ms=-1", "local.retention.bytes=1"]);
    assert_output(&new, "topic describe compacted", 0, "cleanup.policy");
    assert_output(&new, "acl list", 0, "User:alice");
    assert_output(&new, "quota list", 0, "alice");
    assert_eq!(restored["group_configs"], 1);
    write(&new, "t", "h");
    transact(&new, "i", true);
    assert!(run_json(&new, "txn describe i")[0]["producer_id"].as_i64() >= Some(1 << 32));
    assert_eq!(read(&new, "t --from beginning -e"), "acdehi");
    assert_eq!(read(&new, "t -g shop -c 3"), "deh");
    assert_eq!(read(&new, "t -g ahead -c 1"), "h");
    assert_eq!(run(&new, "consume t -g queue --share -c 1").trim(), "e");

    run(&new, "acl delete User:alice read --topic secret");
    run(&new, "topic delete compacted emptied");
    let state =
        || (store.files("owners"), group(&new, "shop"), run(&new, "acl list"), run(&new, "kafka-topics {at} --list"));
    let before = state();
    run(&new, &store.restore("--execute"));
    assert_eq!(state(), before);

    new.kill().unwrap();
    new.start().unwrap();
    write(&new, "t", "j");
    await_tiered(&new, "t", 12);
    store.await_backup(false);
    drop(new);
    let third = store.options().start().unwrap();
    run(&third, &store.restore("--force --execute"));
    assert_eq!(read(&third, "t --from beginning -e"), "acdehi");
    assert_eq!(read(&third, "t -g shop -c 1"), "i");
}

#[test]
fn a_cluster_that_has_lost_a_topic_neither_copies_nor_deletes_it() {
    let store = Store::new();
    // Only changes of the metadata cause backups.
    let mut old = store.options().set("milena.remote.backup.interval.ms", "3600000").start().unwrap();
    tiered_topic(&old, "t", "abc");
    tiered_topic(&old, "kept", "abc");
    let new = store.options().start().unwrap();
    await_output(&new, &store.restore("--topic t"), 0, "may be running");
    assert_output(&new, &store.restore("--topic t --execute"), 1, "may be running");
    assert!(store.files("owners").is_empty());
    old.kill().unwrap();
    run(&new, &store.restore("--topic t --force --execute"));
    // A cluster's random id may begin like the topic's prefix.
    let topic_files = || {
        BTreeSet::from_iter(store.files("/t-").into_iter().filter(|it| !it.starts_with(store.0.path().join("+milena"))))
    };
    let objects = topic_files();

    old.start().unwrap();
    write(&old, "t", "de");
    run(&old, "topic delete-records t:0:2");
    wait_until("the warning", || old.log().contains("restored on another cluster"));
    run(&old, "topic delete t");
    run(&old, "topic delete kept");
    wait_until("the deletion of its own topic", || store.files("/kept-").is_empty());
    old.stop().unwrap();
    assert_eq!(topic_files(), objects);
    assert_eq!(read(&new, "t --from beginning -e"), "ab");
    run(&new, "topic delete t");
    wait_until("the deletion by the owner", || store.files("/t-").is_disjoint(&objects));
}

#[test]
fn a_restore_that_has_failed_continues_and_keeps_newer_offsets() {
    let store = Store::new();
    let old = store.options().start().unwrap();
    tiered_topic(&old, "t", "abcd");
    run(&old, "group reset first --topic t --to 1 --execute");
    run(&old, "group reset second --topic t --to 1 --execute");
    store.await_backup(false);
    drop(old);

    let new = store.options().start().unwrap();
    let restore = store.restore("--force --execute");
    run(&new, "topic create t");
    assert_output(&new, &restore, 1, "another topic of that name");
    run(&new, "topic delete t");
    assert_output(&new, &store.restore("--set retention.ms=1"), 0, "retention deletes 3 segments");
    run(&new, "acl add User:ANONYMOUS describe,create,describe-configs,cluster-action --cluster");
    assert_output(&new, &restore, 1, "CLUSTER_AUTHORIZATION_FAILED");
    assert!(store.files("owners").is_empty());
    store.await_backup(false);
    drop(new);

    let new = store.options().start().unwrap();
    run(&new, "acl add User:other read --group second");
    assert_output(&new, &restore, 1, "group second");
    run(&new, "acl delete User:other read --group second");
    assert_eq!(read(&new, "t -g first -c 1"), "b");
    write(&new, "t", "ef");
    assert_output(&new, &store.restore("--execute --set retention.ms=-1"), 0, "resume");
    await_output(&new, "kafka-topics {at} --describe --topic t", 0, "retention.ms=-1");
    assert_eq!([group(&new, "first").0, group(&new, "second").0], [2, 1]);
    await_tiered(&new, "t", 3);
    assert_eq!(read(&new, "t --from beginning -e"), "abcef");
}

#[test]
fn several_clusters_in_a_store_need_a_choice_and_missing_objects_are_reported() {
    let store = Store::new();
    let id = "b3RoZXItY2x1c3Rlci1pZA";
    for (options, name) in [(store.options(), "other"), (store.options().cluster_id(id), "t")] {
        let old = options.start().unwrap();
        tiered_topic(&old, name, "abcdef");
        store.await_backup(false);
    }
    // The first has expired, the third is lost, and the upload of the last was not finished.
    store
        .files(".rsm-manifest")
        .intersection(&store.files("/t-"))
        .step_by(2)
        .for_each(|it| fs::remove_file(it).unwrap());
    let new = store.options().start().unwrap();
    assert_output(&new, &store.restore(""), 1, "--source");
    assert_output(&new, &store.restore("--topic absent"), 4, "not in the backup");
    let restored = run_json(&new, &store.restore(&format!("--source {id} --force --execute")));
    assert_has(&restored, &[r#""start":1,"end":4"#, "lacks offsets 2 to 2"]);
    assert_eq!(read(&new, "t --from beginning -c 1"), "b");
    assert_eq!(read(&new, "t --from 3 -e"), "d");
}

#[test]
fn a_topic_of_local_tiered_storage_is_restored_without_a_backup() {
    let store = Store::new();
    let options = || {
        quick()
            .set("remote.log.storage.system.enable", "true")
            .set(
                "remote.log.storage.manager.class.name",
                "org.apache.kafka.server.log.remote.storage.LocalTieredStorage",
            )
            .set("rlmm.config.remote.log.metadata.topic.replication.factor", "1")
            .set("rsm.config.dir", store.0.path().to_str().unwrap())
    };
    fill(&options().set("milena.remote.backup.interval.ms", "0").start().unwrap());
    let new = options().start().unwrap();
    let restore = format!("cluster restore --config {} --timeout 60 --execute", new.config().display());
    assert_output(&new, &restore, 4, "--topic restores the segments of t");
    assert_output(&new, &format!("{restore} --topic t"), 1, "--force");
    run(&new, &format!("{restore} --topic t --force"));
    write(&new, "t", "h");
    assert_eq!(read(&new, "t --from 1 -e"), "acdeh");
}

#[test]
fn a_backup_keeps_the_offsets_of_a_stopped_coordinator_and_fits_a_smaller_cluster() {
    let store = Store::new();
    let start = |brokers| {
        let broker = || store.options().set("offsets.topic.replication.factor", "1");
        Cluster::start(store.options(), (0..brokers).map(|_| broker()).collect()).unwrap()
    };
    let mut old = start(3);
    run(old.node(1), &format!("topic create t -p 1 -r 3 -c min.insync.replicas=3 {TIERED}"));
    write(old.node(1), "t", "abcd");
    await_tiered(old.node(1), "t", 2);
    // Each broker coordinates one.
    let groups = ["a", "b", "c"];
    for name in groups {
        run(old.node(1), &format!("group reset {name} --topic t --to 1 --execute"));
    }
    store.await_backup(false);
    let newest = store.files(".json").into_iter().rfind(|it| it.extension() == Some("json".as_ref())).unwrap();
    let (_, writer) = newest.file_stem().unwrap().to_str().unwrap().split_once('-').unwrap();
    old.node_mut(writer.parse().unwrap()).stop().unwrap();
    store.await_backup(true);
    drop(old);

    let mut new = start(2);
    let output = run(new.node(1), &store.restore("--force --execute"));
    assert_has(&output, &["factor falls from 3 to 2", "min.insync.replicas falls from 3 to 2", "may be older"]);
    assert_eq!(groups.map(|name| group(new.node(1), name).0), [1; 3]);
    write(new.node(1), "t", "e");
    // The follower may not know yet that this record is committed. Below the min ISR, it would then list no end offset.
    run(new.node(1), "config set topic t min.insync.replicas=1");
    let leader = new.partitions("t").unwrap()[0].leader;
    new.node_mut(leader).stop().unwrap();
    assert_eq!(read(new.node(3 - leader), "t --from beginning -c 3"), "abc");
}

#[test]
fn the_acls_of_a_chosen_topic_are_added_once_also_by_a_later_run() {
    let store = Store::new();
    let old = store.options().start().unwrap();
    tiered_topic(&old, "t", "ab");
    run(&old, "acl add User:ANONYMOUS all --topic t");
    store.await_backup(false);
    drop(old);

    let mut new = store.options().set("authorizer.class.name", "").start().unwrap();
    let restore = store.restore("--topic t --force --execute");
    assert_output(&new, &restore, 1, "Nothing was changed");
    assert_output(&new, &format!("{restore} --allow-no-authorizer"), 0, "no authorizer");
    new.stop().unwrap();
    new.set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer").unwrap();
    new.start().unwrap();
    assert_eq!(run_json(&new, &restore)["acls"], 1);
    run(&new, "acl delete User:ANONYMOUS all --topic t");
    assert_eq!(run_json(&new, &restore)["acls"], 0);
}

#[test]
fn brokers_with_different_stores_get_a_warning_and_no_restore() {
    let store = Store::new();
    let other = Store::new();
    let cluster = Cluster::start(store.options(), vec![store.options(), other.options()]).unwrap();
    let finding = format!("but broker 2 uses {}", other.url());
    assert_output(cluster.node(1), &store.restore("--force --execute"), 1, &finding);
    await_output(cluster.node(1), "doctor", 0, &finding);
}

#[test]
fn a_leader_that_restarts_without_the_store_does_not_raise_the_log_start_of_the_backup() {
    let store = Store::new();
    let options = store.options().set("offsets.topic.replication.factor", "1");
    let mut cluster = Cluster::start(store.options(), vec![options; 2]).unwrap();
    run(cluster.node(1), &format!("topic create t -p 1 -r 1 {TIERED}"));
    write(cluster.node(1), "t", "abc");
    await_output(cluster.node(1), "kafka-get-offsets {at} --topic t --time earliest-local", 0, "t:0:2\n");
    let leader = cluster.node_mut(cluster.partitions("t").unwrap()[0].leader);
    leader.stop().unwrap();
    leader.set("milena.remote.storage.url", "").unwrap();
    leader.set("remote.log.storage.system.enable", "false").unwrap();
    leader.start().unwrap();
    assert_has(&store.await_backup(false), &[r#""log_start_offsets":[0]"#]);
}
