//! The controller listener, on a controller-only node and on a node with both roles.

use std::net::{SocketAddr, TcpListener};

use milena_config::{BrokerConfig, Settings};
use milena_node::{Node as Controller, NodeError};
use milena_protocol::ApiKey;
use milena_testkit::client::RawClient;
use milena_testkit::server::CLUSTER_ID;
use milena_testkit::{ports, wire};
use serde_json::{Value, json};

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

    milena_testkit::wait::arm_watchdog();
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
    assert!(matches!(start_controller(&dir, port, SSL), Err(NodeError::Net(milena_net::NetError::Security { .. }))));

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

/// A node with both roles, and a client of its controller listener.
fn controller_client() -> (Node, RawClient) {
    let port = ports::free();
    (start_combined(port, "node.id=1"), connect(port).unwrap())
}

#[test]
fn a_controller_alters_and_describes_configs_and_its_own_loggers() {
    let (_node, mut client) = controller_client();
    let set = |kind: i8, name: &str, key: &str, value: &str| json!({"resourceType": kind, "resourceName": name, "configs": [{"name": key, "value": value}]});
    let mut alter = |resources: &[Value]| {
        let response = client.call("IncrementalAlterConfigs", 1, &json!({"resources": resources})).unwrap();
        Value::from_iter(response["responses"].as_array().unwrap().iter().map(|result| result["errorCode"].clone()))
    };
    assert_eq!(alter(&[set(8, "1", "root", "INFO"), set(4, "1", "log.retention.ms", "1234567")]), json!([0, 0]));
    assert_eq!(alter(&[set(8, "2", "root", "INFO")]), json!([42]));
    assert_eq!(alter(&[set(4, "1", "cordoned.log.dirs", "/elsewhere")]), json!([40]));
    assert_eq!(alter(&[set(4, "1", "cordoned.log.dirs", "")]), json!([0]));
    for (kind, key, value) in [(4, "log.retention.ms", "1234567"), (4, "node.id", "1"), (8, "root", "INFO")] {
        let resource = json!({"resourceType": kind, "resourceName": "1", "configurationKeys": [key]});
        let response = client.call("DescribeConfigs", 4, &json!({"resources": [resource]})).unwrap();
        assert_eq!(response["results"][0]["configs"][0]["value"], value, "{response}");
    }
}

#[test]
fn a_controller_without_security_responds_to_direct_and_forwarded_security_requests() {
    use milena_protocol::messages::EnvelopeResponse;
    use milena_protocol::{Message, Reader};

    let (_node, mut client) = controller_client();
    let acl = json!({"resourceType": 2, "resourcePatternType": 3, "operation": 3, "permissionType": 3});
    let filter = json!({"resourceTypeFilter": 1, "patternTypeFilter": 1, "operation": 1, "permissionType": 1});
    let user = json!({"name": "u", "mechanism": 1, "iterations": 4096, "saltedPassword": "AQ=="});
    for (api, version, request, result, codes) in [
        ("CreateAcls", 3, json!({"creations": [acl]}), "/results/0", [54, 54]),
        ("DeleteAcls", 3, json!({"filters": [filter]}), "/filterResults/0", [54, 54]),
        ("AlterUserScramCredentials", 0, json!({"upsertions": [user]}), "/results/0", [0, 0]),
        ("CreateDelegationToken", 3, json!({}), "", [64, 61]),
        ("RenewDelegationToken", 2, json!({}), "", [64, 61]),
        ("ExpireDelegationToken", 2, json!({}), "", [64, 61]),
    ] {
        let envelope = json!({
            "requestData": wire::base64(&wire::request(api, version, 0, None, &request).unwrap()),
            "requestPrincipal": wire::base64(b"\0\0\x05User\x02u\0\0"),
            "clientHostAddress": wire::base64(&[127, 0, 0, 1]),
        });
        let body = wire::encode_body("EnvelopeResponse", 0, &client.call("Envelope", 0, &envelope).unwrap()).unwrap();
        let frame = EnvelopeResponse::decode(&mut Reader::new(&body), 0).unwrap().response_data.unwrap();
        let responses =
            [client.call(api, version, &request).unwrap(), wire::response(api, version, &frame).unwrap().body];
        assert_eq!(responses.map(|response| response.pointer(result).unwrap()["errorCode"].clone()), codes, "{api}");
    }
}

#[test]
fn the_leader_is_named_with_its_address_on_the_listener_of_the_request() {
    let ports @ [a, b] = [ports::free(), ports::free()];
    let listeners = format!("listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:{a},B://127.0.0.1:{b}");
    let protocols = "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,B:PLAINTEXT";
    let _node = Node::start_with(&[&listeners, protocols, "controller.listener.names=CONTROLLER,B"]);
    let stale = json!({"topics": [{"topicName": "__cluster_metadata", "partitions": [{"replicaId": 2}]}]});
    for port in ports {
        let response = connect(port).unwrap().call("Vote", 2, &stale).unwrap();
        assert_eq!(response["nodeEndpoints"][0]["port"], port, "{response}");
    }
}
