//! Listeners that are added, changed and removed by the dynamic config.

use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use serde_json::json;

use super::*;

#[test]
fn a_secured_listener_is_added_to_a_plaintext_node_and_removed() {
    let files = Files::new();
    let server = files.format_single("PLAINTEXT", "");
    let statics = fs::read_to_string(files.0.path().join("1.properties")).unwrap();
    let listeners = statics.lines().find(|line| line.starts_with("listeners=")).unwrap();
    let (node, added) = (files.spawn(1).ready(), format!("127.0.0.1:{}", ports::free()));
    let alter = |more: &str, code, text| {
        let settings = format!(
            "{listeners},N://{added}\nlistener.security.protocol.map=L:PLAINTEXT,C:PLAINTEXT,N:SASL_SSL
            listener.name.n.sasl.enabled.mechanisms=SCRAM-SHA-512
            listener.name.n.scram-sha-512.sasl.jaas.config={{scram}};\n{more}"
        );
        let file = files.write("change", &settings);
        assert_output(
            &server,
            &format!("kafka-configs {{at}} --broker 1 --alter --add-config-file {file}"),
            code,
            text,
        );
    };
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let elsewhere = format!("{listeners},N://{}", taken.local_addr().unwrap());
    alter(&elsewhere, 1, "in use");
    alter("listener.name.n.ssl.keystore.location=missing", 1, "cannot use \"missing\"");
    alter("listener.security.protocol.map=L:SSL,C:PLAINTEXT,N:SSL", 1, "Security protocol cannot be updated");
    let module = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule";
    let unsigned = format!(
        "listener.name.n.sasl.enabled.mechanisms=OAUTHBEARER
        listener.name.n.oauthbearer.sasl.jaas.config={module} required;"
    );
    alter(&unsigned, 1, "would accept unsigned tokens");
    alter("", 0, "Completed");
    alter(&elsewhere, 1, "The address of listener N cannot change");

    let describe =
        |password| format!("kafka-broker-api-versions {{at}} {}", files.login("SCRAM-SHA-512", "admin", password));
    await_output(&at(&added), &describe("a-secret"), 0, &format!("{added} (id: 1"));
    assert_output(&at(&added), &describe("wrong"), 1, "invalid credentials");
    node.stop();
    let mut node = files.spawn(1).ready();
    await_output(&at(&added), &describe("a-secret"), 0, &format!("{added} (id: 1"));

    let other = format!("127.0.0.1:{}", ports::free());
    let protocols = "listener.security.protocol.map=L:PLAINTEXT,C:PLAINTEXT,P:PLAINTEXT";
    alter(&format!("{listeners},P://{other}\n{protocols}"), 0, "Completed");
    node.line("closed listener N");
    assert_output(&at(&added), "topic list --timeout 1", 3, "refused");
    let mut connection = TcpStream::connect(&other).unwrap();
    await_output(&at(&other), "kafka-broker-api-versions {at}", 0, &format!("{other} (id: 1"));
    run(&server, "kafka-configs {at} --broker 1 --alter --delete-config listeners");
    connection.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
    assert_eq!(connection.read(&mut [0]).unwrap(), 0);
    node.stop();
}

#[test]
fn a_start_applies_the_settings_that_its_local_metadata_log_lacks() {
    let files = Files::new();
    let [own, controller] = [0; 2].map(|_| format!("127.0.0.1:{}", ports::free()));
    let shared = format!("controller.quorum.voters=1@{controller}\nlistener.security.protocol.map=L:SSL,C:PLAINTEXT");
    files.format(1, &format!("{shared}\nprocess.roles=controller\nlisteners=C://{controller}"));
    files.format(2, &format!("{shared}\nprocess.roles=broker\nlisteners=L://{own}"));
    let (_controller, broker) = (files.spawn(1), files.spawn(2).ready());
    let (server, list) = (at(&own), format!("user list {}", files.client("anonymous", "")));
    let set = |key, value| {
        let config = json!({"name": format!("listener.name.l.ssl.{key}"), "configOperation": 0, "value": value});
        let body = json!({"resources": [{"resourceType": 4, "resourceName": "2", "configs": [config]}]});
        let mut client = RawClient::connect(controller.parse().unwrap()).unwrap();
        let response = client.call("IncrementalAlterConfigs", 1, &body).unwrap();
        assert_eq!(response["responses"][0]["errorCode"], 0, "{response}");
    };
    assert_output(&server, &list, 0, "admin");
    broker.stop();

    set("client.auth", "required");
    let broker = files.spawn(2).ready();
    assert_output(&server, &list, 1, "CertificateRequired");
    broker.stop();

    set("truststore.location", "missing");
    files.spawn(2).exits(1, "the dynamic config of this node is invalid: listener.name.l.ssl.truststore.location");
}

#[test]
fn a_listener_is_replaced_on_its_port_by_one_update() {
    let files = Files::new();
    let [own, controller, added] = [0; 3].map(|_| format!("127.0.0.1:{}", ports::free()));
    let protocols = "listener.security.protocol.map=L:PLAINTEXT,C:PLAINTEXT,N:SASL_SSL,P:PLAINTEXT";
    let shared = format!("controller.quorum.voters=1@{controller}\n{protocols}\nsasl.enabled.mechanisms=PLAIN");
    files.format(1, &format!("{shared}\nprocess.roles=controller\nlisteners=C://{controller}"));
    let jaas = "listener.name.n.plain.sasl.jaas.config";
    files.format(2, &format!("{shared}\nprocess.roles=broker\nlisteners=L://{own}\n{jaas}={{plain}} user_a=first;"));
    let _nodes = [files.spawn(1), files.spawn(2).ready()];
    let list = |password| format!("user list --timeout 2 {}", files.login("PLAIN", "a", password));
    // To the broker, the second round looks like a removal and an addition that it fetches together.
    for password in ["old", "new"] {
        let configs =
            [("listeners", format!("L://{own},N://{added}")), (jaas, expand(&format!("{{plain}} user_a={password};")))];
        let configs = configs.map(|(name, value)| json!({"name": name, "configOperation": 0, "value": value}));
        let body = json!({"resources": [{"resourceType": 4, "resourceName": "2", "configs": configs}]});
        RawClient::connect(controller.parse().unwrap()).unwrap().call("IncrementalAlterConfigs", 1, &body).unwrap();
        await_output(&at(&added), &list(password), 0, "admin");
    }
    await_output(&at(&added), &list("old"), 1, "Invalid username");
    run(&at(&own), &format!("kafka-configs {{at}} --broker 2 --alter --delete-config {jaas}"));
    await_output(&at(&added), &list("first"), 0, "admin");

    run(&at(&own), &format!("kafka-configs {{at}} --broker 2 --alter --add-config listeners=[L://{own},P://{added}]"));
    await_output(&at(&added), "user list --timeout 2", 0, "admin");
}
