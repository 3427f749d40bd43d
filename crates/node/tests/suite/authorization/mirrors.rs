//! The rights for changes of mirrors, and their audit lines. The mirror is paused, so it never contacts its source.

use milena_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use milena_protocol::messages::create_topics_request::{CreatableTopic, MirroredTopic};
use milena_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, MirrorChange, MirrorSetting, TopicChange,
};
use milena_protocol::messages::{CreatePartitionsRequest, CreateTopicsRequest, IncrementalAlterConfigsRequest};
use milena_protocol::{ErrorCode, Message, Request, Writer, framing};
use milena_testkit::client::RawClient;
use serde_json::{Value, json};

use super::{Secured, login};
use crate::common::TempDir;
use crate::common::requests::create_topic;

const OK: ErrorCode = ErrorCode::NONE;
const DENIED: ErrorCode = ErrorCode::CLUSTER_AUTHORIZATION_FAILED;

/// The only error code of the response.
pub(super) fn call<'a, R: Request + Message<'a>>(client: &mut RawClient, request: &R) -> ErrorCode {
    let mut frame = Writer::new();
    request.encode_request(&mut frame, 0, None, R::MAX_VERSION).unwrap();
    client.send_bytes(&frame.into_bytes()).unwrap();
    let frame = client.next_frame().unwrap();
    let (_, mut body) = framing::decode_response_header(&frame, R::KEY, R::MAX_VERSION).unwrap();
    let response: R::Response<'_> = Message::decode(&mut body, R::MAX_VERSION).unwrap();
    let mut codes = Vec::new();
    response.for_each_error_code(&mut |code| codes.push(ErrorCode(code)));
    assert_eq!(codes.len(), 1);
    codes[0]
}

fn change(client: &mut RawClient, change: MirrorChange<'_>) -> ErrorCode {
    call(client, &IncrementalAlterConfigsRequest { mirror: Some(change), ..Default::default() })
}

fn create(client: &mut RawClient, server: &Secured, name: &str) -> ErrorCode {
    let address = server.admin.to_string();
    let settings = [
        ("bootstrap.servers", &*address),
        ("source.cluster.id", "source"),
        ("paused", "true"),
        ("client.ssl.key.password", "hunter2"),
    ];
    let settings = settings.map(|(name, value)| MirrorSetting { name: name.into(), value: Some(value.into()) }).into();
    change(client, MirrorChange { name: name.into(), is_new: true, settings, ..Default::default() })
}

#[test]
fn a_mirror_needs_alter_on_the_cluster_or_a_broker_on_the_controller_listener() {
    let (_node, server) = Secured::start(&[]);
    assert_eq!(create(&mut server.admin(), &server, "m"), OK);
    for (name, acls, on_broker, on_controller) in [
        ("a", "AlterConfigs,Cluster Create,Cluster All,Topic,*", DENIED, DENIED),
        ("b", "ClusterAction,Cluster", DENIED, OK),
        ("c", "Alter,Cluster", OK, OK),
    ] {
        server.grant(acls);
        assert_eq!(create(&mut login(server.broker, "alice"), &server, name), on_broker, "{acls}");
        let mut client = login(server.controller, "alice");
        assert_eq!(create(&mut client, &server, &name.repeat(2)), on_controller, "{acls}");

        let topic =
            CreatableTopic { name: name.into(), num_partitions: 1, replication_factor: 1, ..Default::default() };
        let mirrored = vec![MirroredTopic { name: name.into(), mirror: "m".into(), ..Default::default() }];
        let creation = CreateTopicsRequest { topics: vec![topic], mirrored, ..Default::default() };
        assert_eq!(call(&mut client, &creation), on_controller, "{acls}");
        let topics = vec![CreatePartitionsTopic { name: name.into(), count: 2, assignments: None }];
        let growth = CreatePartitionsRequest { topics, is_mirrored: true, timeout_ms: 30_000, ..Default::default() };
        assert_eq!(call(&mut client, &growth), on_controller, "{acls}");
    }
}

#[test]
fn only_a_broker_names_further_addresses_that_get_the_secrets() {
    let (_node, server) = Secured::start(&[]);
    assert_eq!(create(&mut server.admin(), &server, "m"), OK);
    let addresses = || {
        let value = Some(server.admin.to_string().into());
        let settings = vec![MirrorSetting { name: "source.brokers".into(), value }];
        MirrorChange { name: "m".into(), settings, ..Default::default() }
    };

    assert_eq!(change(&mut server.admin(), addresses()), DENIED);
    for (acls, expected) in [("Alter,Cluster", DENIED), ("ClusterAction,Cluster", OK)] {
        server.grant(acls);
        assert_eq!(change(&mut login(server.controller, "alice"), addresses()), expected, "{acls}");
    }
}

#[test]
fn a_broker_does_not_forward_a_change_that_comes_beside_resources() {
    let (_node, server) = Secured::start(&[]);
    let mut admin = server.admin();
    create_topic(&mut admin, "t", 1, &[]);

    // The controller would reject this change, because the mirror does not exist.
    let mirror = Some(MirrorChange { name: "missing".into(), ..Default::default() });
    let resources = vec![AlterConfigsResource { resource_type: 2, resource_name: "t".into(), configs: Vec::new() }];
    assert_eq!(call(&mut admin, &IncrementalAlterConfigsRequest { resources, mirror, validate_only: false }), OK);
}

#[test]
fn a_change_is_visible_at_once_and_audited_without_its_secrets() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("audit.log");
    let (mut node, server) = Secured::start(&[&format!("milena.audit.log={}", path.display())]);
    let mut admin = server.admin();
    assert_eq!(create(&mut login(server.broker, "alice"), &server, "m"), DENIED);
    assert_eq!(create(&mut admin, &server, "m"), OK);
    let topic_id = create_topic(&mut admin, "t", 1, &[]).parse().unwrap();
    let topics = vec![TopicChange { name: "t".into(), topic_id, state: Some("frozen".into()), ..Default::default() }];
    assert_eq!(change(&mut admin, MirrorChange { topics, ..Default::default() }), OK);

    let mut describe = |kind: i8, name: &str, keys: Value| {
        let resource = json!({"resourceType": kind, "resourceName": name, "configurationKeys": keys});
        admin.call("DescribeConfigs", 4, &json!({"resources": [resource]})).unwrap()["results"][0]["configs"].take()
    };
    assert_eq!(describe(2, "t", json!(["milena.mirror"]))[0]["value"], "frozen");
    for (kind, name) in [(2, "t"), (4, ""), (4, "1")] {
        let configs = describe(kind, name, Value::Null).to_string();
        assert!(configs.contains("min.insync.replicas") && !configs.contains("milena.mirror"), "{configs}");
    }

    node.stop();
    let text = std::fs::read_to_string(path).unwrap();
    assert!(!text.contains("hunter2") && text.contains(r#""paused":"true""#), "{text}");
    let lines = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let events = lines.map(|line| ["action", "resource", "outcome"].map(|it| line[it].as_str().unwrap()).join(" "));
    let expected =
        ["mirror.create m denied", "mirror.create m success", "topic.create t success", "mirror.freeze t success"];
    assert_eq!(Vec::from_iter(events), expected);
}
