//! The pages that administer a cluster.

use milena_testkit::cluster::Cluster;

use super::site::encode;
use super::*;

#[test]
fn the_topic_list_has_the_same_sizes_in_every_order() {
    let (server, site) = Site::embedded(milena());
    for (name, partitions, bytes) in [("a", 1, 2), ("ab", 1, 50), ("b", 2, 1), ("c", 1, 30)] {
        topic(&server, name, partitions, &"x".repeat(bytes));
    }
    produce(&server, "b -p 1", "x");
    run(&server, "group reset g --topic c --to-earliest --execute");
    for (query, order) in [
        ("", "a ab b c"),
        ("sort=size", "b ab c a"),
        ("sort=size&q=b", "b ab"),
        ("sort=lag", "c a ab b"),
        ("sort=partitions", "b a ab c"),
    ] {
        let page = site.expect(&format!("/topics?{query}"), "b 2 1 2 138 B").assert(200, "ab 1 1 1 118 B");
        assert_eq!(page.between("aria-label=\"Tail ", "\"").join(" "), order, "{query}");
    }
}

#[test]
fn topics_groups_users_and_quotas_are_administered() {
    let server = server();
    let site = Site::standalone(&server, "");
    site.expect("/", "Bytes per second broker 1").assert(200, "Mean latency broker 1");
    topics(&site);
    groups(&server, &site);
    users_and_quotas(&site);
}

pub(super) fn topics(site: &Site) {
    site.expect("/", "1 leader");
    site.expect("/doctor", "accepts connections");
    site.expect("/reassignments", "No partition is moving");
    site.expect(&site.submit("/topics", "topic=shop&partitions=51&configs=retention.ms%3D2d"), "1 to 50 of 51");
    site.expect("/partitions?topic=shop&page=9", "Size Records/s shop-50 1 1 1 0 0 0 B");
    site.expect("/topics?q=HO&sort=size", "shop 51 1 0 0 B");
    site.expect(&format!("/topics?q={}", encode(MARKUP)), "No topic matches");
    site.expect("/configs?topic=shop", "retention.ms 172800000 2 d set on topic");
    site.expect(&site.submit("/configs", "topic=shop&name=retention.bytes&value=3MiB"), "3145728 3 MiB set on topic");
    site.expect(
        &site.submit("/configs", "topic=shop&name=retention.ms&default=1"),
        "retention.ms 604800000 7 d default",
    );
    for (path, form, text) in [
        ("/topics", "topic=shop", "TOPIC_ALREADY_EXISTS"),
        ("/topics", "topic=x&partitions=many", "`many` is not valid"),
        ("/topics", "topic=x&configs=retention", "is not name=value"),
        ("/configs", "topic=shop&name=cleanup.policy&value=never", "INVALID_CONFIG"),
        ("/produce", "topic=shop&value={&value_format=json", "not valid JSON"),
        ("/topics/delete", "topic=shop&confirm=sho", "to confirm"),
    ] {
        site.post(path, form).assert(400, text);
    }
    for (path, status, text) in [
        ("/nothing", 404, "no such page"),
        ("/messages", 400, "`topic` is required"),
        ("/messages?topic=nothing", 404, "UNKNOWN_TOPIC_OR_PARTITION"),
        ("/messages?topic=shop&from=soon", 400, "soon"),
        ("/messages?topic=shop&at=1.x", 400, "is not valid"),
        ("/messages?topic=shop&at=-9223372036854775808&after=9223372036854775807", 200, "No records"),
        ("/partition?topic=shop&partition=51", 404, "no partition 51"),
        ("/record?topic=shop&partition=0&offset=0", 404, "no record at offset 0"),
        ("/record?topic=shop&partition=0&offset=9223372036854775807", 400, "OFFSET_OUT_OF_RANGE"),
    ] {
        site.get(path).assert(status, text);
    }
    site.expect(&site.submit("/topics/delete", "topic=shop&confirm=shop"), "No topics yet");
}

pub(super) fn groups(server: &Server, site: &Site) {
    for name in ["a", "b"] {
        topic(server, name, 1, "1\n2\n3\n4\n5\n");
    }
    let id = format!("id={}", encode(MARKUP));
    let line = format!("consume a b -g {MARKUP} --from beginning --property client.id={MARKUP} --timeout 60");
    let mut consumer = process::Process::spawn(&mut command(server, &line)).unwrap();
    lines(consumer.child(), 10);
    site.expect(&format!("/group?{id}"), "127.0.0.1 a 0 b 0").assert(200, &format!("b-0 {MARKUP}"));
    site.post("/reset", &format!("{id}&offset=a:0:0")).assert(400, "The group has members");
    consumer.signal(Signal::TERM).unwrap();
    site.expect("/groups", "Empty a b 0");
    site.post("/topics/delete", "topic=__consumer_offsets&confirm=__consumer_offsets").assert(400, "--internal");
    for path in ["/topics/empty", "/partitions"] {
        site.post(path, "topic=__consumer_offsets&confirm=__consumer_offsets&partitions=99")
            .assert(400, "internal topic");
    }

    let preview = site.get(&format!("/reset?{id}&topic=a&topic=b&to=-2")).assert(200, "a-0 5 3 replays 2 b-0 5 3");
    site.get(&format!("/group?{id}")).assert(200, "a-0 – 5 5 0");
    let offsets = preview.between("name=\"offset\" value=\"", "\"").join("&offset=");
    site.expect(&site.submit("/reset", &format!("{id}&offset={offsets}")), "b-0 – 3 5 2");
    site.expect("/topics?sort=lag", &format!("{MARKUP} 2"));
    site.expect("/partition?topic=a&partition=0", &format!("{MARKUP} 3 lag 2"));
    site.expect(&site.submit("/groups/delete", &id), "No groups found");
    site.get(&format!("/group?{id}")).assert(404, "Not found");

    with_client(server, async |client| {
        let offsets = [(milena_client::TopicPartition::new("a", 0), 1)];
        client.admin().alter_share_offsets("queue", &offsets).await.unwrap().remove(0).1.unwrap();
    });
    site.expect("/groups?type=share", "queue share Empty a 4");
    site.expect(
        &site.submit("/reset", "id=queue&offset=a:0:2"),
        "Start offset High watermark Lag Behind Trend a-0 – 2 5 3",
    );
}

pub(super) fn users_and_quotas(site: &Site) {
    let user = format!("user={}&mechanism=SCRAM-SHA-256", encode(MARKUP));
    site.expect(&site.submit("/users", &format!("{user}&password=secret")), &format!("{MARKUP} SCRAM-SHA-256 4096"));
    site.expect(&site.submit("/users/delete", &user), "No SCRAM users");
    let quota = format!("user={}&default=client-id&key=producer_byte_rate", encode(MARKUP));
    let shown = format!("user {MARKUP} client-id default producer_byte_rate 2048 2 KiB/s");
    site.expect(&site.submit("/quotas", &format!("{quota}&value=2048")), &shown);
    let questions = site.get("/quotas").between("data-confirm=\"", "\"");
    assert_eq!(questions, [format!("Delete the quota producer_byte_rate of user {MARKUP} client-id (default)?")]);
    site.expect(&site.submit("/quotas/delete", &quota), "No quotas");
    site.expect("/acls", "no authorizer");
}

#[test]
fn a_stalled_reassignment_and_an_offline_partition_are_shown() {
    // A slow broker must stay in the ISR of the group's partition.
    let node = || milena().set("replica.lag.time.max.ms", "60000").set("broker.session.timeout.ms", "60000");
    let mut cluster = Cluster::start(node(), vec![node(), node()]).unwrap();
    nodes::create_t(cluster.node(1), "--replica-assignment 1,2", "kept\n");
    nodes::assert_output(cluster.node(1), "group reset g --topic t --to-earliest --execute", 0, "");
    cluster.node_mut(2).stop().unwrap();
    with_client(cluster.node(1), async |client| {
        let target = [(milena_client::TopicPartition::new("t", 0), Some(vec![2]))].into();
        client.admin().alter_reassignments(&target, false).await.unwrap().remove(0).1.unwrap();
    });
    let site = Site::standalone(cluster.node(1), "");
    site.expect("/reassignments", "t-0 2 1 2 1 0 B of 72 B 0 B/s –");
    assert!(site.expect("/", "fenced").text().contains("Shortcuts ? Down: broker 2."), "the first banner");
    site.expect("/", "1 offline");
    site.expect("/rebalance?by=bytes", "cannot balance by bytes: the size of");
    site.expect("/broker?id=2", "Broker 2 fenced").assert(200, "Unknown while the broker is unavailable");
    site.expect("/topics", "g 1 Tail").assert(200, "offsets of 1 of 1 groups are unavailable");
    site.expect("/messages?topic=t", "offline partitions are missing").assert(200, "kept");
    site.post("/topics/empty", "topic=t&confirm=t").assert(400, "partitions are offline: t-1");
    site.get("/export?topic=t").assert(400, "t-1 is offline");
    cluster.node_mut(2).start().unwrap();
    site.expect("/reassignments", "No partition is moving");
}
