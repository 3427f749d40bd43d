//! Warnings about positions that a partition does not have.

use super::connecting::outputs;
use super::*;

#[test]
fn a_reset_warns_if_and_only_if_it_clamps_an_offset() {
    let server = server();
    topic(&server, "t", 1, "a\nb\nc\n");
    run(&server, "topic delete-records t:0:1");

    let own = "group reset g --topic t --execute";
    let tool = "kafka-consumer-groups {at} --reset-offsets --group g --topic t --execute";
    for (reset, target, offset, warning) in [
        (own, "--to 1", 1, ""),
        (own, "--to 3", 3, ""),
        (own, "--to 1d", 1, ""),
        (own, "--to 2099-01-01", 3, "in the future"),
        (own, "--to-offset 0", 1, "t-0 has no offset 0"),
        (own, "--shift-by 9 -o json", 3, "t-0 has no offset 10"),
        (tool, "--to-offset 2", 2, ""),
        (tool, "--shift-by -2", 1, "WARN New offset (0) is lower than earliest offset for topic partition t-0"),
    ] {
        let (_, err) = outputs(&mut command(&server, &format!("{reset} {target}")), 0);
        assert!(err.contains(warning) && err.is_empty() == warning.is_empty(), "{target}: {err}");
        assert_eq!(group(&server, "g").0, offset, "{target}");
    }
}

#[test]
fn each_command_names_a_timestamp_in_the_wrong_form() {
    let server = server();
    topic(&server, "t", 1, "a\n");

    for (line, code) in [
        ("group reset g --topic t --to 1700000000000", 0),
        ("group reset g --topic t --to-offset 1700000000", 0),
        ("group reset g --topic t --to @1700000000", 0),
        ("consume t -e --from 1700000000000", 0),
        ("consume t -e --from @1700000000", 0),
        ("consume t -e --from 0 --until 1700000000000", 0),
        ("offsets t --time @1700000000", 0),
        ("topic delete-records t:0:1700000000000", 1),
    ] {
        let (_, err) = outputs(&mut command(&server, line), code);
        assert!(err.contains("timestamp") && err.contains("@1700000000000"), "{line}: {err}");
    }
}
