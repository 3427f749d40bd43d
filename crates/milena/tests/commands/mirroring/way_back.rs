//! `resync` and `failback`, and what the way back does to compacted topics, Kafka Streams and ACLs.

use super::*;

const DELETE_STATE: &str = "delete the state directories";

fn resync(source: &Server) -> String {
    format!("mirror resync m --from {}", source.addr())
}

/// The output of a command that succeeds, with its warnings.
fn printed(server: &Server, line: &str) -> String {
    let (code, text) = outcome(server, line);
    assert_eq!(code, 0, "{line}: {text}");
    text
}

#[test]
fn each_step_of_the_way_back_is_one_command_that_can_be_repeated() {
    let east = server();
    let west = target_options().start().unwrap();
    let topics = ["t", "app-store-changelog", "app-store-repartition"];
    for name in topics {
        topic(&east, name, 1, "common\n");
    }
    run(&east, "consume t -g app --from beginning -c 1");
    mirror(&west, &east);
    run(&west, "mirror promote m --force --execute");
    for name in topics {
        produce(&east, name, "stranded\n");
        produce(&west, name, "new\n");
    }
    assert_eq!(run(&west, r"consume t --from beginning -e -f %o\n"), "0\n10001\n");
    run(&west, "topic delete-records app-store-repartition:0:1");
    assert_output(&west, "mirror failback m --execute", 1, "was promoted by force");
    assert_output(&west, "mirror resync m --execute", 1, "this cluster was promoted last");
    assert_eq!(run_json(&west, "mirror resync m --after-drill --delete-history")["partitions"][2]["given_up"], 1);

    let resync = resync(&west);
    let plan = run_json(&east, &resync);
    assert_eq!(plan["creates_mirror"], true);
    assert_eq!([&plan["cut_changelogs"], &plan["repartition_topics"]], [&json!([topics[1]]), &json!([topics[2]])]);
    assert_eq!(run_json(&east, "mirror list"), json!([]));
    let text = printed(&east, &format!("{resync} --execute"));
    assert!(text.contains("3 partitions rejoined") && text.contains(DELETE_STATE), "{text}");
    assert_eq!(records(&east, "t"), "common\nnew\n");
    assert_output(&east, &format!("{resync} --execute"), 0, "copies these topics already");

    // A copy that is no longer selected moves too.
    run(&east, "mirror alter m --exclude t --execute");
    let text = printed(&east, "mirror failback m");
    assert!(text.contains(DELETE_STATE) && text.contains("if the source has any: policies"), "{text}");
    assert!(!run(&west, "topic describe").contains("read-only"));
    assert_output(&east, "mirror failback m --execute --wait 0s", 3, "may stay frozen");
    assert_output(&east, "mirror failback m --execute", 0, "3 topics are promoted");
    assert_output(&east, "mirror failback m --execute", 4, "no mirror");
    assert_eq!(run_json(&west, "topic describe t")[0]["read_only"], "frozen");
    produce(&east, "t", "back\n");

    topic(&west, "own", 1, "");
    run(&west, "mirror freeze --topic own --execute");
    let text = printed(&west, "mirror resync m --execute");
    assert!(text.contains("take writes again: own") && !text.contains(DELETE_STATE), "{text}");
    assert_eq!(records(&west, "t"), "common\nnew\nback\n");
    produce(&west, "own", "writable\n");
}

#[test]
fn a_resync_continues_after_the_released_commands_and_waits_for_members() {
    let east = server();
    let west = target_options().start().unwrap();
    topic(&east, "t", 1, "common\n");
    mirror(&west, &east);
    run(&west, "mirror promote m --force --execute");
    produce(&east, "t", "stranded\n");
    run(&east, &format!("mirror create m --from {} --execute", west.addr()));

    let mut member = command(&east, "consume t -g g --from beginning").spawn().unwrap();
    assert_eq!(lines(&mut member, 2), ["common", "stranded"]);
    let waited = outcome(&east, "mirror resync m --execute --wait 0s");
    assert!(terminate(member).status.success());
    assert!(waited.0 == 3 && waited.1.contains("g has members") && !waited.1.contains("frozen"), "{waited:?}");

    run(&east, "mirror freeze --topic t --execute");
    assert_output(&east, "mirror resync m --execute", 0, "1 partition rejoined");
    assert_eq!(records(&east, "t"), "common\n");
}

#[test]
fn a_right_that_was_revoked_on_the_standby_returns_only_by_choice() {
    let east = with_authorizer().start().unwrap();
    let west = with_authorizer().cluster_id(TARGET_ID).start().unwrap();
    topic(&east, "t", 1, "common\n");
    for user in ["alice", "bob", "eve"] {
        run(&east, &format!("acl add User:{user} read --group g"));
    }
    run(&west, &format!("mirror create m --from {} --acls --execute", east.addr()));
    await_output(&west, "acl list", 0, "eve");
    run(&west, "mirror promote m --force --execute");
    let revoke = |user: &str| {
        run(
            &west,
            &format!("kafka-acls {{at}} --remove --force --allow-principal User:{user} --operation Read --group g"),
        );
    };
    revoke("eve");
    assert_output(&west, "mirror resync m", 0, "this cluster lacks or has revoked: ACL (allow User:eve");

    let resync = format!("{} --acls --execute", resync(&west));
    let (code, text) = outcome(&east, &resync);
    assert!(code == 1 && text.contains("User:eve") && text.contains("--drop-acls"), "{text}");
    assert_eq!(run_json(&east, "mirror list"), json!([]));
    let text = printed(&east, &resync.replace("--execute", "--drop-acls"));
    assert!(text.contains("is deleted here") && !text.contains("ACLs stay"), "{text}");
    assert_output(&east, &format!("{resync} --keep-acls"), 0, "User:eve");
    let named = run_json(&east, "mirror rejoin m --topic t")["local_allows"].take();
    assert!(named.as_array().unwrap().len() == 1 && named.to_string().contains("User:eve"), "{named}");

    revoke("bob");
    await_output(&east, "mirror promote m", 0, "User:bob");
    assert_output(&east, "mirror failback m --execute", 1, "User:bob");
    run(&east, "mirror failback m --drop-acls --execute");
    let acls = run(&east, "acl list");
    assert!(acls.contains("alice") && !acls.contains("bob") && !acls.contains("eve"), "{acls}");
}

#[test]
fn the_way_back_names_the_revocations_that_it_cannot_follow() {
    let east = with_authorizer().start().unwrap();
    let west = with_authorizer().cluster_id(TARGET_ID).start().unwrap();
    topic(&east, "t", 1, "common\n");
    run(&east, "kafka-configs {at} --alter --user eve --add-config SCRAM-SHA-256=[password=dummy]");
    for user in ["ANONYMOUS", "eve"] {
        run(&east, &format!("kafka-acls {{at}} --add --allow-principal User:{user} --operation All --cluster"));
    }
    mirror(&west, &east);
    run(&west, "mirror promote m --force --execute");
    run(&west, "acl add User:bob read --topic other --deny");

    for line in [format!("{} --execute", resync(&west)), "mirror failback m".to_owned()] {
        let text = printed(&east, &line);
        let has = |start: &str, name: &str| text.lines().any(|line| line.contains(start) && line.contains(name));
        assert!(has("rights on the cluster", "User:eve") && has("SCRAM users stay", "eve"), "{text}");
        assert!(has("DENYs of the source", "User:bob"), "{text}");
    }
}

#[test]
fn a_quiet_compacted_topic_stays_after_a_failover_and_after_a_drill() {
    for is_drill in [false, true] {
        let east = server();
        let west = target_options().start().unwrap();
        let write = |server, key: &str| {
            let record = json!({"key": key, "value": key, "timestamp": 1000});
            produce(server, "t --format json -X enable.idempotence=false", &format!("{record}\n"));
        };
        run(&east, "topic create t -p 1 -c cleanup.policy=compact");
        write(&east, "old");
        mirror(&west, &east);
        run(&west, "mirror promote m --force --execute");

        let (primary, standby) = if is_drill { (&east, &west) } else { (&west, &east) };
        write(primary, "new");
        let plan = run_json(standby, &format!("{} --execute", resync(primary)));
        assert_eq!(plan["partitions"][0]["given_up"], 0, "{plan}");
        assert_eq!(records(standby, "t"), "old\nnew\n");
    }
}

#[test]
fn a_failover_names_each_local_right_or_says_that_it_does_not_know_them() {
    let mut east = with_authorizer().start().unwrap();
    let mut west = with_authorizer().cluster_id(TARGET_ID).start().unwrap();
    topic(&east, "t", 1, "common\n");
    let principals = String::from_iter((10..40).map(|number| format!(" --allow-principal User:u{number}")));
    run(&west, &format!("kafka-acls {{at}} --add --operation Read --group g{principals}"));
    run(&west, &format!("mirror create m --from {} --acls --execute", east.addr()));
    await_output(&west, "mirror promote m --force", 0, "acl-local User:u39");

    east.stop().unwrap();
    west.stop().unwrap();
    west.start().unwrap();
    await_output(&west, "mirror promote m --force", 0, "have not been compared");
}
