//! An operator's daily changes to topics, offsets and brokers.

use super::*;

#[test]
fn daily_changes_are_made_on_one_broker() {
    let (server, site) = Site::embedded(milena());
    on_one_broker(&server, &site);
}

#[test]
fn a_topic_shows_its_policies_and_refusals_name_them() {
    let (server, site) = Site::embedded(milena().set("milena.policy.prod.protect", "true"));
    topic(&server, "jobs", 1, "1\n");
    let page =
        site.expect("/partitions?topic=jobs", "Policies Policy Rules prod protect=true").assert(200, "jobs protected");
    assert!(!page.body.contains("/topics/delete") && !page.body.contains("/topics/empty"));
    site.expect("/topics", "jobs protected 1 1 1");
    run(&server, "config set broker default milena.policy.other.topics=none");
    assert!(
        !site
            .expect("/broker?id=1&q=milena.policy.", "milena.policy.other.topics")
            .body
            .contains("Edit milena.policy.")
    );
    for path in ["/topics/empty", "/topics/delete"] {
        site.post(path, "topic=jobs&confirm=jobs").assert(400, "Policy prod protects topic jobs");
    }
}

pub(super) fn on_one_broker(server: &Server, site: &Site) {
    grow_and_empty(server, site);
    reset_by_partition(server, site);
    broker(server, site);
}

fn grow_and_empty(server: &Server, site: &Site) {
    topic(server, "jobs", 1, "1\n2\n3\n");
    site.get(&site.submit("/partitions", "topic=jobs&partitions=2")).assert(200, "jobs-1");
    site.submit("/topics", "topic=table&configs=cleanup.policy%3Dcompact");
    for (path, form, status, text) in [
        ("/partitions", "topic=jobs&partitions=2", 400, "INVALID_PARTITIONS"),
        ("/partitions", "topic=jobs&partitions=more", 400, "`more` is not valid"),
        ("/topics/empty", "topic=jobs&confirm=job", 400, "to confirm"),
        ("/topics/empty", "topic=table&confirm=table", 400, "cleanup.policy includes `delete`"),
        ("/topics/empty", "topic=none&confirm=none", 404, "UNKNOWN_TOPIC_OR_PARTITION"),
    ] {
        site.post(path, form).assert(status, text);
    }
    produce_json(server, "table", [json!({ "key": "k", "value": "v" })]);
    site.post("/partitions", "topic=table&partitions=9").assert(428, "Type `strand values`");
    site.submit("/partitions", "topic=table&partitions=9&confirm=strand+values");

    produce(server, "jobs -p 1", "4\n");
    site.expect("/partitions?topic=jobs", "Records 4");
    site.expect(&site.submit("/topics/empty", "topic=jobs&confirm=jobs"), "Records 0").assert(200, "jobs-0 1 1 1 3 3");
}

fn reset_by_partition(server: &Server, site: &Site) {
    site.submit("/topics", "topic=r&partitions=3");
    (0..3).for_each(|partition| produce(server, &format!("r -p {partition}"), "1\n2\n3\n4\n5\n"));
    run(server, "group reset readers --topic r --to-latest --execute");
    lag::commit(server, "readers", "r", 6);
    site.get("/group?id=readers").assert(200, "an offset beyond the end of the log in r-0");
    lag::commit(server, "readers", "r", 5);

    let preview = |fields: &str| site.get(&format!("/reset?id=readers&topic=r&{fields}"));
    let offsets = |fields| preview(fields).between("name=\"offset\" value=\"", "\"");
    assert_eq!(site.get("/reset?id=readers").between("name=\"to:", "\""), ["r:0", "r:1", "r:2"]);
    assert_eq!(offsets("to=earliest&to:r:1=-1&to:r:2=99"), ["r:0:0", "r:1:4", "r:2:5"]);
    assert_eq!(offsets("to=&to:r:0=&to:r:1=2"), ["r:1:2"]);
    preview("to:r:2=99").assert(200, "r-2 has no offset 99");
    preview("to=1700000000000").assert(200, "looks like a timestamp");
    site.get("/messages?topic=r&from=1700000000000").assert(200, "looks like a timestamp");
    preview("to:r:3=0").assert(200, "no partition r-3");
    preview(&format!("to:r:0={}", site::encode(MARKUP))).assert(200, MARKUP);
    preview("to:r=0").assert(400, "is not topic:partition");
    site.post("/reset", "id=readers").assert(400, "Select at least one partition");
    site.expect(&site.submit("/reset", "id=readers&offset=r:1:2"), "r-1 – 2 5 3").assert(200, "r-0 – 5 5 0");
}

fn broker(server: &Server, site: &Site) {
    assert!(site.get("/").body.contains("href=\"/broker?id=1\""));
    site.expect("/broker?id=1", "Broker 1 active").assert(200, &format!("{} online", server.data_dir().display()));
    site.expect("/broker?id=1&q=node.id", "node.id 1 set at startup");
    site.expect("/broker?id=1&q=password", "ssl.key.password hidden");
    assert!(!site.get("/broker?id=1&q=password&edit=ssl.key.password").body.contains("name=\"value\""));
    site.expect(&site.submit("/broker", "id=1&name=message.max.bytes&value=3MiB"), "3145728 3 MiB set on broker");
    site.submit("/broker", "id=1&name=message.max.bytes&default=1");
    site.expect("/broker?id=1&q=message.max", "1 MiB default");
    site.post("/broker", "id=1&name=node.id&value=2").assert(400, "node.id");
    site.get("/broker?id=9").assert(404, "no broker 9");
}

#[test]
fn a_previewed_rebalance_is_cancelled_or_completed_and_leaves_no_throttle() {
    prepare_test();

    // Small fetches let the lowest throttle stall a move.
    let cluster = milena::testing::Cluster::options().set("replica.fetch.max.bytes", "1000").start_cluster(3);
    let server = nodes::at(&cluster.address(1));
    nodes::create_t(&server, "--replica-assignment 1,1,1", "");
    let records = format!("{}\n", "x".repeat(954)).repeat(100);
    (0..3).for_each(|partition| produce(&server, &format!("t -p {partition} -X batch.size=1100"), &records));
    let brokers = "1 300 KiB → 100 KiB 3 → 1 3 → 1 – 2 0 B → 100 KiB 0 → 1";
    let plan = |site: &Site| site.expect("/rebalance?by=bytes", brokers).between("name=\"plan\" value=\"", "\"").pop();
    assert_eq!(plan(&Site::standalone(&server, "--read-only")), None);

    let site = Site::standalone(&server, "");
    let form = format!("plan={}", plan(&site).unwrap());
    let expect_end = |text| {
        site.expect("/reassignments", text);
        site.expect("/reassignments", "No partition is moving");
        for resource in ["topic t", "broker 1", "broker 2", "broker 3"] {
            wait_until(resource, || !run(&server, &format!("config describe {resource}")).contains("throttled"));
        }
    };
    site.post("/rebalance", "plan=1").assert(409, "out of date");
    site.post("/rebalance", &format!("{form}&throttle=0")).assert(400, "is not a throttle");
    site.expect(&site.submit("/rebalance", &format!("{form}&throttle=1")), "Reassignments 2");
    site.expect("/broker?id=2", "follower.replication.throttled.rate 1 set on broker");
    site.submit("/rebalance/cancel", "");
    expect_end("cancelled 0 of 2");

    assert_eq!(format!("plan={}", plan(&site).unwrap()), form);
    site.submit("/rebalance", &format!("{form}&throttle=100MiB"));
    expect_end("complete 2 of 2");
    site.post("/rebalance", &form).assert(409, "out of date");
    site.expect("/rebalance?by=bytes", "The cluster is balanced");
    assert_eq!(run(&server, "consume t --from beginning -c 300"), records.repeat(3));
}
