//! What the commands report of the records that stay, and the values that more partitions would strand.

use super::nodes::{assert_output, outcome};
use super::*;

#[test]
fn describe_shows_how_long_retention_keeps_a_record() {
    let server = server();
    for (name, config, is_shown) in
        [("a", "retention.ms=7d", true), ("b", "retention.ms=-1", false), ("c", "cleanup.policy=compact", false)]
    {
        run(&server, &format!("topic create {name} -c {config}"));
        let text = run(&server, &format!("topic describe {name}"));
        assert_eq!(text.contains("a record stays for up to about 14d"), is_shown, "{text}");
    }
}

#[test]
fn a_compacted_topic_with_records_grows_only_with_the_flag() {
    let server = server();
    run(&server, "topic create t -p 1 -c cleanup.policy=compact");
    run(&server, "topic alter t -p 2");
    produce(&server, "t --format json", r#"{"key": "k", "value": "v"}"#);

    for line in ["topic alter t -p 3 --dry-run", "topic alter t -p 3"] {
        assert_output(&server, line, 1, "pass --allow-stranded-values");
    }
    assert_output(&server, "topic alter t -p 2", 1, "INVALID_PARTITIONS");
    run(&server, "topic alter t -p 3 --allow-stranded-values");
    run(&server, "kafka-topics {at} --alter --topic t --partitions 4");
}

#[test]
fn apply_needs_the_flag_also_for_a_topic_that_it_makes_compacted() {
    let server = server();
    run(&server, "topic create old -p 1 -c cleanup.policy=compact");
    run(&server, "topic create new plain -p 1");
    for name in ["old", "new", "plain"] {
        produce(&server, &format!("{name} --format json"), r#"{"key": "k", "value": "v"}"#);
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    let topics =
        "{old: {partitions: 2}, new: {partitions: 2, configs: {cleanup.policy: compact}}, plain: {partitions: 2}}";
    std::fs::write(&file, format!("topics: {topics}")).unwrap();

    for (flag, expected, refusals) in
        [("--check", 5, 2), ("--execute", 1, 2), ("--execute --allow-stranded-values", 0, 0)]
    {
        let (code, text) = outcome(&server, &format!("apply {} {flag}", file.path().display()));
        assert_eq!((code, text.matches("is compacted and has records").count()), (expected, refusals), "{text}");
    }
}
