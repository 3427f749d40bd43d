//! ACLs and quotas within a share session.

use milena_testkit::batch::Batch;

use super::*;
use crate::common::requests::{create_topic, produce};
use crate::share_partitions::{ShareMember, acquired, initialize};

/// A node with 50 batches of 100 records in `t`, and the topic's id.
fn start() -> (Node, Secured, String) {
    let (node, server) =
        Secured::start(&["quota.window.size.seconds=3600", "share.coordinator.state.topic.num.partitions=1"]);
    let mut admin = server.admin();
    let id = create_topic(&mut admin, "t", 1, &[("retention.ms", "-1")]);
    (0..50).for_each(|_| assert_eq!(produce(&mut admin, "t", 0, &Batch::of(100, 0).build())["errorCode"], 0));
    initialize(&mut admin, &id, 0);
    server.grant("Read,Group,g Read,Topic,t");
    (node, server, id)
}

#[test]
fn a_revoked_topic_can_be_neither_fetched_nor_acknowledged_in_an_open_session() {
    let (_node, server, id) = start();
    let mut alice = ShareMember::new(login(server.broker, "alice"), "a", &id);
    assert_eq!(acquired(&alice.fetch()), [[0, 99, 1]]);
    server.grant("Read,Group,g");
    assert_eq!(alice.acknowledge(0, 99, 1), 29);
    alice.request["topics"] = json!([]);
    assert_eq!(alice.fetch()["responses"][0]["partitions"][0]["errorCode"], 29);
}

#[test]
fn a_throttled_fetch_acquires_nothing() {
    let (_node, server, id) = start();
    // This allows 36,000 bytes.
    quotas::set(&server, "user=alice", "consumer_byte_rate", 1.0);
    let (mut alice, mut next) = (ShareMember::new(login(server.broker, "alice"), "a", &id), 0);
    let throttled = loop {
        let response = alice.fetch();
        let Some([_, last, _]) = acquired(&response).pop() else { break response };
        assert_eq!(alice.acknowledge(next, last, 1), 0);
        next = last + 1;
    };
    assert!(next > 0 && throttled["throttleTimeMs"] != 0, "{throttled}");
    assert_eq!(acquired(&ShareMember::new(server.admin(), "b", &id).fetch()), [[next, next + 99, 1]]);
}
