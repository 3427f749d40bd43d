//! Connection limits, changed while the node runs.

use std::time::Duration;

use milena_testkit::client::{Event, RawClient};
use milena_testkit::wait::wait_until;
use serde_json::json;

use crate::common::Node;

const PER_ADDRESS: &str = "max.connections.per.ip";

/// Alters the default of all brokers.
fn set(client: &mut RawClient, name: &str, value: &str) {
    let configs = json!([{"name": name, "configOperation": 0, "value": value}]);
    let resources = json!([{"resourceType": 4, "resourceName": "", "configs": configs}]);
    let response = client.call("IncrementalAlterConfigs", 1, &json!({"resources": resources})).unwrap();
    assert_eq!(response["responses"][0]["errorCode"], 0, "{response}");
}

fn is_served(mut client: RawClient) -> bool {
    client.call("ApiVersions", 0, &json!({})).is_ok()
}

#[test]
fn connections_of_one_address_are_limited_from_the_change_on_and_after_a_restart() {
    let mut node = Node::start();
    let mut client = node.client();
    assert!(is_served(node.client()));
    set(&mut client, PER_ADDRESS, "1");
    let mut rejected = node.client();
    assert_eq!(rejected.next_event(Duration::from_secs(60)).unwrap(), Event::Closed);
    set(&mut client, PER_ADDRESS, "2");
    wait_until("a free connection", || is_served(node.client()));
    set(&mut client, PER_ADDRESS, "1");
    drop(client);
    node.stop();
    node.start_again();
    let mut only = node.client();
    only.call("ApiVersions", 0, &json!({})).unwrap();
    assert!(!is_served(node.client()));
}

#[test]
fn a_connection_beyond_a_listeners_limit_waits_until_the_limit_is_raised() {
    const LIMIT: &str = "listener.name.plaintext.max.connections";
    let node = Node::start();
    let mut first = node.client();
    set(&mut first, LIMIT, "1");
    let mut second = node.client();
    // ApiVersions v0 with correlation id 1 and no client id.
    second.send_bytes(&[0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0xff, 0xff]).unwrap();
    assert_eq!(second.next_event(Duration::from_millis(300)).unwrap(), Event::Silent);
    set(&mut first, LIMIT, "2");
    assert!(matches!(second.next_event(Duration::from_secs(60)).unwrap(), Event::Frame(_)));
}
