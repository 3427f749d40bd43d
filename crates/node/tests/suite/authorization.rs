//! ACLs and quotas. The anonymous client is the super user, and `alice` and `bob` log in on SASL listeners.

mod acls;
mod followers;
mod matrix;
mod mirrors;
mod quotas;
mod share_partitions;

use std::net::SocketAddr;

use milena_config::effect::STANDARD_AUTHORIZER;
use milena_testkit::client::RawClient;
use milena_testkit::wait::wait_until;
use milena_testkit::{ports, wire};
use serde_json::{Value, json};

use crate::common::Node;

/// In the order of their codes, from 2.
const OPERATIONS: [&str; 11] = [
    "All",
    "Read",
    "Write",
    "Create",
    "Delete",
    "Alter",
    "Describe",
    "ClusterAction",
    "DescribeConfigs",
    "AlterConfigs",
    "IdempotentWrite",
];
const RESOURCE_TYPES: [&str; 4] = ["Topic", "Group", "Cluster", "Txn"];

/// The listeners of a server with an authorizer.
struct Secured {
    admin: SocketAddr,
    quorum: SocketAddr,
    broker: SocketAddr,
    controller: SocketAddr,
}

impl Secured {
    fn new() -> Self {
        let [admin, quorum, broker, controller] = [(); 4].map(|()| ([127, 0, 0, 1], ports::free()).into());
        Self { admin, quorum, broker, controller }
    }

    fn start(more: &[&str]) -> (Node, Self) {
        let server = Self::new();
        (
            Node::start_with(&server.settings().lines().map(str::trim).chain(more.iter().copied()).collect::<Vec<_>>()),
            server,
        )
    }

    fn settings(&self) -> String {
        let Self { admin, quorum, broker, controller } = self;
        let jaas = r#"org.apache.kafka.common.security.plain.PlainLoginModule required user_alice="x" user_bob="x";"#;
        format!(
            "listeners=PLAINTEXT://{admin},CONTROLLER://{quorum},B://{broker},C://{controller}
             advertised.listeners=PLAINTEXT://{admin},B://{broker}
             controller.listener.names=CONTROLLER,C
             listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,B:SASL_PLAINTEXT,C:SASL_PLAINTEXT
             sasl.enabled.mechanisms=PLAIN
             listener.name.b.plain.sasl.jaas.config={jaas}
             listener.name.c.plain.sasl.jaas.config={jaas}
             authorizer.class.name={STANDARD_AUTHORIZER}
             super.users=User:root;User:ANONYMOUS
             offsets.topic.num.partitions=1
             transaction.state.log.num.partitions=1
             group.consumer.session.timeout.ms=900000
             group.consumer.max.session.timeout.ms=900000
             group.share.session.timeout.ms=900000
             group.share.max.session.timeout.ms=900000
             share.coordinator.state.topic.num.partitions=1
             log.retention.ms=-1"
        )
    }

    fn admin(&self) -> RawClient {
        RawClient::connect(self.admin).unwrap()
    }

    /// Replaces all ACLs, and waits until the broker has them.
    fn grant(&self, acls: &str) {
        let (mut admin, creations) = (self.admin(), acls.split_whitespace().map(acl).collect::<Vec<_>>());
        admin.call("DeleteAcls", 3, &json!({"filters": [any_acl()]})).unwrap();
        wait_until("the deletion", || acl_count(&mut admin) == 0);
        admin.call("CreateAcls", 3, &json!({"creations": creations})).unwrap();
        wait_until(acls, || acl_count(&mut admin) == creations.len());
    }
}

fn login(listener: SocketAddr, user: &str) -> RawClient {
    let mut client = RawClient::connect(listener).unwrap();
    client.call("SaslHandshake", 1, &json!({"mechanism": "PLAIN"})).unwrap();
    let token = json!({"authBytes": wire::base64(format!("\0{user}\0x").as_bytes())});
    assert_eq!(client.call("SaslAuthenticate", 2, &token).unwrap()["errorCode"], 0);
    client
}

/// Parses `[-]operation,type[,name[,host[,principal]]]`. `-` denies, and a name that ends with `..` is a prefix.
fn acl(text: &str) -> Value {
    let mut fields = text.trim_start_matches('-').split(',');
    let [operation, kind, name, host, principal] =
        ["", "", "kafka-cluster", "*", "User:alice"].map(|default| fields.next().unwrap_or(default));
    let code = |names: &[&str], name| names.iter().position(|known| *known == name).unwrap() + 2;
    json!({
        "operation": code(&OPERATIONS, operation), "permissionType": 3 - u8::from(text.starts_with('-')),
        "resourceType": code(&RESOURCE_TYPES, kind), "resourceName": name.trim_end_matches(".."),
        "resourcePatternType": 3 + u8::from(name.ends_with("..")), "host": host, "principal": principal,
    })
}

fn any_acl() -> Value {
    json!({
        "resourceTypeFilter": 1, "patternTypeFilter": 1, "operation": 1, "permissionType": 1,
        "resourceNameFilter": null, "principalFilter": null, "hostFilter": null,
    })
}

fn acl_count(client: &mut RawClient) -> usize {
    let response = client.call("DescribeAcls", 3, &any_acl()).unwrap();
    response["resources"].as_array().unwrap().iter().map(|it| it["acls"].as_array().unwrap().len()).sum()
}
