//! The state beside the records: what stays behind, topics that exist already, and share groups.

use super::*;

#[test]
fn the_plan_names_the_state_that_stays_behind_only_if_there_was_any() {
    let store = Store::new();
    let mut old = store.options().set("delegation.token.secret.key", "dummy").start().unwrap();
    run(&old, "topic create t -p 1");
    store.await_backup(false);
    old.stop().unwrap();
    let mut new = store.options().start().unwrap();
    let lines = run_json(&new, &store.restore("--force"))["not_restored"].take();
    assert_eq!(lines.as_array().unwrap().len(), 1, "{lines}");
    new.stop().unwrap();

    old.start().unwrap();
    let source = mirroring::target_options().start().unwrap();
    for line in [
        "config set broker default milena.policy.keep.protect=true log.cleaner.threads=2",
        "kafka-client-metrics {at} --alter --name watch --interval 60000",
        &format!("mirror create standby --from {} --execute", source.addr()),
    ] {
        run(&old, line);
    }
    transact(&old, "a", true);
    old.stop().unwrap();

    new.start().unwrap();
    let expected = [
        "policies: keep;",
        "broker configs: log.cleaner.threads;",
        "subscriptions: watch;",
        "mirrors: standby;",
        "transactional ids;",
    ];
    assert_has(&run_json(&new, &store.restore("--force"))["not_restored"], &expected);
}

#[test]
fn a_topic_that_exists_with_other_settings_is_not_called_done() {
    let store = Store::new();
    let old = store.options().start().unwrap();
    let new = store.options().start().unwrap();
    for (name, wanted, existing) in [
        ("fewer", "-p 2", "-p 1"),
        ("policy", "-p 1 -c cleanup.policy=compact", "-p 1"),
        ("same", "-p 1 -c min.cleanable.dirty.ratio=0.10", "-p 1 -c min.cleanable.dirty.ratio=0.1"),
        ("shorter", "-p 1", "-p 1 -c retention.ms=1000"),
    ] {
        run(&old, &format!("topic create {name} {wanted}"));
        run(&new, &format!("topic create {name} {existing}"));
    }
    let mut old = old;
    old.stop().unwrap();

    let plan = run_json(&new, &store.restore("--force"));
    let actions = Vec::from_iter(plan["topics"].as_array().unwrap().iter().map(|topic| &topic["action"]));
    assert_eq!(actions, ["blocked", "blocked", "skip", "keep"]);
    assert_has(&plan["warnings"], &["topic shorter", "retention.ms=1000 instead of"]);

    let restore = store.restore("--force --execute");
    assert_output(&new, &restore, 1, "cleanup.policy=delete instead of compact");
    run(&new, "topic delete fewer");
    run(&new, "config set topic policy cleanup.policy=compact");
    run(&new, &restore);
    assert_eq!(run_json(&new, "topic describe fewer")[0]["partitions"].as_array().unwrap().len(), 2);
}

/// Loses the records of `t` from offset 3 on, which the share group `queue` has acknowledged, and writes others there.
/// Returns the last backup before the loss, in which the group starts at `backed_up`.
fn replace_acknowledged_records(server: &mut Server, store: &Store, backed_up: i64) -> Value {
    tiered_topic(server, "t", "abcd");
    run(server, &format!("group reset queue --share --topic t --to {backed_up} --execute"));
    let number = json!(back_up_now(server, store));
    run(server, "group reset queue --share --topic t --to 4 --execute");
    server.stop().unwrap();

    fs::remove_dir_all(server.log_dirs()[0].join("t-0")).unwrap();
    server.start().unwrap();
    server.kill().unwrap();
    server.start().unwrap();
    write(server, "t", "xyz");
    await_tiered(server, "t", 4);
    number
}

#[test]
fn a_share_group_whose_state_has_survived_gets_the_records_that_replace_acknowledged_ones() {
    for backed_up in [2, 4] {
        let store = Store::new();
        let mut server = rare_backups(store.options()).start().unwrap();
        let number = replace_acknowledged_records(&mut server, &store, backed_up);

        let restore = store.restore(&format!("--source own --backup {number} --execute"));
        assert_output(&server, &restore, 0, "resume at offset 3: queue");
        assert_eq!(run(&server, "consume t -g queue --share -c 1").trim(), "x");
        assert_eq!(run_json(&server, &restore)["topics"], json!([]));
    }
}

#[test]
fn doctor_advises_a_restore_when_a_share_group_has_acknowledged_lost_records() {
    let store = Store::new();
    let mut server = rare_backups(store.options()).start().unwrap();
    replace_acknowledged_records(&mut server, &store, 4);
    await_output(&server, "topic describe t -o json", 0, r#""rpo_records": 1"#);
    back_up_now(&mut server, &store);

    wait_until("the advice", || outcome(&server, "doctor").1.contains("--source own"));
    assert_output(&server, &store.restore("--source own --execute"), 0, "resume at offset 3: queue");
    assert_eq!(run(&server, "consume t -g queue --share -c 1").trim(), "x");
}

#[test]
fn a_restore_that_is_resumed_skips_no_record_that_has_replaced_an_acknowledged_one() {
    let store = Store::new();
    let mut old = rare_backups(store.options()).start().unwrap();
    let number = replace_acknowledged_records(&mut old, &store, 4);
    drop(old);

    let new = store.options().start().unwrap();
    let restore = store.restore(&format!("--backup {number} --force --execute"));
    run(&new, "acl add User:other read --group queue");
    assert_output(&new, &restore, 1, "group queue");
    run(&new, "acl delete User:other read --group queue");
    assert_output(&new, &restore, 0, "resume");
    assert_eq!(run(&new, "consume t -g queue --share -c 1").trim(), "x");
}
