//! `milena start --secure` with `--nodes` and with `--join`.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::machines::{Machines, admin, forms_of};
use super::*;
use crate::nodes::outcome;

const SECRET_LINE: &str = "milena: the join secret is in ";
const OTHER_SECRET: &str =
    "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

fn assert_private(dir: &Path) {
    for (name, mode) in [(".", 0o700), ("ca.key", 0o600), ("node.pem", 0o600), ("admin.properties", 0o600)] {
        assert_eq!(fs::metadata(dir.join(name)).unwrap().permissions().mode() & 0o777, mode, "{name}");
    }
}

#[test]
fn a_local_cluster_enforces_acls_and_restarts_only_secured() {
    let files = Files::new();
    let dir = files.0.path().join("milena-secure-cluster");
    let start = |arguments: &str| Process::spawn(files.0.path(), arguments);
    let secured = "--nodes 3 --secure --listen 127.0.0.1:0";
    start(&format!("{secured} --override authorizer.class.name=")).exits(1, "authorizer.class.name is not set");
    assert!(!dir.exists());
    let mut cluster = start(secured).ready();
    let server = at(&cluster.line("node 1 listens on "));
    assert!(!cluster.log().contains("without effect"));
    let admin = admin(&dir);
    run(&server, &format!("topic create orders {admin}"));
    run(&server, &format!("user set eve --password-file {} {admin}", files.write("password", "e-secret")));
    cluster.stop();

    start("--nodes 3 --data-dir milena-secure-cluster --listen 127.0.0.1:0").exits(1, "add --secure");
    start("--secure --data-dir milena-secure-cluster").exits(1, "use --nodes 3");
    start("--nodes 3 --secure --listen localhost:0").exits(1, "is not for localhost");
    let mut cluster = start(secured).ready();
    let server = at(&cluster.line("node 3 listens on "));
    assert_private(&dir);
    assert_output(&server, &format!("topic list {admin}"), 0, "orders");
    let settings = fs::read_to_string(dir.join("admin.properties")).unwrap();
    assert!(settings.contains(&cluster.line("bootstrap servers: ")));
    let eve = files.client("eve", &format!("{settings}sasl.jaas.config={{scram}} username=eve password=e-secret;"));
    assert_output(&server, &format!("topic create other {eve}"), 1, "TOPIC_AUTHORIZATION_FAILED");
}

#[test]
fn nodes_join_with_the_secret_and_restart_without_it() {
    let machines = Machines::new();
    let mut first = machines.spawn(1, "--secure", "").ready();
    assert_eq!(Path::new(&first.line(SECRET_LINE)), machines.dir(1).join("ca.key"));
    let secret = forms_of(&machines.secret()).remove(0);
    let file = machines.files.write("secret", &format!("\u{feff} {secret}\r\n"));
    let broker = machines.join(2, &format!("--join-secret-file {file} --override process.roles=broker"), OTHER_SECRET);
    let controller = machines.join(3, "--join-secret-file 1/ca.key --override process.roles=controller", "");
    let others = [broker, controller].map(Process::ready);
    machines.wait_until_healthy(2, 2);
    assert!(others.iter().chain([&first]).all(|node| !node.log().contains(&secret)));
    (1..=3).for_each(|id| assert_private(&machines.dir(id)));
    drop((first, others));

    (1..=3).for_each(|id| fs::remove_file(machines.dir(id).join("ca.key")).unwrap());
    let nodes =
        [machines.spawn(1, "--secure", ""), machines.join(2, "", ""), machines.join(3, "", "")].map(Process::ready);
    machines.wait_until_healthy(2, 2);
    assert!(nodes.iter().all(|node| !node.log().contains(SECRET_LINE)));
}

#[test]
fn a_node_without_the_secret_is_rejected_and_writes_nothing() {
    let machines = Machines::new();
    let _first = machines.spawn(1, "--secure", "").ready();
    let secret = forms_of(&machines.secret()).remove(0);
    machines.join(2, "", "").exits(2, "needs the join secret");
    machines.join(2, "", &secret[2..]).exits(2, "or 96 hex digits");
    machines.join(2, &format!("--join-secret {OTHER_SECRET}"), &secret).exits(1, "the join secret does not verify");
    machines.spawn(2, &format!("--join {}", machines.address(1, 1)), &secret).exits(1, "add --secure");
    machines.spawn(2, &format!("--join-secret {secret}"), "").exits(2, "--secure");
    let mut misnamed = machines.spawn(2, &format!("--secure --join localhost:{}", machines.first_port + 1), &secret);
    misnamed.line("expected a controller under the host of its --listen");
    assert!(!misnamed.log().contains("--command-config"));
    misnamed.exits(1, "NotValidForName");
    let _plaintext = machines.spawn(3, "", "").ready();
    machines.spawn(2, &format!("--secure --join {}", machines.address(3, 1)), &secret).exits(1, "has no TLS");
    assert!(!machines.dir(2).exists());

    // A user has the authority's certificate, but none of its own.
    let user = machines.files.client("user", &format!("ssl.truststore.location={}/ca.crt", machines.dir(1).display()));
    for step in [1, 2] {
        let (code, printed) = outcome(&at(&machines.address(1, step)), &format!("topic list {user}"));
        assert!(code != 0 && printed.contains("CertificateRequired"), "{printed}");
    }
}

#[test]
fn the_first_node_of_a_list_keeps_its_secret_and_needs_it_on_a_new_disk() {
    let machines = Machines::new();
    let list = format!("--secure --join {}", [1, 2, 3].map(|id| machines.address(id, 1)).join(","));
    let mut first = machines.spawn(1, &list, "");
    first.line(SECRET_LINE);
    let secret = machines.secret();
    first.line("milena: waiting");
    drop(first);
    machines.spawn(1, &list, OTHER_SECRET).exits(1, "is another join secret than the given one");
    let mut first = machines.spawn(1, &list, "");
    first.line("milena: waiting");
    machines.spawn(2, &list, "").exits(2, "needs the join secret");
    machines.spawn(2, &list, OTHER_SECRET).exits(1, "the join secret does not verify");
    let _others = [2, 3].map(|id| machines.spawn(id, &list, &secret)).map(Process::ready);
    let first = first.ready();
    machines.wait_until_healthy(3, 3);

    let settings = fs::read_to_string(machines.dir(2).join("admin.properties")).unwrap();
    let servers = [2, 1, 3].map(|id| machines.address(id, 0)).join(",");
    assert_eq!(settings.lines().next(), Some(&*format!("bootstrap.servers={servers}")));

    first.stop();
    fs::remove_dir_all(machines.dir(1)).unwrap();
    machines.spawn(1, &list, "").exits(1, "needs the join secret");
    let _first = machines.spawn(1, &list, &secret).ready();
    machines.wait_until_healthy(3, 3);
}
