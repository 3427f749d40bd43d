//! `milena mirror` between two nodes.

mod configs;
mod patterns;
mod state;
mod way_back;

use super::authorization::with_authorizer;
use super::nodes::{assert_output, await_output, outcome, run_json};
use super::tiers::{create_tiered, with_store};
use super::*;

/// Differs from the id of all other test servers.
pub(super) const TARGET_ID: &str = "bWlycm9yLXRhcmdldC0wMQ";

pub(super) fn target_options() -> Options {
    Options::new(Kind::Milena(binary().into())).cluster_id(TARGET_ID)
}

/// Creates the mirror `m`, and waits until it is complete.
fn mirror(target: &Server, source: &Server) {
    run(target, &format!("mirror create m --from {} --execute", source.addr()));
    run(target, "mirror describe m --wait 1m");
}

/// Waits for the first line on standard error.
fn error_line(child: &mut Child) -> String {
    BufReader::new(child.stderr.as_mut().unwrap()).lines().next().unwrap().unwrap()
}

fn records(server: &Server, topic: &str) -> String {
    run(server, &format!("consume {topic} --from beginning -e --committed"))
}

#[test]
fn a_migration_changes_nothing_without_execute_and_each_step_can_be_repeated() {
    let source = server();
    let target = target_options().start().unwrap();
    topic(&source, "t", 1, "one\n");
    produce(&source, "t -X transactional.id=i", "two\n");
    run(&source, "consume t -g g --from beginning -c 1");
    topic(&source, "taken", 1, "theirs\n");
    topic(&target, "taken", 1, "ours\n");

    let create = format!("mirror create m --from {}", source.addr());
    let plan = run_json(&target, &create);
    assert_eq!((&plan["groups"], &plan["executed"]), (&json!(["g"]), &json!(false)));
    assert!(plan["topics"][0]["not_copied"].is_null() && plan["topics"][1]["not_copied"].is_string(), "{plan}");
    assert_eq!(run_json(&target, "mirror list"), json!([]));
    run(&target, &format!("{create} --execute"));
    await_output(&target, "mirror describe m --wait 0s", 3, "taken is not copied");
    await_output(&target, "mirror list", 0, "following");
    assert_output(&target, &format!("{create} --execute"), 0, "exists already");
    assert_output(&target, &format!("{create} --topic t --execute"), 1, "exists with other settings");
    assert_output(&target, "mirror delete m --execute", 1, "POLICY_VIOLATION");
    assert_output(&target, "mirror promote m --execute --wait 0s", 3, "taken is not copied");
    for line in ["promote m", "promote m --force", "pause m", "alter m --throttle 1MiB", "freeze --topic taken"] {
        assert_output(&target, &format!("mirror {line}"), 0, "nothing was changed");
    }
    assert_eq!(run_json(&target, "mirror describe m")["settings"], json!({}));
    assert_output(&target, "topic describe t", 0, "read-only: following in mirror m");
    assert_eq!(run_json(&target, "topic describe taken")[0].get("read_only"), None);

    run(&target, "mirror alter m --exclude taken --execute");
    produce(&source, "t", "three\n");
    for _ in 0..2 {
        assert_output(&target, "mirror promote m --execute", 0, "1 topic is promoted");
    }
    assert_eq!(group(&target, "g").0, 1);
    produce(&target, "t", "four\n");
    produce(&source, "t", "stranded\n");
    assert_eq!(records(&target, "t"), "one\ntwo\nthree\nfour\n");
    assert_output(&target, "mirror verify m", 0, "no difference in 3 records; the source has 1 later offset");
    run(&target, "mirror delete m --execute");
    assert_output(&target, "mirror describe m", 4, "there is no mirror m");
}

#[test]
fn a_rejoin_lowers_groups_and_keeps_the_stranded_writes() {
    let east = server();
    let west = target_options().start().unwrap();
    topic(&east, "t", 1, "common\n");
    mirror(&west, &east);
    run(&east, &format!("mirror create m --from {} --execute", west.addr()));
    assert_output(&east, "mirror rejoin m --topic t --execute", 1, "promote it there first");
    run(&west, "mirror promote m --force --gap 100 --execute");
    produce(&east, "t", "stranded\n");
    produce(&west, "t", "new\n");

    let mut member = command(&east, "consume t -g g --from beginning").spawn().unwrap();
    assert_eq!(lines(&mut member, 2), ["common", "stranded"]);
    let (code, text) = outcome(&east, "mirror rejoin m --topic t --execute");
    assert!(terminate(member).status.success());
    assert!(code == 1 && text.contains("group g has members") && !text.contains("frozen"), "{text}");
    let plan = run_json(&east, "mirror rejoin m --topic *");
    assert_eq!(
        [&plan["partitions"][0]["cut"], &plan["partitions"][0]["given_up"], &plan["groups"][0]["new"]],
        [1, 1, 1]
    );
    assert_eq!(group(&east, "g").0, 2);

    // An interrupted rejoin leaves this state.
    run(&east, "mirror freeze --topic t --execute");
    assert_output(&east, "mirror rejoin m --topic t --execute", 0, "1 partition rejoined");
    assert_output(&east, "mirror rejoin m --topic t --execute", 0, "already");
    run(&east, "mirror describe m --wait 1m");
    assert_eq!(records(&east, "t"), "common\nnew\n");
    assert_eq!(group(&east, "g").0, 1);
    assert_output(&east, "mirror verify m", 0, "no difference in 2 records");
    let mut files = std::fs::read_dir(east.data_dir().join("t-0")).unwrap().map(|entry| entry.unwrap().path());
    let cut = files.find(|path| path.extension().is_some_and(|it| it == "cut")).unwrap();
    assert_output(&east, &format!("log dump --print-data-log {}", cut.display()), 0, "payload: stranded");
}

#[test]
fn a_rejoin_warns_of_a_shorter_retention_and_of_a_paused_mirror() {
    let source = server();
    let target = target_options().start().unwrap();
    topic(&source, "t", 1, "common\n");
    mirror(&target, &source);
    run(&target, "mirror pause m --execute");
    run(&target, "mirror promote m --force --execute");
    run(&source, "config set topic t retention.ms=3600000");
    await_output(&source, "topic describe t", 0, "3600000");

    let (code, text) = outcome(&target, "mirror rejoin m --topic t --delete-history --execute");
    assert_eq!(code, 0, "{text}");
    for warning in ["changes it: t (retention.ms=3600000)", "mirror m is paused"] {
        assert!(text.contains(warning), "{warning}: {text}");
    }
}

#[test]
fn a_topic_that_the_source_has_replaced_differs_until_it_rejoins() {
    let mut source = server();
    let target = target_options().start().unwrap();
    topic(&source, "t", 1, "old\n");
    mirror(&target, &source);
    run(&target, "mirror pause m --execute");
    assert_output(&target, "mirror promote m --execute", 1, "is paused");
    run(&source, "topic delete t");
    topic(&source, "t", 2, "new\n");
    assert_output(&target, "mirror verify m", 1, "the values differ at offset 0");
    assert_output(&target, &format!("mirror verify m --from {}", target.addr()), 1, "this address leads to cluster");
    assert_output(&target, "mirror rejoin m --topic t --execute", 0, "no record is in both logs");
    run(&target, "mirror resume m --execute");
    run(&target, "mirror describe m --wait 1m");
    assert_output(&target, "mirror verify m", 0, "no difference in 1 record");

    source.kill().unwrap();
    await_output(&target, "mirror list -o json", 0, r#""lag": null"#);
    assert_output(&target, "mirror promote m --execute --wait 0s", 3, "nothing was changed");
    let mut promotion = command(&target, "mirror promote m --execute").spawn().unwrap();
    assert!(error_line(&mut promotion).starts_with("waiting: "));
    assert!(terminate(promotion).stderr.ends_with(b"SIGTERM received; nothing was changed\n"));
    assert_output(&target, "mirror promote m --force --execute", 0, "may have more records");
}

#[test]
fn a_rejoin_waits_for_a_local_transaction_and_plans_again() {
    let source = server();
    let target = target_options().start().unwrap();
    topic(&source, "t", 1, "theirs\n");
    topic(&target, "t", 1, "");
    run(&target, &format!("mirror create m --from {} --execute", source.addr()));
    let line = "produce t -X transactional.id=i -X transaction.timeout.ms=600000";
    let mut producer = command(&target, line).stdin(Stdio::piped()).spawn().unwrap();
    producer.stdin.as_mut().unwrap().write_all(b"ours\n").unwrap();
    wait_until("the record", || end_offset(&target) == 1);
    run(&target, "mirror freeze --topic t --execute");
    assert_output(&target, "mirror rejoin m --topic t --execute --wait 0s", 3, "is open in t-0");
    assert!(producer.wait().unwrap().success());
    assert_eq!(run_json(&target, "mirror rejoin m --topic t --execute")["partitions"][0]["given_up"], 2);
}

#[test]
fn a_rejoin_that_would_drop_partitions_or_remote_segments_changes_nothing() {
    let store = tempfile::tempdir().unwrap();
    let source = server();
    let target = with_store(store.path()).cluster_id(TARGET_ID).start().unwrap();
    run(&source, "topic create t wide -p 1");
    run(&target, "topic create wide own -p 2");
    create_tiered(&target);
    run(&target, &format!("mirror create m --from {} --execute", source.addr()));
    for (name, reason) in [("t", "remote segments in t-0"), ("wide", "more partitions"), ("own", "has no topic own")] {
        assert_output(&target, &format!("mirror rejoin m --topic {name} --execute"), 1, reason);
    }
    assert!(!run(&target, "topic describe").contains("read-only"));
}

#[test]
fn a_frozen_topic_takes_writes_again_after_an_undo() {
    let server = server();
    topic(&server, "t", 1, "");
    assert_output(&server, "mirror freeze --topic t,none --execute", 4, "matches `none`");
    assert_output(&server, "mirror freeze --topic * --execute", 0, "1 topic frozen");
    assert_output(&server, "mirror list", 0, "frozen topics: t");
    assert_eq!(run_json(&server, "topic describe t")[0]["read_only"], "frozen");
    let mut producer = command(&server, "produce t").stdin(Stdio::piped()).spawn().unwrap();
    producer.stdin.take().unwrap().write_all(b"one\n").unwrap();
    assert!(error_line(&mut producer).contains("read-only (frozen)"));
    run(&server, "mirror freeze --topic t --undo --execute");
    assert!(finish(producer).status.success());
}

#[test]
fn the_plan_names_each_missing_right_and_the_reach_of_copied_acls() {
    let source = with_authorizer().start().unwrap();
    let target = with_authorizer().cluster_id(TARGET_ID).start().unwrap();
    run(&source, "topic create unread untold hidden -c cleanup.policy=compact -c delete.retention.ms=1m");
    run(&target, "topic create own");
    run(&target, "acl add User:eve read --topic revoked");
    for acl in [
        "User:* describe,describe-configs --topic unread",
        "User:* read --topic untold",
        "User:bob read --topic hidden",
        "User:bob read --topic ow --prefix",
        "User:bob read --group g",
    ] {
        run(&source, &format!("acl add {acl}"));
    }
    let create = format!("mirror create m --from {}", source.addr());
    let (code, text) =
        outcome(&target, &format!("{create} --topic un*,hidden,typo --group g --acls --own-retention --execute"));
    for expected in [
        "denies Read on topic unread, hidden",
        "denies DescribeConfigs on topic untold",
        "denies Describe on group g",
        "`typo` selects none",
        "for User:bob also apply to this cluster's own topics: own",
        "these ACLs stay",
        "default retention will delete",
        "below 1 h in unread",
        "no SCRAM login in this cluster: bob",
    ] {
        assert!(code == 1 && text.contains(expected), "{expected}: {text}");
    }
    run(&source, "acl add User:bob all --cluster");
    for (line, code, expected) in [
        (
            format!("{create} --topic untold --set cleanup.policy=delete --set retention.ms=7d"),
            0,
            "nothing was changed",
        ),
        (format!("{create} --acls"), 1, "denies Describe on the cluster"),
        (format!("{create} --topic ^un"), 2, "no regular expression"),
        (format!("mirror create m --from {}", target.addr()), 1, "the id of this cluster"),
        (format!("mirror create m --from 127.0.0.1:{}", milena_testkit::ports::free()), 3, "the address in --from"),
        ("mirror create m".to_owned(), 2, "pass --from"),
        ("mirror describe m".to_owned(), 4, "no mirror m"),
    ] {
        assert_output(&target, &line, code, expected);
    }
}
