//! The controller listener, on a controller-only node and on a node with both roles.

use std::net::{SocketAddr, TcpListener};

use milena_config::{BrokerConfig, Settings};
use milena_node::{Node as Controller, NodeError};
use milena_protocol::ApiKey;
use milena_testkit::client::RawClient;
use milena_testkit::ports;
use milena_testkit::server::CLUSTER_ID;
use serde_json::json;

use crate::common::child::Process;
use crate::common::requests::create_topic;
use crate::common::{Node, TempDir, format_directory};

const SSL: &str = "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:SSL";

fn start_controller(dir: &TempDir, port: u16, setting: &str) -> Result<Controller, NodeError> {
    let mut settings = Settings::new();
    settings.data_dir_flag(&dir.path().display().to_string());
    for text in ["process.roles=controller", &format!("listeners=CONTROLLER://127.0.0.1:{port}"), setting] {
        settings.override_flag(text).unwrap();
    }
    Controller::start_blocking(BrokerConfig::load(&settings).unwrap(), false)
}

fn start_combined(port: u16, setting: &str) -> Node {
    Node::start_with(&[&format!("listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:{port}"), setting])
}

fn connect(port: u16) -> Option<RawClient> {
    RawClient::connect(SocketAddr::from(([127, 0, 0, 1], port))).ok()
}

#[test]
fn a_controller_only_node_lists_the_kraft_apis_and_describes_itself() {
    let (dir, port) = (TempDir::new().unwrap(), ports::free());
    format_directory(dir.path());
    let controller = start_controller(&dir, port, "node.id=1").unwrap();
    assert_eq!(Vec::from_iter(controller.addresses().map(|(name, at)| (name, at.port()))), [("CONTROLLER", port)]);
    let mut client = connect(port).unwrap();
    let versions = client.call("ApiVersions", 4, &json!({"clientSoftwareName": "a", "clientSoftwareVersion": "1"}));
    let versions = versions.unwrap();
    let is_listed = |key: ApiKey| versions["apiKeys"].as_array().unwrap().iter().any(|api| api["apiKey"] == key.0);
    let kraft = [ApiKey::FETCH, ApiKey::FETCH_SNAPSHOT, ApiKey::VOTE, ApiKey::BROKER_HEARTBEAT, ApiKey::ENVELOPE];
    assert!(kraft.into_iter().all(is_listed) && !is_listed(ApiKey::PRODUCE), "{versions}");
    assert!(versions["finalizedFeatures"].to_string().contains("metadata.version"), "{versions}");

    let cluster = client.call("DescribeCluster", 2, &json!({"endpointType": 2})).unwrap();
    let described = (&cluster["clusterId"], &cluster["controllerId"], &cluster["brokers"][0]["port"]);
    assert_eq!(described, (&json!(CLUSTER_ID), &json!(1), &json!(port)));
    for (version, endpoint_type, code) in [(0, 1, 42), (1, 1, 114), (1, 3, 115)] {
        let request = if version == 0 { json!({}) } else { json!({"endpointType": endpoint_type}) };
        assert_eq!(client.call("DescribeCluster", version, &request).unwrap()["errorCode"], code);
    }

    controller.stop_blocking().unwrap();
    start_controller(&dir, ports::free(), "node.id=1").unwrap().stop_blocking().unwrap();
    let _other_process = Process::start(dir.path());
    assert!(start_controller(&dir, ports::free(), "node.id=1").err().unwrap().locked_dir().is_some());
}

#[test]
fn only_a_controller_only_node_needs_its_controller_listener() {
    let (dir, taken) = (TempDir::new().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    let (taken_port, port) = (taken.local_addr().unwrap().port(), ports::free());
    format_directory(dir.path());
    assert!(start_controller(&dir, taken_port, "node.id=1").err().unwrap().is_address_in_use());
    assert!(matches!(start_controller(&dir, port, SSL), Err(NodeError::Protocol { .. })));

    create_topic(&mut start_combined(taken_port, "node.id=1").client(), "t", 1, &[]);
    let _secure = start_combined(port, SSL);
    assert!(connect(port).is_none(), "an SSL listener must not be served in plaintext");
}

#[test]
fn a_node_with_both_roles_serves_its_controller_listener() {
    let port = ports::free();
    let node = start_combined(port, "node.id=1");
    assert_eq!(node.broker().addresses().count(), 1);
    create_topic(&mut connect(port).unwrap(), "t", 1, &[]);
}
