//! Commands that are given an application's own client file.

use tempfile::NamedTempFile;

use super::connecting::outputs;
use super::nodes::run_json;
use super::*;

fn client_file(text: &str) -> (NamedTempFile, String) {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    let flag = format!("--command-config {}", file.path().display());
    (file, flag)
}

#[test]
fn no_command_moves_a_group_that_it_was_not_asked_to_join() {
    let server = server();
    topic(&server, "t", 1, "a\nb\nc\n");
    run(&server, "group reset app --topic t --to 1 --execute");

    let (_file, flag) = client_file("group.id=app\nenable.auto.commit=false");
    assert_eq!(run(&server, &format!("consume t -e -g app {flag}")), "b\nc\n");
    assert_eq!(group(&server, "app").0, 1);

    let (_file, flag) =
        client_file("group.id=app\ngroup.instance.id=one\nenable.auto.commit=true\ntransactional.id=app");
    for line in
        ["consume t -e", "consume t:0 -e -n 1", "consume t -e -X group.id=app", "perf consume t", "perf e2e t -n 1"]
    {
        let (_, err) = outputs(&mut command(&server, &format!("{line} {flag}")), 0);
        assert!(err.contains(" -g"), "{line}: {err}");
        assert_eq!(group(&server, "app").0, 1, "{line}");
    }

    let (_, err) = outputs(&mut command(&server, "consume t -X group.id=app --from 2 -c 1"), 0);
    assert!(err.contains("group app skips"), "{err}");
    assert_eq!(group(&server, "app").0, 3);
}

#[test]
fn produce_writes_a_transaction_without_fencing_the_application() {
    let server = server();
    run(&server, "topic create t");
    produce(&server, "t -X transactional.id=app", "a\n");
    let epoch = || run_json(&server, "txn describe app")[0]["producer_epoch"].as_i64().unwrap();
    let before = epoch();

    let (_file, flag) = client_file("transactional.id=app");
    produce(&server, &format!("t {flag}"), "b\n");

    assert_eq!(epoch(), before);
    assert!(run(&server, "txn list").contains("app-milena-"));
}

#[test]
fn produce_keeps_the_only_transactional_id_that_the_acls_allow() {
    let server = authorization::with_authorizer().start().unwrap();
    run(&server, "topic create t");
    run(&server, "acl add User:other write --transactional-id *");
    run(&server, "acl add User:ANONYMOUS write --transactional-id app");

    let (_file, flag) = client_file("transactional.id=app");
    produce(&server, &format!("t {flag}"), "a\n");
    assert_eq!(run_json(&server, "txn describe app")[0]["transactional_id"], "app");
}
