//! The state beside the records: what a mirror carries, what it names, and what an emptied source leaves alone.

use super::*;

/// The values that are set on a group.
fn group_configs(server: &Server, group: &str) -> String {
    let text = run(server, &format!("kafka-configs {{at}} --describe --group {group}"));
    Vec::from_iter(text.lines().skip(1).filter_map(|line| line.split_whitespace().next())).join(" ")
}

fn await_group_configs(server: &Server, group: &str, expected: &str) {
    wait_until(&format!("group {group} has `{expected}`"), || group_configs(server, group) == expected);
}

fn acl_count(server: &Server) -> usize {
    run(server, "acl list").matches("User:app").count()
}

#[test]
fn the_plans_name_all_that_stays_behind_until_the_target_has_the_same() {
    let mut source = with_authorizer().start().unwrap();
    let target = with_authorizer().cluster_id(TARGET_ID).start().unwrap();
    run(&source, "topic create t _schemas");
    produce(&source, "t -X transactional.id=job", "one\n");
    let settings = [
        ("config set broker default milena.policy.prod.protect=true", "policies are not copied"),
        ("config set broker default log.cleaner.backoff.ms=777", "log.cleaner.backoff.ms=777"),
        ("quota set --user app producer_byte_rate=5000", "producer_byte_rate=5000 for user app"),
        ("acl add User:app read --topic other", "ACLs are not copied"),
        ("config set client-metrics all metrics=*", "subscriptions are not copied, and the source has all"),
        ("kafka-configs {at} --alter --user ada --add-config SCRAM-SHA-256=[password=secret]", "the source has ada"),
    ];
    for (line, _) in settings {
        run(&source, line);
    }
    let create = format!("mirror create m --from {} --topic t", source.addr());
    let others = ["transactional ids are not copied, and the source has job", "the source has the topic _schemas"];
    for expected in settings.map(|(_, expected)| expected).into_iter().chain(others) {
        await_output(&target, &create, 0, expected);
    }

    run(&target, &format!("{create} --execute"));
    await_output(&target, "mirror describe m", 0, "policy-missing t: ");
    source.kill().unwrap();
    for expected in ["milena.policy.prod.protect=true", "if the source has any: policies, SCRAM users"] {
        assert_output(&target, "mirror promote m --force", 0, expected);
    }

    source.start().unwrap();
    for (line, expected) in settings {
        run(&target, line);
        wait_until(expected, || !outcome(&target, &create).1.contains(expected));
    }
    wait_until("the notice ends", || !run(&target, "mirror describe m").contains("policy-missing"));
}

#[test]
fn group_configs_follow_the_source_and_the_targets_own_stay_until_a_rejoin() {
    let source = server();
    let target = target_options().start().unwrap();
    topic(&source, "t", 1, "one\n");
    run(&source, "consume t -g g --from beginning -c 1");
    for group in ["g", "idle", "excluded"] {
        run(&source, &format!("config set group {group} share.delivery.count.limit=3"));
    }
    run(&target, "config set group own share.delivery.count.limit=4");
    run(&target, "config set group g share.isolation.level=read_committed");
    await_group_configs(&source, "excluded", "share.delivery.count.limit=3");

    run(&target, &format!("mirror create m --from {} --exclude-group excluded --execute", source.addr()));
    run(&target, "mirror describe m --wait 1m");
    assert_eq!(group_configs(&target, "g"), "share.delivery.count.limit=3 share.isolation.level=read_committed");
    assert_eq!(["idle", "excluded"].map(|it| group_configs(&target, it)), ["share.delivery.count.limit=3", ""]);
    assert_output(&target, "mirror describe m", 0, "group-config-kept g: share.isolation.level is read_committed here");

    run(&source, "config unset group idle share.delivery.count.limit");
    await_group_configs(&target, "idle", "");

    run(&target, "mirror promote m --force --execute");
    run(&target, "config set group g share.delivery.count.limit=9");
    run(&target, "mirror rejoin m --topic t --execute");
    await_group_configs(&target, "g", "share.delivery.count.limit=3");
    assert_eq!(group_configs(&target, "own"), "share.delivery.count.limit=4");
}

#[test]
fn a_group_config_that_is_hidden_or_rejected_gives_a_notice_and_delays_nothing() {
    let source = with_authorizer().set("group.share.max.delivery.count.limit", "25").start().unwrap();
    let target = target_options().start().unwrap();
    topic(&source, "t", 1, "one\n");
    for group in ["hidden", "odd"] {
        run(&source, &format!("consume t -g {group} --from beginning -c 1"));
        run(
            &source,
            &format!("config set group {group} share.delivery.count.limit=20 share.renew.acknowledge.enable=false"),
        );
    }
    run(&source, "acl add User:* describe --group hidden");
    run(&source, "acl add User:* describe --cluster");

    let create = format!("mirror create m --from {}", source.addr());
    await_output(&target, &create, 0, "denies DescribeConfigs on group hidden");
    run(&target, &format!("{create} --execute"));
    let (code, text) = outcome(&target, "mirror describe m --wait 1m");
    for expected in ["group-config-hidden hidden: ", "group-config-failed odd: this cluster rejects share.delivery"] {
        assert!(code == 0 && text.contains(expected), "{expected}: {text}");
    }
    assert_eq!(group_configs(&target, "odd"), "share.renew.acknowledge.enable=false");
    assert_output(&target, "mirror promote m --execute", 0, "group-config-hidden hidden: ");
}

#[test]
fn an_emptied_source_revokes_nothing_until_a_rejoin() {
    let mut source = with_authorizer().start().unwrap();
    let mut target = with_authorizer().cluster_id(TARGET_ID).start().unwrap();
    topic(&source, "t", 1, "one\n");
    run(&target, &format!("mirror create m --from {} --acls --execute", source.addr()));
    // With its topics, a source revokes also its last ACL.
    for (verb, count) in [("add", 1), ("delete", 0), ("add", 1)] {
        run(&source, &format!("acl {verb} User:app read --topic other"));
        wait_until("the ACLs follow", || acl_count(&target) == count);
    }
    run(&source, "config set group g share.delivery.count.limit=3");
    await_group_configs(&target, "g", "share.delivery.count.limit=3");

    // The applications have created topics again by the time that the mirror sees the source.
    target.stop().unwrap();
    source.kill().unwrap();
    source.replace_disks(&[]).unwrap();
    source.start().unwrap();
    topic(&source, "t", 1, "two\n");
    topic(&source, "new", 1, "three\n");
    target.start().unwrap();
    await_output(&target, "topic describe new", 0, "following");

    target.stop().unwrap();
    target.start().unwrap();
    run(&source, "topic create later");
    await_output(&target, "topic describe later", 0, "following");
    assert_eq!((acl_count(&target), &*group_configs(&target, "g")), (1, "share.delivery.count.limit=3"));
    for line in
        ["mirror describe m", "doctor", "mirror promote m --force", "mirror rejoin m --topic t --delete-history"]
    {
        let text = outcome(&target, line).1;
        assert!(text.contains("the source was emptied"), "{line}: {text}");
    }

    await_output(&target, "mirror describe m", 0, "the halted topics are complete as of an unknown time");
    assert_output(&target, "mirror describe m", 0, "this may be the last copy");

    assert_output(&target, "mirror resync m --drop-acls --execute", 1, "this may be the last copy of t-0");
    assert_output(&target, "mirror resync m --keep-acls --delete-history --execute", 1, "cannot keep the copied ACLs");
    assert_eq!((acl_count(&target), &*records(&target, "t")), (1, "one\n"));

    run(&target, "mirror rejoin m --topic t --delete-history --execute");
    wait_until("the revocation", || acl_count(&target) == 0);
    await_group_configs(&target, "g", "");
}

#[test]
fn a_promotion_with_a_pattern_waits_for_a_topic_behind_many_others() {
    let source = server();
    let target = target_options().start().unwrap();
    let taken = Vec::from_iter((10..35).map(|index| format!("a{index}"))).join(" ");
    run(&source, &format!("topic create {taken} app-copied app-taken other"));
    run(&target, &format!("topic create {taken} app-taken"));
    run(&target, &format!("mirror create m --from {} --execute", source.addr()));

    await_output(&target, "mirror promote m --topic app-*", 0, "would wait: topic app-taken is not copied");
    assert_output(&target, "mirror describe m", 0, "topic-exists: and 6 more");
    run(&target, "mirror promote m --topic oth* --execute");
}
