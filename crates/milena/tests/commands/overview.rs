//! Lag, sizes and `milena top`.

use super::nodes::run_json;
use super::*;

#[test]
fn top_shows_the_records_that_arrive_and_ends_when_its_output_is_closed() {
    let server = server();
    topic(&server, "t", 2, "a\n");
    run(&server, "topic create u");
    run(&server, "group reset g --topic t --to earliest --execute");
    run(&server, "group reset other --topic u --to earliest --execute");
    let mut top = command(&server, "top t -i 50ms -o json").spawn().unwrap();
    let mut next = || serde_json::from_str::<Value>(&lines(&mut top, 1)[0]).unwrap();
    let idle = json!({ "group": "g", "type": "classic", "state": "Empty", "records_per_second": 0.0, "lag": 1, "lag_change": 0 });
    let mut groups = next()["groups"].take();
    assert!(groups[0].as_object_mut().unwrap().remove("behind_ms").unwrap().is_u64());
    assert_eq!(groups, json!([idle]));
    produce(&server, "t -p 1", "b\nc\n");
    wait_until("a rate", || next()["topics"][0]["records_per_second"].as_f64() > Some(0.0));
    wait_until("the lag", || next()["groups"][0]["lag"] == 3);
    drop(top.stdout.take());
    assert!(top.wait().unwrap().success());
    assert!(run(&server, "top -c 1 -i 1ms").contains("0.0 records/s, total lag 3\n"));
}

#[test]
fn the_totals_of_a_topic_add_up_its_partitions() {
    let server = server();
    topic(&server, "t", 2, "a\n");
    produce(&server, "t -p 1", "b\n");
    // A batch of one such record has 69 bytes.
    let expected = json!([{ "topic": "t", "partitions": 2, "offsets": 2, "size": 138, "replicated_size": 138 }]);
    assert_eq!(run_json(&server, "offsets --by-topic"), expected);
}

#[test]
fn a_topic_is_created_like_another() {
    let server = server();
    run(
        &server,
        "topic create a -p 3 -c retention.ms=1s -c segment.ms=2s -c leader.replication.throttled.replicas=0:1",
    );
    for (name, overrides, partitions, retention) in [("b", "", 3, "1000"), ("c", "-p 2 -c retention.ms=5s", 2, "5000")]
    {
        run(&server, &format!("topic create {name} --like a {overrides}"));
        let topic = &run_json(&server, &format!("topic describe {name}"))[0];
        assert_eq!(topic["partitions"].as_array().unwrap().len(), partitions);
        let configs =
            ["retention.ms", "segment.ms", "leader.replication.throttled.replicas"].map(|it| &topic["configs"][it]);
        assert_eq!(json!(configs), json!([retention, "2000", null]));
    }
    nodes::assert_output(&server, "topic create d --like missing", 4, "topic missing: UNKNOWN_TOPIC_OR_PARTITION");
}
