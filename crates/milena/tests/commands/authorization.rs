//! The commands and tools for ACLs and quotas.

mod lockout;

use super::nodes::{assert_output, run_json};
use super::*;

/// A node where the test's client is subject to ACLs, but may use the resources that have none.
pub(super) fn with_authorizer() -> Options {
    Options::new(Kind::Milena(binary().into()))
        .set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer")
        .set("allow.everyone.if.no.acl.found", "true")
}

#[test]
fn acls_take_effect_as_explained() {
    let server = with_authorizer().start().unwrap();
    topic(&server, "orders", 1, "v\n");
    let explain = "acl explain User:ANONYMOUS describe --topic orders";
    assert_output(&server, explain, 0, "the resource has no ACLs");

    run(&server, "acl add User:bob all --topic * --host ::1");
    assert_output(&server, explain, 0, "denied from 127.0.0.1: none of the resource's ACLs");
    assert_output(&server, "acl explain User:bob write --topic orders --host ::1", 0, "allowed from ::1");
    assert_output(&server, "offsets orders", 1, "TOPIC_AUTHORIZATION_FAILED");

    run(&server, "acl add User:* read,alter-configs --topic ord --prefix");
    assert_output(&server, "offsets orders", 0, "PARTITION");
    let read = json!({
        "permission": "allow", "principal": "User:*", "operation": "read",
        "resource": "topic", "pattern": "prefixed", "name": "ord", "host": "*",
    });
    let answer = run_json(&server, explain);
    assert_eq!((&answer["allowed"], &answer["acl"]), (&json!(true), &read));
    assert_eq!(run_json(&server, "acl list User:* --topic orders")[0], read);
    assert_eq!(run_json(&server, "acl list --group orders"), json!([]));

    let deny = "User:ANONYMOUS all --topic orders --host 127.0.0.1 --deny";
    run(&server, &format!("acl add {deny}"));
    assert_output(&server, "offsets orders", 1, "TOPIC_AUTHORIZATION_FAILED");
    let answer = run_json(&server, explain);
    assert_eq!((&answer["allowed"], &answer["acl"]["permission"]), (&json!(false), &json!("deny")));
    run(&server, &format!("acl delete {deny}"));
    assert_output(&server, "offsets orders", 0, "PARTITION");
    assert_output(&server, &format!("acl delete {deny}"), 4, "RESOURCE_NOT_FOUND");
    assert_eq!(run_json(&server, "acl list").as_array().unwrap().len(), 3);
}

#[test]
fn a_right_on_the_cluster_explains_creating_and_deleting_a_denied_topic() {
    let server = with_authorizer().start().unwrap();
    run(&server, "acl add User:ANONYMOUS all --cluster");
    run(&server, "acl add User:* create,delete,write --topic t --deny");
    for operation in ["create", "delete"] {
        let answer = run_json(&server, &format!("acl explain User:ANONYMOUS {operation} --topic t"));
        assert_eq!((&answer["allowed"], &answer["acl"]["resource"]), (&json!(true), &json!("cluster")));
        run(&server, &format!("topic {operation} t"));
        assert_output(&server, &format!("acl explain User:bob {operation} --topic t"), 0, "an ACL denies it");
    }
    assert_output(&server, "acl explain User:ANONYMOUS write --topic t", 0, "an ACL denies it");
}

#[test]
fn a_denial_leads_to_the_missing_right() {
    let server = with_authorizer().start().unwrap();
    topic(&server, "t", 1, "v\n");
    run(&server, "acl add User:* describe --topic t");
    assert_output(&server, "topic describe t", 1, "the configs of topic t: TOPIC_AUTHORIZATION_FAILED");
    assert_output(&server, "consume t --from beginning -e", 1, "milena acl explain");
    run(&server, "acl add User:bob write --transactional-id x");
    assert_output(&server, "produce t -X transactional.id=x", 1, "milena acl explain");
}

#[test]
fn a_denied_group_is_named() {
    let server = with_authorizer().start().unwrap();
    topic(&server, "t", 1, "v\n");
    for acl in ["User:bob read", "User:* describe"] {
        run(&server, &format!("acl add {acl} --group billing"));
        for flag in ["", "-e", "--share"] {
            assert_output(&server, format!("consume t -g billing {flag}").trim_end(), 1, "group billing: ");
        }
    }
}

#[test]
fn a_client_that_may_not_describe_the_quorum_does_not_guess_the_controller() {
    let server = with_authorizer().start().unwrap();
    run(&server, "acl add User:bob describe --cluster");
    assert_output(&server, "cluster describe", 0, "controller unknown");
}

#[test]
fn invalid_acls_and_quotas_are_rejected() {
    let server = server();
    for (line, code, text) in [
        ("acl list", 1, "authorizer.class.name"),
        ("acl add User:a read --topic t", 1, "SECURITY_DISABLED"),
        ("acl add a read --topic t", 2, "such as User:alice"),
        ("acl add User:a read", 2, "expected --topic"),
        ("acl add User:a read --topic t --group g", 2, "cannot be used with"),
        ("acl add User:a write --group g", 2, "the operations on a group are read, "),
        ("acl add User:a read --topic t --host localhost", 2, "expected an IP address"),
        ("acl delete User:a any --topic t", 2, "expected an operation"),
        ("acl explain User:a all --cluster", 2, "a single operation"),
        ("quota set producer_byte_rate=1", 2, "expected --user"),
        ("quota set --user a producer_byte_rate=nan", 2, "expected key=number"),
        ("quota set --user a rate=1", 1, "INVALID_REQUEST"),
        ("quota list --user a --default-user", 2, "cannot be used with"),
        ("quota list --user a --default-ip", 2, "cannot be used with"),
        ("quota delete --user a", 4, "user a has no quotas"),
        ("kafka-acls {at} --list", 1, "SecurityDisabledException"),
        ("kafka-acls {at} --add --topic t", 1, "You must specify one of: --allow-principal"),
        ("kafka-acls {at} --remove --force", 1, "You must provide at least one resource"),
        ("kafka-acls {at} --remove --topic t", 1, "use --force"),
        ("kafka-configs {at} --alter --client c --add-config rate=1", 1, "Only quota configs can be added"),
        ("kafka-configs {at} --alter --user-defaults --delete-config SCRAM-SHA-256", 1, "is not allowed"),
        ("kafka-configs {at} --alter --user a --delete-config SCRAM-SHA-256,request_percentage", 1, "alter both"),
    ] {
        assert_output(&server, line, code, text);
    }
}

#[test]
fn kafka_acls_adds_lists_and_removes() {
    let server = with_authorizer().start().unwrap();
    let acls = |line: &str| run(&server, &format!("kafka-acls {{at}} {line}"));
    let group = "ResourcePattern(resourceType=GROUP, name=g, patternType=LITERAL)";
    let read = "(principal=User:a, host=*, operation=READ, permissionType=ALLOW)";
    let added = acls("--add --allow-principal User:a --producer --consumer --topic t --group g");
    assert!(added.ends_with(&format!("Adding ACLs for resource `{group}`: \n \t{read}\n\n")), "{added}");
    let listed = format!("Current ACLs for resource `{group}`:\n\t{read}\n\n");
    assert_output(&server, "kafka-acls {at} --list --group g", 0, &listed);
    assert_eq!(acls("--list --topic t").matches("principal=").count(), 4);
    assert_eq!(acls("--list --principal User:b"), "ACLs for principal `User:b`\n");
    let again = acls("--add --allow-principal User:a --operation Read --group g");
    assert_eq!(again, format!("Acl (pattern={group}, entry={read}) already exists.\n"));

    // A producer has no ACLs on a group, so the group's stay.
    acls("--remove --force --allow-principal User:a --producer --topic t --group g");
    assert_output(&server, "kafka-acls {at} --list", 0, &format!("`:\n\t{read}\n\n{listed}"));
    acls("--remove --force --topic t");
    assert_eq!(acls("--list"), listed);
}

#[test]
fn quotas_are_set_listed_and_deleted() {
    let server = server();
    let configs = |line: &str| run(&server, &format!("kafka-configs {{at}} {line}"));
    run(&server, "quota set --user a producer_byte_rate=10000000 request_percentage=1.5");
    configs("--alter --user a --client-defaults --add-config consumer_byte_rate=5");
    let changed = configs("--alter --ip 127.0.0.2 --add-config connection_creation_rate=3");
    assert_eq!(changed, "Completed updating config for ip 127.0.0.2.\n");
    assert_output(
        &server,
        "kafka-configs {at} --describe --entity-type ips",
        0,
        "ip '127.0.0.2' are connection_creation_rate=3.0\n",
    );
    assert_eq!(
        configs("--describe --entity-type users"),
        "Quota configs for user-principal 'a' are producer_byte_rate=1.0E7, request_percentage=1.5\n"
    );
    assert_eq!(
        configs("--describe --entity-type users --entity-type clients"),
        "Quota configs for user-principal 'a', the default client-id are consumer_byte_rate=5.0\n"
    );
    let both = json!([{ "entity": { "user": "a", "client-id": null }, "key": "consumer_byte_rate", "value": 5 }]);
    assert_eq!(run_json(&server, "quota list --default-client-id"), both);

    assert_output(&server, "quota delete --user a consumer_byte_rate", 4, "has no quota consumer_byte_rate");
    assert_eq!(run(&server, "quota delete --user a request_percentage"), "request_percentage of user a deleted\n");
    run(&server, "quota delete --user a");
    configs("--alter --ip 127.0.0.2 --delete-config connection_creation_rate");
    assert_eq!(run_json(&server, "quota list"), both);
}

#[test]
fn health_checks_name_the_missing_permission_on_the_cluster() {
    let server = with_authorizer().start().unwrap();
    topic(&server, "t", 1, "v\n");
    run(&server, "acl add User:ANONYMOUS cluster-action --cluster");
    let missing = "without the Describe permission on the cluster";
    nodes::await_output(&server, "cluster health", 1, missing);
    let started = Instant::now();
    assert_output(&server, "cluster health --wait 1", 1, "status      unknown");
    assert!(started.elapsed().as_secs() >= 1, "it did not wait for an ACL");
    assert_output(&server, "doctor --can-stop 1", 1, missing);
    assert_output(&server, "doctor", 0, missing);
}
