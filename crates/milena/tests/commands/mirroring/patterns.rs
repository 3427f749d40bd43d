//! What `create` and `alter` show of their patterns.

use super::*;

const REGEX: &str = "MirrorMaker's regular expressions";

/// The topics `orders.eu`, `orders-us` and `audit`, and the groups `billing`, `shipping` and `a,b`.
fn source() -> Server {
    let source = server();
    run(&source, "topic create orders.eu orders-us");
    topic(&source, "audit", 1, "one\n");
    for group in ["billing", "shipping", "a,b"] {
        run(&source, &format!("consume audit -g {group} --from beginning -c 1"));
    }
    source
}

fn assert_warnings(target: &Server, command: &str) {
    for (flags, expected) in [
        ("--group .*", REGEX),
        ("--group .+", REGEX),
        ("--group billing|shipping", REGEX),
        ("--group ^billing$", REGEX),
        ("--group billing --group ship[a-z]+", REGEX),
        ("--exclude-group bill.*", REGEX),
        ("--topic aud.*", REGEX),
        ("--topic orders.*", "does not match orders-us"),
        ("--exclude orders.*", "does not match orders-us"),
        ("--group billing,shipping", "repeat --group"),
        ("--exclude-group billing,shipping", "repeat --exclude-group"),
        ("--exclude typo", "`typo` excludes none of the topics"),
        ("--exclude-group typo", "`typo` excludes none of the groups"),
        ("--topic audit,typo", "`typo` selects none of the topics"),
    ] {
        assert_output(target, &format!("{command} {flags}"), 0, expected);
    }
}

#[test]
fn create_and_alter_show_what_each_pattern_matches() {
    let source = source();
    let target = target_options().start().unwrap();
    let create = format!("mirror create m --from {}", source.addr());
    let flags = "--topic orders* --exclude *-us --group *ing --group a,b --exclude-group ship*";
    let expected = json!([
        {"flag": "--topic", "pattern": "orders*", "matches": 1, "names": ["orders.eu"]},
        {"flag": "--exclude", "pattern": "*-us", "matches": 1, "names": ["orders-us"]},
        {"flag": "--group", "pattern": "*ing", "matches": 1, "names": ["billing"]},
        {"flag": "--group", "pattern": "a,b", "matches": 1, "names": ["a,b"]},
        {"flag": "--exclude-group", "pattern": "ship*", "matches": 1, "names": ["shipping"]},
    ]);
    let assert_matches = |command: &str| {
        let plan = run_json(&target, &format!("{command} {flags}"));
        assert_eq!([&plan["patterns"], &plan["warnings"]], [&expected, &json!([])], "{command}");
        assert_output(&target, &format!("{command} {flags}"), 0, "orders-us");
    };

    assert_matches(&create);
    assert_warnings(&target, &create);

    // The mirror has no topic, so `alter` must ask the source.
    run(&target, &format!("{create} --exclude * --execute"));
    assert_matches("mirror alter m");
    assert_output(&target, "mirror alter m --group billing", 0, "no longer copied: a,b, shipping");
    run(&target, "mirror alter m --exclude= --execute");
    assert_warnings(&target, "mirror alter m");
}

#[test]
fn without_the_source_alter_matches_the_names_that_the_target_has() {
    let mut source = source();
    let target = target_options().start().unwrap();
    mirror(&target, &source);
    source.kill().unwrap();

    let plan = run_json(&target, "mirror alter m --exclude audit --group .* --execute");
    assert_eq!(plan["patterns"][0]["names"], json!(["audit"]));
    let warnings = plan["warnings"].to_string();
    for expected in ["the source was not read", REGEX, "no longer copied: a,b, billing, shipping"] {
        assert!(warnings.contains(expected), "{expected}: {warnings}");
    }
}
