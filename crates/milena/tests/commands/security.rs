//! Nodes and commands with TLS and SASL.

mod certificates;
mod clusters;
mod failed_logins;
mod kcat;
mod life;
mod listeners;
mod machines;
mod mirrors;
mod msk;
mod registry;
mod revocation;
mod sasl_states;
mod secrets;
mod setup;
mod stores;

use std::fs;

use milena_testkit::client::RawClient;
use milena_testkit::ports;
use milena_testkit::server::CLUSTER_ID;
use tempfile::TempDir;

use super::nodes::{Process, assert_output, at, await_output};
use super::*;

/// Replaces `@/` with the folder of the test certificates, and the short names of login modules.
fn expand(text: &str) -> String {
    text.replace("@/", concat!(env!("CARGO_MANIFEST_DIR"), "/../security/tests/data/"))
        .replace("{plain}", "org.apache.kafka.common.security.plain.PlainLoginModule required")
        .replace("{scram}", "org.apache.kafka.common.security.scram.ScramLoginModule required")
}

/// The files of one test.
struct Files(TempDir);

impl Files {
    fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    /// Writes a file, and returns its path.
    fn write(&self, name: &str, text: &str) -> String {
        let path = self.0.path().join(name);
        fs::write(&path, expand(text)).unwrap();
        path.display().to_string()
    }

    /// Writes a PEM key store with a certificate that has `ec.key`.
    fn key_store(&self, name: &str, certificate: &str) -> String {
        let parts = ["@/ec.key", &format!("@/{certificate}.crt")].map(|path| fs::read_to_string(expand(path)).unwrap());
        self.write(name, &parts.concat())
    }

    /// The option for a client with these settings, which default to SSL.
    fn client(&self, name: &str, settings: &str) -> String {
        let defaults = "security.protocol=SSL\nssl.truststore.location=@/ca.crt";
        format!("--command-config {}", self.write(name, &format!("{defaults}\n{settings}")))
    }

    /// The option for a client of SASL_SSL.
    fn login(&self, mechanism: &str, user: &str, password: &str) -> String {
        let jaas = format!("sasl.jaas.config={{scram}} username='{user}' password='{password}';");
        self.client(
            &format!("{mechanism}-{user}-{password}"),
            &format!("security.protocol=SASL_SSL\nsasl.mechanism={mechanism}\n{jaas}"),
        )
    }

    /// Writes `{id}.properties` for a node with the listeners `L` and `C`, and formats it with the SCRAM user `admin`.
    fn format(&self, id: usize, settings: &str) -> String {
        let shared = "process.roles=broker,controller\ncontroller.listener.names=C\ninter.broker.listener.name=L
            ssl.keystore.location=@/unprotected.p12\nssl.truststore.location=@/trust.jks";
        let text = format!("node.id={id}\nlog.dirs={}/{id}\n{shared}\n{settings}", self.0.path().display());
        let (path, admin) =
            (self.write(&format!("{id}.properties"), &text), "SCRAM-SHA-512=[name=admin,password=a-secret]");
        run(&at("127.0.0.1:0"), &format!("storage format -c {path} -t {CLUSTER_ID} --add-scram {admin}"));
        path
    }

    /// Formats node 1 as the only voter, and returns its listener `L`.
    fn format_single(&self, protocol: &str, settings: &str) -> Server {
        let [own, controller] = [0; 2].map(|_| format!("127.0.0.1:{}", ports::free()));
        let listeners = format!("listeners=L://{own},C://{controller}\ncontroller.quorum.voters=1@{controller}");
        self.format(1, &format!("{listeners}\nlistener.security.protocol.map=L:{protocol},C:PLAINTEXT\n{settings}"));
        at(&own)
    }

    /// Starts a node whose JAAS file is `jaas`.
    fn spawn(&self, id: usize) -> Process {
        self.spawn_with(&format!("-c {id}.properties"))
    }

    fn spawn_with(&self, arguments: &str) -> Process {
        let options = [("KAFKA_OPTS", "-Xmx1g -Djava.security.auth.login.config=jaas -Dsuffix=secret")];
        Process::spawn_with(self.0.path(), arguments, &options)
    }
}

const SASL: &str = "sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512
    sasl.mechanism.inter.broker.protocol=PLAIN\nsasl.mechanism.controller.protocol=SCRAM-SHA-512";
const JAAS: &str =
    "l.KafkaServer { {plain} username=alice password=p-secret user_alice='p-${suffix}' user_bob=b-secret; };
    KafkaServer { {scram} username=admin password=a-secret; {plain} user_other=o-secret; };";

#[test]
fn scram_users_are_created_changed_and_deleted() {
    let files = Files::new();
    let server = files.format_single("SASL_SSL", SASL);
    files.write("jaas", JAAS);
    let (node, admin) = (files.spawn(1).ready(), files.login("SCRAM-SHA-512", "admin", "a-secret"));
    let logs_in = |mechanism, password, code| {
        let text = if code == 0 { "admin" } else { "invalid credentials" };
        assert_output(&server, &format!("user list {}", files.login(mechanism, "eve", password)), code, text);
    };
    run(&server, &format!("user set eve --password-file {} {admin}", files.write("password", "e-secret\r\n")));
    logs_in("SCRAM-SHA-256", "e-secret", 0);

    let configs = format!("kafka-configs {{at}} {admin} --user eve");
    let changed =
        run(&server, &format!("{configs} --alter --add-config SCRAM-SHA-256=[iterations=8192,password=x,y=]"));
    assert_eq!(changed, "Completed updating config for user eve.\n");
    logs_in("SCRAM-SHA-256", "e-secret", 1);
    logs_in("SCRAM-SHA-256", "x,y=", 0);
    assert_output(
        &server,
        &format!("{configs} --describe"),
        0,
        "'eve' are SCRAM-SHA-256=iterations=8192, SCRAM-SHA-512=iterations=4096\n",
    );
    assert_output(
        &server,
        &format!("{configs} --alter --add-config SCRAM-SHA-256=[iterations=1,password=x]"),
        1,
        "password=[hidden]'",
    );
    run(&server, &format!("{configs} --alter --delete-config SCRAM-SHA-256"));
    logs_in("SCRAM-SHA-512", "e-secret", 0);

    run(&server, &format!("user delete eve {admin}"));
    logs_in("SCRAM-SHA-512", "e-secret", 1);
    assert_output(&server, &format!("user delete eve {admin}"), 4, "does not exist");
    assert_output(&server, &format!("user list {}", files.login("PLAIN", "other", "o-secret")), 1, "Invalid username");
    assert_output(&server, "user list", 3, "was lost: the listener uses TLS");
    assert_output(&server, "user list", 3, "\n  Pass --command-config");
    assert!(!node.log().contains("-secret") && !node.log().contains("without effect"));
}

#[test]
fn stores_are_replaced_by_a_config_change_and_by_a_new_file() {
    let files = Files::new();
    let server = files.format_single("SSL", "ssl.client.auth=required");
    let (node, own) =
        (files.spawn(1).ready(), format!("ssl.keystore.location={}", files.key_store("carol.pem", "carol")));
    let serves = |name: &str| {
        let pinned = files.client(name, &format!("{own}\nssl.truststore.location=@/{name}.crt"));
        await_output(&server, &format!("user list {pinned}"), 0, "admin");
    };
    assert_output(&server, &format!("user list {}", files.client("anonymous", "")), 1, "CertificateRequired");
    let carol = files.client("carol", &own);
    let alter =
        format!("kafka-configs {{at}} {carol} --broker 1 --alter --add-config listener.name.l.ssl.keystore.location");
    assert_output(&server, &format!("{alter}=missing"), 1, "cannot use \"missing\"");
    assert_output(
        &server,
        &format!("{alter}={}", files.key_store("new.pem", "fewer-names")),
        1,
        "lacks the name IP:127.0.0.1",
    );
    serves("ec");

    run(&server, &format!("{alter}={}", files.key_store("new.pem", "chained")));
    serves("chained");
    let other_key = alter.replace("keystore.location", "client.auth=none");
    assert_output(&server, &other_key, 1, "the change would have no effect");
    node.stop();
    files.write("new.pem", "damaged");
    files.spawn(1).exits(1, "the dynamic config of this node is invalid: listener.name.l.ssl.keystore.location");
    files.key_store("new.pem", "chained");
    let mut node = files.spawn(1).ready();
    serves("chained");
    files.write("new.pem", "half written");
    node.line("keeping the previous TLS stores");
    serves("chained");
    files.key_store("new.pem", "ec");
    serves("ec");
}

#[test]
fn a_cluster_forms_replicates_and_restarts_with_sasl_over_mutual_tls() {
    let (files, addresses) =
        (Files::new(), [[0; 2]; 3].map(|node| node.map(|_| format!("127.0.0.1:{}", ports::free()))));
    let voters = [0, 1, 2].map(|id| format!("{id}@{}", addresses[id][1])).join(",");
    for (id, [own, controller]) in addresses.iter().enumerate() {
        let secured = "listener.security.protocol.map=L:SASL_SSL,C:SASL_SSL\nlistener.name.c.ssl.client.auth=required";
        files.format(
            id,
            &format!("listeners=L://{own},C://{controller}\ncontroller.quorum.voters={voters}\n{secured}\n{SASL}"),
        );
    }
    files.write("jaas", JAAS);
    let start = || [0, 1, 2].map(|id| files.spawn(id)).map(Process::ready);
    let (nodes, server, alice) = (start(), at(&addresses[0][0]), files.login("PLAIN", "alice", "p-secret"));
    run(
        &server,
        &format!(
            "kafka-topics {{at}} {alice} --create --topic t --replication-factor 3 --config min.insync.replicas=3"
        ),
    );
    let record = "x".repeat(900_000) + "\n";
    produce(&server, &format!("t --acks all {alice}"), &record);

    // After a crash, the new password is in no snapshot, and no voter knows that it is committed.
    run(&server, &format!("user set admin --password-file {} {alice}", files.write("password", "new")));
    for [own, _] in &addresses {
        await_output(&at(own), &format!("user list {}", files.login("SCRAM-SHA-512", "admin", "new")), 0, "admin");
    }
    drop(nodes);
    files.write("jaas", &JAAS.replace("a-secret", "new"));
    let _nodes = start();
    assert!(
        run(
            &server,
            &format!("kafka-console-consumer {{at}} {alice} --topic t --partition 0 --offset 0 --max-messages 1")
        ) == record
    );
}

#[test]
fn a_token_logs_in_once_its_key_is_published() {
    const PACKAGE: &str = "org.apache.kafka.common.security.oauthbearer";
    let (files, jaas) = (Files::new(), format!("sasl.jaas.config={PACKAGE}.OAuthBearerLoginModule required;"));
    let settings = format!(
        "sasl.enabled.mechanisms=OAUTHBEARER\nlistener.name.l.oauthbearer.{jaas}
        sasl.server.callback.handler.class={PACKAGE}.OAuthBearerValidatorCallbackHandler
        sasl.oauthbearer.jwks.endpoint.url=file:jwks\nsasl.oauthbearer.jwks.endpoint.refresh.ms=1
        sasl.oauthbearer.expected.issuer=idp\nsasl.oauthbearer.expected.audience=kafka"
    );
    let server = files.format_single("SASL_SSL", &settings);
    let keys = files.write("jwks", r#"{"keys": []}"#);
    let _node = files.spawn(1).ready();
    let login =
        "security.protocol=SASL_SSL\nsasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url=file:@/alice.jwt";
    let list = format!("user list {}", files.client("alice", &format!("{login}\n{jaas}")));
    assert_output(&server, &list, 1, "invalid_token (signature)");
    fs::copy(expand("@/jwks.json"), keys).unwrap();
    await_output(&server, &list, 0, "admin");
}

#[test]
fn an_invalid_jaas_file_stops_the_start() {
    let files = Files::new();
    files.format_single("SASL_PLAINTEXT", SASL);
    files.spawn(1).exits(1, "listener L: java.security.auth.login.config: cannot use \"jaas\"");
    for (text, error) in [
        ("KafkaClient { {plain}; };", "it has no section l.KafkaServer or KafkaServer"),
        ("KafkaServer {\n{plain} user_a=b\n};", "expected an option or ; at line 3, column 1"),
        ("KafkaServer { {plain} user_a='${unset}'; };", "refers to a property that KAFKA_OPTS does not set"),
    ] {
        files.write("jaas", text);
        files.spawn(1).exits(1, error);
    }
}

#[test]
fn doctor_warns_of_certificates_and_open_listeners() {
    let files = Files::new();
    let listeners =
        "listeners=L://:1,C://127.0.0.1:2\nadvertised.listeners=L://localhost:1\ncontroller.quorum.voters=1@127.0.0.1:2
        listener.security.protocol.map=L:SSL,C:SSL";
    let path = files.format(
        1,
        &format!("{listeners}\nlistener.name.l.ssl.keystore.location={}", files.key_store("pem", "expired")),
    );
    let output = command(&at("127.0.0.1:0"), &format!("doctor --config {path} -o json")).output().unwrap();
    let report = String::from_utf8(output.stdout).unwrap();
    for problem in
        ["it accepts connections from the network", "its certificate has expired", "its certificate is not valid for"]
    {
        assert!(report.contains(&format!("listener L: {problem}")) && !report.contains("listener C"), "{report}");
    }
}

#[test]
fn doctor_warns_of_unsigned_tokens() {
    let files = Files::new();
    let jaas = "sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required \
        unsecuredLoginStringClaim_sub=node;";
    files
        .format_single("SASL_SSL", &format!("sasl.enabled.mechanisms=OAUTHBEARER\nlistener.name.l.oauthbearer.{jaas}"));
    let doctor = format!("doctor --config {}/1.properties -o json", files.0.path().display());
    let report = String::from_utf8(command(&at("127.0.0.1:0"), &doctor).output().unwrap().stdout).unwrap();
    assert!(report.contains("listener L: it accepts unsigned OAuth tokens"), "{report}");
}

#[test]
fn doctor_warns_of_super_users_separated_by_commas() {
    let files = Files::new();
    files.format_single("SSL", "super.users=User:CN=node,O=Acme;User:a, User:b");
    let doctor = format!("doctor --config {}/1.properties -o json", files.0.path().display());
    let report = String::from_utf8(command(&at("127.0.0.1:0"), &doctor).output().unwrap().stdout).unwrap();
    assert!(report.contains("User:a, User:b") && !report.contains("Acme"), "{report}");
}
