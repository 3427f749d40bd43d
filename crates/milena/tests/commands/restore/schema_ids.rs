//! An id never names two schemas.

use milena_testkit::{ports, registry};

use super::*;

/// A node with a schema registry.
struct Node {
    server: Server,
    address: String,
}

impl Node {
    fn start(options: Options) -> Self {
        let address = format!("127.0.0.1:{}", ports::free());
        let options = options.set("milena.registry.listener", &address).set("super.users", "User:ANONYMOUS");
        let node = Self { server: options.start().unwrap(), address };
        registry::await_ready(&node.address).unwrap();
        node
    }

    fn register(&self, subject: &str, name: &str) -> i64 {
        registry::await_ready(&self.address).unwrap();
        let schema = json!({ "type": "enum", "name": "E", "symbols": ["A"], "doc": name }).to_string();
        let line = format!("POST /subjects/{subject}/versions");
        registry::call(&self.address, &line, &json!({ "schema": schema })).unwrap()["id"].as_i64().unwrap()
    }

    /// Leaves the node without its registry, which does not allow the deletion.
    fn delete_schemas(&mut self) {
        self.restart_with_registry("");
        run(&self.server, "topic delete _schemas");
    }

    fn restart_with_registry(&mut self, listener: &str) {
        self.server.stop().unwrap();
        self.server.set("milena.registry.listener", listener).unwrap();
        self.server.start().unwrap();
    }

    fn get(&self, path: &str) -> Value {
        wait_for(path, || registry::call(&self.address, &format!("GET {path}"), &Value::Null)).unwrap()
    }
}

#[test]
fn an_older_backup_keeps_its_subjects_and_resolves_the_ids_of_later_schemas() {
    let store = Store::new();
    let mut old = Node::start(rare_backups(store.options()));
    tiered_topic(&old.server, "t", "ab");
    old.register("a", "first");
    let number = back_up_now(&mut old.server, &store);
    let later = old.register("a", "second");
    // The newest backup has no schemas, and the one before it has them all.
    old.delete_schemas();
    old.server.stop().unwrap();

    let new = Node::start(store.options());
    let plan = run_json(&new.server, &store.restore(&format!("--backup {number} --force --execute")));
    assert_has(&plan["warnings"], &["later schemas", &format!("(id {later})")]);
    assert_has(&new.get(&format!("/schemas/ids/{later}")), &["second"]);
    assert_eq!(new.get("/subjects/a/versions"), json!([1]));
    assert!(new.register("b", "third") > later);
}

#[test]
fn a_backup_from_before_the_first_schema_gets_the_newest_schemas() {
    let store = Store::new();
    let mut old = Node::start(rare_backups(store.options()));
    tiered_topic(&old.server, "t", "ab");
    let number = back_up_now(&mut old.server, &store);
    let later = old.register("a", "first");
    old.server.stop().unwrap();

    let new = Node::start(store.options());
    assert_output(&new.server, &store.restore("--topic t --force"), 0, "may name other schemas");
    run(&new.server, &store.restore(&format!("--backup {number} --force --execute")));
    assert_has(&new.get(&format!("/schemas/ids/{later}")), &["first"]);
}

#[test]
fn the_id_of_a_schema_that_no_backup_has_is_not_given_out_again_by_any_restore() {
    let store = Store::new();
    let mut node = Node::start(store.options());
    tiered_topic(&node.server, "t", "ab");
    node.register("a", "backed up");
    store.await_backup(false);
    store.await_backup(false);

    // The second restore takes the backup of the first cluster again, and the third that of the second cluster.
    let mut ids = BTreeSet::new();
    let mut clusters = Vec::new();
    for (source, topics) in [(0, "t,_schemas"), (0, "_schemas"), (1, "t,_schemas")] {
        clusters.push(run_json(&node.server, "topic describe __remote_log_metadata")[0]["id"].take());
        let flags = format!("--source={} --topic {topics}", clusters[source].as_str().unwrap());
        node.server.stop().unwrap();
        node.server.set("milena.remote.backup.interval.ms", "0").unwrap();
        node.server.start().unwrap();
        for subject in ["late", ":.context:late"] {
            let id = node.register(subject, &format!("number {}", ids.len()));
            assert!(ids.insert((subject, id)), "{subject} gets id {id} again: {ids:?}");
        }
        node.server.kill().unwrap();

        node = Node::start(store.options());
        run(&node.server, &store.restore(&format!("{flags} --force --execute")));
    }
    let id = node.register("late", "last");
    assert!(!ids.contains(&("late", id)), "{id} is among {ids:?}");
}

#[test]
fn the_schemas_that_a_resync_cuts_after_a_drill_are_no_loss_and_keep_their_ids() {
    let store = Store::new();
    let east = Node::start(quick());
    let west = Node::start(store.options().cluster_id(mirroring::TARGET_ID));
    east.register("a", "common");
    run(&west.server, &format!("mirror create m --from {} --execute", east.server.addr()));
    run(&west.server, "mirror describe m --wait 1m");

    let mut ids = BTreeSet::new();
    for drill in ["first", "second"] {
        run(&west.server, "mirror promote m --force --execute");
        let id = west.register(drill, drill);
        assert!(ids.insert(id), "id {id} is given out again");
        store.await_backup(false);

        run(&west.server, "mirror resync m --after-drill --execute");
        store.await_backup(false);
        assert_eq!(store.await_backup(false)["losses"], json!([]));
    }
}

#[test]
fn a_drill_has_ids_apart_from_the_source_and_from_a_drill_whose_topic_and_mirror_were_deleted() {
    let east = Node::start(quick());
    let mut west = Node::start(quick().cluster_id(mirroring::TARGET_ID));
    let mut last = east.register("a", "common");

    for drill in ["first", "second"] {
        run(&west.server, &format!("mirror create m --from {} --execute", east.server.addr()));
        run(&west.server, "mirror describe m --wait 1m");
        run(&west.server, "mirror promote m --force --execute");
        let id = west.register(drill, drill);
        assert!(id >= last + 100_000, "the {drill} drill begins at id {id}, which is close to {last}");
        last = id;

        run(&west.server, "mirror delete m --execute");
        west.delete_schemas();
        west.restart_with_registry(&west.address.clone());
    }
}

#[test]
fn the_id_of_a_first_schema_that_no_backup_has_is_not_given_out_again_by_any_restore() {
    let store = Store::new();
    let mut node = Node::start(rare_backups(store.options()));
    tiered_topic(&node.server, "t", "ab");

    let mut ids = BTreeSet::new();
    for _ in 0..2 {
        back_up_now(&mut node.server, &store);
        node.server.stop().unwrap();
        node.server.set("milena.remote.backup.interval.ms", "0").unwrap();
        node.server.start().unwrap();
        let id = node.register("late", &format!("number {}", ids.len()));
        assert!(ids.insert(id), "id {id} is given out again");
        node.server.kill().unwrap();

        node = Node::start(rare_backups(store.options()));
        run(&node.server, &store.restore("--force --execute"));
    }
    let id = node.register("late", "last");
    assert!(!ids.contains(&id), "{id} is among {ids:?}");
}

#[test]
fn a_drill_after_a_swap_of_the_roles_has_other_ids_than_one_before() {
    let east = Node::start(quick());
    let west = Node::start(quick().cluster_id(mirroring::TARGET_ID));
    east.register("a", "common");
    run(&west.server, &format!("mirror create m --from {} --execute", east.server.addr()));
    run(&west.server, "mirror describe m --wait 1m");
    run(&west.server, "mirror promote m --force --execute");
    let first = west.register("first", "first");
    run(&west.server, "mirror resync m --after-drill --execute");
    run(&west.server, "mirror promote m --execute");

    run(&east.server, &format!("mirror resync back --from {} --execute", west.server.addr()));
    run(&east.server, "mirror promote back --force --execute");
    assert!(east.register("second", "second") >= first + 100_000);
}

#[test]
fn without_schemas_in_the_backup_a_registry_with_settings_skips_ids_and_one_with_schemas_gets_a_warning() {
    for has_schema in [false, true] {
        let store = Store::new();
        let mut old = Node::start(store.options());
        tiered_topic(&old.server, "t", "ab");
        old.server.stop().unwrap();

        let new = Node::start(store.options());
        registry::call(&new.address, "PUT /config", &json!({ "compatibility": "FULL" })).unwrap();
        if has_schema {
            new.register("own", "own");
        }
        run(&new.server, &store.restore("--topic t --force --execute"));
        let plan = run_json(&new.server, &store.restore("--topic _schemas --force --execute"));
        assert_eq!(plan["warnings"].to_string().contains("no schema ids are skipped"), has_schema, "{plan}");
        assert_eq!(new.register("a", "next"), if has_schema { 2 } else { 1001 });
    }
}
