//! The stores that a process starts with.

use super::*;

#[test]
fn a_broker_whose_certificate_is_only_for_servers_does_not_start_with_mutual_tls() {
    let files = Files::new();
    let [own, controller] = [0; 2].map(|_| format!("127.0.0.1:{}", ports::free()));
    let store = files.key_store("node.pem", "server-only");
    let settings = format!(
        "process.roles=broker\nlisteners=L://{own}\ncontroller.quorum.voters=1@{controller}
        listener.security.protocol.map=L:SSL,C:PLAINTEXT\nssl.client.auth=required\nssl.keystore.location={store}"
    );
    files.format(2, &settings);
    files.spawn(2).exits(1, "lacks the extended key usage clientAuth");
}

#[test]
fn without_a_trust_store_that_of_the_jvm_applies_and_then_the_systems() {
    let files = Files::new();
    let server = files.format_single("SSL", "ssl.truststore.location=\nssl.client.auth=required");
    let options = expand("-Djavax.net.ssl.trustStore=@/trust.p12 -Djavax.net.ssl.trustStorePassword=store-secret");
    let _node = Process::spawn_with(files.0.path(), "-c 1.properties", &[("KAFKA_OPTS", &options)]).ready();
    let client = files.client("client", "ssl.truststore.location=\nssl.keystore.location=@/unprotected.p12");
    for (options, expected) in [
        (&*options, "admin"),
        (&options.replace("store-secret", "wrong"), "javax.net.ssl.trustStore"),
        ("-Djavax.net.ssl.trustStore=missing", "the system has no certificate authorities"),
    ] {
        let mut list = command(&server, &format!("user list {client}"));
        list.env("KAFKA_OPTS", options).env("SSL_CERT_FILE", files.write("empty", "")).env_remove("SSL_CERT_DIR");
        let output = list.output().unwrap();
        assert!(format!("{output:?}").contains(expected), "{output:?}");
    }
}
