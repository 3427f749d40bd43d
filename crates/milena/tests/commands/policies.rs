//! Topic policies, through the commands.

use milena_testkit::cluster::Cluster;

use super::mirroring::target_options;
use super::nodes::{Process, assert_output, at, await_output, create_t, outcome, port_range, run_json};
use super::*;

/// Sets keys of the policy `p`, and waits until the broker has the last one, which must be new.
fn set_policy(server: &Server, settings: &str) {
    let keys = Vec::from_iter(settings.split(' ').map(|setting| format!("milena.policy.p.{setting}")));
    run(server, &format!("config set broker default {}", keys.join(" ")));
    await_output(server, "config describe broker default", 0, keys.last().unwrap().split('=').next().unwrap());
}

fn records(server: &Server, topic: &str) -> String {
    run(server, &format!("consume {topic} --from beginning -e"))
}

#[test]
fn no_command_destroys_a_protected_topic() {
    let mut server = server();
    topic(&server, "t", 1, "one\n");
    topic(&server, "app-repartition", 1, "one\n");
    set_policy(&server, "topics=* protect=true");
    server.stop().unwrap();
    server.start().unwrap();

    for line in [
        "topic delete t",
        "topic delete-records t:0:-1",
        "config set topic t retention.ms=7",
        "config set topic t cleanup.policy=compact --dry-run",
        "config set broker default log.retention.bytes=1",
        "config set broker 1 log.retention.ms=1s",
    ] {
        assert_output(&server, line, 1, "Policy p protects topic");
    }
    assert_eq!(records(&server, "t"), "one\n");
    run(&server, "topic delete-records app-repartition:0:-1");

    assert_output(&server, "topic describe t", 0, "policy p: protect=true");
    assert_eq!(run_json(&server, "topic describe t")[0]["policies"], json!({"p": {"protect": "true"}}));
    assert_output(&server, "config set broker default milena.policy.p.protct=true", 1, "its settings are");
    assert_output(&server, "config unset broker default milena.policy.p.protct", 4, "has no configuration");
    assert!(!server.log().contains("without effect"), "{}", server.log());

    assert_output(&server, "config set broker default milena.policy.p.topics=app-* --dry-run", 0, "protection: t\n");
    set_policy(&server, "exclude=t");
    assert_eq!(run_json(&server, "topic describe t")[0].get("policies"), None);
    run(&server, "topic delete t");
}

#[test]
fn the_static_defaults_of_a_broker_count_although_the_controller_has_others() {
    let [first_dir, second_dir] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [port, other] = [(); 2].map(|()| port_range(2));
    let _controller = Process::spawn(first_dir.path(), &format!("--node-id 1 --listen 127.0.0.1:{port}")).ready();
    let own = "--override process.roles=broker --override log.retention.hours=-1 --override log.retention.bytes=5";
    let arguments = format!("--node-id 2 --listen 127.0.0.1:{other} --join 127.0.0.1:{} {own}", port + 1);
    let _broker = Process::spawn(second_dir.path(), &arguments).ready();

    let server = at(&format!("127.0.0.1:{port}"));
    run(&server, "kafka-topics {at} --create --topic t --replica-assignment 2 --config retention.bytes=1000");
    set_policy(&server, "protect=true");
    for line in [
        "config set topic t retention.ms=30d",
        "config set broker default log.retention.ms=30d",
        "config set broker 2 log.retention.ms=30d",
        "config unset topic t retention.bytes",
    ] {
        assert_output(&server, line, 1, "Policy p protects topic");
    }
    run(&server, "config set topic t retention.ms=-1");
}

#[test]
fn bounds_apply_to_automatic_creation_and_doctor_lists_older_violations() {
    let server = server();
    run(&server, "topic create old -p 3");
    set_policy(&server, "max.partitions=2 max.total.partitions=2 config.retention.ms=1h..1d");
    for text in
        ["old violates: 3 partitions", "3600000..86400000, which topic old violates", "3 partitions are too many"]
    {
        await_output(&server, "doctor", 0, text);
    }

    let request = json!({"topics": [{"name": "new"}], "allowAutoTopicCreation": true});
    server.client().unwrap().call("Metadata", 9, &request).unwrap();
    wait_until("the log line", || server.log().contains("which topic new violates"));
    assert!(!run(&server, "topic list").contains("new"));
}

#[test]
fn apply_prunes_no_policy_and_plans_no_protected_deletion() {
    let server = server();
    topic(&server, "t", 1, "one\n");
    let apply = |contents: &str, code, text| {
        let path = server.dir().join("state.yaml");
        std::fs::write(&path, contents).unwrap();
        assert_output(&server, &format!("apply {} --prune --execute", path.display()), code, text);
    };
    let refusal = "Policy p protects topic t";

    apply("brokers: {default: {milena.policy.p.protect: true}}\ntopics: {new: {}}", 1, refusal);
    apply("brokers: {default: {milena.policy.p.protect: true, milena.policy.p.topics: [t, u*]}}", 0, "topics: t,u*");
    apply(&run(&server, "export"), 0, "no changes");
    apply("brokers: {}", 0, "--prune excludes milena.policy.p.protect");
    apply("brokers: {}\ntopics: {new: {}}", 1, refusal);
    apply("brokers: {default: {milena.policy.p.protect: false}}\ntopics: {new: {}}", 1, refusal);
    apply("brokers: {default: {milena.policy.p.topics: typo}}", 0, "these topics lose their protection: t");

    assert!(!run(&server, "topic list").contains("new"));
    assert_eq!(records(&server, "t"), "one\n");
    await_output(&server, "doctor", 0, "policy p protects no topic with: typo");
}

#[test]
fn a_protected_copy_outlives_mistakes_at_its_source() {
    let source = server();
    let target = target_options().start().unwrap();
    set_policy(&target, "topics=* protect=true allow.create=false");
    for name in ["t", "u", "table", "app-repartition"] {
        topic(&source, name, 1, "one\ntwo\n");
    }
    run(&target, &format!("mirror create m --from {} --execute", source.addr()));
    run(&target, "mirror describe m --wait 1m");

    run(&source, "config set topic t retention.ms=1h max.message.bytes=54321");
    await_output(&target, "mirror describe m", 0, "config-protected t: Policy p");
    await_output(&target, "topic describe t", 0, "max.message.bytes=54321");
    assert_output(&target, "topic describe t", 0, "retention.ms=604800000");

    // The source neither expires the records of a table, nor may the copy begin to compact them.
    run(&source, "config set topic table cleanup.policy=compact");
    await_output(&target, "mirror describe m", 0, "config-protected table: Policy p");
    wait_until("the common policy", || run_json(&target, "topic describe table")[0]["configs"]["cleanup.policy"] == "");

    run(&source, "topic delete-records t:0:1 app-repartition:0:1");
    produce(&source, "t", "three\n");
    wait_until("the purge", || records(&target, "app-repartition") == "two\n");
    run(&target, "mirror promote m --execute");

    produce(&target, "u", "only here\n");
    assert_output(&target, "mirror rejoin m --topic u --execute", 1, "a rejoin cannot cut the records of u-0");
    assert_output(&target, "mirror rejoin m --topic t --delete-history --execute", 0, "1 partition rejoined");
    assert_eq!(records(&target, "t"), "one\ntwo\nthree\n");
    assert_eq!(records(&target, "u"), "one\ntwo\nonly here\n");
}

#[test]
fn a_protected_copy_expires_only_what_its_source_has_deleted() {
    let source =
        Options::new(Kind::Milena(binary().into())).set("log.initial.task.delay.ms", "3600000").start().unwrap();
    let target = target_options().set("log.initial.task.delay.ms", "0").set("log.retention.check.interval.ms", "100");
    // A timestamp then makes a record old.
    let target = target.set("milena.log.retention.from.write", "false").start().unwrap();
    set_policy(&target, "protect=true");
    for (name, line) in [
        ("kept", r#"{"value":"v","timestamp":1}"#),
        ("old", r#"{"value":"v","timestamp":1}"#),
        ("new", r#"{"value":"v"}"#),
    ] {
        run(&source, &format!("topic create {name}"));
        produce(&source, &format!("{name} --format json"), line);
    }
    run(&target, &format!("mirror create m --from {} --execute", source.addr()));
    run(&target, "mirror describe m --wait 1m");

    run(&source, "topic delete-records new:0:1 old:0:1");
    wait_until("the old record expires", || records(&target, "old").is_empty());
    assert_eq!([records(&target, "kept"), records(&target, "new")], ["v\n"; 2]);
}

#[test]
fn a_protected_copy_follows_its_source_back_after_a_slip_and_no_further() {
    let source = server();
    let target = target_options().start().unwrap();
    set_policy(&target, "protect=true");
    run(&source, "topic create t -c cleanup.policy=compact -c retention.ms=5000000");
    run(&target, &format!("mirror create m --from {} --execute", source.addr()));

    // The values that the source gets, and those that the copy then has.
    let steps = [
        (["delete", "-1"], ["", "-1"]),
        (["compact,delete", "1000"], ["", "-1"]),
        (["compact", "5000000"], ["compact", "5000000"]),
        (["delete", "9000000"], ["", "9000000"]),
        (["compact", "9500000"], ["compact", "9500000"]),
        (["compact", "5000000"], ["compact", "9500000"]),
    ];
    for (size, ([policy, retention], expected)) in (50_000..).zip(steps) {
        // The size is not protected, so it shows that the mirror has compared the configs.
        run(
            &source,
            &format!("config set topic t cleanup.policy={policy} retention.ms={retention} max.message.bytes={size}"),
        );
        await_output(&target, "topic describe t", 0, &format!("max.message.bytes={size}"));
        let configs = &run_json(&target, "topic describe t")[0]["configs"];
        assert_eq!([&configs["cleanup.policy"], &configs["retention.ms"]], expected, "{policy}, {retention}");
    }
}

#[test]
fn the_history_of_a_compacted_topic_is_protected_but_not_its_segments() {
    let server = server();
    run(&server, "topic create t -c cleanup.policy=compact -c min.compaction.lag.ms=30d");
    set_policy(&server, "protect=true");
    for change in [
        "unset topic t min.compaction.lag.ms",
        "set topic t max.compaction.lag.ms=40d",
        "set topic t delete.retention.ms=1s",
        "set broker default log.cleaner.delete.retention.ms=1s",
    ] {
        assert_output(&server, &format!("config {change}"), 1, "Policy p protects topic t");
    }
    run(&server, "config set topic t segment.ms=1h min.compaction.lag.ms=60d");
}

#[test]
fn the_retention_of_one_protected_topic_can_be_lowered_on_purpose() {
    let server = server();
    run(&server, "topic create t other");
    set_policy(&server, "protect=true");
    assert_output(&server, "config set topic t retention.ms=1h", 1, "list it in milena.policy.p.allow.lower.retention");

    assert_output(
        &server,
        "config set broker default milena.policy.p.allow.lower.retention=true --dry-run",
        0,
        "takes names",
    );
    set_policy(&server, "allow.lower.retention=t");
    assert_output(&server, "topic describe t", 0, "policy p: protect=true allow.lower.retention=t");
    run(&server, "config set topic t retention.ms=1h retention.bytes=1GiB");
    assert_output(&server, "doctor", 0, "policy p allows a lower retention of: t");
    for line in [
        "config set topic other retention.ms=1h",
        "config set topic t cleanup.policy=compact",
        "topic delete t",
        "topic delete-records t:0:-1",
    ] {
        assert_output(&server, line, 1, "Policy p protects topic");
    }
}

#[test]
fn a_bound_on_the_retention_skips_the_topics_that_have_none() {
    let server = server();
    set_policy(&server, "max.partitions=2 config.retention.ms=1h..1d");
    run(&server, "topic create app-words-repartition -c retention.ms=-1");
    run(&server, "topic create table -c cleanup.policy=compact");
    run(&server, "config set broker default log.retention.ms=30d");
    await_output(&server, "doctor", 0, "no violations");

    for line in [
        "topic create app-wide-repartition -p 3",
        "topic create windows -c cleanup.policy=compact,delete",
        "config set topic table cleanup.policy=delete",
    ] {
        assert_output(&server, line, 1, "violates");
    }
}

#[test]
fn a_policy_shows_what_it_selects_and_what_its_pattern_only_seems_to() {
    let server = server();
    run(&server, "topic create billing.eu billing-us other");
    let (_, text) = outcome(&server, "config set broker default milena.policy.p.topics=billing.*");
    assert!(
        text.contains("selects 1 of 3 topics: billing.eu") && text.contains("does not select billing-us,"),
        "{text}"
    );
    assert_eq!(run_json(&server, "topic list")[0].get("protected"), None);

    set_policy(&server, "protect=true");
    let marks =
        Vec::from_iter(run_json(&server, "topic list").as_array().unwrap().iter().map(|it| it["protected"].clone()));
    assert_eq!(marks, [false, true, false]);
    assert_output(&server, "topic delete billing*", 0, "protected, and will stay: billing.eu\n");
    assert_output(&server, "doctor", 0, "does not select billing-us,");

    let expected = json!([{
        "policy": "p", "topics": ["billing.*"], "exclude": [], "rules": {"protect": "true"},
        "selected": 1, "protected": 1, "selected_topics": ["billing.eu"],
    }]);
    assert_eq!(run_json(&server, "policy list"), expected);
}

#[test]
fn a_static_policy_protects_only_if_the_controller_has_it() {
    for is_shared in [false, true] {
        let node = || Options::new(Kind::Milena(binary().into()));
        let protecting = || node().set("milena.policy.p.protect", "true");
        let cluster = Cluster::start(if is_shared { protecting() } else { node() }, vec![protecting()]).unwrap();
        let server = cluster.node(1);
        create_t(server, "", "one\n");

        for line in ["topic describe t", "policy list"] {
            assert_eq!(run(server, line).contains("protect=true"), is_shared, "{line}");
        }
        assert_eq!(run_json(server, "topic list")[0].get("protected").is_some(), is_shared);
        assert_eq!(
            outcome(server, "doctor").1.contains("guard topics and configs: milena.policy.p.protect"),
            !is_shared
        );
        assert_eq!(outcome(server, "topic delete t").0, i32::from(is_shared));
    }
}

#[test]
fn a_static_policy_selects_the_topics_that_the_controller_lists() {
    let protecting = |topic| {
        Options::new(Kind::Milena(binary().into()))
            .set("milena.policy.p.protect", "true")
            .set("milena.policy.p.topics", topic)
    };
    let cluster = Cluster::start(protecting("other"), vec![protecting("t")]).unwrap();
    let server = cluster.node(1);
    create_t(server, "", "one\n");

    assert_eq!(run_json(server, "policy list")[0]["topics"], json!(["other"]));
    assert_output(server, "doctor", 0, "0 of 1 topics protected");
    run(server, "topic delete t");
}

#[test]
fn a_protected_topic_that_is_not_compacted_leaves_the_defaults_of_compaction_free() {
    let server = server();
    run(&server, "topic create t");
    set_policy(&server, "topics=t protect=true");
    run(&server, "config set broker default log.cleaner.max.compaction.lag.ms=7d");
}

#[test]
fn a_list_marks_the_protected_topics_beside_one_whose_configs_are_denied() {
    let server = authorization::with_authorizer().start().unwrap();
    run(&server, "topic create a b");
    set_policy(&server, "protect=true");
    run(&server, "acl add User:ANONYMOUS describe --topic a");
    let listed = run_json(&server, "topic list");
    assert_eq!([&listed[0]["protected"], &listed[1]["protected"]], [false, true]);
}
