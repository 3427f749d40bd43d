//! Changes that would lock their user, or all administrators, out.

use std::fs;

use super::*;
use crate::nodes::{at, await_output};

const MODULE: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required";

/// A node whose first listener has a super user without a login, and these users with the password `p`.
fn with_users(names: &[&str]) -> Server {
    let options = with_authorizer()
        .set("super.users", "User:ANONYMOUS;User:admin")
        .listener("USERS")
        .set("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,USERS:SASL_PLAINTEXT")
        .set("sasl.enabled.mechanisms", "SCRAM-SHA-512")
        .set("listener.name.users.scram-sha-512.sasl.jaas.config", &format!("{MODULE};"));
    let server = options.start().unwrap();

    let password = write(&server, "password", "p");
    for name in names {
        run(&server, &format!("user set {name} --password-file {password}"));
        await_output(&server, "user list --mechanism SCRAM-SHA-512", 0, name);
    }
    server
}

fn write(server: &Server, name: &str, text: &str) -> String {
    let path = server.dir().join(name);
    fs::write(&path, text).unwrap();
    path.display().to_string()
}

/// The listener with logins, and the option for this user.
fn login(server: &Server, user: &str) -> (Server, String) {
    let jaas = format!("sasl.jaas.config={MODULE} username={user} password=p;");
    let file = write(server, user, &format!("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\n{jaas}"));
    (at(&server.listener("USERS").unwrap().to_string()), format!("--command-config {file}"))
}

#[test]
fn deleting_the_own_login_needs_a_flag() {
    let server = with_users(&["admin", "app", "last"]);
    let (secured, admin) = login(&server, "admin");
    assert_output(&secured, &format!("user delete app admin {admin}"), 1, "your own login, admin");

    run(&secured, &format!("user delete app {admin}"));
    run(&secured, &format!("user delete admin --mechanism SCRAM-SHA-256 {admin}"));
    run(&secured, &format!("user delete admin last --allow-lockout {admin}"));
    wait_until("the deletion", || !run(&server, "user list").contains("admin"));
}

#[test]
fn deleting_the_last_administrator_needs_a_flag() {
    let server = with_users(&["admin", "app"]);
    assert_output(&server, "user delete admin", 1, "the last administrator");

    let prune = format!("apply {} --prune=users", write(&server, "users.yaml", "users: {app: {}}"));
    assert_output(&server, &prune, 0, "--allow-lockout");
    assert_output(&server, &format!("{prune} --execute"), 1, "the last administrator");
    assert_output(&server, &format!("{prune} --execute --allow-lockout"), 0, "1 change made");
}

#[test]
fn giving_up_the_own_permission_needs_a_flag() {
    let server = with_users(&["ops"]);
    run(&server, "acl add User:ops all --cluster");
    await_output(&server, "acl list", 0, "User:ops");

    let (secured, ops) = login(&server, "ops");
    let prune = format!("apply {} --prune --execute", write(&server, "acls.yaml", "acls: []"));
    for change in ["acl delete User:ops all --cluster", "acl add User:* alter --cluster --deny", &prune] {
        assert_output(&secured, &format!("{change} {ops}"), 1, "your own permission");
    }
    run(&secured, &format!("acl delete User:ops all --cluster --allow-lockout {ops}"));
}
