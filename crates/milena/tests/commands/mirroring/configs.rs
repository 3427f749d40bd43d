//! The configs of copies: the source's, the mirror's and the target's own.

use milena_testkit::rewriter::Rewriter;

use super::*;

/// The value that is set on a topic, or null.
fn config(server: &Server, topic: &str, name: &str) -> Value {
    run_json(server, &format!("topic describe {topic}"))[0]["configs"][name].clone()
}

#[test]
fn a_config_change_on_a_copy_lasts_or_is_refused_with_the_way_to_make_it() {
    let mut source = server();
    let target = target_options().start().unwrap();
    run(&source, "topic create t -c retention.ms=1d");
    run(&target, &format!("mirror create m --from {} --set segment.ms=1h --execute", source.addr()));
    for line in [
        "config set topic t retention.ms=90d",
        "config unset topic t retention.ms",
        "config set topic t segment.ms=2h",
        "kafka-configs {at} --alter --topic t --add-config cleanup.policy=compact",
    ] {
        assert_output(&target, line, 1, "milena mirror alter m --set");
    }
    run(&target, "config set topic t flush.messages=7");
    assert_output(&target, "mirror alter m --unset segment.ms", 0, "keep their segment.ms");
    assert_output(&target, "mirror alter m --unset typo", 0, "has no --set typo");
    assert_output(&target, "mirror alter m --own-retention", 0, "keep the retention that they have");

    // The way must work when it matters most: just before a failover.
    source.kill().unwrap();
    run(&target, "mirror alter m --set retention.ms=90d --execute");
    run(&target, "mirror promote m --force --execute");
    assert_eq!(["retention.ms", "flush.messages"].map(|name| config(&target, "t", name)), ["7776000000", "7"]);
    assert_output(&target, "mirror alter m --set retention.ms=1d", 0, "--set does not apply to t");
    run(&target, "config set topic t retention.ms=91d");
}

#[test]
fn a_copy_has_a_retention_of_tombstones_only_while_its_source_sets_one() {
    let source = server();
    let target = target_options().start().unwrap();
    run(&source, "topic create t -c cleanup.policy=compact");
    mirror(&target, &source);
    let stored = || config(&target, "t", "delete.retention.ms");
    assert_eq!(stored(), Value::Null);

    run(&source, "config set topic t delete.retention.ms=1d");
    wait_until("the source's value", || stored() == "86400000");
    run(&source, "config unset topic t delete.retention.ms");
    wait_until("the default", || stored().is_null());
}

#[test]
fn the_plan_names_the_configs_that_are_left_out_and_the_topics_that_set_would_block() {
    let store = tempfile::tempdir().unwrap();
    let source = server();
    let target = with_store(store.path()).cluster_id(TARGET_ID).start().unwrap();
    run(&source, "topic create plain -c segment.ms=1000 -c flush.ms=5 -c retention.ms=1d");
    run(&source, "topic create table later -c cleanup.policy=compact");
    let create = format!("mirror create m --from {}", source.addr());
    let tiered = "--set remote.storage.enable=true";

    let plan = run_json(&target, &format!("{create} --topic plain --set flush.ms=9"));
    assert_eq!(plan["topics"][0]["configs_left_out"], json!({"segment.ms": "1000"}));
    assert_output(&target, &create, 0, "segment.ms is not copied");
    assert_output(&target, &format!("{create} {tiered}"), 1, "--set would block topic later, table");

    run(&target, &format!("{create} --topic plain,table --execute"));
    assert_output(&target, &format!("mirror alter m {tiered} --execute"), 1, "--set would block topic table");
    run(&target, "mirror promote m --topic table --force --execute");
    run(&target, &format!("mirror alter m {tiered} --execute"));
    assert_output(&target, "mirror alter m --topic *", 1, "--set would block topic later");
}

#[test]
fn a_value_that_kafka_rejects_is_translated_or_left_out_with_a_notice() {
    let source = server();
    let target = target_options().start().unwrap();
    topic(&source, "t", 1, "one\n");
    run(&source, "topic create _schemas -c cleanup.policy=compact");
    let vendor = Rewriter::start(source.addr(), None, |api, _, response| {
        let topics = response.get_mut("results").filter(|_| api == "DescribeConfigs");
        for topic in topics.and_then(Value::as_array_mut).into_iter().flatten() {
            for config in topic["configs"].as_array_mut().into_iter().flatten() {
                config["value"] = match config["name"].as_str() {
                    Some("delete.retention.ms") => json!("-1"),
                    Some("compression.type") => json!("brotli"),
                    _ => continue,
                };
            }
        }
        Ok(())
    })
    .unwrap();

    let (code, plan) = outcome(&target, &format!("mirror create m --from {} --wait 1m --execute", vendor.addr()));
    assert!(code == 0 && !plan.contains("below 1 h"), "{plan}");
    run(&target, "mirror describe m --wait 1m");
    assert_eq!(records(&target, "t"), "one\n");
    for topic in ["t", "_schemas"] {
        assert_eq!(config(&target, topic, "delete.retention.ms"), (i64::MAX / 2).to_string());
        assert_eq!(config(&target, topic, "compression.type"), Value::Null);
        await_output(&target, "mirror describe m", 0, &format!("config-adjusted {topic}: "));
    }
    for expected in ["delete.retention.ms=-1", "compression.type=brotli"] {
        assert!(plan.contains(expected), "{expected}: {plan}");
        assert_output(&target, "mirror describe m", 0, expected);
    }
    let findings = outcome(&target, "doctor").1;
    assert!(findings.lines().any(|it| it.starts_with("note") && it.contains("config-adjusted")), "{findings}");
}
