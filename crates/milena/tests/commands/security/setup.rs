//! `milena start --secure`.

use std::os::unix::fs::PermissionsExt;

use super::*;
use crate::nodes::port_range;

#[test]
fn one_command_sets_up_tls_an_admin_and_acls() {
    let (files, address) = (Files::new(), format!("127.0.0.1:{}", port_range(3)));
    let start = |arguments: &str| Process::spawn(files.0.path(), &format!("--secure {arguments}"));
    start("--listen 0.0.0.0:9092").exits(2, "needs the host that clients connect to");
    start("--override num.partitions=many").exits(1, "num.partitions");
    let (node, server) = (start(&format!("--listen {address}")).ready(), at(&address));
    let dir = files.0.path().join("milena-secure");
    for secret in ["ca.key", "node.pem", "admin.properties"] {
        assert_eq!(fs::metadata(dir.join(secret)).unwrap().permissions().mode() & 0o077, 0, "{secret}");
    }
    let admin = format!("--command-config {}/admin.properties", dir.display());
    run(&server, &format!("topic create orders {admin}"));
    run(&server, &format!("user set eve --password-file {} {admin}", files.write("password", "e-secret")));
    node.stop();

    start("--listen localhost:1").exits(1, "has another address");
    start("--data-dir milena-secure/data").exits(1, "needs an empty --data-dir");
    start("--override listener.security.protocol.map=CLIENT:PLAINTEXT,CONTROLLER:SSL,BROKER:SSL")
        .exits(1, "listener CLIENT has no TLS");
    start("--override authorizer.class.name=").exits(1, "authorizer.class.name is not set");
    let _node = start(&format!("--listen {address}")).ready();
    assert_output(&server, &format!("topic list {admin}"), 0, "orders");
    let settings = fs::read_to_string(dir.join("admin.properties")).unwrap();
    let eve = files.client("eve", &format!("{settings}sasl.jaas.config={{scram}} username=eve password=e-secret;"));
    assert_output(&server, &format!("topic create other {eve}"), 1, "TOPIC_AUTHORIZATION_FAILED");
}
