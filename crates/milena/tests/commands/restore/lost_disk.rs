//! The disk with the records is lost, and the one with the metadata is not.

use super::*;

/// A node with a directory of its own for the metadata log.
struct Node {
    server: Server,
    _metadata: TempDir,
}

impl Node {
    fn start(store: &Store) -> Self {
        let metadata = tempfile::tempdir().unwrap();
        let server = store.options().set("metadata.log.dir", metadata.path().to_str().unwrap()).start().unwrap();
        Self { server, _metadata: metadata }
    }

    /// Starts again with an empty disk, and elects its replicas: those of the coordinators some backups after that of `t`.
    fn lose_disk(&mut self, store: &Store) {
        self.server.kill().unwrap();
        self.server.replace_disks(&["--ignore-formatted"]).unwrap();
        self.server.start().unwrap();
        await_output(&self.server, "cluster recover", 0, "__remote_log_metadata");
        run(&self.server, "cluster recover --topic __remote_log_metadata --execute");
        run(&self.server, "cluster recover --topic t --execute");
        let point = || store.await_backup(true)["topics"]["t"]["recovery_points"]["0"]["leader_epoch"].as_i64();
        wait_until("a backup of the new leader", || point() > Some(0));
        run(&self.server, "cluster recover --execute");
    }
}

#[test]
fn an_emptied_leader_takes_its_relayed_records_before_it_takes_writes() {
    let store = Store::new();
    let mut node = Node::start(&store);
    let server = &node.server;
    tiered_topic(server, "segmented", "abc");
    run(server, "config set topic segmented milena.relay.enable=true internal.segment.bytes=100000");
    write(server, "segmented", "de");
    run(server, "topic create t -p 1 -c remote.storage.enable=true -c milena.relay.enable=true");
    produce(server, "t", "in one batch\na\n");
    transact(server, "X", false);
    transact(server, "b", true);
    run(server, "topic delete-records t:0:1");
    for (name, end) in [("segmented", 5), ("t", 6)] {
        let point = || store.await_backup(false)["topics"][name]["recovery_points"]["0"]["offset"].take();
        wait_until("the recovery point", || point() == end);
    }

    node.lose_disk(&store);
    for (name, expected) in [("segmented", "abcdez"), ("t", "abz")] {
        write(&node.server, name, "z");
        assert_eq!(read(&node.server, &format!("{name} --from beginning -e")), expected);
    }
}

fn register(server: &Server, subject: &str, id: i32) {
    let key = json!({ "keytype": "SCHEMA", "subject": subject, "version": 1 });
    produce(
        server,
        "_schemas -k |",
        &format!("{key}|{}\n", json!({ "subject": subject, "id": id, "schema": subject })),
    );
}

#[test]
fn a_backup_outlives_the_loss_and_adds_only_what_is_missing() {
    let store = Store::new();
    let mut node = Node::start(&store);
    let server = &node.server;
    tiered_topic(server, "t", "abcd");
    run(server, "topic create _schemas -p 1 -c cleanup.policy=compact");
    register(server, "taken", 1);
    register(server, "lost", 2);
    for (name, offset) in [("behind", 1), ("ahead", 4), ("moved", 1)] {
        run(server, &format!("group reset {name} --topic t --to {offset} --execute"));
    }
    store.await_backup(false);

    node.lose_disk(&store);
    let server = &node.server;
    write(server, "t", "xyz");
    register(server, "newer", 1);
    run(server, "group reset moved --topic t --to 2 --execute");
    (0..6).for_each(|_| drop(store.await_backup(false)));
    assert_output(server, "doctor", 0, "has lost group offsets or schemas");
    let listed = run_json(server, &store.restore("--list"));
    let kept = listed.as_array().unwrap().iter().find(|it| it["before_loss"] == true).unwrap();
    assert_eq!(kept["groups"], 3);

    await_tiered(server, "t", 4);
    let rehearsal = store.options().start().unwrap();
    assert_output(&rehearsal, &store.restore("--rehearse"), 0, &format!("--backup {} has them", kept["backup"]));
    run(&rehearsal, &store.restore(&format!("--rehearse --backup {} --execute", kept["backup"])));
    assert_eq!(group(&rehearsal, "ahead").0, 3);

    let restored = run_json(server, &store.restore("--source own --execute"));
    assert_eq!(restored["source"]["backup"], kept["backup"]);
    assert_has(&restored["warnings"], &["taken", "resume at offset 3: ahead"]);
    // Offset 3 has another record than the one that `ahead` had read.
    assert_eq!(["behind", "ahead", "moved"].map(|name| group(server, name).0), [1, 3, 2]);
    let schemas = run(server, "consume _schemas --from beginning -e");
    assert!(schemas.contains("newer") && schemas.contains("lost") && !schemas.contains("taken"), "{schemas}");
    wait_until("the end of the advice", || !run(server, "doctor").contains("has lost group offsets"));

    (0..6).for_each(|_| drop(store.await_backup(false)));
    run(server, &store.restore(&format!("--source own --backup {}", kept["backup"])));
}

#[test]
fn a_deleted_group_is_no_loss_and_an_older_backup_has_it() {
    let store = Store::new();
    // Only changes of the metadata and the stop cause backups, so the one with the group stays among the newest.
    let mut old = store.options().set("milena.remote.backup.interval.ms", "3600000").start().unwrap();
    tiered_topic(&old, "t", "abc");
    run(&old, "group reset g --topic t --to 1 --execute");
    old.stop().unwrap();
    let number = run_json(&old, &store.restore("--list"))[0]["backup"].take();
    old.start().unwrap();
    run(&old, "group delete g");
    run(&old, "topic create later");
    assert_output(&old, &store.restore("--source own --backup 999"), 4, "no backup 999");
    assert_output(&old, &store.restore(&format!("--backup {number}")), 0, "the missing offsets of g");
    old.stop().unwrap();
    let newest = &run_json(&old, &store.restore("--list"));
    assert!(newest[0]["groups"] == 0 && !newest.to_string().contains(r#""before_loss":true"#), "{newest}");

    let new = store.options().start().unwrap();
    let restored = run_json(&new, &store.restore(&format!("--backup {number} --force --execute")));
    assert_has(&restored["warnings"], &["without --backup: later", "no later run adds its group offsets"]);
    assert_eq!(group(&new, "g").0, 1);
}
