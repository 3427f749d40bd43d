//! The first questions of an incident: who is doing that, how late is a group, and what has changed?

use super::site::encode;
use super::*;
use crate::times::write_aged;

#[test]
fn a_failing_client_a_late_group_and_a_stale_topic_stand_out() {
    let (server, site) = Site::embedded(milena());
    run(&server, "topic create busy unused -c max.message.bytes=200");
    run(&server, "topic create stale -c retention.ms=30d -c retention.bytes=1GiB");
    write_aged(&server, "stale", 0, 8 * 24);
    write_aged(&server, "busy", 0, 3);
    write_aged(&server, "busy", 0, 0);
    run(&server, "group reset late --topic busy --to earliest --execute");
    run(&server, "group reset early --topic stale --to latest --execute");
    with_client(&server, async |_| {
        let client = Client::builder().bootstrap_servers(&server.addr().to_string()).client_id(MARKUP).build().unwrap();
        let producer = client.producer().build().unwrap();
        assert!(producer.send(&Record::to("busy").value(&"x".repeat(500))).await.unwrap().await.is_err());
    });

    for path in ["/clients?failing=1", "/topic/clients?topic=busy", &format!("/clients?q={}", encode(MARKUP))] {
        site.expect(path, "MESSAGE_TOO_LARGE 1 in all").assert(200, &format!("{MARKUP} ANONYMOUS 127.0.0.1 milena"));
    }
    assert!(!site.expect("/topic/clients?topic=stale", "writes").text().contains("MESSAGE_TOO_LARGE"));

    site.expect("/", "Furthest behind 3h").assert(200, "Clients with errors in their recent requests: 1");
    let groups = site.expect("/groups?sort=behind", "late classic Empty busy 2 3h");
    assert_eq!(groups.between("/group?id=", "\""), ["late", "early"]);
    assert_eq!(site.expect("/topic/groups?topic=stale", "early").between("/group?id=", "\""), ["early"]);
    site.expect("/group?id=late", "Offsets 3h behind");

    let topics = site.expect("/topics?sort=last+write", "8d ago delete 30 d, 1 GiB").assert(200, "never delete 7 d");
    assert_eq!(topics.between("aria-label=\"Tail ", "\""), ["unused", "stale", "busy"]);
    site.expect("/partitions?topic=busy", "Last write just now");
}

#[test]
fn the_charts_of_a_new_session_have_the_earlier_traffic() {
    let server = server();
    topic(&server, "t", 1, "a\n");
    for query in ["", "span=hour", "span=day"] {
        let page = Site::standalone(&server, "").get(&format!("/?{query}")).assert(200, "Broker 1 started");
        assert!(!page.text().contains("Waiting for samples"), "{}", page.text());
    }
}

#[test]
fn a_topic_has_its_schema_its_acls_and_its_headers_at_hand() {
    let (server, site) =
        Site::embedded(schemas::with_registry(authorization::with_authorizer().set("super.users", "User:ANONYMOUS")));
    run(&server, "topic create orders");
    site.expect("/topic/schemas?topic=orders", "The registry has neither orders-value nor orders-key");
    let schema = json!({ "type": "record", "name": "R", "fields": [{ "name": "total", "type": "int" }] });
    site.submit("/schemas/register", &format!("name=orders-value&type=AVRO&schema={}", encode(&schema.to_string())));
    site.expect("/topic/schemas?topic=orders", "orders-value AVRO version 1 id 1");
    let form = site.expect("/produce?topic=orders", r#"{ "total": 0 }"#);
    assert!(form.body.contains(r#"<option value="schema" selected>"#));

    for acl in ["User:exact read --topic orders", "User:prefix read --topic or --prefix", "User:other read --topic o"] {
        run(&server, &format!("acl add {acl}"));
    }
    let acls = site.expect("/topic/acls?topic=orders", "User:prefix").assert(200, "User:exact");
    assert!(!acls.text().contains("User:other"));
    site.expect("/configs?topic=orders&q=cleanup", "cleanup.policy delete default Edit ");

    let headers =
        json!({ "trace": MARKUP, "__connect.errors.topic": "in", "__connect.errors.exception.message": "no such row" });
    produce_json(&server, "orders", [json!({ "value": "v", "headers": headers })]);
    let page = site.expect("/messages?topic=orders", "no such row").assert(200, MARKUP);
    assert!(!page.text().contains("__connect"));
}
