//! A right that was revoked never returns without being named.

use super::*;

/// The warning that begins with `start`, or nothing.
fn warning(plan: &Value, start: &str) -> String {
    let mut warnings = plan["warnings"].as_array().unwrap().iter().map(|it| it.as_str().unwrap());
    warnings.find(|it| it.starts_with(start)).unwrap_or_default().to_owned()
}

#[test]
fn an_older_backup_names_the_rights_and_the_users_that_were_revoked_since() {
    let store = Store::new();
    let mut old = rare_backups(store.options()).start().unwrap();
    run(&old, "acl add User:staying read --topic a");
    run(&old, "acl add User:revoked read --topic a");
    run(&old, "kafka-configs {at} --alter --user gone --add-config SCRAM-SHA-256=[password=dummy]");
    run(&old, "topic create t");
    let number = back_up_now(&mut old, &store);
    run(&old, "acl delete User:revoked read --topic a");
    run(&old, "acl add User:denied read --topic a --deny");
    run(&old, "user delete gone");
    old.stop().unwrap();

    let new = store.options().start().unwrap();
    assert_eq!(run_json(&new, &store.restore("--force"))["warnings"], json!([]));
    let plan = run_json(&new, &store.restore(&format!("--force --backup {number}")));
    assert_has(&warning(&plan, "newer backups lack"), &["allow User:revoked read on topic a"]);
    assert_has(&warning(&plan, "the newest backup has"), &["deny User:denied"]);
    assert_has(&warning(&plan, "these SCRAM users were deleted"), &["gone"]);
    assert!(!plan["warnings"].to_string().contains("User:staying"), "{plan}");
}

#[test]
fn a_right_that_a_rehearsal_has_left_behind_is_named() {
    let store = Store::new();
    let old = store.options().start().unwrap();
    run(&old, "topic create t");
    run(&old, "acl add User:revoked read --topic a");
    store.await_backup(false);
    let new = store.options().start().unwrap();
    run(&new, &store.restore("--rehearse --execute"));
    run(&old, "acl delete User:revoked read --topic a");
    let source = run_json(&new, &store.restore("--force"))["source"]["id"].take();
    wait_until("the revocation", || {
        let backup = store.await_backup(false);
        backup["incarnation"] == source && backup["acls"] == json!([])
    });
    drop(old);

    let plan = run_json(&new, &store.restore("--force --execute"));
    assert_has(&warning(&plan, "this cluster keeps"), &["allow User:revoked"]);
}

#[test]
fn a_right_that_was_revoked_on_a_restored_cluster_is_named_by_every_way_back() {
    let store = Store::new();
    let mut first = store.options().start().unwrap();
    tiered_topic(&first, "t", "ab");
    run(&first, "acl add User:revoked read --topic a");
    let source = store.await_backup(false)["incarnation"].take();
    first.stop().unwrap();

    let mut second = store.options().start().unwrap();
    run(&second, &store.restore("--force --execute"));
    run(&second, "acl delete User:revoked read --topic a");
    second.stop().unwrap();

    let third = store.options().start().unwrap();
    let plan = run_json(&third, &store.restore(&format!("--force --source {}", source.as_str().unwrap())));
    assert_has(&warning(&plan, "newer backups lack"), &["allow User:revoked"]);

    first.start().unwrap();
    let plan = run_json(&first, &store.restore("--force"));
    assert_eq!(plan["topics"][0]["action"], "reclaim");
    assert_has(&warning(&plan, "this cluster keeps"), &["allow User:revoked"]);
}

#[test]
fn a_topic_that_is_taken_back_names_the_rights_that_its_restored_copy_has_revoked() {
    let store = Store::new();
    let mut first = store.options().start().unwrap();
    tiered_topic(&first, "t", "ab");
    run(&first, "acl add User:ANONYMOUS all --topic t");
    run(&first, "acl add User:revoked read --topic t");
    run(&first, "acl add User:other read --topic a");
    first.stop().unwrap();

    let mut second = store.options().start().unwrap();
    run(&second, &store.restore("--topic t --force --execute"));
    run(&second, "acl delete User:revoked read --topic t");
    second.stop().unwrap();

    first.start().unwrap();
    let kept = warning(&run_json(&first, &store.restore("--force")), "this cluster keeps");
    assert!(kept.contains("allow User:revoked") && !kept.contains("User:other"), "{kept}");
}

#[test]
fn a_chosen_topic_names_the_denials_that_it_lacks_and_a_later_run_brings_no_deleted_acl_back() {
    let store = Store::new();
    let old = store.options().start().unwrap();
    tiered_topic(&old, "top", "ab");
    run(&old, "topic create blocked -p 2");
    for acl in ["User:ANONYMOUS all --topic top", "User:a read --topic top", "User:a read --topic to --prefix --deny"] {
        run(&old, &format!("acl add {acl}"));
    }
    run(&old, "acl add User:b read --topic other");
    store.await_backup(false);
    drop(old);

    let new = store.options().start().unwrap();
    let plan = run_json(&new, &store.restore("--topic top --force --execute"));
    assert_has(&warning(&plan, "the newest backup has"), &["deny User:a read on topic prefix to"]);
    run(&new, "acl delete User:a read --topic top");

    // This run adds the other ACLs, although a topic fails.
    run(&new, "topic create blocked -p 1");
    let restore = store.restore("--force --execute --source");
    let restore = format!("{restore} {}", plan["source"]["id"].as_str().unwrap());
    assert_output(&new, &restore, 1, "partitions=1 instead of 2");
    run(&new, "acl delete User:b read --topic other");
    run(&new, "topic delete blocked");
    run(&new, &restore);
    let acls = run_json(&new, "acl list");
    assert_eq!(acls.as_array().unwrap().len(), 2, "{acls}");
}

#[test]
fn the_run_that_completes_a_restore_names_the_rights_that_a_failed_run_has_brought_back() {
    let store = Store::new();
    let mut old = rare_backups(store.options()).start().unwrap();
    run(&old, "acl add User:revoked read --topic a");
    run(&old, "topic create blocked -p 2");
    let number = back_up_now(&mut old, &store);
    run(&old, "acl delete User:revoked read --topic a");
    run(&old, "acl add User:denied read --topic a --deny");
    old.stop().unwrap();

    let new = store.options().start().unwrap();
    run(&new, "topic create blocked -p 1");
    assert_output(&new, &store.restore(&format!("--force --backup {number} --execute")), 1, "User:revoked");
    run(&new, "topic delete blocked");
    let plan = run_json(&new, &store.restore("--force --execute"));
    assert_has(&warning(&plan, "this cluster keeps"), &["allow User:revoked"]);
    assert_has(&warning(&plan, "the newest backup has"), &["deny User:denied"]);

    // The operator's later ACLs are none of the restore's business.
    assert_eq!(run_json(&new, &store.restore("--force"))["warnings"], json!([]));
}
