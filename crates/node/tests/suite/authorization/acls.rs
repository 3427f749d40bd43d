//! ACLs over time: changes that reach open connections, restarts, and other nodes.

use milena_testkit::batch::Batch;
use milena_testkit::ready;
use milena_testkit::requests::Fetch;

use super::*;
use crate::common::requests::{create_topic, metadata, produce};
use crate::common::{TempDir, start};

fn write(client: &mut RawClient, topic: &str) -> Value {
    produce(client, topic, 0, &Batch::of(1, 0).build())["errorCode"].take()
}

#[test]
fn acls_reach_open_connections_and_survive_a_restart() {
    let (mut node, server) = Secured::start(&[]);
    create_topic(&mut server.admin(), "t", 1, &[]);
    let mut alice = login(server.broker, "alice");
    for (acls, code) in [("", 29), ("Write,Topic,t", 0), ("", 29), ("Write,Topic,t -All,Topic,t,*,User:ANONYMOUS", 0)] {
        server.grant(acls);
        assert_eq!(write(&mut alice, "t"), code, "{acls}");
    }
    node.stop();
    node.start_again();
    let clients = [login(server.broker, "alice"), login(server.broker, "bob"), server.admin()];
    assert_eq!(clients.map(|mut client| write(&mut client, "t")), [0, 29, 0]);
}

#[test]
fn a_fetch_session_belongs_to_its_principal_and_follows_the_acls() {
    let (_node, server) = Secured::start(&[]);
    let mut first = Fetch::new("t", 0, 0).topic_id(&create_topic(&mut server.admin(), "t", 1, &[])).body();
    first["sessionEpoch"] = 0.into();
    write(&mut server.admin(), "t");
    for version in [12, 13] {
        server.grant("Read,Topic,t,*,User:*");
        let id = login(server.broker, "alice").call("Fetch", version, &first).unwrap()["sessionId"].take();
        let next = |user, epoch: i32, replica: i32| {
            let request = json!({"sessionId": id, "sessionEpoch": epoch, "replicaId": replica});
            let response = login(server.broker, user).call("Fetch", version, &request).unwrap();
            let partition = &response["responses"][0]["partitions"][0];
            json!([
                response["errorCode"],
                partition["errorCode"],
                partition["records"].as_str().is_some_and(|it| !it.is_empty())
            ])
        };
        assert_eq!(next("bob", 1, -1), json!([70, null, false]));
        next("bob", -1, -1);
        assert_eq!(next("alice", 1, 2), json!([0, 29, false]));
        assert_eq!(next("alice", 2, -1), json!([0, 0, true]));
        server.grant("");
        assert_eq!(next("alice", 3, -1), json!([0, 29, false]));
    }
}

#[test]
fn a_topic_is_created_automatically_only_for_a_client_that_may_create_it() {
    let (_node, server) = Secured::start(&[]);
    server.grant("Describe,Topic,* Create,Topic,b");
    login(server.broker, "alice").call("Metadata", 12, &json!({"topics": [{"name": "a"}, {"name": "b"}]})).unwrap();
    let mut admin = server.admin();
    wait_until("the topic", || metadata(&mut admin, "b")["errorCode"] == 0);
    assert_eq!(metadata(&mut admin, "a")["errorCode"], 3);
}

#[test]
fn a_regex_subscription_assigns_only_topics_that_may_be_described() {
    let (_node, server) = Secured::start(&[]);
    let [seen, _] = ["t-seen", "t-hidden"].map(|name| create_topic(&mut server.admin(), name, 1, &[]));
    server.grant("Read,Group,g Describe,Topic,t-seen");
    ready::all_groups(&mut server.admin()).unwrap();
    let mut alice = login(server.broker, "alice");
    let mut heartbeat = json!({"groupId": "g", "memberId": "m", "rebalanceTimeoutMs": 60_000, "subscribedTopicRegex": "t-.*", "topicPartitions": []});
    let mut assigned = Value::Null;
    wait_until("an assignment", || {
        let mut response = alice.call("ConsumerGroupHeartbeat", 1, &heartbeat).unwrap();
        assert_eq!(response["errorCode"], 0, "{response}");
        heartbeat = json!({"groupId": "g", "memberId": "m", "memberEpoch": response["memberEpoch"]});
        assigned = response["assignment"]["topicPartitions"].take();
        assigned.get(0).is_some()
    });
    assert_eq!(assigned, json!([{"topicId": seen, "partitions": [0]}]));
}

#[test]
fn with_allow_everyone_any_acl_closes_its_resource_to_all_others() {
    let (_node, server) = Secured::start(&["allow.everyone.if.no.acl.found=true"]);
    let mut alice = login(server.broker, "alice");
    create_topic(&mut alice, "tt", 1, &[]);
    for (acls, code) in
        [("", 0), ("Read,Topic,t Read,Cluster", 0), ("Read,Topic,tt", 29), ("-Read,Topic,t..,*,User:bob", 29)]
    {
        server.grant(acls);
        assert_eq!(write(&mut alice, "tt"), code, "{acls}");
        assert_ne!(alice.call("InitProducerId", 4, &json!({"transactionalId": null})).unwrap()["errorCode"], 31);
    }
}

#[test]
fn an_acl_with_a_filters_code_is_not_stored() {
    let (_node, server) = Secured::start(&[]);
    for (field, code) in [("resourceType", 1), ("resourcePatternType", 2), ("operation", 1), ("permissionType", 1)] {
        let mut creation = acl("Read,Topic,t");
        creation[field] = code.into();
        let response = server.admin().call("CreateAcls", 3, &json!({"creations": [creation]})).unwrap();
        assert_eq!(response["results"][0]["errorCode"], 42, "{field}");
    }
    assert_eq!(acl_count(&mut server.admin()), 0);
}

#[test]
fn a_super_user_without_a_type_stops_the_start() {
    let settings = [&format!("authorizer.class.name={STANDARD_AUTHORIZER}"), "super.users=User:a;b"];
    let error = start(TempDir::new().unwrap().path(), "127.0.0.1:0", &settings, true).err().unwrap();
    assert!(error.to_string().starts_with(r#"super.users has "b""#), "{error}");
}

#[test]
fn another_broker_replicates_and_forwards_with_only_cluster_action() {
    let (first, second, dirs) = (Secured::new(), Secured::new(), [(); 2].map(|()| TempDir::new().unwrap()));
    let run = |server: &Secured, dir: &TempDir, more: &str| {
        let settings = server.settings().replace("required", r#"required username="bob" password="x""#)
            + "\ninter.broker.listener.name=B\nsasl.mechanism.inter.broker.protocol=PLAIN\n"
            + "controller.listener.names=C\nsasl.mechanism.controller.protocol=PLAIN\n"
            + more;
        start(dir.path(), "", &settings.lines().map(str::trim).collect::<Vec<_>>(), true).unwrap()
    };
    let listeners = format!("listeners=PLAINTEXT://{},B://{},C://{}", first.admin, first.broker, first.controller);
    let controller = run(&first, &dirs[0], &listeners);
    first.grant("ClusterAction,Cluster,kafka-cluster,*,User:bob Create,Topic,t.. Write,Topic,t..");
    let cluster_id = first.admin().call("Metadata", 12, &json!({})).unwrap()["clusterId"].take();
    let meta = format!("version=1\nnode.id=2\ncluster.id={}\n", cluster_id.as_str().unwrap());
    std::fs::write(dirs[1].path().join("meta.properties"), meta).unwrap();
    let joining = format!(
        "process.roles=broker\nnode.id=2\nlisteners=PLAINTEXT://{},B://{}
         listener.security.protocol.map=PLAINTEXT:PLAINTEXT,B:SASL_PLAINTEXT,C:SASL_PLAINTEXT
         controller.quorum.bootstrap.servers={}
         default.replication.factor=2",
        second.admin, second.broker, first.controller
    );
    let broker = run(&second, &dirs[1], &joining);

    let mut clients = [second.broker, first.broker].map(|listener| login(listener, "alice"));
    let denied = json!({"topics": [{"name": "other", "numPartitions": 1, "replicationFactor": 1}]});
    assert_eq!(clients[0].call("CreateTopics", 7, &denied).unwrap()["topics"][0]["errorCode"], 29);
    clients[0].call("Metadata", 12, &json!({"topics": [{"name": "t"}]})).unwrap();
    wait_until("the topic", || metadata(&mut first.admin(), "t")["errorCode"] == 0);
    let leader = &mut clients[usize::from(metadata(&mut first.admin(), "t")["partitions"][0]["leaderId"] == 1)];
    ready::leader(leader, "t", [0]).unwrap();
    assert_eq!(write(leader, "t"), 0);
    assert_eq!(metadata(&mut first.admin(), "t")["partitions"][0]["isrNodes"].as_array().unwrap().len(), 2);
    broker.stop_blocking().unwrap();
    controller.stop_blocking().unwrap();
}
